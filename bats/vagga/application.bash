# A stand-in for verwalter that records what it receives. $RECORD/deployed.json describes the running release.

setup() {
    local bin=$BATS_TEST_TMPDIR/bin
    export RECORD=$BATS_TEST_TMPDIR/record
    mkdir "$bin" "$RECORD"
    # vagga prefers the verwalter in its own directory.
    cp "$(command -v vagga)" "$bin/vagga"
    cat > "$bin/verwalter" <<'PYTHON'
#!/usr/bin/env python3
import base64, hashlib, hmac, json, os, pathlib, re, shutil, sys, time
record, args = pathlib.Path(os.environ["RECORD"]), sys.argv[1:]
if args[:2] == ["app", "describe"]:
    deployed = record / "deployed.json"
    print(deployed.read_text() if deployed.exists() else "{}")
    sys.exit()
if args[:2] == ["app", "conflicts"]:
    json.load(sys.stdin)
    print("{}")
    sys.exit()
key = "fingerprint key"
if args[:2] == ["app", "fingerprint-key"]:
    print(json.dumps({"key": key}))
    sys.exit()
(record / "arguments").write_text("|".join(args))
if "--dry-run" in args and "--json" not in args:
    print("plan:", *json.load(open(args[args.index("--release") + 1]))["plan"]["notes"], sep="\n", file=sys.stderr)
def encrypt(plain):
    # With SALTED, a value has the real format: it contains a fingerprint, and differs at each encryption.
    digest = base64.b64encode(hashlib.blake2b(plain, digest_size=6).digest()).decode()
    digest = "k." + base64.b64encode(hmac.digest(key.encode(), digest.encode(), "sha256")[:9]).decode()
    return (f"v2:key:app:{digest}:{os.urandom(4).hex()}." if os.environ.get("SALTED") else "v2:") + plain.hex()
if args[:2] == ["app", "encrypt"]:
    print(json.dumps({name: encrypt(value.encode()) for name, value in json.load(sys.stdin).items()}))
if args[:2] == ["app", "decrypt"]:
    print(json.dumps({name: bytes.fromhex(re.split("[:.]", value)[-1]).decode() for name, value in json.load(sys.stdin).items()}))
if args[0] == "deploy":
    release = json.load(open(args[args.index("--release") + 1]))
    (record / "release.json").write_text(json.dumps(release))
    # The record of a container combines its top images.
    for name in (key for key in release["images"] if "+" not in key):
        tops = [path for key, path in release["images"].items() if key.split("+")[0] == name]
        shutil.rmtree(record / name, ignore_errors=True)
        for image in tops:
            shutil.copytree(image + "/.lithos/config", record / name, dirs_exist_ok=True)
        base = release["base_images"][name]
        pathlib.Path(base["summary"]).touch()
        # Like an overlay, `files` shows an entry of the top image in place of the base image's entry.
        for listing, roots in {"base": [base["path"]], "top": tops, "files": [base["path"], *tops]}.items():
            entries = {path.relative_to(root): path for root in roots for path in pathlib.Path(root).rglob("*")}
            with open(record / name / listing, "w") as output:
                for relative, path in sorted(entries.items()):
                    s = path.lstat()
                    digest = hashlib.md5(path.read_bytes()).hexdigest() if s.st_mode >> 12 == 8 else "-"
                    print(f"/{relative} {s.st_mode:o} {s.st_uid}:{s.st_gid} {s.st_mtime_ns} {digest}", file=output)
        for relative, path in entries.items():
            if path.is_file() and not path.is_symlink() and path.stat().st_size < 4096:
                (record / name / "root" / relative).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, record / name / "root" / relative)
        for bytecode in pathlib.Path(tops[0]).rglob("*.pyc"):
            shutil.copy(bytecode, record / name)
    if os.environ.get("HANG"):
        (record / "waiting").touch()
        time.sleep(60)
sys.exit(int(os.environ.get("EXIT_CODE", 0)))
PYTHON
    chmod +x "$bin/verwalter"
    touch "$BATS_TEST_TMPDIR/key"
    PATH=$bin:$PATH
    export VAGGA_SETTINGS="{deploy-to: [alpha, beta], deploy-key: $BATS_TEST_TMPDIR/key}"
    CLUSTER="--to|alpha|--to|beta|--key|$BATS_TEST_TMPDIR/key"
}

commit() {
    git init -q
    git config user.name Ada
    git config user.email ada@example.com
    printf '%s\n' .env .vagga dist data >> .gitignore
    [ -e Dockerfile ] || echo busybox.tar >> .gitignore
    git add .
    git commit -qm files
}

shop() {
    write_project <<'YAML'
containers:
  app:
    setup: [ !Tar { url: ./busybox.tar } ]
    environ: { DB_URL: "pg://app@127.0.0.1:5433/shop", DEBUG: 1, ALLOWED_HOSTS: localhost }
  store:
    setup: [ !Tar { url: ./busybox.tar }, !Sh 'ln -s busybox /bin/postgres; mkdir -m 700 /data; chown 7:8 /data' ]
    volumes:
      /data: !Persistent { name: db, init-command: _initdb }
      /run: !Tmpfs { subdirs: { postgresql: { mode: 0o777 } } }
commands:
  services: !Supervise
    children:
      db: !Command
        container: store
        ready: { command: "nc -z 127.0.0.1 5433" }
        run: [postgres, -h, 127.0.0.1, -p, "5433"]
  serve: !Supervise
    prerequisites: [services]
    children:
      migrate: !Command { container: app, job: true, run: [sh, migrate.sh] }
      web: !Command
        container: app
        after: [migrate]
        environ: { SECRET_KEY: development }
        ready: { http: ":8000/health" }
        health: { command: [echo, "@{x}"], interval: 1500ms }
        run: httpd -f -p 127.0.0.1:8000
  manage: !Command { container: app, aliases: [m], prerequisites: [services], run: [sh, manage.sh] }
  psql: !Command { container: store, run: [echo, -h, 127.0.0.1, -p, "5433"] }
  _initdb: !Command { container: store, run: echo initdb }
  _test-services: !Supervise { isolate-network: true, children: { db: !Command { container: store, run: [postgres] } } }
  test: !Command { container: app, prerequisites: [_test-services], run: [sh, test.sh] }
YAML
    echo one > migrate.sh
    echo PRIVATE=1 > .env
    printf 'secrets:\n  SECRET_KEY: "v2:00"\n' > shop.deploy.yaml
    commit
}

deploy() {
    run --separate-stderr vagga --on shop _deploy "$@"
    [ "$status" -eq 0 ] || { echo "$stderr"; false; }
}

# released EXPRESSION EXPECTED: compares a Python expression over the variables `v` and the processes `p`.
released() {
    local actual
    actual=$(python3 -c 'import json, sys
v = json.load(open(sys.argv[1]))["variables"]
p = v["processes"]
print(json.dumps(eval(sys.argv[2]), sort_keys=True))' "$RECORD/release.json" "$1")
    [ "$actual" = "$2" ] || { echo "$1 is $actual"; return 1; }
}

# use_editor SED_SCRIPT: the editor applies the script. $RECORD/opened gets the text that it has opened.
use_editor() {
    unset VISUAL
    export EDITOR="sed -i -e 'w $RECORD/opened' -e '$1'"
}

recorded() { cat "$RECORD/$1"; }

# exported CONTAINER PATH: prints a small file of the uploaded image.
exported() { recorded "$1/root$2"; }

# Prints the container file and the variables of the process NAME with decrypted secrets.
seen_by() {
    python3 - "$RECORD/release.json" "$1" "$RECORD"/*/"$1.yaml" <<'PYTHON'
import json, re, sys, urllib.parse
process = json.load(open(sys.argv[1]))["variables"]["processes"][sys.argv[2]]
def decrypt(value):
    return bytes.fromhex(re.split("[:.]", value)[-1]).decode()
def expand(match):
    value = decrypt(process["secret_variables"][match[2]])
    return urllib.parse.quote(value, safe="") if match[1] else value
print(re.sub(r"@\{secret(-urlencoded)?:(.*?)\}", expand, open(sys.argv[3]).read()))
secrets = {name: decrypt(value) for name, value in process.get("secrets", {}).items()}
for name, value in {**process.get("environ", {}), **secrets}.items():
    print(f"  {name}: {json.dumps(value)}")
PYTHON
}

sees() {
    local seen
    seen=$(seen_by "$1")
    for part in "${@:2}"; do contains "$seen" "$part"; done
}

value_of() { seen_by "$1" | sed -n "s/^  $2: \"\(.*\)\"$/\1/p" | grep .; }

# Makes the recorded release the running one. verwalter would add `rules`.
activate() {
    python3 -c 'import json, sys; v = json.load(sys.stdin)["variables"]
print(json.dumps({"version": "v1", "rules": "0.14", **v, "commit_time": int(v.get("commit_time", 0)) or None}))' \
        < "$RECORD/release.json" > "$RECORD/deployed.json"
}

#!/usr/bin/env bats
# An image directory and configurations for production.
# bats file_tags=ranges,quick
load project

# The sandbox has the map of ids.
# bats test_tags=single
@test "commands and children become files that lithos reads" {
    setup_project production
    run --separate-stderr vagga _to_lithos -o out app
    [ "$status" -eq 0 ] || { echo "$stderr"; false; }
    contains "$stderr" "shell: the working directory is in /work, which is empty in production"
    lacks "$stderr" "migrate:"
    image=$(cd out/images && echo app.*)
    cd "out/images/$image"
    [ "$(cat srv/app)" = code ]
    [ -d data ]
    [ -d cache ]
    [ -d dev ]
    [ -d proc ]
    diff config/all-web.yaml - <<'CONFIG'
kind: Daemon
user-id: 0
group-id: 0
executable: "/bin/httpd"
arguments: ["-f"]
workdir: "/srv"
environ:
  A: "x: y"
  FROM_FILE: "1"
  LANG: "C.UTF-8"
  PATH: "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
volumes:
  /cache: !Tmpfs {size: 1048576, mode: 0o700}
  /data: !Persistent {path: "/db", mkdir: true, mode: 0o755, user: 7, group: 8}
  /run: !Tmpfs {size: 104857600, mode: 0o755}
  /tmp: !Tmpfs {size: 104857600, mode: 0o1777}
tcp-ports:
  "8000": {fd: 3, host: "0.0.0.0"}
CONFIG
    contains "$(cat config/shell.yaml)" 'arguments: ["-c", "echo \"$1\"", "--"]'
    contains "$(cat config/migrate.yaml)" 'kind: Command'
    cd "$PROJECT/out"
    contains "$(cat processes/app.yaml)" "config: \"/config/all-web.yaml\""
    contains "$(cat processes/app.yaml)" "image: \"$image\""
    contains "$(cat sandboxes/app.yaml)" 'writable-paths:'
    contains "$(cat sandboxes/app.yaml)" 'allow-tcp-ports: ["8000"]'
    # What was built is as it was.
    [ ! -e "$PROJECT/.vagga/app/config" ]
    cd "$PROJECT"
    run --separate-stderr vagga _to_lithos -o out app
    [ "$status" -eq 121 ]
    contains "$stderr" "out already exists"
    [ -z "$(ls -d .tmp.* 2>/dev/null)" ]
    vagga_rm out
}

@test "the name of an image stands for all that is in it, and for nothing else" {
    write_project <<'YAML'
containers:
  app: { setup: [ !Tar { url: ./busybox.tar }, !Sh 'echo x > /f; chmod 640 /f' ], environ: { PASSWORD: one } }
commands:
  run: !Command { container: app, work-dir: /, run: [cat, /f] }
YAML
    name() { vagga_rm out; vagga _to_lithos -o out app >/dev/null 2>&1 && (cd out/images && echo app.*); }
    first=$(name)
    [[ "$first" =~ ^app\.[0-9a-f]{12}$ ]]
    contains "$(cat out/processes/app.yaml)" "image: \"$first\""
    seen=$first
    cp vagga.yaml first.yaml
    cp -a out/images/app.*/config/run.yaml old.yaml
    # Built again at another time.
    vagga_rm .vagga
    sleep 1
    [ "$(name)" = "$first" ]
    for change in 's/PASSWORD: one/PASSWORD: two/' 's/run: .cat/&, -u/' 's/640/600/' 's,600,600 /f; chown 1,'; do
        # With one id all owners are the same.
        [[ $change != *chown* || $(id -u) = 0 ]] || continue
        sed -i "$change" vagga.yaml
        now=$(name)
        lacks "$seen" "$now"
        seen+=" $now"
        # rsync goes by size and time.
        [ "$(stat -c '%s %Y' out/images/app.*/config/run.yaml)" != "$(stat -c '%s %Y' old.yaml)" ]
    done
    mv first.yaml vagga.yaml
    [ "$(name)" = "$first" ]
    vagga_rm out
}

# Files of subordinate ids can only be removed from within.
vagga_rm() { rm -rf "$1" 2>/dev/null || unshare --map-auto --map-root-user rm -rf "$1"; }

# bats test_tags=ids
@test "ids: the sandbox has the map that the files were written with" {
    write_project <<'YAML'
containers:
  app: { setup: [ !Tar { url: ./busybox.tar }, !Sh 'echo x > /f; chown 7:8 /f' ] }
commands:
  run: !Command { container: app, work-dir: /, run: [cat, /f] }
YAML
    vagga _to_lithos app 2>/dev/null
    f=$(echo lithos-app/images/app.*/f)
    outside=$(sed -n 's/^uid-map: .*{inside: 1, outside: \([0-9]*\),.*/\1/p' lithos-app/sandboxes/app.yaml)
    [ "$(stat -c %u "$f")" = "$((outside + 6))" ]
    vagga_rm lithos-app
}

@test "ready: ports and files stay, commands are left out" {
    write_project <<'YAML'
containers:
  app: { setup: [ !Tar { url: ./busybox.tar } ] }
commands:
  all: !Supervise
    children:
      port: !Command { container: app, work-dir: /, run: [sleep, "1"], ready: { tcp: "127.0.0.1:8000", timeout: 1500ms } }
      file: !Command { container: app, work-dir: /, run: [sleep, "1"], ready: { file: /run/here } }
      command: !Command { container: app, work-dir: /, run: [sleep, "1"], ready: { command: [true] } }
      passed: !Command { container: app, work-dir: /, run: [sleep, "1"], pass-tcp-socket: "127.0.0.1:8001", ready: { tcp: 8001 } }
YAML
    run --separate-stderr vagga _to_lithos -o out app
    [ "$status" -eq 0 ] || { echo "$stderr"; false; }
    cd out/images/app.*/config
    [ "$(grep -A2 '^ready' all-port.yaml)" = $'ready:\n  tcp: "8000"\n  timeout: 2' ]
    [ "$(grep -A1 '^ready' all-file.yaml)" = $'ready:\n  file: "/run/here"' ]
    ! grep ready all-command.yaml all-passed.yaml || false
    [[ "$stderr" == *'all-passed: ready is not exported'* ]]
    [ "$(grep -c 'the `ready` command is not exported' <<< "$stderr")" = 1 ]
    for file in all-*.yaml; do lithos_check --check-container "$file"; done
    cd "$PROJECT"; vagga_rm out
}

@test "what lithos has nothing for is said, a line each" {
    write_project <<'YAML'
containers:
  app: { setup: [ !Tar { url: ./busybox.tar }, !EnsureDir /opt ], volumes: { /opt: !Empty } }
commands:
  opt: !Command { container: app, work-dir: /, isolate-network: true, options: "Usage: vagga opt [options]", run: "true" }
  name: !Command { container: app, work-dir: /, pass-tcp-socket: "example.org:81", run: "true" }
  all: !Supervise
    children:
      a: !Command { container: app, work-dir: /, restart: on-failure, network: { ip: 172.23.0.1 }, run: [sleep, "1"] }
      b: !Command { container: app, work-dir: /, restart: always, after: [a, c], run: [sleep, "1"] }
      c: !BridgeCommand { container: app, run: [sleep, "1"] }
YAML
    run --separate-stderr vagga _to_lithos -o out app
    [ "$status" -eq 0 ] || { echo "$stderr"; false; }
    for note in 'opt: options is ignored' 'opt: isolate-network is ignored' 'name: pass-tcp-socket: lithos does not resolve the hostname "example.org"' \
        'all-a: restart on-failure is ignored' 'all-a: network is ignored' 'all-b: after is ignored for "c"' 'all-c: not exported, because lithos does not support !BridgeCommand'; do
        contains "$stderr" "$note"
    done
    [ "$(grep -cE "warning: (opt|name|all-.): " <<< "$stderr")" = 7 ] || { echo "$stderr"; false; }
    contains "$(cat out/processes/app.yaml)" 'after: ["all-a"]'
    cd out/images/app.*/config
    contains "$(cat all-a.yaml)" '/opt: !Tmpfs {size: 1, mode: 0o0}'
    for file in *.yaml; do lithos_check --check-container "$file"; done
    cd "$PROJECT"; vagga_rm out
}

@test "services run, jobs are called, tests and twins stay at home; git and pytest pass the export by" {
    write_project <<'YAML'
containers:
  app:
    setup: [ !Tar { url: ./busybox.tar }, !EnsureDir /data ]
    volumes: { /data: !Persistent { name: db, init-command: fill } }
commands:
  fill: !Command { container: app, user-id: 1, external-user-id: 0, work-dir: /, run: [touch, /data/made] }
  run: !Supervise
    children:
      db: &db !Command { container: app, user-id: 1, external-user-id: 0, work-dir: /, run: [ls, /data] }
      other: !Command { container: app, work-dir: /, volumes: { /data: !Persistent db }, run: [ls, /] }
      migrate: !Command { container: app, work-dir: /, job: true, run: [ls] }
  all: !Supervise { mode: wait-all-successful, children: { once: !Command { container: app, work-dir: /, run: [ls, -a] } } }
  serve: !Supervise { children: { db: *db } }
  quick: !Supervise { isolate-network: true, children: { run: !Command { container: app, run: [ls, -l] } } }
  unit-tests: !Supervise { children: { run: !Command { container: app, run: [ls, -l] } } }
YAML
    git init -q .
    run --separate-stderr vagga _to_lithos app
    [ "$status" -eq 0 ] || { echo "$stderr"; false; }
    [ "$(sed 's/: .*image.*//; s/ {.*//' lithos-app/processes/app.yaml | grep -o '^[a-z-]*' | xargs)" = 'all-once fill run-db run-migrate run-other' ] ||
        { cat lithos-app/processes/app.yaml; false; }
    [ "$(grep -A3 '^run-[dm]' lithos-app/processes/app.yaml | grep -o 'Daemon\|Command' | xargs)" = 'Daemon Command' ]
    for note in 'quick-run: not exported, because its group sets isolate-network' 'unit-tests-run: not exported, because its name indicates a test' \
        'serve-db: not exported, because it duplicates run-db' \
        'run-migrate: this job is not run automatically; run it as root on the server: lithos cmd app run-migrate' \
        'all-once: this job is not run automatically' 'run-other: volume /data: the init command fill is not run automatically'; do
        contains "$stderr" "$note"
    done
    grep -qF '[ \"$(ls -A /data)\" ] || /bin/touch /data/made || exit; exec' lithos-app/images/app.*/config/run-db.yaml
    grep -q '/data: !Persistent {.*user: 1, group: 0}' lithos-app/images/app.*/config/run-db.yaml
    grep -qx '# Run once on each node: mkdir -p /var/lib/lithos/images/app /var/lib/lithos-data/app' lithos-app/sandboxes/app.yaml
    [ "$(git status --porcelain -uall | sort | xargs)" = '?? busybox.tar ?? vagga.yaml' ]
    [ "$(cat lithos-app/conftest.py)" = 'collect_ignore_glob = ["*"]' ]
    vagga_rm lithos-app
    # Who names it has it.
    vagga _to_lithos app unit-tests-run 2>/dev/null
    grep -q Daemon lithos-app/processes/app.yaml
    vagga_rm lithos-app
}

@test "an imported Compose service is a daemon and keeps its stop timeout" {
    write_project < /dev/null
    rm vagga.yaml
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'CMD ["/bin/sleep", "1000"]' > Dockerfile
    echo 'services: {web: {build: ., stop_grace_period: 1m}}' > compose.yaml
    vagga _import
    run -0 --separate-stderr vagga _to_lithos -o out web
    grep -qx 'kind: Daemon' out/images/web.*/config/up-web.yaml
    grep -qx 'kill-timeout: 60' out/images/web.*/config/up-web.yaml
    vagga_rm out
}

@test "lithos creates the tmpfs contents of an image without a shell" {
    write_project <<'YAML'
containers:
  app: { setup: [ !Tar { url: ./busybox.tar }, !Remove /bin/sh ], volumes: { /run: !Tmpfs { subdirs: { db: {} }, files: { a: b } } } }
commands:
  run: !Command { container: app, work-dir: /, run: [ls] }
YAML
    run -0 --separate-stderr vagga _to_lithos -o out app
    contains "$(cat out/images/app.*/config/run.yaml)" 'subdirs: {db: {mode: 0o755}}, files: {a: "b"}'
    grep -qx 'executable: "/bin/ls"' out/images/app.*/config/run.yaml
    vagga_rm out
}

@test "names that lithos does not have, and two alike, are refused before anything is written" {
    write_project <<'YAML'
containers:
  app: { setup: [ !Tar { url: ./busybox.tar } ] }
commands:
  a-b: !Command { container: app, work-dir: /, run: "true" }
  cmd.x: !Command { container: app, work-dir: /, run: "true" }
  a: !Supervise { children: { b: !Command { container: app, run: "true" }, c/d: !Command { container: app, run: "true" } } }
YAML
    for case in 'a-b|two exported processes would have the same name "a-b"' 'a-c/d|"a-c/d" is not a valid lithos process name' 'cmd.x|"cmd.x" is not a valid lithos process name'; do
        # shellcheck disable=SC2086
        run --separate-stderr vagga _to_lithos app ${case%%|*}
        [ "$status" -eq 121 ] || { echo "$case $status"; false; }
        contains "$stderr" "${case#*|}"
        [ -z "$(ls -d lithos-app .tmp.* .vagga/app 2>/dev/null)" ]
    done
}

@test "mistakes are named" {
    write_project <<'YAML'
containers:
  app: { setup: [ !Tar { url: ./busybox.tar } ] }
  idle: { setup: [ !Tar { url: ./busybox.tar } ] }
commands:
  run: !Command { container: app, run: [nosuch] }
YAML
    for case in 'idle|nothing to export' 'app other|has no command or service named "other"' 'app|"nosuch" not found in the image' 'nosuch|not found'; do
        # shellcheck disable=SC2086
        run --separate-stderr vagga _to_lithos ${case%%|*}
        [ "$status" -eq 121 ] || { echo "$case $status"; false; }
        contains "$stderr" "${case#*|}"
        [ ! -e lithos-app ]
    done
}

# A team that deploys one Compose project, whose images come from a registry with moving tags.
#
# Each member has a checkout and a home directory in $CLUSTER/home/MEMBER. `laptop` has the owner's key, `desktop` and `ci` have deploy
# keys. Generation N of the tags `db` and `base` was built on day N. The database appends its generation to a file in its volume.

load shop

team_create() {
    cluster_create alpha
    cluster_set_up
    workstation verwalter new shop --domain shop.example.com --data alpha
    export REGISTRY=$CLUSTER/registry ORIGIN=$CLUSTER/home/origin.git
    head -c 2000000 /dev/urandom >"$CLUSTER/ballast"
    move_tags
    setsid "$CLUSTER/workstation/run" python3 -B "$VAGGA_BATS/fixtures/oci.py" serve "$REGISTRY" "$REGISTRY/port" </dev/null &>/dev/null 3>&- 4>&- &
    echo $! >"$REGISTRY/pid"
    within 30 test -s "$REGISTRY/port"
    IMAGES=127.0.0.1:$(<"$REGISTRY/port")/app
    export IMAGES

    local member
    mkdir -p "$CLUSTER"/home/{laptop,desktop,ci}
    sed "s|~/|$CLUSTER/home/|" "$CLUSTER/home/.vagga.yaml" >"$CLUSTER/home/laptop/.vagga.yaml"
    for member in desktop ci; do grant_key "$member" "$member"; done
    git init -q --bare --initial-branch main "$ORIGIN"
    git clone -q "$ORIGIN" "$(checkout laptop)" 2>/dev/null
    (cd "$(checkout laptop)" && write_project)
    push_change laptop
    git clone -q "$ORIGIN" "$(checkout desktop)"
    deploy_as laptop
}

team_destroy() {
    [ ! -e "${REGISTRY:-}/pid" ] || kill "$(<"$REGISTRY/pid")"
    cluster_destroy
}

write_project() {
    cat >compose.yaml <<YAML
services:
  db: {image: "$IMAGES:db", volumes: ["db:/data"]}
  web: {build: web, ports: ["8000:8000"], environment: {GREETING: hello}, command: httpd -f -p 8000 -h /srv, stop_signal: SIGKILL}
  worker: {build: worker, command: sleep 100000, stop_signal: SIGKILL}
volumes: {db: {}}
YAML
    mkdir web worker
    echo 0 | tee web/version >worker/version
    printf '%s\n' "FROM $IMAGES:base" 'COPY version /srv/' | tee web/Dockerfile >worker/Dockerfile
    echo 'compose: {}' >vagga.yaml
    echo .vagga >.gitignore
}

# grant_key MEMBER KEY_NAME
grant_key() {
    local key=$CLUSTER/home/$1/$2
    ssh-keygen -q -t ed25519 -N '' -f "$key"
    (cd "$PROJECT" && workstation verwalter keys add "$key.pub" shop)
    sed "s|^deploy-key:.*|deploy-key: $key|" "$CLUSTER/home/laptop/.vagga.yaml" >"$CLUSTER/home/$1/.vagga.yaml"
}

newest_generation() { cat "$REGISTRY/generation" 2>/dev/null || echo 0; }

move_tags() {
    local generation=$(($(newest_generation) + 1))
    PYTHONPATH=$VAGGA_BATS/fixtures python3 -B - "$REGISTRY" "$generation" "$PROJECT/busybox.tar" "$CLUSTER/ballast" <<'PYTHON'
import datetime, sys
import oci
registry, generation, busybox, ballast = sys.argv[1:]
layout = oci.Layout(registry)
day = datetime.date(2020, 1, 1) + datetime.timedelta(int(generation) - 1)
run = {"Cmd": ["sh", "-c", "cat /srv/db >>/data/opened-by; exec sleep 100000"], "StopSignal": "SIGKILL"}
for tag in "db", "base":
    files = [oci.directory("srv"), oci.directory("data"), oci.entry(f"srv/{tag}", f"{generation}\n".encode()),
             oci.entry("ballast", open(ballast, "rb").read())]
    layout.image([oci.layer(files, busybox)], ["PATH=/bin"], tag=tag, run=run, created=f"{day}T00:00:00Z")
PYTHON
    echo "$generation" >"$REGISTRY/generation"
}

checkout() { echo "$CLUSTER/home/$1/shop"; }

# as MEMBER COMMAND…: runs a command in the member's checkout.
as() { workstation env -C "$(checkout "$1")" HOME="$CLUSTER/home/$1" PATH="$CLUSTER/bin:/usr/bin:/bin" timeout 600 "${@:2}" </dev/null; }

# deploy_as MEMBER [OPTION…]
deploy_as() { as "$1" vagga --on shop _deploy "${@:2}"; }

# push_change MEMBER [SUBJECT]: commits a one-line change of `web`.
push_change() {
    local directory
    directory=$(checkout "$1")
    echo $(($(<"$directory/web/version") + 1)) >"$directory/web/version"
    git -C "$directory" add -A
    git -C "$directory" -c user.name=Ada -c user.email=ada@example.com commit -qm "${2:-Change the page}"
    git -C "$directory" push -q origin HEAD:main
}

update_checkout() { git -C "$(checkout "$1")" checkout -q . && git -C "$(checkout "$1")" pull -q --ff-only origin main; }

# start_ci_job [cached]: makes a fresh shallow clone. With `cached`, it gets the images of the previous job.
start_ci_job() {
    local directory archive=$CLUSTER/home/ci/cache.tar
    directory=$(checkout ci)
    [ -z "${1:-}" ] || (cd "$directory" && tar -cPf "$archive" .vagga/.[!.]* "$CLUSTER/home/ci/.local/share/vagga")
    rm -rf "$directory" "$CLUSTER"/home/ci/{.cache,.local/share/vagga}
    git clone -q --depth 1 "file://$ORIGIN" "$directory"
    [ -z "${1:-}" ] || tar -xPf "$archive" -C "$directory"
}

database_history() { rows opened-by | uniq | xargs; }
database_generation() { rows opened-by | tail -n 1; }
base_generation() { https alpha https://shop.example.com/base --retry 5 --retry-all-errors; }
# Only the layers are larger than 20 KiB.
layer_requests() { grep -cF "$(find "$REGISTRY/blobs" -type f -size +20k -printf '%f\n')" "$REGISTRY/port.log"; }

# Counts every packet that has reached the node from outside, including the overhead of SSH.
received_bytes() { on alpha cat /proc/net/dev | awk '$1 == "eth0:" { print $2 }' | grep .; }

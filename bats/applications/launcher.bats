#!/usr/bin/env bats
# packaging/image under a real Docker daemon. The workstation's user is an ordinary one, and has only the launcher and Docker.
# The image's base is a stand-in. Its ARM programs are only ELF headers, and nothing here runs the stage `archives`.
# bats file_tags=only:root,fixture:docker,fixture:launcher-base
load shop
load data

LAPTOP=10.77.0.2

setup_file() {
    [ "$(uname -m)" = x86_64 ] || skip 'needs an x86-64 host'
    [[ -e $VAGGA_FIXTURES/docker && -e $VAGGA_FIXTURES/launcher-base ]] || skip 'needs the fixtures docker and launcher-base'
    TINY_VARIANT=tiny-compose
    cluster_create alpha beta
    export NODES=alpha NATIVE=$CLUSTER/native
    add_database_pages
    # This step needs a /proc of its own, and subordinate IDs.
    echo 'RUN test /proc/$$/exe -ef /bin/sh && touch /owned && chown 999:999 /owned' >>Dockerfile
    echo TITLE=Shop >.env
    sed -i 's/^  web:$/&\n    env_file: .env/; s/GREETING: hello/GREETING: "${GREETING:-hello}"/' compose.yaml
    echo .env >.gitignore
    commit 'Add the database pages'
    # The test's git runs as root.
    export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=safe.directory GIT_CONFIG_VALUE_0='*'
    workstation_drop_root
    mv "$CLUSTER/bin" "$NATIVE"
    docker_start
    image_build
    install -d -o 23457 "$CLUSTER"{,/bin,/outside}
    ln -s "$VAGGA_FIXTURES/docker/usr/bin/docker" "$CLUSTER/bin/"
    workstation sh -c 'docker run --rm orchestration | tar -xC "$0"' "$CLUSTER/bin"

    # Only the agent has the key that the server accepts, and the cluster directory is outside the home directory.
    export AGENT=$CLUSTER/workstation/tmp/agent
    with_us "$CLUSTER/workstation/run" ssh-agent -D -a "$AGENT"
    echo $! >>"$CLUSTER/helpers"
    eventually workstation env SSH_AUTH_SOCK="$AGENT" ssh-add -q
    rm "$CLUSTER"/home/.ssh/id_ed25519*
    echo 'UseKeychain yes' >>"$CLUSTER/home/.ssh/config"
    (cd "$CLUSTER/outside" && workstation env SSH_AUTH_SOCK="$AGENT" verwalter setup --yes root@alpha)
    sed -i /UseKeychain/d "$CLUSTER/home/.ssh/config"
    server_use_whole_disk alpha
    workstation verwalter new shop --domain shop.example.com
    shop secret SECRET_KEY --random
    shop secret --env-file .env
    workstation sh -c 'git add -A && git commit -qm "Add the deploy file"'
    shop deploy || { show_logs; return 1; }
    within 60 serves one
}

teardown_file() {
    [ -n "${CLUSTER:-}" ] || return 0
    [ ! -e "$CLUSTER/helpers" ] || kill $(<"$CLUSTER/helpers")
    if [ -e "$CLUSTER/docker" ]; then
        rm "$CLUSTER/docker-runs"
        within 60 not kill -0 "$(<"$CLUSTER/docker")"
    fi
    cluster_destroy
}

setup() { cd "$PROJECT" && workstation git reset -q --hard; }
teardown() { shop_report; }

# Starts Docker in its own network namespace, connects that to the servers, and moves the workstation there.
docker_start() {
    local socket=$CLUSTER/docker.sock laptop
    touch "$CLUSTER/docker-runs"
    DOCKER_SOCKET=$socket DOCKER_DATA_ROOT=$CLUSTER/docker-data with_us "$VAGGA_BATS/compose/with-docker" "$VAGGA_FIXTURES/docker" \
        sh -c 'chown 23457 "$DOCKER_SOCKET"; while [ -e "$0" ]; do sleep 0.5; done' "$CLUSTER/docker-runs"
    echo $! >"$CLUSTER/docker"
    within 120 prints '^23457$' stat -c %u "$socket"
    laptop=$(pgrep -P "$(<"$CLUSTER/docker")" unshare)
    outside ip link add name laptop master side0 up type veth peer name eth0 netns "$laptop"
    printf '%s\n' "address add $LAPTOP/24 dev eth0" 'link set eth0 up' | nsenter --target "$laptop" --net ip -batch -
    printf '%s\n' '#!/bin/sh' "exec nsenter --target $laptop --net $CLUSTER/workstation/enter env DOCKER_HOST=unix://$socket \"\$@\"" \
        >"$CLUSTER/workstation/run"
}

image_build() {
    local archives=$CLUSTER/archives arm name
    make -s -C "$VAGGA_SOURCE" dist-files OUT="$NATIVE" DIST="$archives" HOST=x86_64 ZIP='gzip -1' >/dev/null
    arm=orchestration-$(verwalter --version)-aarch64-linux
    mkdir -p "$archives/$arm/bin"
    for name in verwalter lithos cantal-agent; do { head -c 18 /bin/true; printf '\xb7\0'; } >"$archives/$arm/bin/$name"; done
    tar -C "$archives" -czf "$archives/$arm.tar.gz" --remove-files "$arm"
    (
        export DOCKER_HOST=unix://$CLUSTER/docker.sock DOCKER_CONFIG=$CLUSTER/docker-client PATH=$VAGGA_FIXTURES/docker/usr/bin:$PATH
        mkdir "$DOCKER_CONFIG"
        ln -s "$VAGGA_FIXTURES/docker/usr/libexec/docker/cli-plugins" "$DOCKER_CONFIG/"
        cd "$VAGGA_BATS/.." || exit
        docker import "$VAGGA_FIXTURES/launcher-base/debian.tar" "$(sed -n 's/^FROM \(debian:.*\)/\1/p' packaging/image/Dockerfile)"
        docker build -q -t orchestration -f packaging/image/Dockerfile --build-context "archives=$archives" .
    )
}

# serve_outside COMMAND…: runs a server in the servers' network until the last test has ended.
serve_outside() {
    with_us nsenter --target "$(<"$CLUSTER/network")" --net "$@" 2>/dev/null
    echo $! >>"$CLUSTER/helpers"
}

# on_terminal [NAME=VALUE…]: plays the script of terminal.py on standard input.
on_terminal() {
    cat >"$CLUSTER/script.py"
    workstation env TERM=xterm "$@" python3 -B "$VAGGA_BATS/fixtures/terminal.py" "$CLUSTER/script.py"
}

variable() { https alpha "https://shop.example.com/cgi-bin/variable?$1"; }
has_no_container() { [ -z "$(workstation docker ps --all --quiet)" ] && [ -z "$(ls "$CLUSTER/home/.cache/orchestration")" ]; }
forwarded_address() { within 60 grep -q 127.0.0.1: "$CLUSTER/output" && grep -oE -m 1 '127.0.0.1:[0-9]+' "$CLUSTER/output"; }

interrupt() {
    kill -TERM "$(pgrep -P "$(<"$CLUSTER/background")")"
    background_wait 30 || true
    eventually has_no_container
}

@test "the images are in a Docker volume, and all files on the workstation belong to the user" {
    [ "$(shop exec web stat -c %u /owned)" = 999 ]
    [ -n "$(find "$CLUSTER/docker-data/volumes/orchestration-23457" -name owned)" ]
    [ -z "$(find "$CLUSTER/home" -name owned)" ]
    [ -f "$CLUSTER/outside/cluster/nodes.yaml" ]
    [ -z "$(find "$CLUSTER"/{home,outside} ! -user 23457 ! -path '*/.ssh/*')" ]
    [ -z "$(workstation git status --porcelain)" ]
    eventually has_no_container
    # A file that the container could not keep is refused.
    run ! workstation env SSH_AUTH_SOCK="$AGENT" verwalter setup --yes --cluster /var/tmp/cluster root@beta
    contains "$output" 'Read-only file system'
}

@test "a secret is edited on the terminal, and deployed from a subdirectory of a worktree" {
    on_terminal 'EDITOR=/opt/homebrew/bin/nvim' <<'PY'
start(*"vagga secret --on shop --edit".split())
expect("=Shop", 60)
send(":%s/=Shop/=Teapots/\r:wq\r")
assert end(60) == 0
PY
    not grep Teapots shop.deploy.yaml
    workstation git commit -qam 'Change the title'
    workstation git clone -q . "$CLUSTER/outside/clone"
    workstation git -C "$CLUSTER/outside/clone" worktree add -q --detach '../work, tree'
    workstation cp .env "$CLUSTER/outside/work, tree/"
    cd "$CLUSTER/outside/work, tree/www"
    run -126 workstation env GREETING=moin vagga deploy --on shop
    contains "$output" 'does not read GREETING from your shell'
    workstation vagga -E GREETING=moin --on=shop deploy
    within 60 prints '^Teapots$' variable TITLE
    within 60 prints '^moin$' variable GREETING
    prints "$(git rev-parse --short=7 HEAD)" shop releases
}

@test "a shell has the terminal, and pipes and exit codes pass unchanged" {
    on_terminal <<'PY'
start(*"vagga exec --on shop web sh".split())
size(101, 33)
expect("/app # ", 60)
send("stty size; sleep 600\r")
expect("33 101")
send("\x03")
expect("/app # ")
send("exit 7\r")
assert end(30) == 7

start(*"vagga exec --on shop web sh".split())
expect("/app # ", 60)
os.kill(state["pid"], signal.SIGKILL)
end()
PY
    within 30 has_no_container
    head -c 1M /dev/urandom >"$CLUSTER/data"
    shop exec web cat <"$CLUSTER/data" | cmp - "$CLUSTER/data"
    cd / && shop ps
}

@test "the web UI and a forwarded port answer on the workstation's loopback only" {
    background verwalter console
    address=$(forwarded_address)
    workstation curl -fsS -H "Cluster-Login: $(sed -n 's/.*#pass=//p' "$CLUSTER/output")" "http://$address/v1/status" | grep alpha
    run -7 outside curl -sS --max-time 10 "http://$LAPTOP:${address#*:}/"
    container=$(workstation docker ps --quiet)
    prints '^NoNewPrivs:.1$' workstation docker exec "$container" cat /proc/1/status
    prints '^CapBnd:.0+$' workstation docker exec "$container" cat /proc/1/status
    run ! workstation docker run --rm orchestration curl -sS --max-time 2 \
        "$(workstation docker inspect -f '{{.NetworkSettings.Networks.orchestration.IPAddress}}' "$container"):1"
    interrupt

    background verwalter console --port 18379
    [ "$(forwarded_address)" = 127.0.0.1:18379 ]
    workstation curl -sS -o /dev/null http://127.0.0.1:18379/
    interrupt

    for ports in 8000 18000:8000 0:8000; do
        background vagga port-forward --on shop web "$ports"
        address=$(forwarded_address)
        [[ $ports == 0:* || $address == *:${ports%:*} ]]
        [ "$(workstation curl -fsS "http://$address/version")" = one ]
        interrupt
    done
}

@test "a backup is restored" {
    write_row wanted
    shop backup
    write_row unwanted
    shop restore --yes
    within 60 serves_row wanted
    not serves_row unwanted
}

@test "times are in the workstation's time zone" {
    # In UTC, this local time is in the future.
    since=$(TZ=Asia/Tokyo date -d '1 hour ago' '+%F %R')
    unshare --mount sh -c 'mount -n --bind /usr/share/zoneinfo/Asia/Tokyo /etc/localtime && exec "$@"' _ \
        "$CLUSTER/workstation/run" vagga logs --on shop --since "$since" worker | grep 'worker one started'
    not prints 'worker one started' workstation env TZ=UTC vagga logs --on shop --since "$since" worker
}

@test "a private base image is pulled with the workstation's credential helper" {
    PYTHONPATH=$VAGGA_BATS/fixtures python3 -B -c 'import oci, sys
oci.Layout(sys.argv[1]).image([oci.layer([oci.entry("private", b"pulled")], base="busybox.tar")], tag="one")' "$CLUSTER/layout"
    registry=$CLUSTER_NET.1:5000
    serve_outside env REGISTRY_ORIGIN="https://$registry" python3 -B "$VAGGA_BATS/fixtures/oci.py" serve "$CLUSTER"/{layout,port} password
    eventually test -s "$CLUSTER/port"
    self_signed_certificate registry -addext "subjectAltName=IP:$CLUSTER_NET.1" -addext basicConstraints=CA:FALSE \
        -CA "$CLUSTER/ca/root.pem" -CAkey "$CLUSTER/ca/root.key"
    printf '%s\n' '{' 'admin off' 'auto_https off' '}' ':5000' "tls $CLUSTER/ca/registry.pem $CLUSTER/ca/registry.key" \
        "reverse_proxy 127.0.0.1:$(<"$CLUSTER/port")" >"$CLUSTER/Caddyfile"
    serve_outside caddy run --config "$CLUSTER/Caddyfile"
    within 30 outside curl -sk "https://$registry/"
    workstation mkdir -p "$CLUSTER/home/.docker"
    echo '{"credsStore": "keychain"}' | workstation tee "$CLUSTER/home/.docker/config.json"
    printf '%s\n' '#!/bin/sh' "[ \"\$1 \$(cat)\" = 'get $registry' ] && echo '{\"Username\": \"bob\", \"Secret\": \"secret\"}'" |
        install /dev/stdin "$CLUSTER/bin/docker-credential-keychain"
    echo "COPY --from=$registry/app:one /private /" >>Dockerfile
    workstation env SSL_CERT_FILE="$CLUSTER/ca/root.pem" vagga deploy --on shop
    [ "$(shop exec web cat /private)" = pulled ]
}

@test "an ARM server gets the ARM programs, and a build for ARM nodes stops without an emulator" {
    printf '%s\n' '#!/bin/sh' '/usr/bin/uname "$@" | sed s/x86_64/aarch64/' | install /dev/stdin "$CLUSTER/beta/local/bin/uname"
    run -1 workstation env SSH_AUTH_SOCK="$AGENT" verwalter setup --yes --cluster "$CLUSTER/home/arm" root@beta
    contains "$output" 'does not run on this server'

    # A static web server stands in for the nodes, and a program with an ARM header for their base image.
    mkdir -p "$CLUSTER"/arm-node/v1/{terms,deployed}
    echo '{"architectures": {"alpha": "aarch64"}, "plain_hash_nodes": []}' >"$CLUSTER/arm-node/v1/terms/shop"
    echo '{}' >"$CLUSTER/arm-node/v1/deployed/shop"
    serve_outside python3 -m http.server -d "$CLUSTER/arm-node" 8379
    eventually outside curl -fs "http://$CLUSTER_NET.1:8379/"
    { head -c 18 /bin/true; printf '\xb7\0'; } | install -o 23457 /dev/stdin arm-program
    workstation git add arm-program
    printf '%s\n' 'COPY arm-program /' 'RUN ["/arm-program"]' >>Dockerfile
    run -121 workstation env VAGGA_SETTINGS="deploy-to: ['$CLUSTER_NET.1:8379']" vagga deploy --on shop
    contains "$output" "building for the nodes' architecture aarch64"
    contains "$output" 'need an emulator'
}

@test "development commands point to Docker Compose, and those for checks and images work" {
    for command in '-v up -d' '-f compose.yaml run web sh' '_exec web sh' ps; do
        run -122 workstation vagga $command
        contains "$output" 'docker compose'
    done
    workstation vagga -f compose.yaml check
    workstation vagga up --help >/dev/null
    workstation vagga build --force web
    workstation vagga clean --unused
    # Root maps IDs without newuidmap, and needs another capability for that.
    mkdir "$CLUSTER/root-home"
    cp -r ./* .env "$CLUSTER/root-home"
    cd "$CLUSTER/root-home"
    HOME=$PWD PATH=$CLUSTER/bin:$PATH DOCKER_HOST=unix://$CLUSTER/docker.sock vagga build web
    [ "$(workstation verwalter --version)" = "$(verwalter --version)" ]
}

# bats test_tags=long,exclusive
@test "the launcher adds at most a second to ps --on" {
    median() { for _ in {1..7}; do took 60 workstation "$@" ps --on shop; done | sort -n | sed -n 4p; }
    native=$(median env PATH="$NATIVE:/usr/bin" vagga)
    launcher=$(median vagga)
    echo "# ps --on: $native ms native, $launcher ms through the launcher" >&3
    [ $((launcher - native)) -le $((1000 * ${TEST_TIMEOUT_SCALE:-1})) ]
}

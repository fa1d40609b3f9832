#!/usr/bin/env bats
# The four uses that the tools were made for, in inconvenient surroundings: a terminal, an init script, and a system service.
load ../vagga/project

# on_new_host: runs the script on standard input with its own network, processes, /run and /var, and with the init scripts in the
# current directory.
on_new_host() {
    local name
    cd "$BATS_TEST_TMPDIR" || return
    for name in lithos cantal verwalter; do
        sed "s|@BINDIR@|$(dirname "$(command -v lithos)")|" "$VAGGA_SOURCE/packaging/$name.sysv" >"$name"
    done
    cp -a /etc etc
    cat >script
    unshare --net --mount --propagation private --pid --fork --kill-child --mount-proc bash -exc '
        . "$VAGGA_BATS/wait.bash"
        ip link set lo up
        for directory in /run /var/lib /var/log; do mount -t tmpfs -o mode=755 tmpfs "$directory"; done
        mount --bind etc /etc
        rm -rf /etc/{,default/}{lithos,cantal,verwalter}
        openssl rand -hex 16 >/etc/machine-id
        . ./script' 3>&-
}

# bats test_tags=ranges,quick
@test "on a terminal, a Dockerfile's RUN has none but receives Ctrl-C, and a command has one" {
    write_project <<<'compose: {}'
    echo 'services: {web: {build: ., command: "true"}}' >compose.yaml
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'RUN ! (: </dev/tty) && ! test -t 0 && ! test -t 1 && ! test -t 2' >Dockerfile
    play <<'PY'
for command in ("vagga build web", "vagga --verbose build --force web", "vagga run web test -t 0"):
    start(*command.split())
    assert end(30) == 0, state["seen"]
with open("Dockerfile", "a") as file:
    file.write("RUN trap 'echo got $((1 + 1)); exit 130' INT TERM; echo step $((1 + 2)); while :; do sleep 1; done\n")
start("vagga", "--verbose", "build", "web")
expect("step 3", 30)
send("\x03")
expect("got 2")
assert end() != 0
PY
}

# bats test_tags=root,young,network,release
@test "vagga builds this project from its vagga.yaml" {
    PROJECT=$BATS_TEST_TMPDIR/source
    git clone -q "$VAGGA_SOURCE" "$PROJECT"
    cd "$PROJECT"
    run vagga build
    [[ $output != *'!FromImage rust'*'cannot download'* ]] || skip "this host cannot pull the image of Rust"
    [ "$status" -eq 0 ]
    for program in vagga lithos cantal verwalter; do
        [ "$("target/vagga/$(uname -m)-unknown-linux-gnu/release/$program" --version)" = "$($program --version)" ]
    done
}

# bats test_tags=root,young
@test "an init script exits with 0 only if its daemon runs, and otherwise prints the reason" {
    on_new_host <<'SH'
fails_with() {
    not timeout 30 sh "$1" start 2>error
    grep -e "$2" error
    not sh "$1" status
}
image=/var/lib/lithos/containers/image
mkdir -p /etc/lithos/{sandboxes,processes} $image/{bin,dev,sys,proc,tmp}
lithos mkdev /var/lib/lithos/dev
cp "$(command -v busybox)" $image/bin/sleep
echo '{executable: /bin/sleep, arguments: ["1000"], kill-timeout: 1}' >$image/web.yaml
echo '{allow-users: [1], allow-groups: [0], default-user: 1}' >/etc/lithos/sandboxes/app.yaml
echo 'web: {image: image, config: /web.yaml}' >/etc/lithos/processes/app.yaml
cp "$VAGGA_SOURCE/packaging/master.yaml" /etc/lithos/
umount --lazy /sys/fs/cgroup
fails_with lithos cgroup
echo 'cgroup-name: null' >/etc/lithos/master.yaml
sh lithos start
sh lithos status
eventually pgrep -f '^/bin/sleep 1000'
sh lithos stop
not pgrep -f '^/bin/sleep 1000'

busybox httpd -p 127.0.0.1:22682
fails_with cantal 22682
echo VERWALTER_OPTIONS=--no-such-option >/etc/default/verwalter
fails_with verwalter no-such-option
SH
}

# bats test_tags=root,young
@test "cantal sends the metrics of a system service to carbon-cache" {
    root=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET) || skip 'needs cgroup v2'
    GROUP=$(mktemp -d "$root/acceptance.XXXX")
    mkdir -p "$GROUP/system.slice/store.service"
    GROUP=$GROUP run on_new_host <<'SH'
mkdir /etc/cantal
printf '%s\n' 'host: 127.0.0.1' 'interval: 2' 'enable-application-metrics: true' 'enable-cgroup-stats: true' \
    'only: [apps.store.*, cgroups.system.store.groups.*]' >/etc/cantal/main.carbon.yaml
echo 'level 8 signed: {"group": "web", "metric": "queue"}' >/run/store.meta
printf '\7\0\0\0\0\0\0\0' >/run/store.values
"$VAGGA_BATS/fixtures/carbon-cache" 127.0.0.1 >carbon.log 2>&1 &
echo $$ >"$GROUP/cgroup.procs"
unshare --cgroup sh -ec '
    umount --lazy /sys/fs/cgroup
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    sh cantal start
    echo $$ >/sys/fs/cgroup/system.slice/store.service/cgroup.procs
    CANTAL_PATH=/run/store CANTAL_APPNAME=store sleep 300 &'
is_stored() { whisper-fetch storage/whisper/cantal/*/*/"$1"/groups/web/queue.wsp | grep -w 7.000000; }
within 90 is_stored apps/store
eventually is_stored cgroups/system/store
SH
    eventually find "$GROUP" -depth -type d -delete
    [ "$status" -eq 0 ]
}

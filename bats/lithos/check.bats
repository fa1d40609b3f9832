# lithos_check validates all configuration files of a host, or individual container files.
# bats file_tags=young
bats_require_minimum_version 1.5.0

setup() {
    cd "$BATS_TEST_TMPDIR" || return 1
    mkdir -p bin sandboxes processes images/img.v1/{bin,dev,sys,proc,tmp,config,data} dev/pts
    echo '#!' > images/img.v1/bin/x; chmod 755 images/img.v1/bin/x
    # The tree and the knot must be beside the tool; they are only looked for.
    cp "$(command -v lithos_check)" bin/
    : > bin/lithos_tree; : > bin/lithos_knot
    echo "devfs-dir: $PWD/dev" > master.yaml
    sandbox ''
    container 'user-id: 1'
    echo 'web: {image: img.v1, config: /config/web.yaml}' > processes/app.yaml
}

sandbox() {
    cat > sandboxes/app.yaml <<YAML
image-dir: $PWD/images
allow-users: [0-100]
allow-groups: [0-100]
uid-map: [{inside: 0, outside: 10000, count: 100}]
gid-map: [{inside: 0, outside: 10000, count: 100}]
$1
YAML
}

container() { printf 'executable: /bin/x\n%s\n' "$1" > images/img.v1/config/web.yaml; }
processes() { echo "web: {image: img.v1, config: /config/web.yaml, $1}" > processes/app.yaml; }
check() { run --separate-stderr bin/lithos_check -C master.yaml "$@"; }
passes() { check "$@"; [ "$status" -eq 0 ] && [ -z "$output$stderr" ] || { echo "$status: $output$stderr"; false; }; }

# fails PART ARGUMENT…: exit 1, an error line with PART, and the closing warning.
fails() {
    local part=$1; shift
    check "$@"
    [ "$status" -eq 1 ] && [[ "$stderr" == *"ERROR "*"lithos_check: "*"$part"* ]] && [[ "$stderr" == *" WARN "*"lithos "* ]] ||
        { echo "$status: $output$stderr"; false; }
}

# alone PART TEXT: a container file by itself is refused.
alone() {
    printf '%s\n' "$2" > c.yaml
    run --separate-stderr bin/lithos_check --check-container c.yaml
    [ "$status" -eq 1 ] && [[ "$stderr" == *"$1"* ]] || { echo "$2: $status: $stderr"; false; }
}

# bats test_tags=quick
@test "a sound configuration says nothing" {
    passes
    [ "$(bin/lithos_check --version)" ]
    run bin/lithos_check --help-all
    [ "$status" -eq 0 ]
    [[ "$output" == *--alternate-config* ]]
    run bin/lithos_check --nonsense
    [ "$status" -eq 2 ]
}

@test "master files" {
    fails missing.yaml -C missing.yaml
    echo 'nonsense: 1' > other.yaml
    fails 'other.yaml:1:1' -C other.yaml
    rmdir dev/pts
    fails 'lithos mkdev'
}

@test "both programs must be there" {
    rm bin/lithos_knot
    fails lithos_knot
}

# bats test_tags=quick
@test "container files alone" {
    echo 'executable: /bin/x' > c.yaml
    passes --check-container c.yaml
    alone executable ''
    alone foo $'executable: /bin/x\nfoo: 1\n_bar: {}'
    [[ "$stderr" != *_bar* ]]
    alone c.yaml:2: $'executable: /bin/x\ninteractive: yes'
    alone kill $'executable: /bin/x\nkill-timeout: 86401' || alone 86400 $'executable: /bin/x\nkill-timeout: 86401'
    alone A $'executable: /bin/x\nenviron: {A: 1, A: 2}'
    alone count $'executable: /bin/x\nuid-map: [{inside: 0, outside: 1}]'
    alone nclude $'executable: /bin/x\nmetadata: !*Include f.yaml'
    alone fd $'executable: /bin/x\ntcp-ports: {80: {}}'
    alone localhost $'executable: /bin/x\ntcp-ports: {80: {fd: 3, host: localhost}}'
    alone 'not declared' $'executable: /bin/x\narguments: ["@{x}"]'
    alone LISTEN_FDS $'executable: /bin/x\nvariables: {p: !TcpPort {activation: systemd}}\nenviron: {LISTEN_FDS: 1}'
    alone 'write 512M for' $'executable: /bin/x\nmemory-limit: 512MB'
    alone 'user and group names are not supported' $'executable: /bin/x\nuser-id: www-data'
    printf 'executable: /bin/x\nkill-timeout: 5s\nvolumes: {/a: !Tmpfs {mode: 0700}}\n' > c.yaml
    passes --check-container c.yaml
    printf 'executable: /bin/x\nvariables:\n  x: !TcpPort\narguments: ["@{x}", "@{lithos:name}"]\nenviron: {P: "@{lithos:pid}"}\n' > c.yaml
    passes --check-container c.yaml
}

@test "a look at a port that lithos keeps open is a warning for ready, and an error for health" {
    printf 'executable: /bin/x\nready: {tcp: 8000}\ntcp-ports: {8000: {fd: 3}}\n' > c.yaml
    check --check-container c.yaml
    [ "$status" -eq 0 ]
    [[ "$stderr" == *"WARN "*"ready.tcp: lithos itself listens on port 8000"* ]]
    alone 'health.tcp: lithos itself listens on port 8000' $'executable: /bin/x\nhealth: {tcp: 8000}\ntcp-ports: {8000: {fd: 3}}'
    # The container counts as one without `ready`.
    sandbox 'allow-tcp-ports: [8000]'
    container $'user-id: 1\nready: {tcp: 8000}\ntcp-ports: {8000: {fd: 3}}'
    check
    [ "$status" -eq 0 ]
    [[ "$stderr" == *"WARN "*"app/web: ready.tcp: lithos itself listens"* ]]
    check --explain app/web
    [ "$status" -eq 0 ]
    ! grep ^ready <<< "$output" || false
}

@test "a spare instance that cannot have its port, and a file that nobody reads, are warnings" {
    container $'user-id: 1\nready: {tcp: 8000}'
    passes
    processes 'max-surge: 1'
    cp sandboxes/app.yaml sandboxes/blog.yml
    check
    [ "$status" -eq 0 ]
    [[ "$stderr" == *"WARN "*"sandboxes/blog.yml is ignored"*"WARN "*"app/web: max-surge: "*"port 8000"* ]]
}

@test "only one sandbox can be asked about" {
    sed "s/web:/job:/; s/img.v1/img.v7/" processes/app.yaml > processes/jobs.yaml
    cp sandboxes/app.yaml sandboxes/jobs.yaml
    cp sandboxes/app.yaml sandboxes/unused.yaml
    fails 'jobs/job: '
    fails unused.yaml
    fails 'jobs/job: ' --only jobs
    check --only app
    [ "$status" -eq 0 ]
    [[ "$stderr" != *jobs* && "$stderr" != *unused* ]]
    fails 'sandbox "ap" not found' --only ap
}

@test "several files, each with its error" {
    echo 'executable: /bin/x' > a.yaml
    echo 'x: 1' > b.yaml
    run --separate-stderr bin/lithos_check --check-container a.yaml --check-container b.yaml --check-container none.yaml
    [ "$status" -eq 1 ]
    [[ "$stderr" == *b.yaml* && "$stderr" == *none.yaml* && "$stderr" != *a.yaml* ]]
}

@test "sandboxes" {
    sandbox 'image-dir-levels: 17'
    fails '16'
    echo "image-dir: $PWD/images" > sandboxes/app.yaml
    fails 'allow-users is empty'
    : > sandboxes/.app.yaml; : > 'sandboxes/x.yaml~'; echo 'broken: [' > sandboxes/y.yaml.bak
    sandbox ''
    passes
}

@test "an output log of two sandboxes is a warning that names both" {
    sandbox 'output-log: process'
    sed 's/output-log: process//' sandboxes/app.yaml > sandboxes/app.web.yaml
    : > processes/app.web.yaml
    passes
    echo 'job: {image: img.v1, config: /config/web.yaml}' > processes/app.web.yaml
    check --only app.web
    [ "$status" -eq 0 ]
    [[ "$stderr" == *"WARN "*'process web of sandbox app and sandbox app.web write to the same file, app.web.log'* ]]
}

@test "processes files that do not parse are errors" {
    local text
    for text in 'web: {image: img.v1, config: /config/web.yaml, kind: CommandOrDaemon}' 'web: {config: /config/web.yaml}' \
        'web: {image: img.v1, config: /config/web.yaml, foo: 1}' 'web: [' ; do
        echo "$text" > processes/app.yaml
        fails processes/app.yaml
    done
    rm processes/app.yaml
    fails processes/app.yaml
    : > processes/app.yaml
    passes
}

@test "images" {
    local image
    for image in a/img.v1 ../x; do
        echo "web: {image: $image, config: /config/web.yaml}" > processes/app.yaml
        fails "app/web: image"
    done
    echo "web: {image: img.v1, config: config/web.yaml}" > processes/app.yaml
    fails "app/web: config"
    echo "web: {image: img.v2, config: /config/web.yaml}" > processes/app.yaml
    fails images/img.v2
    processes ''
    rmdir images/img.v1/tmp
    fails '/tmp is missing'
}

@test "variables" {
    container $'user-id: 1\nvariables: {p: !TcpPort, n: !DottedName, c: !Choice [ru, ua]}\narguments: ["@{p}", "@{n}", "@{c}", "@{lithos:name}"]\nenviron: {P: "@{lithos:pid}"}'
    sandbox 'allow-tcp-ports: [80, 8000-8099]'
    processes 'variables: {p: 8080, n: a.b_c.d-e, c: ru}'
    passes
    processes 'variables: {p: 70000, n: a..b, c: uk}'
    fails 'variables.p'
    [[ "$stderr" == *variables.n* && "$stderr" == *variables.c* ]]
    processes 'variables: {p: 81, n: a, c: ua}'
    fails 'allow-tcp-ports'
    processes 'variables: {n: a, c: ua}'
    fails 'has no value'
    container $'user-id: 1\nenviron: {P: "pid @{lithos:pid}"}'
    fails 'lithos:pid'
}

@test "users, maps, addresses, ports" {
    container 'user-id: 500'
    fails 'allow-users'
    container $'user-id: 1\nuid-map: [{inside: 0, outside: 5, count: 9}]\ngid-map: [{inside: 0, outside: 5, count: 9}]'
    fails 'remove them from one of the files'
    container $'user-id: 1\ntcp-ports: {80: {fd: 3}}'
    fails 'allow-tcp-ports'
    sandbox 'allow-tcp-ports: [80]'
    passes
    container $'user-id: 1\ntcp-ports: {80: {fd: 1}}'
    fails 'descriptor 1'
    container $'user-id: 1\nkind: Command'
    fails 'app/web: kind'
    container $'user-id: 1\nvolumes: {data: !Tmpfs {}}'
    fails absolute
    container $'user-id: 1\nvolumes: {/data: !Readonly /tz}'
    fails 'volumes./data'
    container $'user-id: 1\nvolumes: {/none: !Tmpfs {}}'
    fails '/none is missing'
}

@test "bridged sandboxes" {
    sandbox 'bridged-network: {bridge: lo, network: 10.0.0.0/8}'
    container $'user-id: 1\ntcp-ports: {80: {fd: 3}}'
    processes 'instances: 3, ip-addresses: [10.0.0.1, 10.0.0.2]'
    fails 'app/web.2'
    processes 'ip-addresses: [11.0.0.1]'
    fails '10.0.0.0/8'
    processes 'ip-addresses: [10.0.0.1]'
    passes
    # One address belongs to one container of the machine, spares of upgrades included.
    cp sandboxes/app.yaml sandboxes/shop.yaml
    echo 'job: {image: img.v1, config: /config/web.yaml, max-surge: 1, ip-addresses: [10.0.0.2, 10.0.0.1]}' > processes/shop.yaml
    fails '10.0.0.1 is assigned to both shop/job.1 and app/web.0'
    # Whichever of both is asked about.
    fails '10.0.0.1 is assigned to both app/web.0 and shop/job.1' --only app
    fails '10.0.0.1 is assigned to both shop/job.1 and app/web.0' --only shop
    rm sandboxes/shop.yaml
    processes 'ip-addresses: [10.255.255.255]'
    fails '10.255.255.255 (for app/web.0) is reserved'
    processes 'ip-addresses: [10.0.0.1]'
    container $'user-id: 1\ntcp-ports: {80: {fd: 3, external: true}}'
    fails 'allow-tcp-ports'
    sandbox 'bridged-network: {bridge: no-such-br, network: 10.0.0.0/8}'
    fails 'no-such-br'
}

@test "alternate processes files" {
    echo 'web: {}' > new.yaml
    fails '--sandbox' --alternate-config new.yaml
    fails 'sandbox "other" not found' --sandbox other --alternate-config new.yaml
    fails new.yaml --sandbox app --alternate-config new.yaml
    : > new.yaml
    passes -T app --alternate-config new.yaml
}

@test "a container file is looked for inside of its image only" {
    echo 'executable: /bin/x' > outside.yaml
    ln -sf "$PWD/outside.yaml" images/img.v1/config/web.yaml
    fails config/web.yaml
    ln -sf ../../../outside.yaml images/img.v1/config/web.yaml
    fails config/web.yaml
    rm images/img.v1/config/web.yaml
    mkfifo images/img.v1/config/web.yaml
    fails 'regular file'
    rm images/img.v1/config/web.yaml
    truncate -s 5G images/img.v1/config/web.yaml
    fails 'MiB'
}

# has LINE…: the output has these whole lines.
has() { for line; do grep -qxF -- "$line" <<<"$output" || { echo "missing: $line"; echo "$output"; return 1; }; done; }

# bats test_tags=quick
@test "--explain prints what a container would be, and starts nothing" {
    sandbox 'max-memory: 64Mi
seccomp: off'
    container 'user-id: 1
arguments: [serve, "--number=@{lithos:config_filename}"]
volumes: {/data: !Tmpfs {size: 1048576}}
stop-signal: SIGUSR2'
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 3}' > processes/app.yaml
    check --explain app/web.2
    [ "$status" -eq 0 ] && [ -z "$stderr" ] || { echo "$output$stderr"; false; }
    has 'container app/web.2' 'user 1 (outside 10001)' 'uid-map 0 10000 100' 'seccomp off' 'no-new-privileges yes' \
        'environ LITHOS_NAME="app/web.2"' 'image img.v1 config /config/web.yaml' 'instances 3 restart-timeout 1s'
    [[ "$output" == *'stop signal=SIGUSR2 '* ]]
    [[ "$output" == *'memory=67108864 '* ]] || { echo "$output"; false; }
    # Without a number the first one; more than one container at a time.
    check --explain app/web --explain app/web.1
    [ "$status" -eq 0 ]
    has 'container app/web.0' 'container app/web.1'
}

@test "--explain says what is wrong with a name or a container" {
    fails 'expected SANDBOX/PROCESS' --explain app
    fails 'available processes: web' --explain app/nosuch
    fails 'nosuch.yaml' --explain nosuch/web
    container 'user-id: 5000'
    fails 'app/web.0: ' --explain app/web
    [ -z "$output" ]
}

@test "--explain shows which disks are limited, by the place that is on them" {
    sandbox 'max-io: {/srv/db: {write-bytes: 1Mi}}'
    container 'user-id: 1
io-limit: {/: {read-bytes: 2Mi}, /tmp: {write-operations: 5}}
volumes: {/tmp: !Statedir {path: /}}'
    check --explain app/web
    has 'I/O limits for the disk that holds /srv/db write-bytes=1048576' "I/O limits for the disk that holds $PWD/images//img.v1 read-bytes=2097152" \
        'I/O limits for the disk that holds /run/lithos/state//app/web.0 write-operations=5'
}

@test "a facility of syslog that does not exist is a warning" {
    echo 'syslog-facility: LOG_Local3' >> master.yaml
    passes
    sed -i 's/LOG_Local3/local9/' master.yaml
    check
    [ "$status" -eq 0 ]
    [[ "$stderr" == *'WARN '*'syslog-facility "local9"'* ]]
}

# bats test_tags=root
@test "the name of the host may be known to a source that lithos has no library for" {
    command -v cc >/dev/null && command -v getent >/dev/null || skip "needs a C compiler and getent"
    container 'user-id: 1
hosts-file: {public-hostname: true}'
    cc -shared -fPIC -o libnss_fix.so.2 "$VAGGA_BATS/fixtures/name-source.c"
    echo 'hosts: files fix' > nsswitch.conf
    LD_LIBRARY_PATH=$PWD LOADED=$PWD/loaded KNOWN=web9.example run --separate-stderr unshare -m -u sh -c '
        mount --bind nsswitch.conf /etc/nsswitch.conf && hostname web9.example && exec bin/lithos_check -C master.yaml'
    [ "$status" -eq 0 ] && [ -z "$stderr" ] || { echo "$stderr"; false; }
    [ "$(sort -u loaded)" = getent ]
}

@test "what images and configurations say cannot control the terminal" {
    local text
    for text in 'executable: "/bin/\e[2J\x9b2J"' '"a\e[2J\x9b2J": 1' 'executable: /bin/x
volumes: {/a: !Readonly "/\e[2J\x9b2J"}' 'executable: /bin/x
workdir: "/\e[2J\x9b2J"'; do
        printf 'user-id: 1\n%s\n' "$text" > images/img.v1/config/web.yaml
        check
        [ "$status" -eq 1 ] || { echo "$text: $output$stderr"; false; }
        [[ "$stderr" == *2J* ]] || { echo "$text: $output$stderr"; false; }
        if LC_ALL=C grep -q $'\e\|\302\233' <<< "$output$stderr"; then cat -v <<< "$stderr"; false; fi
    done
}

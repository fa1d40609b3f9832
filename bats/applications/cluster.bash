# Empty Debian servers and a workstation, for the tests of `verwalter setup` and `vagga --on`. It builds on ../cluster/machines.bash,
# whose functions `on`, `machine_kill`, `machine_address`, `cluster_split` and `cluster_heal` also work here. Needs root.
#
# A server runs the host's sshd, sudo, Caddy, nftables and WireGuard tools, with a stand-in for systemd. It has none of our programs,
# and its writes go to $CLUSTER/NAME/{etc,lib,log,local,root,usr}. No route leads out of the test network.
#
# site_begin DIR TOOLS [pebble]   creates the network, the certificate authority, and a workstation with the programs in TOOLS
# site_end                        stops everything; this also happens when the shell that called site_begin exits
# server_create NAME…             creates and boots servers; for an existing server, this is a reinstallation
# server_boot NAME…               boots servers after machine_kill
# workstation COMMAND…            runs a command on the workstation, in the current directory; its home is $CLUSTER/home
# workstation_drop_root           makes the workstation's user an ordinary one with subordinate IDs, who owns the files in that home
# tiny_project DIR                copies the project in ./tiny to DIR and commits it; TINY_VARIANT=tiny-compose makes it a Compose project
# https NODE URL [CURL_OPTION…]   requests the URL from one node, and verifies the certificate
# caddy_live_heap NODE            prints the bytes in Caddy's heap after a garbage collection
# load_start DOMAIN NODE…         starts 100 requests per second; see load.py
# load_stop                       prints the result, and fails if a request has failed
#
# A server that is created with SITE_BACKUPS=1 has its own cgroups, which snapshots need. Other servers have backups turned off.
# SITE_CADDY is the absolute path of a Caddy that replaces the host's on the servers.
# The names in SITE_DOMAINS resolve to the first server. Without `pebble`, each Caddy signs its certificates with a shared root key.

SITE_FILES=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
SITE_DOMAINS="shop.example.com preview.example.com staging.example.com blog.example.com live.example.com"
# shellcheck source=bats/cluster/machines.bash
. "$SITE_FILES/../cluster/machines.bash"

# The tests of a file share their servers, so a server must outlive the test that has booted it.
with_us() { setsid "$@" </dev/null >/dev/null 3>&- 4>&- & }

site_begin() {
    local program
    for program in /usr/sbin/sshd sudo caddy nft wg wireguard-go ${3:+pebble}; do
        command -v "$program" >/dev/null || { echo "$program is not installed; run .ci/prepare system" >&2; return 1; }
    done
    cluster_begin "$1" "$2" 2>/dev/null
    export CLUSTER
    echo "$CLUSTER_NET.11 $SITE_DOMAINS" >"$CLUSTER/domains"
    workstation_create
    if [ "${3:-}" = pebble ]; then pebble_start; else local_ca_create; fi
    # shellcheck disable=SC2016 # The inner shell expands these.
    with_us bash -c 'tail --pid "$1" -f /dev/null; . "$2"; rm "$CLUSTER/watchdog"; site_end' _ "${SITE_OWNER:-$BASHPID}" \
        "$SITE_FILES/cluster.bash" 2>/dev/null
    echo $! >"$CLUSTER/watchdog"
}

site_end() {
    local name
    for name in watchdog load pebble; do
        [ ! -e "$CLUSTER/$name" ] || kill -KILL -- "-$(<"$CLUSTER/$name")" 2>/dev/null || true
        rm -f "$CLUSTER/$name"
    done
    cluster_end 2>/dev/null
}

workstation_create() {
    local home=$CLUSTER/home
    mkdir -p "$home/.ssh" "$CLUSTER/workstation"
    ssh-keygen -q -t ed25519 -N '' -C admin -f "$home/.ssh/id_ed25519"
    printf '%s\n' 'BatchMode yes' 'GSSAPIAuthentication no' 'KexAlgorithms curve25519-sha256' >"$home/.ssh/config"
    printf '%s\n' '[user]' 'name = Ada' 'email = ada@example.com' '[init]' 'defaultBranch = main' >"$home/.gitconfig"
    # ssh looks for its files in the home directory that /etc/passwd names.
    awk -F: -v OFS=: -v home="$home" '$3 == 0 { $6 = home } 1' /etc/passwd >"$CLUSTER/workstation/passwd"
    echo '127.0.0.1 localhost' | cat - "$CLUSTER/domains" >"$CLUSTER/workstation/hosts"
    workstation_write_scripts root 'passwd hosts'
}

# workstation_write_scripts USER ETC_FILES [COMMAND_PREFIX]. A script can be started in the background, or by another program such as
# `script` or `timeout`. The script `enter` stays in the caller's network.
workstation_write_scripts() {
    cat >"$CLUSTER/workstation/enter" <<SH
#!/bin/sh
exec unshare --mount --propagation private sh -ec '
    for file in $2; do mount -n --bind "$CLUSTER/workstation/\$file" "/etc/\$file"; done
    # As under udev, every user may open the tun device.
    [ ! -c /dev/net/tun ] || { mount -n -t tmpfs -o mode=755 tun /dev/net; mknod -m 666 /dev/net/tun c 10 200; }
    exec env -i HOME="$CLUSTER/home" USER=$1 TERM="\${TERM:-dumb}" PATH="$CLUSTER/bin:/usr/bin:/bin:/usr/sbin:/sbin" \\
        TMPDIR="\${TMPDIR:-/tmp}" CURL_CA_BUNDLE="$CLUSTER/ca/root.pem" ${3:-} "\$@"' _ "\$@"
SH
    cat >"$CLUSTER/workstation/run" <<SH
#!/bin/sh
exec nsenter --target $(<"$CLUSTER/network") --net "$CLUSTER/workstation/enter" "\$@"
SH
    chmod 755 "$CLUSTER"/workstation/{enter,run}
}

workstation_drop_root() {
    local id=23457 files=$CLUSTER/workstation
    echo "ada:x:$id:$id::$CLUSTER/home:/bin/sh" >>"$files/passwd"
    echo ada:400000:65536 >"$files/subuid"
    echo ada:500000:65536 >"$files/subgid"
    mkdir "$files/tmp"
    chown -R "$id:$id" "$CLUSTER/home" "$files/tmp"
    workstation_write_scripts ada 'passwd hosts subuid subgid' "TMPDIR=\"$files/tmp\" setpriv --reuid $id --regid $id --clear-groups"
}

workstation() { "$CLUSTER/workstation/run" "$@"; }

# workstation_online COMMAND…: runs in the host's network, because only that network reaches the package mirrors.
workstation_online() {
    local name settings=()
    for name in SSL_CERT_FILE SSL_CERT_DIR http_proxy https_proxy no_proxy PIP_INDEX_URL; do
        [ -z "${!name:-}" ] || settings+=("$name=${!name}")
    done
    "$CLUSTER/workstation/enter" env -u CURL_CA_BUNDLE "${settings[@]}" "$@"
}

workstation_build() { workstation_online vagga _build "$1"; }

# self_signed_certificate NAME [OPENSSL_OPTION…]
self_signed_certificate() {
    mkdir -p "$CLUSTER/ca"
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj "/CN=Test $1" \
        -keyout "$CLUSTER/ca/$1.key" -out "$CLUSTER/ca/$1.pem" "${@:2}" 2>/dev/null
    chmod 644 "$CLUSTER/ca/$1.key"
}

local_ca_create() {
    self_signed_certificate root -addext keyUsage=critical,keyCertSign
    printf '%s\n' local_certs skip_install_trust 'pki {' 'ca local {' 'root {' 'cert /etc/caddy/ca/root.pem' 'key /etc/caddy/ca/root.key' \
        '}' '}' '}' >"$CLUSTER/ca/options.caddy"
}

# Pebble validates every challenge at the first server, because the domains resolve to it.
pebble_start() {
    local ca=$CLUSTER/ca
    self_signed_certificate pebble -addext "subjectAltName=IP:$CLUSTER_NET.1"
    cat >"$ca/pebble.json" <<JSON
{"pebble": {"listenAddress": "$CLUSTER_NET.1:14000", "managementListenAddress": "$CLUSTER_NET.1:15000", "httpPort": 80, "tlsPort": 443,
            "certificate": "$ca/pebble.pem", "privateKey": "$ca/pebble.key", "certificateValidityPeriod": ${CERTIFICATE_SECONDS:-7776000}}}
JSON
    # shellcheck disable=SC2016 # The inner shell expands it.
    with_us "$CLUSTER/workstation/run" env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 \
        sh -c 'exec pebble -config "$0" >&2' "$ca/pebble.json" 2>"$CLUSTER/pebble.log"
    echo $! >"$CLUSTER/pebble"
    took 60 workstation curl -fs --cacert "$ca/pebble.pem" -o "$ca/root.pem" "https://$CLUSTER_NET.1:15000/roots/0" >/dev/null
    printf '%s\n' "acme_ca https://$CLUSTER_NET.1:14000/dir" 'acme_ca_root /etc/caddy/ca/pebble.pem' >"$ca/options.caddy"
}

server_create() {
    local name
    for name; do
        if [ -e "$CLUSTER/$name" ]; then server_erase "$name"; else machine_new "$name"; fi
        server_install "$name"
    done
    server_boot "$@"
}

# A reinstalled server keeps its name and address, and gets a new machine ID.
server_erase() {
    local disk=$CLUSTER/$1
    [ ! -e "$disk/first" ] || machine_kill "$1"
    rm -rf "$disk"
    cp "$CLUSTER/hosts" "$CLUSTER/hosts.kept"
    machine_new "$1"
    mv "$CLUSTER/hosts.kept" "$CLUSTER/hosts"
    openssl rand -hex 16 >"$disk/etc/machine-id"
    sed -i "/^$1,/d" "$CLUSTER/home/.ssh/known_hosts"
}

server_install() {
    local name=$1 disk=$CLUSTER/$1 unit
    mkdir -p "$disk"/{usr/bin,usr.work,local/{bin,sbin,lib},root/.ssh,home,lib/caddy}
    cp "$SITE_FILES/mounts" "$disk/"
    cp "$SITE_FILES/systemctl" "$disk/usr/bin/"
    [ -z "${SITE_CADDY:-}" ] || cp "$SITE_CADDY" "$disk/usr/bin/caddy"
    share "$name" "$disk/home" /home
    share "$name" "$disk/root" /root
    service "$name" systemd <<<"ip route add default via $CLUSTER_NET.1; systemctl boot; exec sleep infinity"

    rm -rf "$disk"/etc/{systemd/system,verwalter-backup,resolv.conf,environment,update-motd.d,ssh/ssh_host_*,ssh/sshd_config.d/*,caddy/*}
    : >"$disk/etc/resolv.conf"
    mkdir -p "$disk"/etc/{systemd/system/multi-user.target.wants,caddy/global.d,lithos}
    for unit in ssh caddy; do
        ln -s "/usr/lib/systemd/system/$unit.service" "$disk/etc/systemd/system/multi-user.target.wants/"
    done
    if [ "${SITE_BACKUPS:-}" = 1 ]; then
        machine_own_cgroups "$name"
        cp "$MACHINES/cgroups" "$disk/cgroups-script"
    else
        # The servers would share the host's cgroups.
        echo 'cgroup-name: null' >"$disk/etc/lithos/master.yaml"
        install -D -m 644 /dev/null "$disk/etc/verwalter-backup/disabled"
    fi

    ssh-keygen -q -t ed25519 -N '' -f "$disk/etc/ssh/ssh_host_ed25519_key"
    echo 'SSHD_OPTS=-e' >"$disk/etc/default/ssh"
    cp "$CLUSTER/home/.ssh/id_ed25519.pub" "$disk/root/.ssh/authorized_keys"
    echo "$name,$(machine_address "$name") $(<"$disk/etc/ssh/ssh_host_ed25519_key.pub")" >>"$CLUSTER/home/.ssh/known_hosts"
    echo "$(machine_address "$name") $name" >>"$CLUSTER/workstation/hosts"

    chown caddy: "$disk/lib/caddy"
    cp /etc/caddy/Caddyfile "$disk/etc/caddy/"
    cp -r "$CLUSTER/ca" "$disk/etc/caddy/"
    cp "$CLUSTER/ca/options.caddy" "$disk/etc/caddy/global.d/ca.caddy"
}

server_boot() {
    local name
    machine_start "$@"
    for name; do took 90 on "$name" test -e /run/booted >/dev/null || { cat "$CLUSTER/$name/console"; return 1; }; done
}

# By default a node keeps a tenth of its disk free, which the test host may not have.
server_use_whole_disk() {
    local file=$CLUSTER/$1/etc/verwalter/accept.yaml
    grep -q '^free:' "$file" || echo 'free: 0%' >>"$file"
}

tiny_project() {
    cp -r "$SITE_FILES/tiny" "$1"
    cp -r "$SITE_FILES/${TINY_VARIANT:-tiny}/." "$1"
    "$SITE_FILES/../fixtures/busybox-root" "$1/busybox.tar"
    (cd "$1" && workstation sh -c 'git init -q && git add . && git commit -qm "Add the shop"')
}

https() {
    outside curl -q -fsS --noproxy '*' --max-time 20 --cacert "$CLUSTER/ca/root.pem" --connect-to "::$(machine_address "$1"):" "${@:3}" "$2"
}

# The second garbage collection also empties the buffer pools. The versions of Caddy accept different Host headers.
caddy_live_heap() {
    local url='http://127.0.0.1/debug/pprof/heap?gc=1&debug=1' host
    for host in 'Host: 127.0.0.1' 'Host;'; do
        if on "$1" curl -fs --noproxy '*' --unix-socket /var/lib/caddy/admin.sock --header "$host" "$url" "$url"; then break; fi
    done | sed -n 's/^# HeapAlloc = //p' | tail -n 1 | grep .
}

load_start() {
    local name addresses=()
    for name in "${@:2}"; do addresses+=("$(machine_address "$name")"); done
    setsid "$CLUSTER/workstation/run" env GET_PATH="${GET_PATH:-}" POST_PATH="${POST_PATH:-}" \
        ACKNOWLEDGED="${ACKNOWLEDGED:-}" REQUESTS_PER_SECOND="${REQUESTS_PER_SECOND:-}" MAX_SECONDS="${MAX_SECONDS:-}" \
        python3 "$SITE_FILES/load.py" "$CLUSTER/ca/root.pem" "$1" "${addresses[@]}" </dev/null >"$CLUSTER/load.log" 2>&1 3>&- 4>&- &
    echo $! >"$CLUSTER/load"
    took 30 grep -q '^version ' "$CLUSTER/load.log" >/dev/null || { head "$CLUSTER/load.log"; return 1; }
}

load_stop() {
    kill "$(<"$CLUSTER/load")"
    took 30 grep -q ' requests, ' "$CLUSTER/load.log" >/dev/null
    rm "$CLUSTER/load"
    tail -n 30 "$CLUSTER/load.log"
    grep -q ' requests, 0 failed$' "$CLUSTER/load.log"
}

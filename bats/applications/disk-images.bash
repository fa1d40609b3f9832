# The buttons of a provider's console: disk images, clones and new host names. It builds on shop.bash.

# image_save NODE: copies the disk of a running server. Its daemons may delete a file meanwhile.
image_save() {
    rm -rf "$CLUSTER/image"
    mkdir "$CLUSTER/image"
    cp -a "$CLUSTER/$1"/{etc,lib,local} "$CLUSTER/image/" 2>/dev/null || true
}

# image_boot SERVER: boots an existing or a new server from the saved image.
image_boot() {
    if [ ! -e "$CLUSTER/$1" ]; then
        machine_new "$1"
        server_install "$1"
        sed -i "/^$1,/s| .*| $(<"$CLUSTER/image/etc/ssh/ssh_host_ed25519_key.pub")|" "$CLUSTER/home/.ssh/known_hosts"
    fi
    [ ! -e "$CLUSTER/$1/first" ] || machine_kill "$1"
    rm -rf "${CLUSTER:?}/$1"/{etc,lib,local}
    cp -a "$CLUSTER"/image/* "$CLUSTER/$1/"
    server_boot "$1"
}

# reboot_renamed NODE: gives the server a new host name and a new machine ID.
reboot_renamed() {
    machine_kill "$1"
    sed -i '1a hostname renamed' "$CLUSTER/$1/etc/boot.d/systemd"
    openssl rand -hex 16 >"$CLUSTER/$1/etc/machine-id"
    server_boot "$1"
}

runs_nothing() { ! on "$1" pgrep 'httpd|lithos|cantal|caddy|wireguard'; }

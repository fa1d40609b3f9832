#!/usr/bin/env bats
# An ordinary user follows the README on an emulated minimal Debian with AppArmor.
#
# The laptop has no route out and is slow, so the programs and the demo's images are built beforehand, and `make test` is omitted.
# Debian's kernel lacks Ubuntu's restriction of user namespaces. The user's shell runs under a profile that denies them instead.
# bats file_tags=root,young,network,fixture:laptop,fixture:emulator,fixture:server-kernel,fixture:images,release,exclusive
load emulated
ROOT_FIXTURE=laptop

setup() { require_servers; }
teardown() { [ -z "${CLUSTER:-}" ] || cluster_destroy; }

customize_disk() {
    local root=$1 home=$CLUSTER/home target=x86_64-unknown-linux-gnu
    mkdir -p "$home/orchestration/target/$target/release" "$home/store"
    git -C "$VAGGA_SOURCE" ls-files -zco --exclude-standard | tar -C "$VAGGA_SOURCE" --null -T - -c | tar -xC "$home/orchestration"
    cp "$CLUSTER"/bin/{vagga,lithos,cantal-agent,verwalter} "$home/orchestration/target/$target/release/"
    write_store_project "$home/store"
    workstation_drop_root
    (cd "$home/orchestration/examples/guestbook" && workstation_build app && workstation_build postgres)

    chroot "$root" useradd --create-home --uid "$(workstation id -u)" ada
    cp "$CLUSTER"/workstation/sub[ug]id "$root/etc/"
    mv "$home"/{orchestration,store} "$root/home/ada/"
    install -D -m 644 "$root"/{root,home/ada}/.ssh/authorized_keys
    echo 'ada ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/ada"
    echo 'APT::Get::Assume-Yes "true";' >"$root/etc/apt/apt.conf.d/yes"
    # As with the distribution's rustup, root finds these programs but has no toolchain.
    printf '%s\n' '#!/bin/sh' '[ "$(id -u)" != 0 ] && echo rustc 1.100.0 &&' "echo host: $target" | install /dev/stdin "$root/usr/bin/rustc"
    ln "$root"/usr/bin/{rustc,cargo}
    systemctl --quiet --root "$root" unmask apparmor.service
    # Debian's profiles for other programs take minutes to compile here.
    find "$root/etc/apparmor.d" -maxdepth 1 -type f -delete
    cat >"$root/etc/apparmor.d/host" <<'PROFILES'
abi <abi/4.0>,
profile restricted flags=(attach_disconnected,mediate_deleted) {
  capability, dbus, network, ptrace, signal, unix,
  /{,**} rwlkm,
  /** pix,
  /usr/bin/sudo ux,
}
profile host-program /{,usr/}bin/{busybox,redis-server} {}
PROFILES
}

# The real Redis, with an entry point that switches users.
write_store_project() {
    skopeo copy --quiet "oci:$VAGGA_FIXTURES/images/layout:redis" "dir:$1"
    {
        echo FROM scratch
        jq -r '.layers[].digest | "ADD \(.[7:]) /"' "$1/manifest.json"
        printf '%s\n' 'WORKDIR /data' 'ENTRYPOINT ["docker-entrypoint.sh"]' 'CMD ["redis-server"]'
    } >"$1/Dockerfile"
    echo 'services: {web: {build: ., healthcheck: {test: redis-cli ping, interval: 2s, start_period: 5m}}}' >"$1/compose.yaml"
}

# user DIRECTORY COMMAND_LINE: runs it on a terminal.
user() {
    workstation ssh -qntt ada@laptop "cd $1 && DEMO_SECONDS=1 aa-exec --profile restricted -- sh -ec '$2'" | tr -d '\r'
    return "${PIPESTATUS[0]}"
}

# readme DIRECTORY BEGINNING: runs the README's first line with this beginning.
readme() {
    local line
    line=$(grep -m 1 "^$2" "$VAGGA_SOURCE/README.md") && user "$1" "$line"
}

@test "the README works on a minimal Debian that restricts user namespaces" {
    site_begin "$(mktemp -d "$TMPDIR/site.XXXX")" "$(dirname "$(command -v vagga)")"
    server_create laptop
    # udev would set this mode.
    on laptop sh -ec 'modprobe tun; chmod 666 /dev/net/tun; apt-get update'
    prints 'Permission denied' user . 'unshare --user true'

    # The user overlooks the first line.
    run -0 readme orchestration 'make && sudo make install'
    contains "${lines[-1]}" 'sudo apt install uidmap slirp4netns'
    run ! readme store 'vagga up'
    contains "$output" 'sudo apt install uidmap slirp4netns'
    readme orchestration 'sudo apt install'
    run -0 user . 'vagga doctor'
    [[ $output != *'not found'* ]]
    run -0 readme orchestration 'make demo'
    contains "$output" 'Guest book'

    readme store 'vagga up'
    within 120 prints 'Ready to accept' readme store 'vagga logs'
    prints '^vagga ' user store 'vagga exec web cat /proc/self/attr/current'
    prints '^SSH-' user store 'vagga run web nc -w 20 host.docker.internal 22 </dev/null'
    readme store 'vagga down'
    # Debian's profile for pasta would refuse vagga's signal.
    on laptop apt-get install passt slirp4netns-
    user store 'vagga up --wait; pgrep pas[ts]; vagga down'
    within 30 not on laptop pgrep 'pas[ts]'
    not on laptop sh -c 'dmesg | grep apparmor=.ALLOWED'

    # The hint for another copy leaves the installed program working.
    run -1 user . 'cp /usr/local/bin/vagga .; ./vagga doctor'
    user . "$(sed -n 's/^fail.*; fix: //p' <<<"$output"); ./vagga doctor; vagga doctor"
    run -0 user orchestration 'sudo make uninstall; make demo'
    [[ $output == *'until the next reboot'*'Guest book'* ]]
}

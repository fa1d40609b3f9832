#!/usr/bin/env bats
# A server with its own kernel, which loads modules on demand, has all cgroup v2 controllers, and loses unwritten data in a power cut.
# bats file_tags=root,young,long
load emulated

setup() { require_servers; }

teardown() {
    [ -n "${CLUSTER:-}" ] || return 0
    shop_report
    cluster_destroy
}

@test "an emulated Debian 13 server is set up, and keeps a new release and its data through a power cut" {
    cluster_create alpha
    contains "$(on alpha uname -r)" deb13
    workstation verwalter setup --yes root@alpha
    sed -i 's/{web: 3}/{web: 1}/; $a memory: {web: 64Mi}' shop.deploy.yaml
    application_create shop
    shop _deploy
    within 120 serves one
    prints '^67108864$' on alpha find /sys/fs/cgroup -path '*web*' -name memory.max -exec cat {} +
    # Only this file is flushed, as by a database. A global sync would hide a missing fsync in our programs.
    shop _exec db sh -c 'echo paid | dd of=/data/orders conv=fsync' </dev/null
    release two

    machine_kill alpha
    server_boot alpha
    prints 'EXT4-fs.*recovery complete' on alpha dmesg
    within 300 serves two
    within 120 https alpha https://shop.example.com/cgi-bin/cache
    within 120 prints '^paid$' shop query orders
    within 120 workstation verwalter status
    prints '^nothing to change' workstation verwalter setup
}

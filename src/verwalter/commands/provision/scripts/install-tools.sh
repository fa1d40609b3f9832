#!/bin/sh -e
# Installs vagga and verwalter from a cluster's node. Verify SHA256SUMS and its signature before you run this script.
cd "$(dirname "$0")"
bin=$HOME/.local/bin
[ "$(id -u)" != 0 ] || bin=/usr/local/bin
./vagga --version
mkdir -p "$bin"
install -m 755 vagga verwalter lithos cantal-agent "$bin"
ln -f "$bin/verwalter" "$bin/verwalter_ctl"

# Ubuntu lets a program use user namespaces only if its profile allows them. AppArmor 3 needs no profile, and rejects this one.
PATH=$PATH:/usr/sbin:/sbin
if [ "$(id -u)" = 0 ] && [ ! -e /etc/apparmor.d/vagga ] && aa-enabled --quiet 2> /dev/null && apparmor_parser --replace vagga.apparmor; then
    install -m 644 vagga.apparmor /etc/apparmor.d/vagga
fi
echo "installed in $bin; next: vagga doctor"

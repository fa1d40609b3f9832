#!/bin/sh
# Prints the state of a server for `verwalter setup` as lines of a key and a value. It changes nothing.
# The caller sets $programs, and $1 is SSH_CONNECTION.
has() { command -v "$1" > /dev/null; }
digest() { sha256sum | cut -d ' ' -f 1; }

echo "connection $1"
echo "arch $(uname -m)"
echo "name $(cat /proc/sys/kernel/hostname)"
echo "machine-id $(cat /etc/machine-id)"
echo "free-kib $(df -Pk /var/lib | { read -r _; read -r _ _ _ free _; echo "$free"; })"
if [ -d /run/systemd/system ] && has systemctl; then echo systemd yes; fi
for name in apt-get ${programs:-}; do has "$name" || echo "missing $name"; done
# shellcheck disable=SC1091 # The file is on the server.
[ ! -e /etc/os-release ] || (. /etc/os-release; echo "system ${ID:-} ${VERSION_ID:-}")
if grep -qsiE '^ENABLED="?yes' /etc/ufw/ufw.conf; then echo firewall ufw; fi
if has firewall-cmd && systemctl is-active --quiet firewalld; then echo firewall firewalld; fi
for name in iptables iptables-legacy; do
    $name-save 2> /dev/null | sed -nE "/^\*filter/,/^COMMIT/ { s/ \[.*//; /FORWARD|app-/ s/^/$name /p; }"
done
nft --stateless --terse list ruleset 2> /dev/null |
    sed -nE '/^\s*(table|chain|type|counter|accept|drop|reject)\b|"app-/ s/^\s*/nft /p'
name_servers() { [ ! -e "$2" ] || sed -nE "s/^nameserver\s+(\S+).*/$1 \1\n/p" "$2"; }
name_servers nameserver /etc/resolv.conf
name_servers upstream-nameserver /run/systemd/resolve/resolv.conf

bin=/usr/local/bin
if [ ! -e $bin/verwalter ] && [ -e /usr/bin/verwalter ]; then bin=/usr/bin; fi
echo "bin $bin"
for name in verwalter lithos cantal-agent; do
    [ ! -e $bin/$name ] || echo "digest-$name $(digest < $bin/$name)"
    [ ! -e $bin/$name ] || echo "version-$name $($bin/$name --version)"
done
[ ! -d $bin/.verwalter-setup ] || echo unfinished-install yes
tools=/usr/local/lib/verwalter-tools
[ ! -e $tools ] || printf 'tools %s\ntools-signer %s\n' "$(digest < $tools/SHA256SUMS)" "$(cut -d ' ' -f 2 $tools/signer.pub)"
[ ! -e $bin/verwalter ] || echo "version $($bin/verwalter --version)"

[ ! -e /etc/orchestration.key ] || echo "cluster-key $(printf %s "$(cat /etc/orchestration.key)" | digest)"
[ ! -e /etc/orchestration.key ] || echo "cluster-key-time $(stat -c %Y /etc/orchestration.key)"
if [ -e /etc/orchestration.key.new ] || [ -e /etc/orchestration.key.old ]; then echo key-rotation yes; fi
[ ! -e /etc/lithos/keys/cluster ] || echo secrets-key yes
# ssh-keygen reads only the first key of the file.
if key=$(ssh-keygen -y -P '' -f /etc/lithos/keys/cluster 2> /dev/null) && [ "$(grep -c 'BEGIN OPENSSH' /etc/lithos/keys/cluster)" = 1 ]; then
    echo "derived-public-key $key" | cut -d ' ' -f 1,3
fi
[ ! -e /etc/lithos/keys/cluster.pub ] || echo "secrets-public-key $(cut -d ' ' -f 2 /etc/lithos/keys/cluster.pub)"
if [ -e /etc/verwalter/accept.yaml ]; then
    sed 's/^/accept /' /etc/verwalter/accept.yaml
    echo
    for unit in cantal lithos verwalter; do
        { systemctl is-enabled --quiet $unit && systemctl is-active --quiet $unit; } || echo "stopped $unit"
    done
fi
[ ! -e /etc/verwalter/behind-proxy ] || echo "behind-proxy $(cat /etc/verwalter/behind-proxy)"

storage=/var/lib/verwalter
[ ! -e $storage/members.json ] || printf 'members %s\n' "$(cat $storage/members.json)"
[ ! -e $storage/clone ] || echo "clone-of $(cat $storage/clone)"
# Ubuntu's AppArmor profile lets wg read the key only from a pipe.
if has wg && [ -e $storage/wireguard.key ]; then echo "wireguard-key $(head -n 1 $storage/wireguard.key | wg pubkey)"; fi
for name in cantal verwalter; do
    if grep -qs '^[A-Z_]*=.*--mesh ' /etc/default/$name; then echo "mesh-option $name"; fi
done
for file in $({ sshd -T 2> /dev/null || printf 'hostkey %s\n' /etc/ssh/ssh_host_*_key; } | sed -n 's/^hostkey //Ip' | sort); do
    if key=$(ssh-keygen -y -P '' -f "$file" 2> /dev/null); then echo "host-key $key" | cut -d ' ' -f 1-3; fi
done

backup=/etc/verwalter-backup
[ ! -d $backup ] || sha256sum $backup/* /etc/lithos/sealed 2> /dev/null | sed 's/^/backup-file /'
[ ! -e $backup/setup.json ] || printf 'backup-setup %s\n' "$(cat $backup/setup.json)"
[ ! -e $backup/node-key ] || echo "backup-key $(ssh-keygen -y -P '' -f $backup/node-key | cut -d ' ' -f 1-2)"
[ ! -e $storage/rebuild/contents.json ] || echo rebuild yes
for file in "$storage"/rebuild/done/*; do [ ! -e "$file" ] || echo "rebuild-step ${file##*/}"; done

if has ip; then ip -4 route show | sed 's/^/route /'; fi
if has ip; then ip -o address show scope global | sed 's/^/address /'; fi
if has ip && ip link show wg-apps > /dev/null 2>&1; then echo wireguard yes; fi
if has ss; then ss -Hlntup | sed 's/^/socket /'; fi

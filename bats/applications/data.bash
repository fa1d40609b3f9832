# The steps that the tests of backups, restores and moves share. They need shop.bash.

export SITE_BACKUPS=1

# The page /cgi-bin/write stores the first clause of a POST in the table `writes`, and /cgi-bin/read returns that table.
add_database_pages() {
    cat >www/cgi-bin/write <<'SH'
#!/bin/sh
body=$(head -c "$CONTENT_LENGTH")
if timeout 3 wget -q -O /dev/null --post-data "${body%%;*}" "$DB_URL/cgi-bin/table?writes"; then
    printf 'Content-Type: text/plain\r\n\r\n%s' "$body"
else
    printf 'Status: 500 No database\r\n\r\n'
fi
SH
    cat >www/cgi-bin/read <<'SH'
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
timeout 3 wget -q -O - "$DB_URL/cgi-bin/table?writes"
SH
    chmod +x www/cgi-bin/{write,read}
}

# Like shop_create, with those pages.
writable_shop_create() {
    cluster_create "$@"
    add_database_pages
    cluster_set_up
    application_create shop --data "${*: -1}"
    shop _deploy
    within 60 serves one
}

# write_row TEXT [NODE]
write_row() { https "${2:-$(running_nodes | head -n 1)}" https://shop.example.com/cgi-bin/write --data "$1" >/dev/null; }
served_rows() { https "$(running_nodes | head -n 1)" https://shop.example.com/cgi-bin/read; }
serves_row() { served_rows | grep -x -- "$1"; }

data_node() { shop _ps --json | jq -r .data_node; }
other_node() { running_nodes | grep -vx "$1" | head -n 1; }
has_one_database() { has_instances 1 db && [ "$(node_of db)" = "$(data_node)" ] && write_row probe; }
is_healthy() { on "$(running_nodes | head -n 1)" verwalter status; }

on_running_nodes() {
    local node
    for node in $(running_nodes); do on "$node" timeout 3 "$@" || true; done
}

start_writing() {
    local nodes
    read -ra nodes <<<"$NODES"
    ACKNOWLEDGED=$CLUSTER/acknowledged REQUESTS_PER_SECOND=20 POST_PATH=/cgi-bin/write load_start shop.example.com "${nodes[@]}"
}

backup_before_migration() { shop _backups --json | jq -er '.backups[] | select(.reason == "before migrate") | .id'; }

# set_backup VALUE: sets the key `backup` in the sandbox.
set_backup() {
    sed -i -e '/^  backup:/d' -e "s/^application:\$/&\n  backup: $1/" cluster/sandboxes/shop.yaml
    workstation verwalter apply
}

# wrap_rsync NODE SHELL_CODE: the code runs after each rsync on the node.
wrap_rsync() {
    rm -f "$CLUSTER/$1/lib/copied"
    printf '%s\n' '#!/bin/sh' '/usr/bin/rsync "$@" || exit' "$2" >"$CLUSTER/$1/local/bin/rsync"
    chmod +x "$CLUSTER/$1/local/bin/rsync"
}
HOLD='touch /var/lib/copied; while [ -e "$0" ]; do sleep 0.2; done'
hold_after_first_pass() { wrap_rsync "$1" "$HOLD"; }
hold_in_last_pass() { wrap_rsync "$1" "case \$* in *--delete*) exit; esac; $HOLD"; }

# use_small_disk NODE MEBIBYTES: one disk has the volumes and the repositories, as on a rented server. The reserve is the default.
use_small_disk() {
    sed -i "s/^free:.*/free: $(($2 / 10))Mi/" "$CLUSTER/$1/etc/verwalter/accept.yaml"
    on "$1" sh -ec 'mkdir -p /srv/disk /var/lib/lithos-data; mount -t tmpfs -o "size=$0m,mode=755" tmpfs /srv/disk
        for path in /var/lib/lithos-data /var/lib/verwalter-backup/repositories; do
            cp -a $path /srv/disk/; mount --bind /srv/disk/${path##*/} $path
        done' "$2"
}

# restores_one_volume DATA_NODE: restores the volume db, and undoes that, while another volume keeps changing.
restores_one_volume() {
    local photo=/var/lib/lithos-data/shop/uploads/photo
    write_row wanted
    on "$1" sh -c "mkdir ${photo%/*} && echo first >$photo"
    shop _backup
    write_row unwanted
    on "$1" sh -c "echo second >$photo"
    [ "$(shop _backups --download uploads/photo)" = first ]
    shop _restore --yes --volume db
    serves_row wanted
    not serves_row unwanted
    [ "$(on "$1" cat "$photo")" = second ]
    on "$1" sh -c "echo third >$photo"
    shop _restore --yes --undo
    serves_row unwanted
    [ "$(on "$1" cat "$photo")" = third ]
    on "$1" rm -r "${photo%/*}"
}

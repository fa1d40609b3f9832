#!/usr/bin/env bats
# A backup of production starts PostgreSQL in staging and on a rootless workstation.
# bats file_tags=root,young,long
load shop

# Replaces the tiny project with one that runs the host's PostgreSQL, so that the test needs no network.
postgres_project() {
    local bin
    bin=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -n 1)
    local programs=("$bin"/{postgres,initdb,psql} "${bin%bin}"lib/{plpgsql,dict_snowball}.so) share=/usr/share${bin#/usr/lib}
    { printf '%s\n' "${programs[@]}" "${share%/bin}"; ldd "${programs[@]}" | grep -oP '/\S+(?= \()'; } | sort -u |
        tar -chf postgres.tar --hard-dereference --exclude man -T - 2>/dev/null
    echo postgres.tar >>.gitignore
    cat >vagga.yaml <<YAML
containers:
  app:
    setup:
    - !Tar {url: ./busybox.tar}
    - !EnsureDir /uploads
    environ: {PATH: /bin}
  postgres:
    setup:
    - !Tar {url: ./busybox.tar}
    - !Tar {url: ./postgres.tar}
    - !Sh 'mkdir -p /data /usr/share/zoneinfo; echo postgres:x:999:0::/:/bin/sh >>/etc/passwd'
    environ: {PATH: "/bin:$bin", PGDATA: /data/pg}
commands:
  serve: !Supervise
    children:
      db: !Command
        container: postgres
        user-id: 999
        external-user-id: 0
        volumes: {/data: !Persistent {name: db}}
        ready: {command: "psql -h /tmp -c select"}
        run: '[ -e /data/pg ] || initdb --no-sync --no-locale; exec postgres -k /tmp -c listen_addresses='
      web: !Command
        container: app
        volumes: {/uploads: !Persistent {name: uploads}}
        ready: {http: ":8000/version"}
        run: [httpd, -f, -p, "8000", -h, www]
YAML
    rm shop.deploy.yaml
    commit 'Use PostgreSQL'
}

setup_file() {
    export SITE_BACKUPS=1
    cluster_create alpha
    postgres_project
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/home/ci"
    workstation_drop_root
    cluster_set_up
    workstation verwalter new shop --domain shop.example.com
    workstation verwalter new staging --domain staging.example.com --deploy-key "$CLUSTER/home/ci.pub"
    for name in shop staging; do app "$name" _deploy || { show_logs; return 1; }; done
    shop _exec db psql -h /tmp -c "create table orders as select 'teapot' as item"
    shop _exec web touch /uploads/photo $'/uploads/r\303\251sum\303\251\n.pdf'
    # A service in production may not change owners.
    local photo=$CLUSTER/alpha/lib/lithos-data/shop/uploads/photo
    chown "$(($(stat -c %u "$photo") + 33)):$(($(stat -c %g "$photo") + 34))" "$photo"
    shop _backup
}

teardown_file() { cluster_destroy; }
setup() { cd "$PROJECT" || return; }

teardown() {
    workstation vagga _stop serve 2>/dev/null || true
    shop_report
}

# has_production_data PHOTO_OWNER [VAGGA_OPTION…]
has_production_data() {
    prints '^teapot$' workstation vagga "${@:2}" _exec db psql -h /tmp -Atc 'table orders' &&
        prints "^$1$" workstation vagga "${@:2}" _exec web stat -c %u:%g /uploads/photo
}

# starts_from_backup PHOTO_OWNER
starts_from_backup() {
    workstation vagga _restore --from shop --yes
    background vagga serve
    within 120 has_production_data "$1" || { cat "$CLUSTER/output"; return 1; }
}

@test "a key for staging cannot read production's backups" {
    with_key() { workstation verwalter app "$1" --to ssh://alpha --key "$CLUSTER/home/ci" "${@:2}"; }
    is_refused() { run ! with_key "$@"; contains "$output" 'may deploy staging, but not shop'; }
    with_key backups staging
    id=$(shop _backups --json | jq -r .latest)
    is_refused backups shop
    is_refused dump shop "$id"
    is_refused backups shop --download uploads/photo
    is_refused restore staging --from shop --yes
    is_refused restore staging --from shop --volume uploads --yes
    run ! with_key backups staging --download uploads/photo "$id"
    run ! with_key dump staging "$id"
    not has_production_data 33:34 --on staging
}

@test "staging starts from production's backup" {
    run -1 app staging _restore --from shop --yes
    contains "$output" 'pass --unsealed'
    not has_production_data 33:34 --on staging
    run -0 app staging _restore --from shop --yes --unsealed
    contains "$output" 'keeps the passwords of shop'
    has_production_data 33:34 --on staging
    has_production_data 33:34 --on shop
}

@test "a workstation with subordinate IDs starts from production's backup" {
    starts_from_backup 33:34
    run ! workstation vagga _restore --from shop --yes
    contains "$output" 'while serve is running'
}

@test "a workstation without subordinate IDs starts from production's backup" {
    workstation vagga _clean --everything
    truncate -s 0 "$CLUSTER"/workstation/sub{u,g}id
    starts_from_backup 0:0
}

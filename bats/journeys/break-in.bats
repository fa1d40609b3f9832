#!/usr/bin/env bats
# Somebody has copied a server's disk and the owner key. The team replaces everything as the manual says, and later rolls back,
# restores and rebuilds. The project has a real PostgreSQL database.
# bats file_tags=root,young
load ../applications/shop
load ../applications/real-programs

setup_file() {
    export SITE_BACKUPS=1 URL PROJECT ONE TWO THREE FIRST_BACKUP SECOND_BACKUP
    cluster_create alpha
    cluster_set_up
    server_create storage
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/storage-key"
    cp "$CLUSTER/storage-key.pub" "$CLUSTER/storage/root/.ssh/authorized_keys"
    URL=sftp:root@$(machine_address storage):backups
    set_up --backup-to "$URL"
    workstation verwalter new shop --domain shop.example.com
    create_project
    deploy_with_leaked_secrets
    replace_everything
}
teardown_file() { cluster_destroy; }

setup() { cd "$PROJECT" || return; }
teardown() { shop_report; }

create_project() {
    local prefix
    mkdir -p ../site/www/cgi-bin
    cp busybox.tar ../site
    PROJECT=$CLUSTER/home/site
    cd "$PROJECT" || return
    cp -r "$SITE_FILES/procedures/postgres" .
    cp busybox.tar postgres/
    prefix=$(printf '%s\n' /usr/lib/postgresql/* | tail -n 1)
    postgres_archive psql.tar "$prefix" psql
    postgres_archive postgres/postgres.tar "$prefix" "${POSTGRES_PROGRAMS[@]}"
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar psql.tar /' 'ENV PATH=/bin:/opt/postgresql/bin' 'COPY . /app' >Dockerfile
    printf '%s\n' '*.tar' '!busybox.tar' '!psql.tar' postgres '*.yaml' .git .env >.dockerignore
    cat >www/cgi-bin/state <<'END'
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
echo $(cat /app/www/index.html) "$SECRET_KEY" $(sed -n 's/^SECRET_KEY=/file:/p' /app/.env) $(psql "$DATABASE_URL" -Atc 'table orders')
END
    chmod +x www/cgi-bin/state
    cat >compose.yaml <<'YAML'
services:
  web: {build: ., init: true, command: httpd -f -p 8000 -h /app/www, env_file: .env, ports: ["8000:8000"], depends_on: [db]}
  db:
    build: postgres
    environment: {POSTGRES_PASSWORD: "${POSTGRES_PASSWORD}"}
    volumes: ["postgres:/var/lib/postgresql/data"]
volumes: {postgres: {}}
YAML
    printf '%s\n' .env .vagga >.gitignore
    printf '%s\n' SECRET_KEY=laptop LOG_LEVEL=info POSTGRES_PASSWORD=laptop 'DATABASE_URL=postgresql://postgres:${POSTGRES_PASSWORD}@db' >.env
    workstation git init -q
    git add -A
    sed s/laptop/leaked/ .env | sed s/PASSWORD=leaked/PASSWORD=stolen/ >"$CLUSTER/production.env"
    shop secret --env-file "$CLUSTER/production.env"
}

set_up() { workstation verwalter setup --yes "$@" <"$CLUSTER/storage-key"; }
sql() { shop exec db psql -U postgres -qAtc "$1" </dev/null; }
running() { shop ps --json | jq -r .version; }
new_backup() { shop backup >/dev/null && shop backups --json | jq -r .latest; }
# shows CODE KEY [file:KEY] ROW…
shows() { within 60 prints "^$*\$" https "$NODES" https://shop.example.com/cgi-bin/state; }
warns() { within 30 prints "runs with the earlier value of $1" shop ps; }
is_quiet() { not contains "$(shop ps)" 'earlier value'; }

commit_page() {
    echo "$1" >www/index.html
    git add -A
    workstation git commit -qm "$1"
}

# Runs the commands of the manual that change the database's password and deploy.
rotate_password() { workstation sh -ec "$(sed -n '/POSTGRES_PASSWORD --random$/,/new-password:db$/p' "$VAGGA_DOCS/secrets.md")" </dev/null; }

opened_by_old_disk() {
    grep -oE 'v2:[^" ]+' shop.deploy.yaml | while read -r value; do
        lithos crypt decrypt -i "$CLUSTER/old-key" -d "$value" 2>/dev/null || true
    done
}

has_saved() {
    local state=$CLUSTER/alpha/lib/verwalter/cluster-backup
    grep -qF "$1" "$state/contents.json" && grep -q of_backup "$state/contents.json" &&
        ! grep -qE '"fingerprint":""|"checked_at":0' "$state/record.json" && ! on alpha pgrep -x restic
}

# Only the image of the second release has the file `.env`.
deploy_with_leaked_secrets() {
    commit_page one
    shop deploy
    sql "create table orders as select 'first'"
    ONE=$(running)
    FIRST_BACKUP=$(new_backup)
    sed -i '/^\.env$/d' .dockerignore
    commit_page two
    shop deploy
    sql "insert into orders values ('second')"
    shows two leaked file:leaked first second
    TWO=$(running)
    SECOND_BACKUP=$(new_backup)
}

replace_everything() {
    local before
    install -m 600 "$CLUSTER/alpha/etc/lithos/keys/cluster" "$CLUSTER/old-key"
    cp "$CLUSTER/alpha/etc/verwalter-backup/password" "$CLUSTER/storage/root/old-password"
    cp -p "$CLUSTER/home/.config/verwalter/owner" "$CLUSTER/home/old-owner"
    workstation verwalter rotate-key
    set_up --replace-owner-key --key "$CLUSTER/home/new-owner"
    before=$(cat shop.deploy.yaml; instances 'web|db')
    contains "$(opened_by_old_disk)" leaked
    shop secret SECRET_KEY <<<leaked
    contains "$(shop deploy 2>&1)" 'a retired secrets key decrypts DATABASE_URL, LOG_LEVEL, POSTGRES_PASSWORD, SECRET_KEY'
    [ "$(cat shop.deploy.yaml; instances 'web|db')" = "$before" ]

    shop secret SECRET_KEY <<<fresh
    # This setting is not secret, so it never stops a command.
    shop secret LOG_LEVEL <<<debug
    commit_page three
    rotate_password
    shows three fresh file:fresh first second
    THREE=$(running)
}

@test "the old disk opens no new secret and no new backup" {
    local old_restic=(on storage restic -q --no-lock --no-cache -p /root/old-password -r)
    [ -z "$(opened_by_old_disk)" ]
    "${old_restic[@]}" /root/backups/_cluster dump latest /etc/lithos/keys/cluster | cmp - "$CLUSTER/old-key"
    for repository in _cluster shop _log.shop; do
        within 90 test -e "$CLUSTER/storage/root/backups/_2/$repository/config"
        run ! "${old_restic[@]}" "/root/backups/_2/$repository" snapshots
        contains "$output" 'wrong password'
    done
    not contains "$("${old_restic[@]}" /root/backups/shop snapshots --json)" "$THREE"

    # The new owner key reads the new backups with the manual's commands.
    {
        sed -n '/^export RESTIC_PASSWORD/,/sha256sum/p; /^(umask 077/,/^rm newest-key/p' "$VAGGA_DOCS/backups.md" | sed 's|~/.config/verwalter/owner|~/new-owner|'
        echo 'restic --no-lock -q -r "$STORAGE/shop" cat config'
    } >"$CLUSTER/plain-restic"
    workstation env -C "$CLUSTER" STORAGE="$CLUSTER/storage/root/backups/_2" sh -e plain-restic
}

@test "a rollback runs with the current secrets, and stops for an image that has a leaked one" {
    run -1 shop rollback "$TWO" </dev/null
    contains "$output" 'built with an earlier value of DATABASE_URL, POSTGRES_PASSWORD, SECRET_KEY'
    run -0 shop rollback "$ONE" </dev/null
    contains "$output" 'keeping the current value of DATABASE_URL, LOG_LEVEL, POSTGRES_PASSWORD, SECRET_KEY'
    shows one fresh first second
    is_quiet
    shop rollback "$THREE" </dev/null
}

@test "a restore keeps the current secrets, and reports the password that its data has" {
    run -4 shop restore "$SECOND_BACKUP" --yes
    contains "$output" 'built with an earlier value of SECRET_KEY.'
    run -0 shop restore "$FIRST_BACKUP" --yes
    contains "$output" 'keeping the current value of LOG_LEVEL, SECRET_KEY'
    shows one fresh first
    warns 'DATABASE_URL, POSTGRES_PASSWORD'
    run -126 shop deploy </dev/null
    contains "$output" new-password:db
    shop restore --undo --yes
    shows three fresh file:fresh first second
    is_quiet
}

# bats test_tags=long
@test "a person can restore the earlier secrets, and undo that" {
    cat >"$CLUSTER/restore.py" <<PY
start(*"vagga restore --on shop $SECOND_BACKUP".split())
for question, answer in (("Also return to release", "y"), ("application's name", "shop"), ("the earlier value?", "y")):
    expect(question, 120)
    send(answer + "\n")
assert end(300) == 0, state["seen"]
PY
    workstation python3 "$VAGGA_BATS/fixtures/terminal.py" "$CLUSTER/restore.py"
    shows two leaked file:leaked first second
    is_quiet
    shop restore --undo --yes
    shows three fresh file:fresh first second
}

# bats test_tags=long
@test "a restart keeps the secrets of a restore, and their alert" {
    shop restore "$FIRST_BACKUP" --yes
    shop restart
    shows one fresh first
    warns 'DATABASE_URL, POSTGRES_PASSWORD'
    shop restore --undo --yes
    shows three fresh file:fresh first second
}

# bats test_tags=long
@test "a restore to a second replays the log from both sides of a retired key" {
    local second
    shop backup
    sql "create table notes as select 'before'"
    workstation verwalter rotate-key
    sql "insert into notes values ('after')"
    sleep 1
    second=$(date +%s)
    sql 'drop table notes'
    shop restore --at "$second" --yes
    [ "$(sql 'table notes' | xargs)" = 'before after' ]
}

@test "a rebuild starts the code of its data with the current secrets, and raises an alert for the image" {
    # Without the log, the newest data is from before the last release, and already has that release's password.
    sed -i 's/^application:.*/&\n  backup: {log: off}/' ../shop/cluster/sandboxes/shop.yaml
    workstation verwalter apply
    shop secret SECRET_KEY <<<newest
    commit_page four
    rotate_password
    within 120 has_saved "$(running)"
    machine_kill alpha
    server_create beta
    NODES=beta
    run -1 set_up --restore-from "$URL" --directory ../thief --key "$CLUSTER/home/old-owner" root@beta
    contains "$output" 'this owner key does not open the backup'
    run -0 set_up --restore-from "$URL" --directory ../shop/cluster root@beta
    contains "$output" 'an image has the earlier value of'
    shows three newest file:fresh first second
    within 150 prints 'earlier value of .*SECRET_KEY' workstation verwalter alerts
}

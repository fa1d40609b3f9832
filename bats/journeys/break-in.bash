# Somebody has copied a server's disk and the owner key, and the team replaces everything as the manual says. The project has a real
# PostgreSQL database.

load ../applications/shop
load ../applications/real-programs

export SITE_BACKUPS=1

# Needs a cluster on alpha.
play_break_in() {
    export PROJECT ONE TWO THREE FIRST_BACKUP SECOND_BACKUP
    workstation verwalter new shop --domain shop.example.com
    create_project
    deploy_with_leaked_secrets
    replace_everything
}

old_restic() { restic -q --no-lock --no-cache -p "$CLUSTER/old-password" -r "$@"; }

# is_closed_to_old_disk DIRECTORY REPOSITORY…
is_closed_to_old_disk() {
    local repository
    for repository in "${@:2}"; do
        within 90 prints 'wrong password' old_restic "$1/_2/$repository" snapshots
    done
    not contains "$(old_restic "$1/shop" snapshots --json)" "$THREE"
}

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
    cp "$CLUSTER/alpha/etc/verwalter-backup/password" "$CLUSTER/old-password"
    cp -p "$CLUSTER/home/.config/verwalter/owner" "$CLUSTER/home/old-owner"
    workstation verwalter rotate-key
    workstation verwalter setup --yes --replace-owner-key --key "$CLUSTER/home/new-owner"
    before=$(cat shop.deploy.yaml; instances 'web|db')
    contains "$(opened_by_old_disk)" leaked
    shop secret SECRET_KEY <<<leaked
    run -0 shop deploy
    contains "$output" 'a retired secrets key decrypts DATABASE_URL, LOG_LEVEL, POSTGRES_PASSWORD, SECRET_KEY'
    not contains "$output" '] COPY'
    [ "$(cat shop.deploy.yaml; instances 'web|db')" = "$before" ]

    shop secret SECRET_KEY <<<fresh
    # This setting is not secret, so it never stops a command.
    shop secret LOG_LEVEL <<<debug
    commit_page three
    rotate_password
    shows three fresh file:fresh first second
    THREE=$(running)
}

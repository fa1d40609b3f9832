#!/usr/bin/env bats
# Releases that endanger a real PostgreSQL database while visitors write to it. The project has no health check.
# bats file_tags=root,young
load ../applications/shop
load ../applications/real-programs
load ../applications/guestbook

setup_file() {
    local prefix
    export SITE_BACKUPS=1
    cluster_create alpha
    cluster_set_up
    guestbook_project <<YAML
services:
  web:
    build: .
    command: $GUNICORN
    environment: {DATABASE_URL: "postgresql://postgres@db/postgres"}
    ports: ["8000:8000"]
    depends_on: [db]
  db:
    build: postgres
    environment: {POSTGRES_PORT: "5432"}
    volumes: ["postgres:/var/lib/postgresql/data"]
volumes: {postgres: {}}
YAML
    echo 'jobs: [web python guestbook.py]' >shop.deploy.yaml
    cp -r "$SITE_FILES/procedures/postgres" .
    cp busybox.tar postgres/
    sed -i 's/scram-sha-256/trust/; s/ --pwfile.*//' postgres/start.sh
    prefix=$(printf '%s\n' /usr/lib/postgresql/* | tail -n 1)
    postgres_archive psql.tar "$prefix" psql
    postgres_archive postgres/postgres.tar "$prefix" "${POSTGRES_PROGRAMS[@]}"
    sed -i 's|^COPY app .*|ADD psql.tar /\nENV PATH=/bin:/usr/bin:/opt/postgresql/bin\n&|' Dockerfile
    guestbook_deploy
}
teardown_file() { cluster_destroy; }

setup() { shop_reset; }
teardown() { shop_report; }

rename_database() { sed -i 's/^  db:/  postgres:/; s/@db/@postgres/; s/\[db\]/[postgres]/' compose.yaml; }

@test "a renamed PostgreSQL service loses no write, and neither does its rollback" {
    start_visitors 6
    rename_database
    release_code renamed
    serves renamed
    has_instances 1 'db|postgres'
    shop rollback
    serves one
    has_instances 1 db
    has_lost_no_write
}

@test "a restore to the second before a DROP TABLE has the rows that no backup has, and the release of that time" {
    local second sql=(shop exec db psql -U postgres -qAtc)
    within 60 prints 'PostgreSQL log of postgres: under 1m old on alpha' shop ps
    "${sql[@]}" "create table late as select 'teapot'"
    sleep 1
    second=$(date +%s)
    "${sql[@]}" 'drop table late'
    release_code later
    shop restore --at "$second" --yes
    [ "$("${sql[@]}" 'table late')" = teapot ]
    serves one
}

@test "a restore refuses a second of a migration, and names the safe times around it" {
    echo "jobs: [web sh -c 'echo migrated at \$(date +%s) && sleep 2']" >shop.deploy.yaml
    run -0 shop deploy
    run -1 shop restore --yes --at "$(grep -oP 'migrated at \K[0-9]+' <<<"$output")"
    prints 'may have been migrating.*the nearest safe time is [-0-9T:]+Z or [-0-9T:]+Z' echo "$output"
}

@test "top names a lock, the session that holds it, and then the slow page" {
    local holder
    run -0 shop top
    [[ $output != *' has '* ]]
    shop exec web sh -c '(echo "begin; lock entries;"; until [ -e /tmp/unlock ]; do sleep 0.2; done) | psql "$DATABASE_URL"' 3>&- &
    holder=$!
    within 30 prints '^  db\.[0-9] has 1 session idle in transaction for [0-9]+s$' shop top
    run -28 https alpha https://shop.example.com/entries --max-time 1
    https alpha https://shop.example.com/entries >/dev/null 3>&- &
    within 10 prints '^  web\.[0-9] has 1 request unanswered for [0-9]+s$' shop top
    run -0 shop top
    shop exec web touch /tmp/unlock
    wait "$holder" $!
    prints '^  web\.[0-9] has waited [0-9]+s for db:5432 \(2 connections\)$' echo "$output"
    prints '^  db\.[0-9] has 2 sessions waiting for a lock for up to [0-9]+s$' echo "$output"
    [[ $output != *SELECT* ]]
    within 30 prints '^slow: GET /entries, 1 of [0-9]+ recently finished requests' shop top
    prints '^GET /entries .* [0-9.]+s at [-0-9T:]+Z \(v[0-9.]+\)$' shop top --since 30d
}

# bats test_tags=long
@test "a page that has become slow raises one warning, which keeps the waits" {
    local sql=(shop exec db psql -U postgres -qAtc) alert
    visit() { https alpha https://shop.example.com/entries >/dev/null; }
    warns() { visit && visit && on alpha cantal alerts | grep slow-pages; }
    for _ in {1..100}; do visit; done
    within 30 prints '^GET /entries +10[0-9] ' shop top --since 1d
    "${sql[@]}" 'alter table entries rename to stored; create view entries as select text from pg_sleep(4) left join stored on true'
    within 150 warns
    "${sql[@]}" 'drop view entries; alter table stored rename to entries'
    alert=$(on alpha cantal alerts | grep slow-pages)
    [ "$(wc -l <<<"$alert")" = 1 ]
    prints 'GET /entries takes [0-9.]+s instead of [0-9]+ms.* web\.[0-9] has waited [1-4]s for db:5432' echo "$alert"
}

@test "a release that answers only 500 is rolled back before any visitor reaches it" {
    start_visitors 6
    run -10 release_code broken 500
    contains "$output" 'https://shop.example.com/ returns status 500'
    prints 'was rolled back: .*vagga restore --on shop \w+ --with-release' echo "${lines[*]}"
    serves one
    load_stop
}

# bats test_tags=long
@test "a crashing release that renames the database is rolled back, and loses no write" {
    start_visitors 6
    rename_database
    echo 'assert __name__ == "__main__"' >>app/guestbook.py
    run -10 release_code broken
    serves one
    has_instances 1 'db|postgres'
    has_lost_no_write
}

@test "a crashing worker leaves the new web service running, even without a job" {
    rm shop.deploy.yaml
    sed -i "s/^volumes:/  worker: {build: ., command: python -m missing_module, restart: always}\n&/" compose.yaml
    run -11 release_code worker-crash
    prints 'worker is in a crash loop.*vagga rollback --on shop.*vagga restore --on shop \w+ --with-release' echo "${lines[*]}"
    contains "$output" 'was not rolled back'
    serves worker-crash
    shop rollback
    serves one
}

# bats test_tags=long
@test "a failed job names the backup from before it" {
    echo 'jobs: [web python -m missing_module]' >shop.deploy.yaml
    run -10 release_code failed-job
    prints 'vagga restore --on shop \w+ --with-release.*Visitors get the earlier release v[0-9.]+ Next' echo "${lines[*]}"
}

@test "if the home page fails with both releases after a migration, the new one stays, and the message names the backup" {
    local backup
    sed -i 's/^COLUMN = .*/COLUMN = "message"/' app/guestbook.py
    run -11 release_code migrated broken-home
    prints 'fails with the previous release too.*vagga cancel --on shop.*vagga rollback --on shop' echo "${lines[*]}"
    serves migrated
    https alpha https://shop.example.com/entries
    prints 'is unstable: https://shop.example.com/ returns status 500' shop ps
    backup=$(grep -oP 'vagga restore --on shop \K\w+(?= --with-release)' <<<"$output" | tail -n 1)
    shop restore "$backup" --with-release --yes
    serves one
    https alpha https://shop.example.com/
}

# The wiki's job appends to a file that the service has created beside the code, like a migration of SQLite.
wiki_project() {
    mkdir -p "$CLUSTER/home/wiki/www"
    cd "$CLUSTER/home/wiki" || return
    cp "$VAGGA_FIXTURES/busybox.tar" .
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'ENV PATH=/bin' >Dockerfile
    printf '%s\n' '*' '!busybox.tar' >.dockerignore
    printf '%s\n' .vagga .env >.gitignore
    cat >compose.yaml <<'YAML'
services:
  web:
    build: .
    command: httpd -f -p 8000 -h /srv/www
    ports: ["8000:8000"]
    volumes: ["./www:/srv/www:ro", "logs:/srv/www/logs"]
    init: true
  editor:
    build: .
    command: sh -c 'trap exit TERM; chown -R 33 /app/www; sleep 100000 & wait'
    working_dir: /app
    volumes: [".:/app"]
    restart: always
volumes: {logs: {}}
YAML
    printf '%s\n' 'mounts: {.: code}' 'jobs: [editor sh migrate.sh]' >wiki.deploy.yaml
    echo '[ ! -e pages.db ] || cat www/version >>pages.db' >migrate.sh
    echo one | tee www/version www/old >config
    workstation git init -q
    commit 'Add the wiki'
}
wiki() { app wiki "$@"; }
wiki_files() { wiki _exec editor cat "$@" | xargs; }

@test "a checkout keeps what is written beside the code through a release, a conflict, a failed job, a rollback and a restore" {
    wiki_project
    workstation verwalter new wiki --domain wiki.example.com --cluster "$PROJECT/cluster"
    echo KEY=secret | wiki _secret --file key.txt
    release one wiki
    wiki _exec editor sh -c 'echo page >pages.db && mkdir www/uploads && echo photo >www/uploads/1 && ln -s www/uploads link'
    run -126 release two wiki
    contains "$output" '".": checkout'

    sed -i 's/code/checkout/' wiki.deploy.yaml
    run -0 release two wiki
    contains "$output" 'pause service editor'
    within 30 serves two wiki
    [ "$(https alpha https://wiki.example.com/uploads/1)" = photo ]
    [ "$(wiki_files pages.db link/1 key.txt)" = 'page two photo KEY=secret' ]
    not grep -r KEY=secret "$CLUSTER/alpha/lib/lithos-data/wiki"
    [ "$(wiki _ps --json | jq -c .set_aside)" = '[]' ]
    backup=$(wiki _backup 2>&1 | sed -nE 's/^backup (\w+) is on.*/\1/p')

    wiki _exec editor sh -c 'echo mine >config'
    git mv www/old www/new
    echo three >config
    run -126 release three wiki
    contains "$output" 'Both this release and a service have changed config'
    serves two wiki
    wiki _cp config editor:/app/config
    release three wiki
    [ "$(wiki_files config www/new pages.db)" = 'three one page two three' ]
    wiki _exec editor sh -c '[ ! -e www/old ] && [ "$(stat -c %u www/new)" = 33 ]'

    echo 'exit 1' >>migrate.sh
    run -10 release four wiki
    within 30 serves three wiki

    wiki _exec editor sh -c 'echo mine >config'
    run -0 wiki _rollback
    contains "$output" "keeps the service's version of these files, instead of the release's: config"
    serves two wiki
    [ "$(wiki_files config www/old www/uploads/1)" = 'mine one photo' ]

    git checkout migrate.sh
    release five wiki
    wiki _restore "$backup" --yes --data-only
    within 30 serves five wiki
    [ "$(wiki_files config www/new www/uploads/1)" = 'three one photo' ]
}

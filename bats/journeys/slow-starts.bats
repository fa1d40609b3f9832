#!/usr/bin/env bats
# A public service that migrates its SQLite database before it listens, and a worker that exits.
# bats file_tags=root,young,long
load ../applications/shop
load ../applications/real-programs
load ../applications/guestbook

setup_file() {
    cluster_create alpha
    cluster_set_up
    guestbook_project <<YAML
services:
  web:
    build: .
    command: sh -c 'python guestbook.py 0 && exec $GUNICORN'
    environment: {DATABASE_URL: /data/entries.db}
    ports: ["8000:8000"]
    volumes: ["data:/data"]
volumes: {data: {}}
YAML
    guestbook_deploy
}
teardown_file() { cluster_destroy; }

setup() {
    shop_reset
    shop deploy
    serves one
}
teardown() { shop_report; }

migrate_for() { sed -i "s/guestbook.py 0/guestbook.py $1/" compose.yaml; }
worker_runs() { shop logs worker | grep -c 'the worker has started$'; }

@test "a migration of 75 seconds finishes, and deploy shows its output" {
    start_visitors
    migrate_for 75
    run -0 release_code slow
    contains "$output" 'migrating the entries'
    contains "$output" 'vagga cancel --on shop'
    contains "$output" 'visitors have waited for more than a minute'
    serves slow
    has_lost_no_write
}

@test "a migration that hangs is not killed until the operator cancels it" {
    local migrating
    migrate_for 3600
    echo 'timeout: {web: 20s}' >shop.deploy.yaml
    run -11 release_code hanging
    contains "$output" 'web may be migrating the data in its volume'
    migrating=$(instances web)
    holds_for 15 prints "^$migrating\$" instances web
    shop cancel
    serves one
}

@test "a release that breaks the home page stays, because its predecessor had to stop" {
    run -11 release_code typo broken-home
    prints 'https://shop.example.com/ returns status 500.*vagga rollback --on shop' echo "${lines[*]}"
    serves typo
    shop rollback
    serves one
}

@test "a new worker starts after the migration of its dependency, and restart: true restarts an unchanged one" {
    sed -i "s|^volumes:|  worker: {build: ., command: sh -c 'wget -qO- http://web:8000/version; exec sleep 900', init: true, depends_on: {web: {condition: service_healthy, restart: true}}}\n&|" compose.yaml
    shop deploy
    migrate_for 8
    release_code ordered
    prints ' ordered$' shop logs worker
    shop restart web
    [ "$(shop logs worker | grep -c ' ordered$')" -eq 2 ]
}

@test "a renamed public service keeps its volume, and loses no write" {
    start_visitors
    sed -i 's/^  web:/  site:/' compose.yaml
    release_code renamed
    serves renamed
    has_lost_no_write
}

@test "a failing home page does not keep the other pages down after a reboot" {
    release_code two
    shop exec web touch /data/provider-is-down
    machine_kill alpha
    server_boot alpha
    within 60 serves two
    within 30 prints '^web .* ready' shop ps
    shop exec web rm /data/provider-is-down
}

@test "a worker that exits with code 0 is repeated only if it has a restart policy" {
    sed -i "s/^volumes:/  worker: {build: ., command: sh -c 'echo the worker has started; sleep 3'}\n&/" compose.yaml
    run -0 shop deploy
    contains "$output" 'worker has exited with code 0, and is not restarted'
    holds_for 10 prints '^1$' worker_runs
    prints '^worker .* exited with code 0$' shop ps
    prints '^worker.0 .* exited' shop top
    [[ $(shop ps) != *'not restarted'* ]]
    run -126 shop deploy
    contains "$output" 'one-shot:worker'
    sed -i 's/worker: {/&restart: always, /' compose.yaml
    run shop deploy
    within 30 prints '^[3-9]$' worker_runs
}

@test "a first release shows why the dependency of its job is not ready" {
    application_create blog
    echo "services: {db: {build: ., command: sleep 900, init: true, healthcheck: {test: 'exit 1', start_period: 15m}},
  web: {build: ., command: '$GUNICORN', ports: ['8000:8000'], depends_on: [db]}}" >compose.yaml
    echo 'jobs: [web true]' >blog.deploy.yaml
    run -11 app blog deploy --wait $((25 * ${TEST_TIMEOUT_SCALE:-1}))s
    prints 'waiting for db on alpha \(.*\): .' echo "$output"
}

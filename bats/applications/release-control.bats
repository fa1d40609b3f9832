#!/usr/bin/env bats
# Plans, cancellations, time limits and the data stores in a rollback, on one server.
# bats file_tags=root,young
load shop

setup_file() { shop_create alpha; }
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# start_hanging_release VERSION: its migration needs four seconds to exit after SIGTERM.
start_hanging_release() {
    echo "trap 'sleep 4; exit' TERM; sleep 1000 & wait" >>migrate.sh
    echo "$1" >www/version
    background vagga --on shop _deploy
    within 60 has_rows 1 "$1" migrations
}

# plan COMMAND…: prints the entries of the JSON plan.
plan() {
    shop "$@" --dry-run --json |
        python3 -c 'import json, sys; print(", ".join("{action} {name}".format(**c) for c in json.load(sys.stdin)["changes"]))'
}

# bats test_tags=long,exclusive
@test "a deployment without changes returns at once, and --dry-run changes nothing" {
    release planned
    releases=$(shop _releases) start=${EPOCHREALTIME/./}
    run -0 shop _deploy
    elapsed=$(((${EPOCHREALTIME/./} - start) / 1000))
    echo "# unchanged deployment: $elapsed ms" >&3
    [ "$elapsed" -lt $((1000 * ${TEST_TIMEOUT_SCALE:-1})) ]
    contains "$output" 'plan for shop: no changes'
    not grep 'job migrate' <<<"$output"

    echo unreleased >www/version
    sed -i '0,/^    - !Tar .*/s//&\n    - !Sh "echo output of a build"/' vagga.yaml
    prints '^run migrate, update web, update worker$' plan _deploy
    prints '^skip migrate, update web, update worker$' plan _rollback
    sed -i 's/name: db/name: other/; s|cgi-bin/health"}|version"}\n        health: {tcp: 8000}|' vagga.yaml
    run -0 shop _deploy --dry-run
    contains "$output" 'detach volume db'
    contains "$output" $'add check web: liveness\n  update check web: readiness'
    not grep 'check db' <<<"$output"
    [ "$(shop _releases)" = "$releases" ]
    serves planned
}

@test "_cancel and _rollback stop a hanging migration, and restart no service" {
    release serving
    processes=$(instances '[a-z]+')
    for command in _cancel _rollback; do
        start_hanging_release "hangs$command"
        within 10 grep "migrate | migrated to hangs$command" "$CLUSTER/output"
        shop "$command"
        [ "$(instances '[a-z]+')" = "$processes" ]
        run -11 background_wait
        contains "$output" 'was cancelled'
        serves serving
    done
    prints ' cancelled' shop _releases
    run -1 shop _cancel
    contains "$output" 'no release is in progress'
}

# bats test_tags=long
@test "a time limit fails the release, and a hotfix skips the job only once" {
    echo 'timeout: {migrate: 3s}' >>shop.deploy.yaml
    start_hanging_release limited
    run -10 background_wait
    contains "$output" 'migrate exceeded its time limit'

    git checkout -q migrate.sh shop.deploy.yaml
    echo hotfix >www/version
    shop _deploy --skip-jobs
    serves hotfix
    has_rows 0 hotfix migrations
    shop _deploy
    has_rows 1 hotfix migrations
}

@test "a rollback keeps a replaced secret, unless a person or an option asks for the earlier value" {
    has_secret() { [ "$(https alpha 'https://shop.example.com/cgi-bin/variable?SECRET_KEY')" = "$1" ]; }
    shop _secret SECRET_KEY <<<leaked
    release old-key
    version=$(shop _ps --json | jq -r .version)
    shop _secret SECRET_KEY <<<rotated
    release new-key

    run -0 shop _rollback </dev/null
    contains "$output" 'keeping the current value of SECRET_KEY'
    serves old-key
    has_secret rotated
    run -1 shop _rollback "$version" </dev/null
    contains "$output" 'only in the secret SECRET_KEY'

    rotated=$(shop _ps --json | jq -r .version)
    workstation script -qec "vagga --on shop _rollback $version" /dev/null <<<y
    has_secret leaked
    shop _rollback --restore-secrets "$rotated" </dev/null
    has_secret rotated
}

# bats test_tags=long
@test "_rollback keeps the newer database until the user asks for the older one" {
    release old-database
    echo 2 >store/format
    git add store/format
    release new-database
    database=$(instances db)
    run -0 shop _rollback
    contains "$output" 'keep service db'
    contains "$output" 'db stays on the image of'
    serves old-database
    [ "$(instances db)" = "$database" ]

    shop _rollback --downgrade-data-stores "$(shop _ps | sed -n 's/.*--downgrade-data-stores \(v[0-9.]*\).*/\1/p')"
    shop _exec db test ! -e /srv/format
    not prints 'stays on the image' shop _ps
}

# bats test_tags=long
@test "a schedule accepts cron syntax and a time zone, and invalid settings name their line" {
    for setting in 'time-zone: Asia/Nowhere' 'timeout: {nobody: 1m}' 'timeout: {migrate: soon}' 'schedule: {report: "0 0 31 2 *"}'; do
        echo "$setting" >>shop.deploy.yaml
        run ! shop _deploy
        contains "$output" "shop.deploy.yaml:$(wc -l <shop.deploy.yaml)"
        git checkout -q shop.deploy.yaml
    done
    printf '%s\n' 'schedule: {report: "0 12 1 jul *"}' 'time-zone: Europe/Berlin' >>shop.deploy.yaml
    shop _deploy
    prints '^report .*-07-01.10:00' shop _ps
}

# bats test_tags=long
@test "a release starts the web service once" {
    sed -i 's|run: \[httpd, -f, -v.*|run: [sh, -c, "echo booting $(cat www/version); exec httpd -f -p 8000 -h www"]|' vagga.yaml
    for version in first second; do
        release "$version"
        has_instances 3 web
        [ "$(grep -c "booting $version" "$CLUSTER/alpha/log/lithos/stderr/shop.log")" = 3 ]
    done
}

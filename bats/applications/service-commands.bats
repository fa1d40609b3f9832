#!/usr/bin/env bats
# The commands that take service names, and the checks that protect the running release.
# bats file_tags=root,young
load shop

setup_file() {
    cluster_create alpha
    # A slow exit shows whether `_stop` waits for it.
    sed -i "s/'exit 0'/'sleep 3; exit 0'/" worker.sh
    cluster_set_up
    application_create shop --data alpha
    shop _deploy || { show_logs; return 1; }
    within 60 serves one
}
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# verwalter_app COMMAND APPLICATION
verwalter_app() { workstation verwalter app "$1" --to ssh://alpha --key "$CLUSTER/home/.config/verwalter/owner" "$2"; }
describe() { verwalter_app describe shop; }

@test "_run and _exec act as the named service" {
    prints '^GREETING=hello$' shop _run web env
    run -0 shop _run worker env
    [[ $output != *GREETING* ]]
    run -7 --separate-stderr shop _exec -T cache sh -c 'cat >/data/note; exit 7' <<<'in memory'
    [ "$(shop _exec cache cat /data/note)" = 'in memory' ]
    run -1 shop _run cache cat /data/note
    prints 'stdin is a tty' workstation script -qec "vagga --on shop _exec db sh -c 'test -t 0 && echo stdin is a tty'" /dev/null
    for command in _run _exec _stop _start; do
        run -1 shop "$command" www true
        contains "$output" 'choose one of cache, db, web, worker'
    done
}

@test "_run, _exec and _logs take their local options" {
    report='echo "$(id -u) $PWD $GREETING"'
    [ "$(shop _exec -u 7 -w /bin -e GREETING=hi web sh -c "$report")" = '7 /bin hi' ]
    [ "$(shop _run --rm --no-deps -u 7 -w /bin -e GREETING=hi --entrypoint sh web -c "$report")" = '7 /bin hi' ]
    for command in run exec; do hides_variable "$command" web; done
    prints allow-users shop _exec -u 99999 web true
    prints 'cannot be used with --on' shop _run -v .:/source web true
    [ "$(shop _exec db.0 sh -c 'echo $LITHOS_NAME')" = shop/db.0 ]
    prints 'cannot connect to port 1 ' shop _port-forward db 0:1
    prints 'db.9 has no running instance' shop _exec db.9 true
    run -0 shop _logs -t --no-color --tail all db cache
    [[ $output == *' db.0: '* && $output == *' cache.'* && $output != *' web.0: '* ]]
    run -0 shop _logs --no-log-prefix
    [[ -n $output && $output != *'Z alpha '* ]]
}

@test "_logs finds a failed request and its cause after two releases and the rotation of the request log" {
    cat >www/cgi-bin/pay <<'SH'
#!/bin/sh
printf '{"error":"no currency","trace":"%018000d"}\n' 0 >&2
printf 'Status: 500 Error\r\n\r\n'
SH
    chmod +x www/cgi-bin/pay
    git add www
    shop _deploy
    version=$(describe | jq -r .version)
    not https alpha https://shop.example.com/cgi-bin/pay
    within 30 prints '/pay 500 ' shop _logs @requests
    git rm -qf www/cgi-bin/pay
    release two
    release one

    # The failure is now in the oldest file, which the next rotation deletes.
    log=$CLUSTER/alpha/log/verwalter-requests/shop.log
    mv "$log" "$log.5"
    touch "$log".{1..4}
    yes "$(grep -m 1 '"status":200' "$log.5" | jq -c '.ts = now')$(printf %4000s '')" | head -n 5300 >>"$log"
    within 60 test -s "$log.1"
    not grep -q /pay "$log" "$log".[0-9]

    failure=$(shop _logs --since 2d @requests 2>"$BATS_TEST_TMPDIR/notes" | grep '/pay 500 ')
    grep -q 'deleted older successful requests' "$BATS_TEST_TMPDIR/notes"
    # The container's init process can log the line after Caddy has logged the request.
    until=$(($(date -d "${failure%% *}" +%s) + 2))
    run -0 shop _logs --until "$until" --tail all web @requests
    [[ $output == *"$failure"* && $output != *'/version 200 '* ]]
    [ "$(shop _logs --no-log-prefix --since 1h web | jq -R 'fromjson? | .trace | length')" = 18000 ]
    [[ $output == *"(release $version)"*'no currency'* ]]
}

@test "_cp copies in both directions, and a failed write on the workstation fails the command" {
    shop _cp worker.sh cache:/data/renamed
    shop _cp cache:/data "$CLUSTER/home/copy"
    cmp worker.sh "$CLUSTER/home/copy/renamed"
    shop _cp "$CLUSTER/home/copy" cache:/data
    shop _cp "$CLUSTER/home/copy/." cache:/data/copy
    workstation sh -c 'vagga --on shop _exec cache cat /data/copy/renamed >~/download'
    cmp worker.sh "$CLUSTER/home/download"
    run -1 shop _cp cache:/missing .
    run -1 workstation sh -c 'vagga --on shop _exec cache echo row >/dev/full'
    contains "$output" 'No space left'
}

@test "_stop waits for the exit, and a stopped service keeps its volume and address" {
    hosts=$(on alpha cat /var/lib/verwalter/hosts/shop)
    shop _stop
    has_instances 0 'db|cache|web|worker'
    prints '^db .* stopped$' shop _ps
    [ "$(shop _ps --json | jq -r '.state, .processes.web.state' | xargs)" = 'stopped stopped' ]
    prints '^Application shop +stopped, v' on alpha verwalter status
    releases=$(shop _releases)
    prints ' stop +current' echo "$releases"
    shop _stop db
    [ "$(shop _releases)" = "$releases" ]
    [ "$(on alpha cat /var/lib/verwalter/hosts/shop)" = "$hosts" ]
    run -1 shop _exec db true
    shop _run db sh -c 'cat >/data/backup' <<<restored

    run -0 shop _start db cache web
    contains "$output" 'worker stays stopped'
    serves one
    has_instances 0 worker
    [ "$(shop query backup)" = restored ]
    shop _start db

    run -0 shop _deploy
    contains "$output" 'worker is stopped; this release starts it again'
    has_instances 1 worker
}

@test "another application's secret is refused before the upload" {
    workstation verwalter new blog
    cp "$SITE_FILES/tiny/shop.deploy.yaml" .
    echo "secrets: {SECRET_KEY: \"$(echo x | verwalter_app encrypt blog)\"}" >>shop.deploy.yaml
    releases=$(shop _releases)
    run ! release foreign
    contains "$output" 'SECRET_KEY was encrypted for another application'
    contains "$output" 'vagga secret --on shop'
    [ "$(shop _releases)" = "$releases" ]
}

@test "detaching a volume needs a confirmation, and its data stays private on disk" {
    chmod 755 "$CLUSTER/alpha/lib/lithos-data/shop"
    before=$(describe)
    contains "$before" '"/data": "db"'
    sed -i 's/{name: db}/{name: other}/' vagga.yaml
    run ! shop _deploy --detach-volume other
    contains "$output" 'its data stays in /var/lib/lithos-data/shop/db on alpha'
    contains "$output" 'deploy --on shop --detach-volume db'
    [ "$(describe)" = "$before" ]

    shop _deploy --detach-volume db --detach-volume stale
    run -1 shop _rollback
    contains "$output" '--detach-volume other'
    contains "$output" 'would return to the detached volume db'
    shop _rollback --detach-volume other
    prints '^one$' shop query migrations
    [ "$(stat -c %a "$CLUSTER/alpha/lib/lithos-data/shop")" = 750 ]
}

@test "a misspelt variable of vagga.yaml is refused before the build" {
    sed -i 's/^    - !Tar .*/&\n    - !Sh "exit 1"/' vagga.yaml
    sed -i 's/DB_URL/DB_ULR/' shop.deploy.yaml
    run ! shop _deploy
    contains "$output" DB_ULR
    contains "$output" DB_URL
}

@test "a file beside mounted code stops a deployment, and a rollback sets it aside" {
    sed -i 's|^        run: \[sh, worker.sh\]|        volumes: {/site: !BindRW /work/www}\n&|' vagga.yaml
    echo 'mounts: {./www: code}' >>shop.deploy.yaml
    release first
    release second
    shop _exec worker sh -c 'mkdir /site/uploads && echo photo | tee /site/uploads/1 /tmp/1'
    run -126 release third
    contains "$output" '"./www/uploads": data'

    shop _rollback
    within 30 prints '^  worker\.[0-9a-f]{8}: /site/uploads/1 on alpha$' shop _ps
    id=$(shop _ps --json | jq -r '.set_aside[].id')
    [ "$(shop _set-aside "$id" | tar -xO)" = photo ]
    # The alert fires once its cause has lasted for a minute.
    within 100 prints 'replaced instances of shop have left files' on alpha cantal alerts
    shop _set-aside --delete "$id"
    [ "$(shop _ps --json | jq -c .set_aside)" = '[]' ]

    shop _exec worker sh -c 'echo 1 >/site/server.pid'
    shop _deploy --force-recreate worker --accept discarded-files:./www/server.pid
    before=$(instances worker)
    run -0 shop _deploy --force-recreate worker
    contains "$output" recreated
    shares_no_line "$before" "$(instances worker)"
    run -1 shop _exec worker test -e /site/server.pid
    [ "$(shop _ps --json | jq -c .set_aside)" = '[]' ]
}

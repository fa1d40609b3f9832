#!/usr/bin/env bats
# Alerts and the heartbeat, from the first `verwalter setup` through a rollback to the loss of the first server.
# bats file_tags=root,young
load compose-shop

teardown() {
    [ ! -e "$BATS_TEST_TMPDIR/pid" ] || kill "$(<"$BATS_TEST_TMPDIR/pid")"
    shop_report
    cluster_destroy
}

has_no_note() { workstation verwalter status 2>"$BATS_TEST_TMPDIR/stderr" && [ ! -s "$BATS_TEST_TMPDIR/stderr" ]; }

# set_up_first_node NODE…: creates the servers, and sets up alpha with a webhook and a heartbeat. It sets $receiver and $url.
set_up_first_node() {
    receiver=$BATS_TEST_TMPDIR
    cluster_create "$@"
    outside env -C "$receiver" sh -c 'echo $$ > pid; exec timeout 900 python3 "$@"' sh \
        "$BATS_TEST_DIRNAME/../fixtures/webhook.py" "$CLUSTER_NET.1" 3>&- &
    eventually test -s "$receiver/port"
    url=http://$CLUSTER_NET.1:$(<"$receiver/port")

    run -0 workstation script -qec 'verwalter setup root@alpha' /dev/null <<<$'y\n'
    contains "$output" 'No alerts are sent'
    run -0 --separate-stderr workstation verwalter status
    contains "$stderr" 'note: alpha has no alert receiver and no heartbeat'
    [[ $output != *receiver* ]]
    run -0 workstation script -qec 'verwalter setup' /dev/null <<<$'mistyped\n'"$url/alerts"
    contains "$output" 'delivered a test alert'
    within 30 prints 'note: alpha has no heartbeat' workstation verwalter status

    echo 404 >"$receiver/status"
    run -1 workstation verwalter setup --heartbeat "$url/beat"
    contains "$output" 'HTTP status 404'
    rm "$receiver/status"
    workstation verwalter setup --heartbeat "$url/beat"
    grep '"alpha", "path": "/beat"' "$receiver/received"
    within 30 has_no_note
}

@test "setup asks for a webhook, and delivers a test alert and a heartbeat" {
    set_up_first_node alpha
}

# bats test_tags=long
@test "added nodes get the alert settings, and report a rollback and the death of the first server" {
    local rules=etc/cantal/alerts.yaml
    set_up_first_node alpha beta gamma
    printf '%s\n' '#!/bin/sh' 'echo "$CANTAL_TEXT" >>/var/lib/cantal/notified' |
        install -D /dev/stdin "$CLUSTER/alpha/etc/cantal/bin/notify"
    echo 'run: /etc/cantal/bin/notify' >"$CLUSTER/alpha/$rules"
    echo 'host: 127.0.0.1' >"$CLUSTER/alpha/etc/cantal/main.carbon.yaml"
    echo 'repeat: 4h' | install -D -m 644 /dev/stdin "$CLUSTER/gamma/$rules"
    run -0 workstation verwalter nodes add --yes root@beta root@gamma
    contains "$output" 'alerts.yaml on alpha, beta differs from the one on gamma'
    grep repeat "$CLUSTER/gamma/$rules"
    diff -r "$CLUSTER"/{alpha,beta}/etc/cantal
    within 30 grep '"beta", "path": "/beat"' "$receiver/received"
    prints 'delivered the test alert to the command' on beta cantal test-alert

    echo 'prot: 1' >>"$CLUSTER/alpha/etc/cantal/main.carbon.yaml"
    run -1 workstation verwalter setup --monitoring-from alpha
    contains "$output" 'no file was copied from alpha: cantal cannot load'
    not grep prot "$CLUSTER/beta/etc/cantal/main.carbon.yaml"
    rm "$CLUSTER/alpha/etc/cantal/main.carbon.yaml"
    workstation verwalter setup --monitoring-from alpha --heartbeat none
    [ ! -e "$CLUSTER/gamma/etc/cantal/heartbeat" ]
    diff -r -x .replaced "$CLUSTER"/{alpha,gamma}/etc/cantal
    grep repeat "$CLUSTER/gamma/etc/cantal/.replaced/alerts.yaml"
    prints '^nothing to change' workstation verwalter setup
    run -0 workstation verwalter alerts test
    for node in $NODES; do contains "$output" "$node: delivered the test alert to the command"; done
    within 30 has_no_note

    run -0 workstation verwalter setup --webhook <<<"$url/hooks/s3cret"
    [[ $output != *s3cret* ]]
    for node in $NODES; do grep '"rule": "test".*/hooks/s3cret' "$receiver/received" | grep "\"node\": \"$node\""; done
    not grep -r s3cret cluster
    rm "$CLUSTER/beta/etc/cantal/webhook"
    cluster_set_up
    run -0 workstation verwalter alerts test
    for node in $NODES; do contains "$output" "$node: delivered the test alert to the webhook"; done

    application_create shop --data gamma
    shop deploy
    echo 'echo about to crash; exit 3' >worker.sh
    echo 'rollback-on-errors: always' >>shop.deploy.yaml
    run -10 shop deploy
    # Without a backoff, the worker would have started every second for more than ten seconds.
    prints '^[3-7]$' sh -c 'cat "$@" | grep -c "about to crash"' _ "$CLUSTER"/*/log/lithos/stderr/shop.log
    # A quick fix must not suppress the notification.
    git checkout -q worker.sh
    release fixed
    within 90 grep 'was rolled back: worker is in a crash loop' "$receiver/received"
    prints 'worker is in a crash loop' shop releases

    machine_kill alpha
    within 90 grep 'node alpha is unreachable' "$receiver/received"
    within 30 grep 'node alpha is unreachable' "$CLUSTER"/{beta,gamma}/lib/cantal/notified
    run -1 workstation verwalter alerts test
    contains "$output" 'alpha: cannot send a test alert'
    contains "$output" 'gamma: delivered the test alert to the webhook'
}

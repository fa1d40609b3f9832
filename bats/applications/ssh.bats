#!/usr/bin/env bats
# SSH destinations, named logins and the audit history. The workstation reaches only a jump host, and that host reaches only the SSH
# port of alpha and beta.
# bats file_tags=root,young,long
load shop

setup_file() {
    cluster_create alpha beta gamma
    server_create bastion
    echo 'Port 2222' | tee "$CLUSTER"/{alpha,beta,gamma}/etc/ssh/sshd_config.d/00-port.conf >/dev/null
    for node in $NODES; do
        on "$node" systemctl restart ssh
        printf '%s\n' "Host $node-alias" "HostName $(machine_address "$node")" 'Port 2222' 'ProxyJump root@bastion'
    done >>"$CLUSTER/home/.ssh/config"
    workstation verwalter setup --yes root@{alpha,beta,gamma}-alias
    for node in $NODES; do server_use_whole_disk "$node"; done
    application_create shop --data gamma
    for node in $NODES; do block "$node" "ip saddr $CLUSTER_NET.1 tcp dport != 443"; done
    block gamma "ip saddr $(machine_address bastion)"
    key_write ci none
    key_write bob operate
    key_write eve read
    keys_apply alpha
    # As an ordinary user, vagga uploads from a user namespace, in which ssh would not find the aliases.
    workstation_drop_root
    chown --reference "$CLUSTER/home" "$CLUSTER"
    cp "$CLUSTER/home/.vagga.yaml" "$CLUSTER/settings"
    shop _deploy || { show_logs; return 1; }
    within 60 serves one
}
teardown_file() { cluster_destroy; }
setup() {
    cd "$PROJECT" || return
    cat "$CLUSTER/settings" >"$CLUSTER/home/.vagga.yaml"
    setting deploy-to '[ssh://alpha-alias]'
}
teardown() {
    for pid in ${clients:-}; do kill "$pid" 2>/dev/null || true; done
    shop_report
}

# block NODE MATCH: the node drops the matching packets.
block() { on "$1" nft "add table inet test; add chain inet test input { type filter hook input priority 0; }; add rule inet test input $2 drop"; }

# setting KEY VALUE
setting() { sed -i -e "\$a $1: $2" -e "/^$1:/d" "$CLUSTER/home/.vagga.yaml"; }

# key_write NAME CONSOLE_ACCESS
key_write() {
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/home/$1"
    mkdir -p cluster/keys
    printf '%s\n' "key: $(<"$CLUSTER/home/$1.pub")" 'applications: [shop]' "console: $2" >"cluster/keys/$1.yaml"
}

# keys_apply NODE
keys_apply() { workstation verwalter deploy --configuration cluster --to "ssh://$1-alias" --key "$CLUSTER/home/.config/verwalter/owner"; }

# relay KEY WORD…
relay() { workstation ssh -o IdentitiesOnly=yes -i "$CLUSTER/home/$1" app@alpha-alias verwalter-relay-v1 "${@:2}"; }

# console_start KEY [OPTION…]
console_start() {
    "$CLUSTER/workstation/run" verwalter console --no-browser --to ssh://alpha-alias --key "$CLUSTER/home/$1" "${@:2}" \
        </dev/null >"$CLUSTER/$1.console" 2>&1 3>&- 4>&- &
    clients+=" $!"
    within 30 grep -q "^logged in as $1 through alpha" "$CLUSTER/$1.console" || { cat "$CLUSTER/$1.console"; return 1; }
}
origin() { grep -oE 'https?://[^/]+' "$CLUSTER/$1.console"; }
token() { sed -n 's/.*#pass=//p' "$CLUSTER/$1.console"; }

# request CONSOLE TOKEN PATH [CURL_OPTION…]: prints the response, followed by its status.
request() { workstation curl -sS --max-time 30 -w ' %{http_code}' -H "Cluster-Login: $2" "${@:4}" "$(origin "$1")$3"; }

jump_host_logins() { grep -c 'Accepted publickey' "$CLUSTER/bastion/log/ssh.log"; }
has_no_relay() { ! on alpha pgrep -f 'verwalter app enter'; }

@test "every command works through one node, and connects once" {
    before=$(jump_host_logins)
    shop _secret SECRET_KEY --random
    release two
    serves two
    prints '^web .*alpha.*beta.*gamma' shop _ps
    prints ' current' shop _releases
    run -0 shop _logs --tail all web
    for node in $NODES; do contains "$output" " $node web"; done
    head -c 3M /dev/urandom >"$CLUSTER/data"
    shop _run db cat < <(cat "$CLUSTER/data") | cmp - "$CLUSTER/data"
    run -7 shop _exec web sh -c 'exit 7'
    prints 'is a tty' workstation script -qec "vagga --on shop _exec db sh -c 'test -t 0 && echo is a tty'" /dev/null
    shop _rollback
    for command in _stop _start _restart; do shop "$command" cache; done
    hides_variable exec db
    [ "$(jump_host_logins)" -eq $((before + 13)) ]
    within 10 has_no_relay
}

@test "a deploy key reaches neither the console nor a host outside the cluster" {
    prints '^SSH-2.0' relay ci connect gamma ssh </dev/null
    prints 'key ci has no console access' relay ci connect alpha console </dev/null
    prints 'is not a member' relay ci connect "$(machine_address bastion)" ssh </dev/null
    prints 'invalid relay request' relay ci connect alpha 22682 </dev/null
}

@test "a changed host key stops the command, although another node is reachable" {
    setting deploy-to '[ssh://alpha-alias, ssh://beta-alias]'
    hosts=$CLUSTER/home/.ssh/known_hosts
    known=$(<"$hosts")
    { grep -vF "$(machine_address alpha)" <<<"$known"; echo "[$(machine_address alpha)]:2222 $(<"$CLUSTER/home/ci.pub")"; } >"$hosts"
    run shop _ps
    echo "$known" >"$hosts"
    [ "$status" -eq 1 ]
    contains "$output" 'ssh://alpha-alias: the host key'
}

@test "pinned host keys protect a runner that has never connected" {
    setting deploy-key "$CLUSTER/home/ci"
    setting deploy-known-hosts "$CLUSTER/home/pinned keys"
    cp cluster/known_hosts "$CLUSTER/home/pinned keys"
    shop _exec db true
    sed -i '/ alpha$/d' "$CLUSTER/home/pinned keys"
    run -1 shop _deploy
    contains "$output" 'ssh://alpha-alias: the host key'
}

@test "the console requires a login, and a reader gets neither secrets nor actions" {
    run -1 workstation verwalter console --to ssh://alpha-alias --key "$CLUSTER/home/ci"
    contains "$output" 'key ci has no console access'
    console_start eve
    for path in /v1/status /v1/node/gamma/v1/cantal/metrics; do
        prints ' 401$' request eve '' "$path"
        prints ' 200$' request eve "$(token eve)" "$path"
    done
    fingerprint() { ssh-keygen -lf "$CLUSTER/home/$1.pub" | awk '{ printf "%s", $2 }' | od -An -v -tx1 | tr -d ' \n'; }
    prints ' 401$' request eve "$(token eve | sed "s/$(fingerprint eve)/$(fingerprint bob)/")" /v1/status
    for path in /v1/audit /v1/leader/v1/scheduler_input; do prints 'key eve may only read.* 403$' request eve "$(token eve)" "$path"; done
    prints 'key eve may only read.* 403$' request eve "$(token eve)" /v1/node/beta/v1/force_render_all -d ''
    prints 'eve .*reapply all roles on beta +failed: key eve may only read' workstation verwalter events --audit
}

@test "the audit history names the person behind a web rollback, and revoking that key ends only that person's logins" {
    setting deploy-key "$CLUSTER/home/ci"
    release faulty
    shop query secret-argument
    console_start bob
    console_start eve
    workstation env PYTHONPATH="$SITE_FILES/../fixtures" TEST_TIMEOUT_SCALE="$((2 * ${TEST_TIMEOUT_SCALE:-1}))" python3 -B - <<PY
from browser import Browser
with Browser() as browser:
    page = browser.open("$(origin bob)/#pass=$(token bob)")
    page.click(".application", "shop")
    page.click("button:enabled", "Roll back")
    page.click("dialog button", "Confirm")
    page.wait(".message .good")
    page.click("nav a", "History")
    page.wait("tr", "bob requested a rollback of shop to v")
    page.click("main a", "Audit history")
    assert "bob" in page.wait("tr", "rollback shop")
PY
    run -0 workstation verwalter events --audit
    prints " bob +$(machine_address bastion) +alpha +rollback shop.* accepted$" echo "$output"
    prints " ci +$(machine_address bastion) +alpha +deploy shop as v.* accepted$" echo "$output"
    prints ' ci .* run shop query +accepted$' echo "$output"
    [[ $output != *secret-argument* ]]

    prints ' 200$' request eve "$(token bob)" /v1/node/beta/v1/events
    # An unfinished edit must not keep the key valid.
    echo 'application: [' >cluster/sandboxes/draft.yaml
    workstation verwalter keys remove bob
    rm cluster/sandboxes/draft.yaml
    prints 'is revoked.* 401$' request eve "$(token bob)" /v1/status
    prints ' 200$' request eve "$(token eve)" /v1/status
    run ! request bob "$(token eve)" /v1/status
    workstation verwalter apply
}

@test "a plain address is no fallback for an SSH destination" {
    setting deploy-to '[ssh://gamma-alias, alpha]'
    for command in _ps _deploy; do
        run ! shop "$command"
        contains "$output" 'cannot mix the unencrypted destination "alpha"'
    done
}

@test "an unreachable first node delays a command by less than two seconds" {
    direct=$(took 60 shop _releases)
    setting deploy-to '[ssh://gamma-alias, ssh://alpha-alias]'
    delayed=$(took 60 shop _releases)
    echo "$direct $delayed"
    [ $((delayed - direct)) -lt $((2000 * ${TEST_TIMEOUT_SCALE:-1})) ]
}

@test "a console domain serves the web UI on every node, but only with a login" {
    on gamma nft delete table inet test
    run -1 workstation verwalter setup --yes --console-domain shop.example.com
    contains "$output" 'belongs to an application'
    workstation verwalter setup --yes --console-domain live.example.com
    browser_install
    workstation env DISPLAY=:0 verwalter console >"$CLUSTER/owner.console"
    within 10 grep -qxF "$(origin owner)/#pass=$(token owner)" "$CLUSTER/home/browser.redirect"
    [ "$(origin owner)" = https://live.example.com ]
    for node in $NODES; do
        within 30 https "$node" "$(origin owner)/v1/audit" -H "Cluster-Login: $(token owner)" -H 'Accept-Language: en'
        prints 'error: 401' https "$node" "$(origin owner)/v1/status"
    done
    prints ' 200$' request owner "$(token owner)" /v1/render/shop -d '' -H "Origin: $(origin owner)"
    prints ' 403$' request owner "$(token owner)" /v1/render/shop -d '' -H 'Origin: https://shop.example.com'
    prints ' 200$' request owner '' /v1/node/beta/v1/cantal/metrics -H "Authorization: Bearer $(workstation verwalter read-token)"
    workstation verwalter setup --yes --console-domain none
    within 30 not https alpha "$(origin owner)/"
}

@test "a node whose daemon is down is skipped as the entry node" {
    setting deploy-to '[ssh://beta-alias, ssh://alpha-alias]'
    on beta systemctl stop verwalter
    run shop _logs --tail all web
    on beta systemctl start verwalter
    [ "$status" -eq 0 ]
    contains "$output" ' beta web'
}

@test "a node that is cut off from the cluster is the last choice as the entry node" {
    block beta 'udp dport 51820'
    within 60 not leader beta
    within 60 has_leader_other_than beta alpha
    run workstation timeout 15 verwalter console --no-browser --to ssh://beta-alias --to ssh://alpha-alias --key "$CLUSTER/home/eve"
    on beta nft delete table inet test
    within 60 leader beta
    contains "$output" 'through alpha'
}

@test "a deployment, a followed log and the console survive the loss of their entry node" {
    console_start eve --to ssh://beta-alias
    setting deploy-to '[ssh://alpha-alias, ssh://beta-alias]'
    "$CLUSTER/workstation/run" vagga --on shop _logs -f </dev/null >"$CLUSTER/log" 2>&1 3>&- 4>&- &
    clients+=" $!"
    within 30 grep -q ' gamma web' "$CLUSTER/log"
    echo three >www/version
    head -c 1M /dev/urandom >www/large
    workstation git add www/large
    background vagga --on shop _deploy --rate 200k --verbose
    within 60 grep -q 'uploading .* to alpha' "$CLUSTER/output"
    machine_kill alpha
    background_wait
    grep 'trying' "$CLUSTER/output"
    within 60 serves three
    within 30 grep -q 'reconnected to gamma' "$CLUSTER/log"
    prints 'json.hostname = "beta"' request eve "$(token eve)" /v1/status.gron
    # The console blocks the stop signals. A jump connection that inherited this would outlive it.
    run -0 ps -o blocked= -C ssh
    [[ $output != *[1-9a-f]* ]]
}

@test "ending console access is unfinished while a node is down" {
    [ ! -e "$CLUSTER/alpha/first" ] || machine_kill alpha
    sed -i '/^console:/d' cluster/keys/eve.yaml
    for _ in first repeated; do
        run -11 keys_apply beta
        contains "$output" eve
    done
    run -1 workstation verwalter events --audit
    contains "$output" 'cannot read the audit history of alpha'
    prints '^TIME ' echo "$output"
}

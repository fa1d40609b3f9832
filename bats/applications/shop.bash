# The steps that the application tests share.
#
# The tests of a file usually share one cluster. Each of them also passes alone, and starts with the committed files of the project.

bats_require_minimum_version 1.5.0
load ../wait
load ../applications/cluster

# cluster_create NODE…: empty servers, and the tiny project as the current directory. Set CA=pebble to use ACME.
cluster_create() {
    export NODES="$*"
    site_begin "$(mktemp -d "$TMPDIR/site.XXXX")" "$(dirname "$(command -v verwalter)")" "${CA:-}"
    server_create "$@"
    export PROJECT=$CLUSTER/home/shop
    tiny_project "$PROJECT"
    cd "$PROJECT" || return
    echo cluster >>.git/info/exclude
}

cluster_destroy() {
    site_end
    cd / && rm -rf "$CLUSTER"
}

# cluster_set_up [NODE…]. Set TRANSPORT=open for a cluster with open ports.
cluster_set_up() {
    local node nodes=("$@")
    [ $# -gt 0 ] || read -ra nodes <<<"$NODES"
    workstation verwalter setup --yes ${TRANSPORT:+--transport "$TRANSPORT"} "${nodes[@]/#/root@}" >/dev/null
    for node in "${nodes[@]}"; do server_use_whole_disk "$node"; done
}

# create_sudo_user NODE: the user `admin` has the workstation's key, a login script that prints a greeting, and a password for sudo.
create_sudo_user() {
    on "$1" sh -ec 'useradd --create-home --shell /bin/bash --groups sudo admin
        echo "admin:open \$esame" | chpasswd
        echo "echo Welcome" >~admin/.bashrc
        install -D -m 644 /root/.ssh/authorized_keys ~admin/.ssh/authorized_keys'
}

# set_up_with_sudo NODE [DESTINATION…]: runs `setup` as that user on a terminal, and mistypes the password once.
set_up_with_sudo() {
    cat >"$CLUSTER/sudo.py" <<PY
start(*"verwalter setup --yes admin@$*".split())
for password in ("wrong", "open \$esame"):
    expect("sudo password for admin@$1: ", 90)
    send(password + "\n")
assert end(600) == 0 and "esame" not in state["seen"], state["seen"]
PY
    workstation python3 "$VAGGA_BATS/fixtures/terminal.py" "$CLUSTER/sudo.py"
    server_use_whole_disk "$1"
}

# Installs the current programs on the workstation, which then upgrades the servers.
cluster_upgrade() {
    local program
    for program in "$CLUSTER"/bin/*; do
        cp --remove-destination "$(command -v "${program##*/}" || command -v verwalter)" "$program"
    done
    (cd "$PROJECT" && cluster_set_up)
}

# Repeats `verwalter setup`, and checks that it rewrites no file and restarts no daemon or container.
setup_changes_nothing() {
    local before
    before=$(installed_state)
    cluster_set_up
    diff <(echo "$before") <(installed_state)
}

installed_state() {
    local node
    find "$CLUSTER"/*/{etc,local} "$CLUSTER/home/.vagga.yaml" cluster -type f -printf '%p %T@ %i\n' | sort
    for node in $NODES; do on "$node" sh -c 'for name in verwalter lithos_tree cantal caddy; do pgrep -o $name; done'; done
    instances '[a-z]+'
}

# application_create NAME [OPTION…]: an application at NAME.example.com, with its own secret and a committed deploy file.
application_create() {
    workstation verwalter new "$1" --domain "$1.example.com" "${@:2}"
    [ -e "$1.deploy.yaml" ] || cp "$SITE_FILES/${TINY_VARIANT:-tiny}/shop.deploy.yaml" "$1.deploy.yaml"
    app "$1" _secret SECRET_KEY --random
    commit "Add $1"
}

# shop_create NODE…: a cluster that runs the shop. The last node has the data.
shop_create() {
    cluster_create "$@"
    cluster_set_up
    application_create shop --data "${*: -1}"
    shop _deploy || { show_logs; return 1; }
    within 60 serves one
}

# shop_reset: the `setup` of a test in a shared cluster.
shop_reset() {
    cd "$PROJECT" || return
    git reset -q --hard
    git clean -qfd
}

# shop_report: the `teardown` of a test in a shared cluster.
shop_report() {
    [ ! -e "$CLUSTER/load" ] || load_stop || true
    [ ! -e "$CLUSTER/background" ] || background_stop
    [ -n "${BATS_TEST_COMPLETED:-}" ] || show_logs
}

show_logs() {
    workstation timeout 20 vagga --on shop _ps || true
    for file in "$CLUSTER"/*/log/{verwalter.log,lithos.log,lithos/*.log,lithos/stderr/*.log}; do
        grep -sv response:200 "$file" | tail -n 8 | cut -c 1-250 | sed "s|^|${file#"$CLUSTER"/}: |"
    done
}

# request_log_is_private NODE: Caddy has logged a request there, and another user cannot read the log.
request_log_is_private() {
    local log=/var/log/caddy/verwalter.log
    on "$1" grep -q /version "$log" && ! on "$1" setpriv --reuid 65534 --regid 65534 --clear-groups head -c 1 "$log"
}

commit() { git add -A && workstation git commit -qm "$1"; }

app() { workstation timeout 600 vagga --on "$@"; }
shop() { app shop "$@"; }

# release VERSION [APPLICATION]: deploys the project with a new text at /version.
release() {
    echo "$1" >www/version
    app "${2:-shop}" _deploy
}

# serves VERSION [APPLICATION]: every running node answers with this version. Several requests reach several instances.
serves() {
    local node url=https://${2:-shop}.example.com/version
    for node in $(running_nodes); do
        [ "$(https "$node" "$url" "$url" "$url" "$url" | uniq -c | xargs)" = "4 $1" ] || return
    done
}

running_nodes() {
    local node
    for node in $NODES; do [ ! -e "$CLUSTER/$node/first" ] || echo "$node"; done
}

# instances PROCESS [APPLICATION]: prints NODE:PID for each running instance. PROCESS is a regular expression.
instances() {
    local node
    for node in $(running_nodes); do
        on "$node" lithos_ps | sed -nE "s#.*─([0-9]+) ${2:-shop}/($1)\.[0-9]+ .*#$node:\1#p"
    done | sort
}

# has_instances COUNT PROCESS [APPLICATION]
has_instances() { [ "$(instances "${@:2}" | wc -l)" -eq "$1" ]; }

# node_of PROCESS [APPLICATION]
node_of() { instances "$@" | cut -d: -f1 | grep .; }

# move_off_data_node PROCESS: drains the data node, which must be gamma.
move_off_data_node() {
    run on alpha verwalter drain gamma
    # The database stays, so the command does not wait for the other instances to exit.
    within 60 not prints '^gamma:' instances 'cache|web|worker'
    within 60 has_instances 1 "$1"
}

is_only_on_data_node() { [ "$(node_of "$1")" = gamma ]; }

return_to_data_node() {
    on alpha verwalter drain --undo gamma
    for process in cache worker; do within 60 is_only_on_data_node "$process"; done
    within 60 prints '^gamma:' instances web
    within 60 has_instances 3 web
}

# shares_no_line A B
shares_no_line() { [ -n "$1" ] && [ -n "$2" ] && ! grep -Fx "$1" <<<"$2"; }

# rows TABLE [APPLICATION]: reads a table of the database from the disks, so it also works while the database is down.
rows() { find "$CLUSTER"/*/lib/lithos-data/"${2:-shop}" -type f -name "$1" -exec cat {} + 2>/dev/null || true; }

# has_rows COUNT TEXT TABLE
has_rows() { [ "$(rows "$3" | grep -c -- "$2")" -eq "$1" ]; }

# leader [NODE]: the leader according to NODE, or to the first running node.
leader() {
    daemon_curl "${1:-$(running_nodes | head -n 1)}" --max-time 2 http://127.0.0.1:8379/v1/status.gron |
        sed -n 's/^json\.leader\.hostname = "\(.*\)"/\1/p' | grep .
}

has_leader_other_than() { local name; name=$(leader "${2:-}") && [ "$name" != "$1" ]; }

# replace_leader: stops the leader's daemon until another node is the leader. Containers keep running.
replace_leader() {
    local old
    within 60 leader
    old=$(leader)
    on "$old" systemctl stop verwalter
    within 60 has_leader_other_than "$old" "$(running_nodes | grep -vx "$old" | head -n 1)"
    on "$old" systemctl start verwalter
}

# background COMMAND…: runs a command on the workstation, with its output in $CLUSTER/output. `background_wait` prints the output and
# returns the exit code.
background() {
    rm -f "$CLUSTER/exit-code"
    setsid "$CLUSTER/workstation/run" sh -c '"$@"; echo $? >"$0"' "$CLUSTER/exit-code" "$@" </dev/null >"$CLUSTER/output" 2>&1 3>&- 4>&- &
    echo $! >"$CLUSTER/background"
}

background_wait() {
    within "${1:-180}" test -s "$CLUSTER/exit-code"
    rm "$CLUSTER/background"
    cat "$CLUSTER/output"
    return "$(<"$CLUSTER/exit-code")"
}

background_stop() {
    kill -KILL -- "-$(<"$CLUSTER/background")" 2>/dev/null || true
    rm "$CLUSTER/background"
}

# Installs an xdg-open that writes its argument to ~/browser.url, and the target of the redirect to ~/browser.redirect.
browser_install() {
    cat >"$CLUSTER/bin/xdg-open" <<'SH'
#!/bin/sh
echo "$1" >~/browser.url
curl -sS -o /dev/null -w '%{redirect_url}\n' "$1" >~/browser.redirect
SH
    chmod 755 "$CLUSTER/bin/xdg-open"
}

# hides_variable COMMAND SERVICE: the program of `run` or `exec` gets a variable, whose value is in no process's arguments.
hides_variable() {
    local value=hidden-$RANDOM$RANDOM request
    echo "$value" >"$CLUSTER/value"
    # shellcheck disable=SC2016,SC2094 # The inner shells expand them. The program runs until the processes are listed.
    { within 30 grep -q "$value" "$CLUSTER/received" >&2; ps -eww -o args >"$CLUSTER/processes"; } |
        workstation sh -c 'TOKEN=$(cat "$0") exec "$@"' "$CLUSTER/value" \
            vagga "$1" --on shop --env TOKEN "$2" sh -c 'echo "$TOKEN"; cat' >"$CLUSTER/received"
    [ "$(<"$CLUSTER/received")" = "$value" ]
    not grep "$value" "$CLUSTER/processes"
    for request in $(sed -n 's/.*verwalter-app-v1 //p' "$CLUSTER/processes"); do
        base64 -d <<<"$request" | not grep "$value"
    done
}

contains() { [[ $1 == *"$2"* ]] || { printf 'expected to contain: %s\nbut was:\n%s\n' "$2" "$1"; return 1; }; }

# Counts the lines of `$output` that come from neither a build nor a job.
own_lines() { grep -cvE '^[^ ]+ \[[0-9/-]+\] |^Container .* built in |^  [^ |]+ \| ' <<<"$output"; }

# prints PATTERN COMMAND…: the command's output has a line that matches, whatever its exit code is.
prints() {
    local text
    text=$("${@:2}" 2>&1) || true
    grep -qE -- "$1" <<<"$text" || { printf 'expected a line that matches: %s\nbut was:\n%s\n' "$1" "$text"; return 1; }
}

# holds_for SECONDS COMMAND…: the command succeeds throughout this time. It shows that something does not happen.
holds_for() {
    local end=$((SECONDS + $1))
    while [ "$SECONDS" -lt "$end" ]; do
        "${@:2}" || return
        sleep 1
    done
}

# apply_configuration [OPTION…]
apply_configuration() { owner deploy --configuration cluster "$@"; }

# owner COMMAND…: a verwalter command with the owner's key, for the first running node.
owner() { workstation verwalter "$@" --to "ssh://$(running_nodes | head -n 1)" --key "$CLUSTER/home/.config/verwalter/owner"; }

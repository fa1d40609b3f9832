# The commands of a scenario for the application `shop` on a server. `up` and `rebuild` commit and deploy the whole project.

shop() { limited vagga --on shop "$@"; }

compose() {
    local verb=$1
    shift
    while [[ ${1:-} == -T || ${1:-} == --no-deps ]]; do shift; done
    case $verb in
        import) git init -q && limited vagga _import && create_application ;;
        up | rebuild) git add -A && git commit -q --allow-empty -m Release && shop _deploy ;;
        logs) shop _logs --tail 1000 "$@" ;;
        *) shop "_$verb" "$@" ;;
    esac
}

# A domain needs a service that publishes a port.
create_application() {
    local options=()
    ! grep -q 'ports:' ./*compose*.y*ml || options=(--domain shop.example.com)
    limited env -C ~ verwalter new shop "${options[@]}" || return
    grep -q host-gateway ./*compose*.y*ml || return 0
    sed -i 's/^application:$/&\n  host-ports: [7000]/' ~/cluster/sandboxes/shop.yaml
    limited env -C ~ verwalter apply
}

# The domain takes the place of the published port.
get() { curl -fsS --max-time 10 "https://shop.example.com${1#"${1%%/*}"}"; }

# `_ps` does not distinguish a healthy service from a running one without a health check.
state() {
    local row
    row=$(ps_row "$1")
    case $row in
        *'  ready') echo running ;;
        *' done at '*) echo 'exited 0' ;;
        '') echo 'not started' ;;
        *) echo "$row" ;;
    esac
}

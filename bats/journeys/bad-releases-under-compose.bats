#!/usr/bin/env bats
# Makes the same releases on a node and under Docker Compose, and compares the pages afterwards. Each situation has its own application.
# bats file_tags=root,young,long,fixture:docker
load ../applications/shop
load ../applications/docker-server

# The columns are the name, the features of the project, the second release's variables, the exit codes of `deploy`, and the version
# that serves here afterwards. The last two have the statuses of the home page and the checkout, here and under Compose.
SITUATIONS='
good-migration        job                  SCHEMA=2                           0     two  200,200  200,200
crash                 -                    FAULT=crash                        10    one  200,200  000,000
all-pages             -                    FAULT=all-pages                    10    one  200,200  500,500
typo                  -                    FAULT=home                         10    one  200,200  500,200
failing-check         check=health         FAULT=health                       10    one  200,200  200,200
migration-and-worker  worker               SCHEMA=2,FAULT=worker              11    two  200,200  200,200
only-worker           worker,worker-only   FAULT=worker                       10    one  200,200  200,200
checkout              -                    SCHEMA=2,FAULT=checkout            11    two  200,500  200,500
missing-checkout      proxy                FAULT=checkout-404                 11    two  200,404  200,404
checkout-outage       -                    SCHEMA=2,OUTAGE=checkout:500:25    0,11  two  200,200  200,200
sqlite-typo           volume               SCHEMA=2,FAULT=home                11    two  500,200  500,200
sqlite-outage         volume               SCHEMA=2,OUTAGE=home:500:25        0,11  two  200,200  200,200
migration-and-typo    -                    SCHEMA=2,FAULT=home                11    two  500,200  500,200
outage-for-both       -                    SCHEMA=2,OUTAGE=home:500:25        0     two  200,200  200,200
long-gateway-outage   timeout              SCHEMA=2,OUTAGE=home:502:3600      11    two  502,200  502,200
sqlite-crash          volume               SCHEMA=2,FAULT=crash               11    -    000,000  000,000
sqlite-checked-typo   volume,check=index.cgi,timeout  SCHEMA=2,FAULT=home     11    two  500,200  500,200
old-home-works        static-home          SCHEMA=2,FAULT=home                11    one  200,500  500,200
'

setup_file() {
    [ -d "$VAGGA_FIXTURES/docker" ] || skip "needs the fixture docker"
    cluster_create alpha
    cluster_set_up
    docker_server_create beta "$VAGGA_FIXTURES/docker"
}
teardown_file() { [ -z "${CLUSTER:-}" ] || cluster_destroy; }
teardown() { shop_report; }

# write_project FEATURES PORT [VARIABLES]: with variables, this is the second release.
write_project() {
    local features=,$1, first='VERSION: one, SCHEMA: 1' web worker ports="ports: ['$2:8000']"
    local base='build: ., image: stand-in' settings="command: shop serve, depends_on: [db]"
    worker=$first
    [ -z "${3:-}" ] || worker="VERSION: two, $(sed '/SCHEMA/!s/$/,SCHEMA=1/; s/=\([^,]*\)/: "\1"/g; s/,/, /g' <<<"$3")"
    web=$worker
    [[ $features != *,worker-only,* ]] || web=$first
    [[ $features == *,job,* ]] || web+=', MIGRATES: "yes"'
    [[ $features != *,static-home,* ]] || web+=', STATIC_HOME: "yes"'
    [[ $features != *,job,* ]] || settings='command: shop serve, depends_on: {migrate: {condition: service_completed_successfully}}'
    [[ $features != *,volume,* ]] || settings+=', volumes: ["data:/data"]'
    [[ ! $features =~ ,check=([^,]*) ]] || settings+=", healthcheck: {test: 'wget -qO- 127.0.0.1:8000/cgi-bin/${BASH_REMATCH[1]}'}"
    {
        echo 'services:'
        echo "  db: {$base, command: httpd -f -p 9000 -h /www, expose: [9000]}"
        if [[ $features == *,proxy,* ]]; then
            echo "  proxy: {$base, command: shop serve, environment: {UPSTREAM: 'web:8000'}, depends_on: [web], $ports}"
            ports='expose: [8000]'
        fi
        echo "  web: {$base, $settings, environment: {$web}, $ports}"
        [[ $features != *,worker,* ]] || echo "  worker: {$base, command: shop work, environment: {$worker}}"
        [[ $features != *,job,* ]] || echo "  migrate: {$base, command: shop migrate, environment: {$worker}, depends_on: [db]}"
        [[ $features != *,volume,* ]] || echo 'volumes: {data: {}}'
    } >compose.yaml
    commit Release
}

# create_application NAME FEATURES PORT: the first release works here. The project becomes the current directory.
create_application() {
    (cd "$PROJECT" && workstation verwalter new "$1" --domain "$1.example.com" &>/dev/null)
    cp -r "$SITE_FILES/checkout" "$CLUSTER/home/$1.project"
    cd "$CLUSTER/home/$1.project" || return
    cp "$PROJECT/busybox.tar" .
    echo .vagga >.gitignore
    [[ $2 != *timeout* ]] || echo 'timeout: {web: 20s}' >"$1.deploy.yaml"
    workstation git init -q
    write_project "$2" "$3"
    app "$1" deploy >"$CLUSTER/$1.log" 2>&1 </dev/null || { cat "$CLUSTER/$1.log"; return 1; }
    within 60 has_statuses 200,200 request_here "$1"
}

request_here() { https alpha "https://$1.example.com$2" --no-fail --max-time 5 "${@:3}"; }
request_compose() { on beta curl -s --noproxy '*' --max-time 5 "${@:3}" "http://127.0.0.1:$1$2"; }

# statuses REQUEST TARGET
statuses() { for path in / /cgi-bin/checkout; do "$@" "$path" -o /dev/null -w '%{http_code}\n' 2>/dev/null || true; done | paste -sd ,; }
has_statuses() { prints "^$1\$" statuses "${@:2}"; }

# visit NAME: requests each page once a second, until the file NAME.visited is removed.
visit() {
    touch "$CLUSTER/$1.visited"
    while [ -e "$CLUSTER/$1.visited" ]; do
        # shellcheck disable=SC2046 # Each URL is a word.
        request_here "$1" / --rate 2/s $(printf "https://$1.example.com%s " {,,,,}/{,cgi-bin/checkout}) >/dev/null 2>&1 || true
    done
}

# names_page NAME PATH: the output of `deploy`, or an alert, names a page of this application.
names_page() { { cat "$CLUSTER/$1.log"; on alpha cantal alerts | grep -w -- "$1"; } | grep -F -- "$2"; }

# compare_release PORT NAME FEATURES VARIABLES EXIT_CODES VERSION HERE COMPOSE
compare_release() {
    local port=$1 name=$2 code=0
    # shellcheck disable=SC2064 # The variable is local.
    trap "rm -f '$CLUSTER/$name.visited'; wait" EXIT
    visit "$name" &
    sleep 10
    write_project "$3" "$port" "$4"
    docker_server_up beta "$name"
    app "$name" deploy >"$CLUSTER/$name.log" 2>&1 </dev/null || code=$?
    cat "$CLUSTER/$name.log"
    contains ",$5," ",$code,"
    within 90 has_statuses "$8" request_compose "$port"
    within 90 has_statuses "$7" request_here "$name"
    if [ "$6" = - ]; then
        contains "$(<"$CLUSTER/$name.log")" 'which is failing too'
    else
        prints "^$6\$" request_here "$name" /cgi-bin/health
    fi
    # A page may be worse than under Compose only if the old instances kept serving, and if the page is named.
    [[ $8 != 200,* || $7 == 200,* ]]
    if [[ $8 == *,200 && $7 != *,200 ]]; then
        [ "$6" = one ]
        within 120 names_page "$name" /cgi-bin/checkout
    fi
    docker_on beta compose --project-directory "/srv/$name" kill
    touch "$CLUSTER/$name.passed"
}

@test "no release leaves a page broken that works under Docker Compose, unless the old instances kept serving and the page is named" {
    local port=8100 name features rest pids=() failed=()
    while read -r name features rest <&7; do
        port=$((port + 1))
        create_application "$name" "$features" "$port"
        docker_server_up beta "$name" </dev/null
        within 60 has_statuses 200,200 request_compose "$port"
        # shellcheck disable=SC2086 # The remaining columns are words.
        compare_release "$port" "$name" "$features" $rest >"$CLUSTER/$name.result" 2>&1 </dev/null 3>&- &
        pids+=($!)
    done 7< <(grep . <<<"$SITUATIONS")
    wait "${pids[@]}" || true
    for name in "$CLUSTER"/*.result; do
        [ -e "${name%.result}.passed" ] || failed+=("$name")
    done
    [ "${#failed[@]}" -eq 0 ] || { tail -v -n 30 "${failed[@]}"; return 1; }
}

@test "cancel ends a rollback whose old code hangs on the new schema at once" {
    local started_at
    create_application cancelled volume 8000
    write_project volume 8000 SCHEMA=2
    app cancelled deploy
    background vagga rollback --on cancelled
    within 60 prints 'web .*starting' app cancelled ps
    started_at=$SECONDS
    app cancelled cancel
    prints '^two$' request_here cancelled /cgi-bin/checkout
    [ $((SECONDS - started_at)) -lt $((25 * ${TEST_TIMEOUT_SCALE:-1})) ]
}

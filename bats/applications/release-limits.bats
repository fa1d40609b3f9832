#!/usr/bin/env bats
# Releases with many variables or with a single writer, on three servers.
# bats file_tags=root,young,long
load shop

setup_file() { shop_create alpha beta gamma; }
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# verwalter_app COMMAND [OPTION…]
verwalter_app() { workstation verwalter app "$@" --to ssh://beta --to ssh://alpha --key "$CLUSTER/home/.config/verwalter/owner" shop; }

@test "200 variables and 200 secrets reach 10 services and 8 commands" {
    for number in {1..6}; do
        sed -i "/^    children:/a\\      extra$number: !Command {container: app, run: [sh, worker.sh]}" vagga.yaml
        echo "  task$number: !Command {container: app, run: [env]}" >>vagga.yaml
    done
    value=$(printf 'x%.0s' {1..64})
    printf '      %s: development\n' PLAIN_{1..200} HIDDEN_{1..200} | sed -i '/^      PATH:/r /dev/stdin' vagga.yaml
    printf "  PLAIN_%s: $value\n" {1..200} | sed -i '/^environ:/r /dev/stdin' shop.deploy.yaml
    echo "{$(printf "\"HIDDEN_%s\": \"$value\"\n" {1..200} | paste -sd,)}" | verwalter_app encrypt --json |
        tr -d '{}' | tr , '\n' | sed 's/^/  /; s/":"/": "/' | sed -i '/^secrets:/r /dev/stdin' shop.deploy.yaml
    shop _deploy
    [ "$(shop _exec extra6 env | grep -c "=$value$")" -eq 400 ]
    [ "$(shop _run web env | grep -c "=$value$")" -eq 400 ]
    [ "$(shop task6 | grep -c "=$value$")" -eq 400 ]
}

@test "a single instance with a volume stops first, and requests wait for its replacement" {
    cat >serve.sh <<'SH'
mkdir /data/lock || { touch /data/overlap; exit 1; }
trap 'kill $!; sleep 2; rmdir /data/lock; exit' TERM
sleep 5
httpd -f -p 8000 -h www &
wait
SH
    git add serve.sh
    sed -i 's|run: \[httpd, -f, -v.*|run: [sh, serve.sh]\n        volumes: {/data: !Persistent {name: uploads}}|' vagga.yaml
    sed -i 's/web: 3/web: 1/' shop.deploy.yaml
    release two
    within 60 serves two
    load_start shop.example.com alpha beta gamma
    release three
    load_stop
    serves three
    [ "$(shop _exec web ls /data)" = lock ]
}

@test "describe does not wait for a node that is down" {
    expected=$(verwalter_app describe)
    machine_kill beta
    start=$SECONDS
    [ "$(verwalter_app describe)" = "$expected" ]
    [ $((SECONDS - start)) -lt 3 ]
}

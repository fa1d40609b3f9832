#!/usr/bin/env bats
# Two workstations and a CI job deploy one project.
# bats file_tags=root,young,long
load team

setup_file() { team_create; }
teardown_file() { [ -z "${CLUSTER:-}" ] || team_destroy; }
setup() { cd "$PROJECT" && update_checkout laptop && update_checkout desktop; }
teardown() { shop_report; }

@test "a CI job keeps the running database, and with a warm cache pulls nothing, uploads little and restarts one service" {
    move_tags
    database=$(instances db)
    start_ci_job
    deploy_as ci
    [ "$(instances db)" = "$database" ]
    others=$(instances 'db|worker') base=$(base_generation)
    [ "$base" -lt "$(newest_generation)" ]

    # A deploy key may not use this punctuation in a variable.
    push_change laptop "Fix the page (#12), don't wait"
    start_ci_job cached
    web=$(instances web) requests=$(layer_requests) bytes=$(received_bytes)
    run -0 deploy_as ci
    bytes=$(($(received_bytes) - bytes))
    echo "# a one-line change: $(($(layer_requests) - requests)) layer downloads, $bytes bytes received" >&3
    [ "$(layer_requests)" -eq "$requests" ]
    [ "$bytes" -lt 1000000 ]
    shares_no_line "$web" "$(instances web)"
    [ "$(instances 'db|worker')" = "$others" ]
    serves "$(<"$(checkout ci)/web/version")"
    [ "$(base_generation)" = "$base" ]
    [[ $output != *warning*checkout* ]]

    # The desktop has not fetched that commit.
    run -0 deploy_as desktop --dry-run
    contains "$output" "revert commit $(git -C "$ORIGIN" rev-parse --short=8 main): \"Fix the page"
    contains "$output" '" by Ada'
    update_checkout desktop
    sed -i s/hello/goodbye/ "$(checkout desktop)/compose.yaml"
    prints '^  update service web: variables GREETING$' deploy_as desktop --dry-run
}

@test "--pull updates an image, and a colleague with the earlier one keeps it" {
    before=$(database_generation) base=$(base_generation)
    push_change laptop
    update_checkout desktop
    deploy_as desktop --dry-run
    move_tags
    run -122 deploy_as laptop --pull dbs
    run -0 deploy_as laptop --pull db
    date='sha256:[0-9a-f]{12} \(2020-01-[0-9]{2}\)'
    prints "update image $IMAGES:db: .*@$date -> .*@$date" echo "$output"
    [ "$(database_generation)" = "$(newest_generation)" ]
    [ "$(base_generation)" = "$base" ]
    # Development keeps its own database.
    as laptop vagga _build db
    [ "$(<"$(checkout laptop)/.vagga/db/srv/db")" = 1 ]

    history=$(database_history)
    deploy_as desktop
    as desktop vagga --on shop _ps
    as desktop vagga --on shop _releases
    as desktop vagga --on shop _restart worker
    as desktop vagga --on shop _rollback
    # The rollback has kept the newer database, and so does the next deployment.
    requests=$(layer_requests)
    deploy_as laptop
    [ "$(layer_requests)" -eq "$requests" ]
    [ "$(database_history)" = "$history" ]
    [ "$before" != "$(database_generation)" ]
}

@test "a digest that the registry has dropped needs a checkout that has the image, or --pull" {
    move_tags
    mkdir "$REGISTRY/dropped"
    grep -lr '"layers"' "$REGISTRY/blobs" | xargs mv -t "$REGISTRY/dropped"
    move_tags
    start_ci_job
    run -121 deploy_as ci --dry-run
    prints 'If the registry has dropped it.*--pull' echo "$output"
    prints 'no changes' deploy_as laptop --dry-run
    prints "update image $IMAGES:base" deploy_as ci --pull --dry-run
    mv "$REGISTRY"/dropped/* "$REGISTRY/blobs/sha256/"
}

@test "--downgrade-data-stores confirms a tag that has moved back" {
    cp "$REGISTRY/index.json" "$BATS_TEST_TMPDIR/"
    older=$(newest_generation)
    move_tags
    deploy_as laptop --pull db
    cp "$BATS_TEST_TMPDIR/index.json" "$REGISTRY/"
    run -1 deploy_as laptop --pull db
    contains "$output" --downgrade-data-stores
    deploy_as laptop --pull db --downgrade-data-stores
    [ "$(database_generation)" = "$older" ]
    move_tags
}

# take_turn MEMBER [--pull]: deploys a change, and checks the images that run afterwards.
take_turn() {
    local database base
    database=$(database_generation) base=$(base_generation)
    update_checkout laptop
    push_change laptop
    if [ "$1" = ci ]; then start_ci_job; else update_checkout "$1"; fi
    deploy_as "$1" "${@:2}"
    serves "$(<"$(checkout "$1")/web/version")"

    if [ -n "${2:-}" ]; then
        [ "$(database_generation) $(base_generation)" = "$(newest_generation) $(newest_generation)" ]
    else
        [ "$(database_generation) $(base_generation)" = "$database $base" ]
    fi
}

first_ci_key_works() { workstation verwalter app ps --to ssh://alpha --key "$CLUSTER/home/ci/ci" shop; }

# bats test_tags=seeded
@test "in a seeded order of deployments, moved tags and a revocation, the database never changes unasked and no key returns" {
    RANDOM=$SEED
    steps=(tags tags tags laptop laptop pull desktop desktop ci ci revoke)
    for ((i = ${#steps[@]} - 1; i > 0; i--)); do
        j=$((RANDOM % (i + 1)))
        step=${steps[i]} steps[i]=${steps[j]} steps[j]=$step
    done
    echo "seed $SEED: ${steps[*]}"
    cp -r cluster "$CLUSTER/home/outdated"
    first_ci_key_works

    revoked=
    for step in "${steps[@]}"; do
        echo "step: $step"
        case $step in
            tags) move_tags ;;
            pull) take_turn laptop --pull ;;
            revoke)
                workstation verwalter keys remove ci
                grant_key ci second-ci
                revoked=1
                run ! as laptop verwalter deploy --configuration "$CLUSTER/home/outdated" --force \
                    --to ssh://alpha --key "$CLUSTER/home/.config/verwalter/owner"
                contains "$output" revoked
                ;;
            *) take_turn "$step" ;;
        esac
        [ -z "$revoked" ] || not first_ci_key_works
    done
}

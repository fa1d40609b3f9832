#!/usr/bin/env bats
# Today's programs open the data that the servers of each release have stored. See tests/fixtures/README.md.
# bats file_tags=root,young,fixture:postgresql-15

# Each replay has its own network and mostly waits, so all run at the same time.
@test "a server of each release keeps its rows, secrets, releases, backups and metrics, and its project deploys" {
    [ "$(uname -m)" = x86_64 ] || skip "the recorded images are for x86-64"
    local -A replays
    local archive version has_failed='' status lacks_postgres=
    for archive in "$VAGGA_SOURCE"/tests/fixtures/*/node.tar.gz; do
        version=$(basename "${archive%/*}")
        "$BATS_TEST_DIRNAME/replay" "${archive%/*}" </dev/null >"$BATS_TEST_TMPDIR/$version" 2>&1 3>&- &
        replays[$version]=$!
    done
    for version in "${!replays[@]}"; do
        wait "${replays[$version]}" && status=0 || status=$?
        case $status in
            0) ;;
            77) lacks_postgres=1 ;;
            *) sed "s/^/$version: /" "$BATS_TEST_TMPDIR/$version"; has_failed=1 ;;
        esac
    done
    [ -z "$has_failed" ]
    [ -z "$lacks_postgres" ] || skip "the recorded log needs its version of PostgreSQL, or micromamba"
}

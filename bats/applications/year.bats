#!/usr/bin/env bats
# An operator's year: random sequences of releases, backups, restores and lost servers, compared with a model. Start at year/play.py.
# bats file_tags=root,young

year() { "$BATS_TEST_DIRNAME/year/run" "$@" </dev/null 3>&-; }

# bats test_tags=long
@test "a short year keeps every write and every promised backup" {
    year --seed 35461 --count 6
}

# SIZE is the number of seeds. They mostly wait, so several run at once.
# bats test_tags=release
@test "ten years of 30 operations keep every write and every promised backup" {
    seq "$SEED" $((SEED + ${SIZE:-10} - 1)) | xargs -n 1 -P $((2 * $(nproc))) sh -c '
        log=$BATS_TEST_TMPDIR/$1
        "$0" --seed "$1" --count 30 --ledger </dev/null >"$log" 2>&1 || { cat "$log"; exit 1; }' "$BATS_TEST_DIRNAME/year/run" 3>&-
}

# OPERATIONS replays a failure. By default, a failed migration is repeated before a pruning, a deployment starts during a restore, and
# the only server is replaced. 0.13.0 loses data or writes in each of these. Last, a new node recovers a release that predates it.
# bats test_tags=long
@test "the given operations keep every write and every promised backup" {
    year ${OPERATIONS:-release:failing prune:1 restore-data:3+release backup backup add-node remove-node:data \
        release:destructive-job add-node lose-node:data}
}

# bats test_tags=long
@test "PostgreSQL is restored to past seconds after a stalled destination and a power cut" {
    year ledger:stall ledger:power-cut
}

#!/usr/bin/env bats
# Rollbacks and restores after a break-in. The tests run in order.
# bats file_tags=root,young
load break-in

setup_file() {
    cluster_create alpha
    cluster_set_up
    play_break_in
}
teardown_file() { cluster_destroy; }
setup() { cd "$PROJECT" || return; }
teardown() { shop_report; }

@test "the old disk opens no new secret and no new backup" {
    [ -z "$(opened_by_old_disk)" ]
    is_closed_to_old_disk "$CLUSTER/alpha/lib/verwalter-backup/repositories" shop _log.shop
}

@test "a rollback runs with the current secrets, and stops for an image that has a leaked one" {
    run -1 shop rollback "$TWO" </dev/null
    contains "$output" 'built with an earlier value of DATABASE_URL, POSTGRES_PASSWORD, SECRET_KEY'
    run -0 shop rollback "$ONE" </dev/null
    contains "$output" 'keeping the current value of DATABASE_URL, LOG_LEVEL, POSTGRES_PASSWORD, SECRET_KEY'
    shows one fresh first second
    is_quiet
    shop rollback "$THREE" </dev/null
}

@test "a restore keeps the current secrets, and reports the password that its data has" {
    run -4 shop restore "$SECOND_BACKUP" --yes
    contains "$output" 'built with an earlier value of SECRET_KEY.'
    run -0 shop restore "$FIRST_BACKUP" --yes
    contains "$output" 'keeping the current value of LOG_LEVEL, SECRET_KEY'
    shows one fresh first
    warns 'DATABASE_URL, POSTGRES_PASSWORD'
    run -126 shop deploy </dev/null
    contains "$output" new-password:db
    shop restore --undo --yes
    shows three fresh file:fresh first second
    is_quiet
}

# bats test_tags=long
@test "a person can restore the earlier secrets, and undo that" {
    cat >"$CLUSTER/restore.py" <<PY
start(*"vagga restore --on shop $SECOND_BACKUP".split())
for question, answer in (("Also return to release", "y"), ("application's name", "shop"), ("the earlier value?", "y")):
    expect(question, 120)
    send(answer + "\n")
assert end(300) == 0, state["seen"]
PY
    workstation python3 "$VAGGA_BATS/fixtures/terminal.py" "$CLUSTER/restore.py"
    shows two leaked file:leaked first second
    is_quiet
    shop restore --undo --yes
    shows three fresh file:fresh first second
}

# bats test_tags=long
@test "a rollback to the earlier secrets keeps the password that the database has" {
    shop rollback "$ONE" --restore-secrets
    shows one leaked first second
    shop rollback "$THREE" --restore-secrets
    shows three fresh file:fresh first second
}

# bats test_tags=long
@test "a restart keeps the secrets of a restore, and their alert" {
    shop restore "$FIRST_BACKUP" --yes
    shop restart
    shows one fresh first
    warns 'DATABASE_URL, POSTGRES_PASSWORD'
    shop restore --undo --yes
    shows three fresh file:fresh first second
}

# bats test_tags=long
@test "a restore to a second replays the log from both sides of a retired key" {
    local second
    shop backup
    sql "create table notes as select 'before'"
    workstation verwalter rotate-key
    sql "insert into notes values ('after')"
    sleep 1
    second=$(date +%s)
    sql 'drop table notes'
    shop restore --at "$second" --yes
    [ "$(sql 'table notes' | xargs)" = 'before after' ]
}

# bats test_tags=long
@test "a restore fails if a client has another password in its image, and the manual's commands fix that" {
    sed -i 's/ env_file: .env,//' compose.yaml
    sed -i '1a . /app/.env' www/cgi-bin/state
    commit_page baked
    shop deploy
    run -11 shop restore "$FIRST_BACKUP" --yes --data-only
    contains "$output" "may refuse an image's value of DATABASE_URL"
    rotate_password
    shows baked fresh file:fresh first
}

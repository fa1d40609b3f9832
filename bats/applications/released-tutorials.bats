#!/usr/bin/env bats
# guide.bats and vagga/example.bats run today's tutorials. They also cover those of 0.14.0 while the commands are the same.
# A tutorial whose commands change needs a test of each version.
# bats file_tags=root,long

source_git() { git -c safe.directory='*' -C "$VAGGA_SOURCE" "$@"; }

@test "the tutorials have the commands, files and exit codes of 0.14.0" {
    local pair page file extract=$BATS_TEST_DIRNAME/../fixtures/page-commands
    # A rollback no longer needs this simulated visitor. bad-releases-behind-nginx.bats covers rollbacks with visitors.
    local visitor='while sleep 0.2; do curl -s https://shop.example.com/; done'
    # The first request raced with `up -d`, which vagga/plain-commands.bats still covers.
    local wait='s/^vagga up -d$/vagga up --wait/'
    # This option is the default, and database-releases.bats still passes it.
    local restore='s/ --with-release --yes$/ --yes/'
    cd "$BATS_TEST_TMPDIR"
    for pair in develop:tutorial-develop deploy:tutorial-deploy project-commands:vagga/index; do
        page=docs/${pair#*:}.md
        source_git show "0e96e655:docs/getting-started/${pair%:*}.md" >released.md
        "$extract" released.md | grep -vFx "$visitor" | sed "$wait; $restore" >released
        "$extract" "$VAGGA_SOURCE/$page" | diff -u --label "$page of 0.14.0" --label "$page" released -
    done
    for file in examples/shop/{compose.yaml,Dockerfile}; do source_git show "0e96e655:$file" | diff -u - "$VAGGA_SOURCE/$file"; done
}

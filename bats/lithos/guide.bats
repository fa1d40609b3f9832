#!/usr/bin/env bats
# Runs the lithos handbook, and the examples that build on it, in a private view of this host.
# bats file_tags=root,young

load lithos.bash
load machine.bash

setup() {
    PAGES=("$VAGGA_DOCS/lithos/index.md" "$VAGGA_BATS"/lithos/examples/{operations,cli}.md "$VAGGA_DOCS/lithos/host.md")
    setup_machine
}

teardown() { remove_slices; }

# bats test_tags=root
@test "the single-server guides work from an empty host to an upgrade of lithos" {
    needs ssh-keygen curl ip flock
    run on_machine "$VAGGA_BATS/fixtures/guide" run "${PAGES[@]}"
    echo "$output"
    [ "$status" -eq 0 ]
    [[ "$output" =~ ^[0-9]+\ blocks$ ]]
}

@test "every block of the guide is run, and a block that nothing would run is a mistake" {
    "$VAGGA_BATS/fixtures/guide" blocks "${PAGES[@]}" > "$BATS_TEST_TMPDIR/blocks"
    [ "$(wc -l < "$BATS_TEST_TMPDIR/blocks")" -eq "$(cat "${PAGES[@]}" | grep -c '^ *```[a-z]\|^<!-- run')" ]
    printf '```yaml\na: b\n```\n' > "$BATS_TEST_TMPDIR/page.md"
    run "$VAGGA_BATS/fixtures/guide" blocks "$BATS_TEST_TMPDIR/page.md"
    [ "$status" -eq 1 ]
    contains "$output" 'page.md:1: nothing runs this block'
    printf '```console\n# true\n```\n' > "$BATS_TEST_TMPDIR/page.md"
    run "$VAGGA_BATS/fixtures/guide" blocks "$BATS_TEST_TMPDIR/page.md"
    [ "$status" -eq 1 ]
    contains "$output" 'expects nothing'
    printf '```sh\ntrue\n```\n```console\n# echo a; exit 3\nb\n```\n<!-- expect\n#\n[exit 3]\n-->\n' > "$BATS_TEST_TMPDIR/page.md"
    run "$VAGGA_BATS/fixtures/guide" run "$BATS_TEST_TMPDIR/page.md"
    [ "$status" -eq 1 ]
    contains "$output" 'page.md:4: $ echo a'
}

@test "the messages of the page on troubleshooting are those of the programs" {
    local text n=0
    while read -r text; do
        grep -rqF -- "$text" "$VAGGA_SOURCE/src" || { echo "nobody says: $text"; return 1; }
        n=$((n + 1))
    done < <(awk '/^\| Message /{ table = 1; next } !/^\|/{ table = 0 } table && /^\| `/' "$VAGGA_DOCS"/{troubleshooting,*/*}.md |
        sed -E 's/^\| (``?)(.*)\1 \|.*\|$/\2/; s/"$/{/')
    [ "$n" -ge 20 ]
}

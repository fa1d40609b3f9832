#!/usr/bin/env bats
# Checks of all pages of the manual, and tests of the markup that bats/fixtures/markup.py describes.
# bats file_tags=root,young

setup() {
    PAGE=$BATS_TEST_TMPDIR/page.md
    mapfile -t PAGES < <(find "$VAGGA_SOURCE/docs" -name '*.md'; ls "$VAGGA_SOURCE"/*.md "$VAGGA_SOURCE"/examples/*/README.md)
}

# page LINE…: writes the page under test.
page() { printf '%s\n' "$@" > "$PAGE"; }

# rejects MESSAGE RUNNER ARGUMENT…: the runner fails on the page with this message.
rejects() {
    run "$VAGGA_BATS/fixtures/$2" "${@:3}" "$PAGE"
    echo "$output"
    [ "$status" -eq 1 ]
    [[ "$output" == *"$1"* ]]
}

@test "no page shows test markup to its readers" {
    "$VAGGA_BATS/fixtures/manual" markup "${PAGES[@]}"
}

@test "links, anchors and source paths in all pages exist" {
    "$VAGGA_BATS/fixtures/manual" links "$VAGGA_SOURCE" "${PAGES[@]}"
}

@test "every page is in the table of contents exactly once" {
    cd "$VAGGA_DOCS"
    diff <(find . -name '*.md' ! -name SUMMARY.md -printf '%P\n' | sort) <(sed -n 's/.*](\(.*\))$/\1/p' SUMMARY.md | sort)
}

@test "the link checker follows subdirectories and anchors" {
    local root=$BATS_TEST_TMPDIR
    mkdir -p "$root"/docs/{a,b}
    printf '# Title\n## `x` y\n## Title\n```sh\n# comment\n```\n' | tee "$root/README.md" > "$root/docs/b/other.md"
    PAGE=$root/docs/a/page.md
    page '# A b' '[1](#a-b) [2](../b/other.md#x-y) [3](../b/other.md#title-1) `[code](none.md)`'
    "$VAGGA_BATS/fixtures/manual" links "$root" "$PAGE"
    for target in '#b' other.md ../b/other.md#comment ../../README.md; do
        page "[link]($target)"
        rejects "docs/a/page.md: $target" manual links "$root"
    done
    page '<img src="none.svg"> `src/nothing.rs`'
    rejects none.svg manual links "$root"
    rejects src/nothing.rs manual links "$root"
}

@test "visible and misplaced markup is rejected" {
    page '```yaml file=a.yaml' '```'
    rejects 'the info string must be only a language' manual markup
    for pattern in 'v* on *' ... '[exit 3]'; do
        page '```console' '$ true' "$pattern" '```'
        rejects 'visible test pattern' manual markup
    done
    page 'Create `a.yaml`.' '# Next' '<!-- a.yaml -->' '<!-- test: file=/etc/a.yaml -->' '```yaml' '```'
    rejects 'does not name the file /etc/a.yaml' manual markup
    page '<!-- test: soon -->' 'Text.' '```sh' '```'
    rejects 'not next to a code block' manual markup
}

@test "patterns apply to both the real and the visible output" {
    page '```console' '$ echo v2; echo more; exit 3' v1 '# echo \' '  a' a '```' '<!-- expect' '$' 'v*' ... '[exit 3]' '#' '-->'
    "$VAGGA_BATS/fixtures/guide" run "$PAGE"
    page '```console' '$ echo w2' v1 '```' '<!-- expect' '$' 'v*' '-->'
    rejects 'but got (exit 0)' guide run
    page '```console' '$ echo v2' w1 '```' '<!-- expect' '$' 'v*' '-->'
    rejects 'does not match its patterns' guide run
    page '```console' '$ echo a' a '$ true' '```' '<!-- expect' '$' '-->'
    rejects 'each of the 2 commands' guide run
    page '<!-- test: literal -->' '```console' '$ echo ab' 'a*' '```'
    rejects 'but got (exit 0)' guide run
}

@test "several pages run in order" {
    page 'Create `note`:' "<!-- test: file=$BATS_TEST_TMPDIR/note -->" '```text' hello '```'
    mv "$PAGE" "$BATS_TEST_TMPDIR/first.md"
    page '```console' "\$ cat $BATS_TEST_TMPDIR/note" hello '```'
    rejects 'but got (exit 1)' guide run
    "$VAGGA_BATS/fixtures/guide" run "$BATS_TEST_TMPDIR/first.md" "$PAGE"
}

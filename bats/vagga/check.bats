#!/usr/bin/env bats
# All problems at once, and the schema for editors.
# bats file_tags=ranges
load project

@test "_check: a sound project is silent" {
    commands <<'YAML'
a: !Command { container: bb, run: "true" }
YAML
    run vagga _check --strict
    [ "$status" -eq 0 ]
    [ "$output" = '' ]
}

@test "_check: errors and warnings with their places, exit codes" {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar } ] }
  spare: { setup: [ !Tar { url: ./nowhere.tar } ] }
commands:
  a: !Command
    container: bb
    run: "true"
YAML
    run --separate-stderr vagga _check
    [ "$status" -eq 0 ]
    contains "$output" "$PROJECT/vagga.yaml:3:3: Warning: container \"spare\" is not used by any command"
    contains "$output" '"./nowhere.tar" does not exist'
    [ "$stderr" = 'vagga: 0 errors, 2 warnings' ]
    run --separate-stderr vagga _check --strict
    [ "$status" -eq 126 ]
    cat >> vagga.yaml <<'YAML'
  b: !Command
    container: bc
    run: []
    isolate-network: yes
  c: !Command { container: gone, prerequisites: [d], run: x }
YAML
    run --separate-stderr vagga _check
    [ "$status" -eq 126 ]
    contains "$output" 'vagga.yaml:10:10: Validation Error: `run` is an empty list'
    contains "$output" 'invalid boolean "yes"'
    contains "$output" 'vagga.yaml:12:28: Error: container "gone" of command "c" is not defined'
    contains "$output" 'prerequisite "d" of command "c" is not defined'
    contains "$output" '                              ^'
    lacks "$output" 'container "bc"'
    [ ! -e .vagga ]
}

@test "_check FILE looks at one file with its mixins; without a project it fails" {
    write_project <<'YAML'
containers: { broken: }
  x
YAML
    mkdir other
    echo 'commands: { a: !Command { container: nowhere, run: x } }' > other/one.yaml
    run --separate-stderr vagga _check other/one.yaml
    [ "$status" -eq 126 ]
    contains "$output" 'other/one.yaml:1:38: Error: container "nowhere"'
    run --separate-stderr vagga _check
    [ "$status" -eq 126 ]
    contains "$output" 'vagga.yaml:'
    run vagga _check missing.yaml
    [ "$status" -eq 126 ]
    contains "$output" 'cannot read the file'
    cd "$BATS_TEST_TMPDIR"
    run vagga _check
    [ "$status" -eq 126 ]
    contains "$output" 'no vagga.yaml found'
}

@test "_check reads the settings of the project too" {
    write_project <<< 'commands: {}'
    echo 'storage-dir: /tmp' > .vagga.settings.yaml
    run vagga _check
    [ "$status" -eq 126 ]
    contains "$output" 'not allowed in project settings'
}

# bats test_tags=security
@test "texts of a project cannot control the terminal, whatever prints them" {
    write_project <<'YAML'
containers: { bb: { setup: [ !Download { url: "./\e]0;x\a", path: /x } ] } }
commands:
  "a\e[2J": !Command { container: bb, run: x, aliases: ["b\e[2J"], group: "g\e[2J", description: "Übung\e[2J\x9b2J\r" }
  o: !Command { container: "c\e[2J", run: x, description: "d\e[2J", options: "Usage: vagga o [-a]\n\e[2J" }
  o2: !Command { container: bb, run: x, options: "\e[2J" }
  said: !CapsuleCommand { run: [true], banner: "\e[2J\x9b\a\r\n", epilog: "\e[2J\x9b\a\r\n" }
mixins: ["m\e[2J.yaml"]
YAML
    local line
    for line in '' _list '_list --all --verbose' '_list --zsh' _check '_help o' 'o --help' 'o --wrong' 'o2' said '_build bb' '_version_hash bb'; do
        # shellcheck disable=SC2086
        vagga $line > all 2>&1 || true
        [ -s all ]
        if LC_ALL=C grep -aq $'[\e\a\r]\|\302\233' all; then cat -v all; echo "in: vagga $line"; false; fi
    done
    run vagga _list
    contains "$output" 'Übung'
}

@test "_schema is JSON with a line about every key, without a project" {
    cd "$BATS_TEST_TMPDIR"
    vagga _schema > schema.json
    python3 - <<'PY'
import json
schema = json.load(open("schema.json"))
assert schema["$schema"].endswith("2020-12/schema")
text = json.dumps(schema)
for word in ["prerequisites", "kill-unresponsive-after", "Services that must be ready or healthy before this one starts"]:
    assert word in text, word
PY
}

@test "_schema settings, _man vagga.yaml" {
    cd "$BATS_TEST_TMPDIR"
    vagga _schema settings | grep -q '"storage-dir"'
    run vagga _schema nonsense
    [ "$status" -eq 122 ]
    vagga _man vagga.yaml > page
    grep -q '^\.SS !Supervise' page
    grep -q '^\.SS !Debian' page
    run vagga _man nonsense
    [ "$status" -eq 122 ]
}

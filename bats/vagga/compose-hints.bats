#!/usr/bin/env bats
# Keys and commands of Docker Compose get a hint that names vagga's counterpart.
# bats file_tags=ranges
load project

# hints TEXT: checks the configuration on standard input, and expects TEXT in the errors.
hints() {
    cat > "$BATS_TEST_TMPDIR/vagga.yaml"
    cd "$BATS_TEST_TMPDIR" || return
    run -126 vagga _check
    contains "$output" "$1"
}

@test "Compose keys and the tag !Run" {
    hints 'compose: {}' <<< 'services: {}'
    hints '!FromImage' <<< 'containers: { a: { image: postgres } }'
    hints '!Dockerfile' <<< 'containers: { a: { build: . } }'
    hints '`environ`' <<< 'containers: { a: { environment: { A: b } } }'
    hints '!Sh' <<< 'containers: { a: { setup: [ !Run make ] } }'
    hints 'write `!Command`' <<< 'commands: { a: !Run make }'
    hints 'in `run`' <<< 'commands: { a: !Command { command: make } }'
    hints '`environ`' <<< 'commands: { a: !Command { environment: { A: b } } }'
    hints '`prerequisites: [db]`' <<< 'commands: { a: !Command { depends_on: [db] } }'
    hints "the host's network" <<< 'commands: { a: !Command { ports: ["80:80"] } }'
    hints 'write `after: [db]`' <<< 'commands: { a: !Supervise { children: { b: !Command { depends_on: [db] } } } }'
    hints 'write `network: {' <<< 'commands: { a: !Supervise { children: { b: !Command { ports: ["80:80"] } } } }'
}

@test "Compose commands" {
    write_project <<'YAML'
containers:
  app: { setup: [] }
commands:
  serve: !Supervise { children: { web: !Command { container: app, run: [httpd] } } }
YAML
    local pair
    for pair in up:serve start:serve watch:serve; do
        run -121 vagga "${pair%:*}"
        contains "$output" "\`vagga ${pair#*:}"
    done
    run -126 vagga config
    contains "$output" 'reads no Compose file'
    run -121 vagga up -d
    contains "$output" '`vagga serve`'
    run -122 vagga serve -d
    contains "$output" 'set `mode: keep-running`'
}

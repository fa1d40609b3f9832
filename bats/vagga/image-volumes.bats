#!/usr/bin/env bats
# An image's VOLUMEs and Compose's anonymous volumes keep their data between runs.
# bats file_tags=ranges,single
load project

# Writes an OCI layout to ./img. Its program runs as user 1000, appends a row to /data/rows and prints the file.
make_image() {
    PYTHONPATH=$VAGGA_BATS/fixtures PYTHONDONTWRITEBYTECODE=1 python3 - <<'PY'
from oci import Layout, directory, entry, layer
program = b'#!/bin/sh\necho "${VAGGA_SUBCOMMAND:-row}" >> /data/rows && echo $(cat /data/rows)\n'
base = layer([
    entry("bin/append", program, mode=0o755), entry("etc/passwd", b"db:x:1000:1001::/:/bin/sh\n"),
    directory("empty", uid=1000, gid=1001), directory("data", uid=1000, gid=1001), entry("data/rows", b"seed\n", uid=1000, gid=1001),
], base="busybox.tar")
volumes = {"/data": {}, "/empty": {}, "/missing/in/image": {}, "/sys/fs/cgroup": {}, "/etc/passwd": {}}
Layout("img").image([base], env=["PATH=/usr/bin:/bin"], tag="one", run={"Cmd": ["append"], "User": "db", "Volumes": volumes})
PY
}

# prints EXPECTED ARGUMENT…: vagga succeeds with this output.
prints() {
    run --separate-stderr vagga "${@:2}"
    [ "$status $output" = "0 $1" ] || { echo "expected: $1; got $status: $output $stderr"; false; }
}

@test "a VOLUME starts with the image's files and is kept until _clean --volumes" {
    write_project <<'YAML'
containers:
  base: { setup: [ !FromImage ./img ] }
  db: { setup: [ !Container base, !Sh "true" ] }
commands:
  append: !Command { container: db, run: !Image {} }
  plain: !Command { container: db, run: "cat /data/rows" }
YAML
    make_image
    prints 'seed row' append
    sed -i 's/"true"/"true rebuilt"/' vagga.yaml
    prints 'seed row row' append
    prints seed plain
    vagga _clean --unused-volumes
    prints 'seed row row row' append
    vagga _clean --volumes
    prints 'seed row' append
    sed -i /append:/d vagga.yaml
    vagga _clean --unused-volumes
    [ -z "$(ls .vagga/.volumes)" ]
}

@test "each service has its own VOLUME, and a configured volume wins" {
    write_project <<'YAML'
containers:
  db: { setup: [ !FromImage ./img ] }
commands:
  up: !Supervise
    mode: wait-all-successful
    children: &services
      one: !Command { container: db, run: !Image {} }
      two: !Command { container: db, run: !Image {} }
  up-debug: !Supervise { mode: wait-all-successful, children: *services }
  test: !Supervise { mode: wait-all-successful, children: *services }
  named: !Command
    container: db
    run: !Image { user: "0", command: [touch, /data/first, /missing/in/image/second] }
    volumes: { /data: !Persistent exact, /missing: !BindRW /work/above }
YAML
    make_image
    vagga up
    prints 'seed one one' up --only one
    prints 'seed two two' up-debug --only two
    prints 'seed one' test --only one
    mkdir -p above/in/image
    vagga named
    [ -e .vagga/.volumes/exact/first ]
    [ -e above/in/image/second ]
}

@test "a group cannot start twice on the same VOLUME, and _clean skips it while it runs" {
    write_project <<'YAML'
containers:
  db: { setup: [ !FromImage ./img ] }
commands:
  up: !Supervise
    children:
      db: !Command { container: db, run: !Image { user: "0", command: [sh, "-c", "touch /work/started; exec sleep 4249"] } }
YAML
    make_image
    begin up 3>&-
    run timeout 20 vagga up
    twin_result="$status $output"
    run vagga _clean --volumes
    vagga _stop
    [[ $twin_result == 121*'uses the volume "up.db.'* ]]
    [ "$(cat .vagga/.volumes/up.db.data.*/rows)" = seed ]
}

@test "a Dockerfile inherits and adds VOLUMEs, and Compose's anonymous volumes are kept" {
    write_project <<< ''
    rm vagga.yaml
    make_image
    cat > Dockerfile <<'DOCKERFILE'
FROM ./img AS base
USER 0
ENV LOGS=/logs
VOLUME ["$LOGS"]
FROM base
RUN mkdir -p /app/modules && echo installed > /app/modules/rows
VOLUME /first /second /app/old /app/new
DOCKERFILE
    mkdir -p src/old src/new
    touch src/new/.gitkeep
    echo stored > src/old/rows
    cat > compose.yaml <<'YAML'
services:
  web:
    build: .
    network_mode: host
    volumes: ["./src:/app", /app/modules]
    command: [sh, -c, "for dir in /data /logs /second /app/modules /app/old /app/new; do echo x >> $$dir/rows; cat $$dir/rows; done | xargs"]
YAML
    vagga _import
    prints 'seed x x x installed x stored x x' up
    prints 'seed x x x x x x installed x x stored x x x x' up
    # A VOLUME below a mount must not hide the data that is already there.
    [ "$(echo src/*/rows)" = src/old/rows ]
}

@test "the export to lithos translates each VOLUME or reports it" {
    write_project <<'YAML'
containers:
  db: { setup: [ !FromImage ./img ] }
commands:
  up: !Supervise
    children:
      one: !Command { container: db, run: !Image {} }
      two: !Command { container: db, run: !Image {}, volumes: { /data: !Persistent named } }
YAML
    make_image
    run -0 --separate-stderr vagga _to_lithos -o out db
    contains "$stderr" 'up-one: volume /data: not exported'
    contains "$stderr" 'up-two: volume /data: starts empty'
    one=$(tr -s ' \n' ' ' < out/images/db.*/config/up-one.yaml)
    two=$(tr -s ' \n' ' ' < out/images/db.*/config/up-two.yaml)
    rm -rf out 2>/dev/null || unshare --map-auto --map-root-user rm -rf out
    echo "$one" "$two"
    [[ $one =~ /up\.one\.empty\.[^!]*user:\ 1000 ]]
    [[ $two =~ /named[^!]*user:\ 1000 ]]
    contains "$two" /up.two.empty.
    lacks "$one" /data
}

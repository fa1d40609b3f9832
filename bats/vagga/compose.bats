#!/usr/bin/env bats
# For those who come from Docker: images that keep how they start, Dockerfiles, compose files and Procfiles.
# bats file_tags=ranges,quick
load project

# An image with a user and a program of its own, as images of registries are: in ./img, with the tag `one`.
make_image() {
    PYTHONPATH=$VAGGA_BATS/fixtures PYTHONDONTWRITEBYTECODE=1 python3 - <<'PY'
from oci import *
program = b'''#!/bin/sh
echo "entry $(id -u):$(id -g) $PWD $COLOR $*"
[ "$1" = serve ] || exec "$@"
'''
users = b"root:x:0:0::/root:/bin/sh\nnode:x:1000:1001::/home/node:/bin/sh\n"
own = dict(uid=1000, gid=1001)
base = layer([
    directory("srv/app"), entry("usr/bin/entry", program, mode=0o755), entry("etc/passwd", users),
    entry("etc/group", b"root:x:0:\nnode:x:1001:\n"), directory("home/node", **own), directory("run/node", **own),
    directory("data", **own), entry("data/first", b"from the image\n", **own),
], base="busybox.tar")
Layout("img").image([base], env=["PATH=/usr/bin:/bin", "COLOR=blue"], tag="one",
                    run={"Entrypoint": ["entry"], "Cmd": ["serve", "x"], "WorkingDir": "/srv/app", "User": "node"})
PY
}

# The registry of the layout in ./img, its port as $port.
serve() {
    rm -f port port.log
    python3 "$VAGGA_BATS/fixtures/oci.py" serve "$PWD/img" "$PWD/port" 3>&- &
    server=$!
    eventually test -e port
    port=$(cat port)
}

# A folder without a vagga.yaml.
folder() {
    write_project <<< ''
    rm vagga.yaml
}

teardown() {
    [ -z "${server:-}" ] || { kill "$server" 2>/dev/null; wait "$server" 2>/dev/null || true; }
    clean_project
}

# With one id the user of the image stands for it.
# bats test_tags=single
@test "run: !Image is what the image runs, and the run of a command wins" {
    write_project <<'YAML'
containers:
  a: { setup: [ !FromImage ./img ] }
  none: { setup: [ !Tar { url: ./busybox.tar } ] }
  derived: { setup: [ !Container a, !Sh "true" ] }
commands:
  own: !Command
    container: a
    run: !Image
  derived: !Command { container: derived, run: !Image { command: [serve, y] }, environ: { COLOR: red } }
  entry: !Command { container: a, run: !Image { entrypoint: [id, "-u"], user: root } }
  elsewhere: !Command
    container: a
    run: !Image
    work-dir: /data
    write-mode: transient-hard-link-copy
  plain: !Command { container: a, run: 'echo "$(id -u) $PWD $COLOR"' }
  none: !Command
    container: none
    run: !Image
  nobody: !Command { container: a, run: !Image { user: nosuch } }
YAML
    make_image
    run --separate-stderr vagga own
    [ "$status" -eq 0 ] || { echo "$stderr"; false; }
    contains "$output" 'entry 1000:'
    contains "$output" ' /srv/app blue serve x'
    run --separate-stderr vagga own echo by hand
    [ "${lines[1]}" = 'by hand' ]
    run --separate-stderr vagga derived
    contains "$output" '/srv/app red serve y'
    [ "$(vagga entry)" = 0 ]
    # It may write where its user may, and its directories in /run are there.
    run --separate-stderr vagga elsewhere sh -c 'echo new > /data/second && ls /data /run'
    [ "$status" -eq 0 ] || { echo "$stderr"; false; }
    contains "$output" $'first\nsecond'
    contains "$output" node
    [ "$(vagga plain)" = '0 /work blue' ]
    run --separate-stderr vagga none
    [ "$status" -eq 124 ]
    contains "$stderr" 'has no entrypoint or command'
    run --separate-stderr vagga nobody
    [ "$status" -eq 124 ]
    contains "$stderr" 'the image has no user "nosuch"'
}

@test "a new volume of an image begins with what the image has, and missing directories are made" {
    write_project <<'YAML'
containers:
  a: { setup: [ !FromImage ./img ] }
commands:
  show: !Command
    container: a
    run: !Image { entrypoint: [sh, "-c"], command: ["cat /data/first; stat -c %u /data; ls -d /new/dir/in /deep/er"] }
    write-mode: transient-hard-link-copy
    volumes:
      /data: !Persistent data
      /deep/er: !BindRW /work/made/here
      /new/dir: !BindRW /work
      /new/dir/in: !Snapshot { container: a }
  write: !Command
    container: a
    run: !Image { entrypoint: [sh, "-c"], command: ["echo kept > /data/first"] }
    volumes: { /data: !Persistent data }
YAML
    make_image
    run --separate-stderr vagga show
    echo "$output" "$stderr"
    [ "$status" -eq 0 ]
    contains "$output" $'from the image\n1000\n'
    [ -d made/here ]
    vagga write
    run --separate-stderr vagga show
    contains "$output" kept
}

@test "ports of children are at 127.0.0.1, and children of one network know one another by name" {
    commands <<'YAML'
apart: !Supervise
  children:
    web: !Command
      container: bb
      network: { ip: 172.23.0.2, ports: { 28417: 80 } }
      run: "mkdir /tmp/w; echo apart > /tmp/w/index.html; touch /work/started; exec httpd -f -p 80 -h /tmp/w"
together: !Supervise
  isolate-network: true
  children:
    web: !Command
      container: bb
      run: "mkdir /tmp/w; echo together > /tmp/w/index.html; exec httpd -f -p 8000 -h /tmp/w"
      ready: { tcp: 8000 }
    other: !Command { container: bb, after: [web], run: "wget -qO- http://web:8000/" }
YAML
    begin apart
    eventually curl -s --noproxy '*' -o page http://127.0.0.1:28417/
    [ "$(cat page)" = apart ]
    kill "$pid"
    wait "$pid" || true
    run curl -s --noproxy '*' http://127.0.0.1:28417/
    [ "$status" -eq 7 ]
    run --separate-stderr timeout 60 vagga together
    contains "$output" together
}

@test "a Dockerfile is built as it stands: stages, here-documents, caches, triggers, .dockerignore" {
    write_project <<'YAML'
containers:
  web: { setup: [ !Dockerfile { path: web/Dockerfile, args: { GREETING: hi } } ] }
commands:
  web: !Command
    container: web
    run: !Image
YAML
    make_image
    serve
    mkdir -p web/src web/node_modules
    echo a > web/src/a
    echo b > web/src/b.log
    echo x > web/node_modules/x
    echo '{}' > web/package.json
    printf 'node_modules\n**/*.log\nDockerfile\n' > web/.dockerignore
    cat > web/Dockerfile <<EOF
# syntax=docker/dockerfile:1
ARG BASE=127.0.0.1:$port/app:one
FROM \${BASE} AS tools
ARG GREETING=hello
ENV NAME="two words" PATH=/opt/bin:\$PATH
USER root
ONBUILD RUN echo triggered > /triggered
WORKDIR /build

FROM tools AS builder
ARG GREETING
COPY package*.json ./
RUN --mount=type=cache,target=/cache,id=count \\
    # a comment
    echo x >> /cache/count && wc -l < /cache/count > /runs
COPY . .
RUN <<END
set -e
echo "\$GREETING \$NAME" > /tmp/out
[ -z "\$(ls /work)" ]
[ ! -e node_modules ]
[ ! -e src/b.log ]
END

FROM \${BASE}
USER root
COPY --from=builder --chown=node --chmod=640 /tmp/out /srv/out
COPY --from=builder /runs /triggered /srv/
RUN --mount=type=bind,source=src,target=/mnt/src cat /mnt/src/a > /srv/a
COPY <<END /etc/greeting
color \$COLOR
END
EXPOSE 80
HEALTHCHECK CMD true
USER node
WORKDIR /srv
CMD ["sh", "-c", "cat out /etc/greeting a triggered; stat -c '%a %u' out"]
ENTRYPOINT []
EOF
    run --separate-stderr vagga web
    echo "$output" "$stderr"
    [ "$status" -eq 0 ]
    contains "$output" $'hi two words\ncolor blue\na\ntriggered\n640 1000'
    [ ! -e web/triggered ]
    # What nothing reads changes nothing; a comment is none of the program's.
    before=$(vagga _version_hash web)
    echo more >> web/src/b.log
    touch other
    sed -i '2i # a comment' web/Dockerfile
    [ "$(vagga _version_hash web)" = "$before" ]
    # Line ends of a checkout on Windows.
    sed -i 's/$/\r/' web/Dockerfile
    [ "$(vagga _version_hash web)" = "$before" ]
    echo more >> web/src/a
    [ "$(vagga _version_hash web)" != "$before" ]
    run vagga _build web
    contains "$output" '] cached'
    [ "$(cat .vagga/web/srv/runs)" = 1 ]
    [ "$(cat .vagga/web/srv/a)" = $'a\nmore' ]
}

@test "mistakes in a Dockerfile are told with their line, and other containers are of use" {
    write_project <<'YAML'
containers:
  web: { setup: [ !Dockerfile { path: Dockerfile, target: last } ] }
  bb: { setup: [ !Tar { url: ./busybox.tar } ] }
  late: { setup: [ !Container bb, !Dockerfile Dockerfile ] }
YAML
    ln -s /etc/passwd leads-out
    while IFS='|' read -r text part; do
        printf 'FROM scratch AS last\n%b\n' "$text" > Dockerfile
        run --separate-stderr vagga _build web
        [ "$status" -eq 121 ] || { echo "$text: $status $stderr"; false; }
        contains "$stderr" "$part"
    done <<'CASES'
FROBNICATE x|Dockerfile:2: unknown Dockerfile instruction FROBNICATE
RUN --frob x|Dockerfile:2: RUN: unsupported flag --frob=true
COPY nosuch /x|Dockerfile:2: "nosuch" is not in the build context "."
COPY ../x /x|"../x" is not in the build context
COPY leads-out /x|points outside the project
COPY $HOME_OF_IMAGE/x /x|set HOME_OF_IMAGE with an earlier ARG or ENV
RUN <<END\nx|Dockerfile:2: unterminated here-document
RUN --security=insecure x|builds run without privileges
WORKDIR /work|/work is reserved
ENV A=${A|has no closing brace
FROM scratch AS x/../../../../pictures|Dockerfile:2: FROM: invalid stage name
CASES
    printf 'FROM scratch AS first\n' > Dockerfile
    run --separate-stderr vagga _build web
    contains "$stderr" 'stage "last" not found; available stages: first'
    rm Dockerfile
    run --separate-stderr vagga _build web
    contains "$stderr" "cannot read \"Dockerfile\""
    run --separate-stderr vagga _build late
    [ "$status" -eq 121 ]
    vagga _build bb
}

@test "ONBUILD in a registry image stops only a build that is based on it" {
    write_project <<'YAML'
containers:
  web: { setup: [ !Dockerfile Dockerfile ] }
  plain: { setup: [ !FromImage ./img ] }
YAML
    PYTHONPATH=$VAGGA_BATS/fixtures PYTHONDONTWRITEBYTECODE=1 python3 -c '
from oci import *
Layout("img").image([layer([], base="busybox.tar")], tag="one", run={"OnBuild": ["COPY . /app"]})'
    echo 'FROM ./img' > Dockerfile
    run --separate-stderr vagga _build web
    [ "$status" -eq 121 ]
    contains "$stderr" 'Dockerfile:1: cannot run the ONBUILD instructions of ./img: COPY . /app'
    printf '%s\n' 'FROM scratch' 'COPY --from=./img /bin /bin' > Dockerfile
    vagga _build web
    vagga _build plain
}

@test "a folder without vagga.yaml: what is there, and the command that takes it over" {
    folder
    run --separate-stderr vagga
    [ "$status" -eq 126 ]
    contains "$stderr" "change to the project's directory"
    for case in 'package.json|init' 'Procfile|import'; do
        echo '{}' > "${case%|*}"
        run --separate-stderr vagga up
        [ "$status" -eq 126 ]
        contains "$stderr" "found ${case%|*}; run \`vagga ${case#*|}\`"
    done
}

@test "a compose project runs as it is taken over" {
    folder
    make_image
    serve
    mkdir web
    cat > web/Dockerfile <<EOF
FROM 127.0.0.1:$port/app:one
USER root
COPY page.sh /page.sh
EOF
    cat > web/page.sh <<'SH'
until wget -qO /site/index.html http://store/first; do sleep 0.2; done
echo "$TITLE $(umask)" >> /site/index.html
SH
    cat > compose.yaml <<EOF
services:
  web:
    build: web
    command: sh -c '. /page.sh; exec httpd -f -p 80 -h /site'
    ports: ["\${PORT}:80"]
    environment: [TITLE]
    umask: 0027
    volumes: [site:/site]
    depends_on:
      store: { condition: service_healthy }
      done: { condition: service_completed_successfully }
  done:
    image: 127.0.0.1:$port/app:one
    command: ["true"]
  # Ports below 1024 are also for those who are not root.
  store:
    image: 127.0.0.1:$port/app:one
    command: httpd -f -p 80 -h /data
    healthcheck: { test: [CMD, wget, "-qO", /dev/null, "http://localhost/first"] }
volumes: { site: }
EOF
    printf 'PORT=28418\nTITLE="of the shop"\n' > .env
    run --separate-stderr vagga _import --stdout
    [ ! -e vagga.yaml ]
    contains "$output" 'network: { ip: 172.23.0.2, ports: { 28418: 80 } }'
    run vagga _import
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    contains "$output" 'To get started, run: vagga up'
    run vagga _check
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    run --separate-stderr vagga _import
    [ "$status" -eq 121 ]
    contains "$stderr" 'already exists'
    vagga up > out 2> err &
    pid=$!
    within 60 curl -s --noproxy '*' -o page http://127.0.0.1:28418/ || { cat out err; false; }
    [ "$(cat page)" = $'from the image\nof the shop 0027' ] || { cat page out err; false; }
    [ "$(vagga exec web sh -c umask)" = 0027 ]
    kill "$pid"
    wait "$pid" || true
}

@test "a Dockerfile and a Procfile run as they are taken over" {
    folder
    make_image
    serve
    printf 'FROM 127.0.0.1:%s/app:one\nUSER root\nCMD ["echo", "the image"]\n' "$port" > Dockerfile
    vagga _init
    run --separate-stderr vagga run
    contains "$output" 'the image'
    rm vagga.yaml
    printf 'web: echo "web $PORT $A"\nworker: true\n' > Procfile
    echo A=1 > .env
    vagga _import
    run --separate-stderr timeout 60 vagga up
    contains "$output" 'web 5000 1'
}

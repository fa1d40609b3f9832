#!/usr/bin/env bats
# Edits of a running Compose project. bats/compose compares the common cases with Docker Compose.
# bats file_tags=ranges
load project

# compose_project INSTRUCTION…: creates a project from the services on standard input.
compose_project() {
    write_project <<<'compose: {}'
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'ENV PATH=/bin' 'CMD ["sleep", "900"]' "$@" > Dockerfile
    printf '%s\n' .vagga compose.yaml > .dockerignore
    { echo 'volumes: {data: }'; echo services:; sed 's/^/  /'; } > compose.yaml
    # Other tests change the link count of the shared file.
    cp --remove-destination "$VAGGA_FIXTURES/busybox.tar" .
}

pid_of() { vagga _ps | awk -v name="$1" '$2 == name { print $3 }'; }
has_file() { [ "$(vagga _exec web cat "$1")" = "$2" ]; }

teardown() {
    [ ! -e out.log ] || cat out.log
    vagga _stop >/dev/null 2>&1 || true
    clean_project
}

@test "only a file that the service or a build command needs causes a rebuild" {
    compose_project 'COPY entrypoint /bin/' 'WORKDIR /app' 'COPY list .' 'COPY . .' 'RUN sh ./install.sh' <<<'web: {build: ., volumes: [".:/app"]}'
    touch entrypoint list install.sh package.json code
    image_after() { echo >> "$1"; vagga --containers-only up; readlink .vagga/web; }
    image=$(image_after code)
    for file in code new-file; do [ "$(image_after $file)" = "$image" ]; done
    for file in entrypoint list install.sh package.json; do
        previous=$image image=$(image_after $file)
        [ "$image" != "$previous" ]
    done
    echo '  worker: {build: .}' >> compose.yaml
    [ "$(image_after code)" != "$image" ]
}

# bats test_tags=root
@test "up scans the build context once for the services of one image" {
    compose_project 'COPY . /app' <<<$'web: {build: .}\nworker: {build: ., command: sleep 901}'
    touch code
    vagga --containers-only up
    strace -qq -o ../trace -e trace=%file vagga --containers-only up
    [ "$(grep -c '"code"' ../trace)" = 1 ]
}

# bats test_tags=ids
@test "a database directory in the build context does not prevent the next start" {
    compose_project 'COPY . /app' <<<'web: {build: ., volumes: ["./pg:/data"]}'
    vagga up -d
    pid=$(pid_of web)
    vagga _exec web sh -c 'chown 70:70 /data; chmod 700 /data'
    run -0 vagga up -d
    lacks "$output" start
    [ "$(pid_of web)" = "$pid" ]
    [ -r pg ] || { run -121 vagga up -d --build; contains "$output" 'add the line `/pg` to .dockerignore'; }
    lacks "$output" '!Instruction'
    vagga _down --remove-orphans
    echo /pg >> .dockerignore
    vagga _run --rm web rm -r /work/pg
}

@test "_import and _check explain a copied database directory, an external network and a host address" {
    compose_project 'COPY . /app' <<'YAML'
web: {build: {context: sub, dockerfile: ../Dockerfile}, ports: ["192.0.2.1:7804:80"]}
db: {image: postgres, volumes: ["./sub/pg:/var/lib/postgresql/data"]}
YAML
    echo 'networks: {default: {external: true}}' >> compose.yaml
    mkdir sub
    rm vagga.yaml
    run -0 vagga _import
    for text in '`/pg` to sub/.dockerignore' host.docker.internal:PORT 0.0.0.0; do contains "$output" "$text"; done
    touch Dockerfile.dockerignore
    contains "$(vagga _check)" '`/pg` to Dockerfile.dockerignore'
    echo /pg > Dockerfile.dockerignore
    lacks "$(vagga _check)" 'database directory'
}

# bats test_tags=ids
@test "up warns while an anonymous volume hides the files of a rebuilt image" {
    compose_project 'COPY --chown=7 --chmod=600 package /modules/' 'COPY data /data/' <<'YAML'
web: {build: ., network_mode: host, volumes: [/modules]}
db: {build: ., network_mode: host, volumes: [/data]}
both: {build: ., network_mode: host, volumes: [/modules, /data]}
YAML
    echo one > package
    touch data
    vagga up -d
    echo row > data
    run -0 vagga up -d
    contains "$output" 'restarted web'
    lacks "$output" 'old files'
    echo two > package
    for _ in rebuilt repeated; do
        run -0 vagga up -d
        contains "$output" 'run `vagga up -d -V web`'
        contains "$output" '-V both` replaces them but also deletes the data in /data'
        lacks "$output" '-V db'
    done
    # Volumes of earlier releases have no record.
    rm .vagga/.volumes/.up.both.*.seed
    lacks "$(vagga up -d -V web 2>&1; vagga up -d 2>&1)" 'old files'
    has_file /modules/package two
    vagga _down
    lacks "$(ls -A .vagga/.volumes)" .seed
}

# bats test_tags=ranges,single
@test "a running group gains a service, and restarts only for a changed host name" {
    compose_project <<<'web: {build: ., hostname: one, extra_hosts: ["api:host-gateway"]}'
    vagga up -d
    pid=$(pid_of web)
    [ "$(vagga _exec web awk 'NR == 1 { host = $1 } $1 == host { print $2 }' /etc/hosts | xargs)" = 'host.docker.internal api' ]
    sed -i '/^services:/a\  dns: {build: ., command: busybox httpd -f -p 53 -h /etc}' compose.yaml
    vagga up -d
    [ "$(pid_of web)" = "$pid" ]
    eventually vagga _exec web busybox wget -Y off -qO- http://dns:53/hosts
    query='\0\025id\1\0\0\1\0\0\0\0\0\0\3dns\0\0\1\0\1'
    run -0 vagga _exec web sh -c "printf '$query' | busybox nc 127.0.0.11 53 | busybox tail -c 4 | busybox od -An -tu1 | busybox xargs"
    [ "$output" = '172 23 0 3' ]
    sed -i s/one/two/ compose.yaml
    run -0 vagga up -d web
    contains "$output" 'restarting the group'
    has_file /proc/sys/kernel/hostname two
    [ "$(pid_of dns)" != - ]
}

@test "--wait fails for a crash loop, and --exit-code-from ignores a finished job" {
    compose_project <<'YAML'
loop: {build: ., command: "false", restart: always}
job: {build: ., command: "true"}
check: {build: ., command: sh -c 'echo checked; exit 5', depends_on: {job: {condition: service_completed_successfully}}}
YAML
    run -5 vagga up --exit-code-from check check
    contains "$output" 'check | checked'
    [ "$(vagga _ps --json)" = '[]' ]
    run -121 vagga up --abort-on-container-exit
    contains "$output" 'wait for the exit of job'
    run -5 vagga up --abort-on-container-exit --attach check
    run -121 vagga up --wait loop
    contains "$output" 'cannot start all services'
    run -122 vagga up --exit-code-from check job
    run -122 vagga up --exit-code-from check -d
    run -122 vagga up --build --no-build
    run -121 vagga up --watch
}

@test "--no-deps ignores a stopped dependency, and -V renews the volumes of an image" {
    compose_project 'VOLUME /data' <<'YAML'
db: {build: ., healthcheck: {test: "true", interval: 50ms}}
web: {build: ., depends_on: {db: {condition: service_healthy}}}
YAML
    vagga up -d
    for stopped in db up; do
        vagga _exec web touch /data/file
        vagga _stop $stopped
        vagga up -d --no-deps -V web
        vagga _exec web test ! -e /data/file
        [ "$(pid_of db)" = - ]
    done
}

@test "--env-file overrides env-files, which replaces .env" {
    compose_project <<<'web: {build: ., environment: {VALUES: "${A:-} ${B:-} ${C:-}"}}'
    mkdir sub
    echo C=default > .env
    printf 'A=one\nB=one\n' > one.env
    echo B=two > sub/two.env
    echo 'compose: {env-files: [one.env, sub/two.env]}' > vagga.yaml
    contains "$(vagga _dump_config)" '"one two "'
    contains "$(cd sub && vagga --env-file two.env _dump_config)" '" two "'
    touch ../outside.env
    run -126 vagga --env-file ../outside.env up
    contains "$output" 'is not a file in this project'
    ln -sf ../outside.env one.env
    run -126 vagga up
}

# bats test_tags=ids
@test "--watch copies for any user, spares bind mounts, and survives a failed build" {
    compose_project 'COPY build /' 'RUN sh /build && mkdir /app && chown 7 /app' <<'YAML'
web:
  build: .
  user: "7"
  volumes: ["./shared:/app/shared"]
  develop:
    watch:
    - {action: sync+exec, path: src, target: /app, include: "**/*.txt", initial_sync: true, exec: {command: cp /app/a.txt /app/copy}}
    - {action: sync, path: link, target: /app/outside, initial_sync: true}
    - {action: rebuild, path: build}
YAML
    mkdir -p src/shared
    echo one | tee src/{a.txt,other,shared/b.txt}
    touch build ../outside
    ln -s ../outside link
    vagga up --watch > out.log 2>&1 3>&- &
    watcher=$!
    eventually has_file /app/copy one
    vagga _exec web test ! -e /app/other
    [ ! -e shared/b.txt ]
    echo false > build
    eventually grep -q 'cannot build' out.log
    echo two > src/a.txt
    eventually has_file /app/copy two
    vagga _exec web test ! -e /app/outside
    echo true > build
    eventually has_file /build true
    eventually has_file /app/copy two
    kill $watcher
    wait $watcher || [ $? = 143 ]
    [ "$(vagga _ps --json)" = '[]' ]
}

@test "a project that was renamed while it ran can be listed, started and stopped" {
    compose_project <<<'web: {build: ., network_mode: host, volumes: ["data:/data"]}'
    mkdir old
    mv vagga.yaml compose.yaml Dockerfile busybox.tar old
    env -C old vagga up -d
    mv old new
    cd new
    vagga _exec web touch /data/row
    run -121 vagga _restart web
    contains "$output" 'the project has moved'
    vagga up -d
    vagga _exec web test -e /data/row
    pid=$(pid_of web)
    mv ../new ../old
    cd ../old
    vagga _down
    [ ! -e "/proc/$pid" ]
}

@test "Python bytecode in a Dockerfile image stays valid until its module is patched" {
    compose_project 'COPY compile /' 'RUN sh /compile' 'RUN echo 2 >/lib/patched.py' <<<'web: {build: .}'
    # The headers contain the time 0x70707070. uv links modules from its cache.
    cat > compile <<'SH'
mkdir -p /cache /lib/__pycache__
for name in linked patched; do
    echo 1 >/lib/$name.py
    busybox touch -d @1886417008 /lib/$name.py
    printf 'magi\0\0\0\0pppp' >/lib/__pycache__/$name.cpython.pyc
done
busybox ln /lib/linked.py /cache/
SH
    vagga _build web
    lib=.vagga/web/lib
    [ "$(ls $lib/__pycache__)" = linked.cpython.pyc ]
    [ "$(od -An -tu4 -j8 $lib/__pycache__/* | xargs)" = "$(stat -c %Y $lib/linked.py)" ]
}

#!/usr/bin/env bats
# Services that are not root: project access, _exec, one-off commands and interactive shells.
load project

# Writes a project with the commands on stdin. The image of the container "app" has `USER node`.
app_project() {
    write_project < <(
        echo 'containers: { app: { setup: [ !Dockerfile Dockerfile ], environ-file: /work/.env } }'
        echo 'commands:'
        sed 's/^/  /'
    )
    echo FROM_FILE=yes > .env
    cat > Dockerfile <<'DOCKERFILE'
FROM scratch
ADD busybox.tar /
ENV PATH=/usr/bin:/bin
RUN printf 'root:x:0:0::/root:/bin/sh\nnode:x:1000:1000::/home/node:/bin/sh\ndb:x:70:70::/data:/bin/sh\n' > /etc/passwd \
    && echo system:x:71:71::/home/missing:/bin/sh >> /etc/passwd \
    && mkdir -p /home/node /data /app && chown 1000:1000 /home/node /data && chmod 700 /home/node
USER node
WORKDIR /app
DOCKERFILE
    vagga _build app
}

teardown() {
    vagga _stop > /dev/null 2>&1 || true
    clean_project
}

prints() {
    run --separate-stderr vagga "${@:2}"
    [ "$status $output" = "0 $1" ] || { echo "expected: $1; got $status: $output $stderr"; false; }
}

# bats test_tags=ranges,ids
@test "a Compose service gets its groups, the owners and modes of its files, and Docker's names" {
    write_project < /dev/null
    rm vagga.yaml
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'ENV PATH=/bin' 'RUN echo staff:x:50: > /etc/group' > Dockerfile
    echo TOKEN=secret > .env
    cat > compose.yaml <<'YAML'
name: shop
services:
  web:
    build: .
    command: sleep 900
    user: "7:8"
    group_add: [staff, 4000]
    tmpfs: ["/scratch:mode=770,uid=7,gid=50"]
    volumes: [{type: tmpfs, target: /memory, tmpfs: {mode: 0700}}]
    secrets: [{source: token, uid: "7", mode: 0400}]
    configs: [{source: script, mode: 0755}]
secrets: {token: {environment: TOKEN}}
configs: {script: {content: "#!/bin/sh\necho ran"}}
YAML
    vagga up -d
    prints '8 50 4000' exec web sh -c 'echo $(sed -n s/^Groups://p /proc/self/status)'
    prints $'770 7:50\n700 0:0\n400 7:0\n755 0:0' exec web stat -c '%a %u:%g' /scratch /memory /run/secrets/token /script
    prints 'ran secret' exec web sh -c 'echo $(/script) $(cat /run/secrets/token)'
    contains "$(vagga exec web nslookup shop-web-1)" 172.23.0.2
    contains "$(vagga exec web nslookup 172.23.0.2)" 'name = web'
}

# bats test_tags=ranges,ids
@test "an image's user writes to the project, its home and its volumes, and _exec enters every service" {
    app_project <<'YAML'
up: !Supervise
  children:
    web: !Command
      container: app
      write-mode: transient-hard-link-copy
      volumes: { /app: !BindRW /work, /data: !Persistent data }
      network: { ip: 172.23.0.2 }
      ready: { command: touch /app/checked }
      run: !Image { command: [sh, -ec, "touch ~/own /data/own started; exec sleep 4251"], hide-project: true, map-user: true }
    db: !Command
      container: app
      environ: { COLOR: red }
      run: !Image { user: root, command: [sh, -c, "cd /; exec env -i /bin/busybox su db -c 'touch /tmp/up; exec sleep 4251'"] }
single: !Command { container: app, user-id: 70, environ: { COLOR: blue }, run: [sleep, "4251"] }
YAML
    begin up 3>&-
    prints '1000 1000 /home/node' _exec -it web sh -ec 'touch ~/more /data/more more; echo $(id -u) $(id -g) ~'
    eventually test -e checked
    [ "$(stat -c %u:%g started checked more | sort -u)" = "$(id -u):$(id -g)" ]
    prints 0 _exec -u root web sh -ec 'touch /etc/new; id -u'
    prints denied _exec -u db web sh -c 'touch /app/other || echo denied'

    eventually vagga _exec db test -e /tmp/up
    prints '0 /app red yes' _exec db sh -c 'echo $(id -u) $PWD $COLOR $FROM_FILE'
    B=2 prints '70 /etc /data 1 2' _exec -u db -w /etc -e A=1 -e B db sh -c 'echo $(id -u) $PWD ~ $A $B'
    head -c 300000 /dev/urandom | tee dump | vagga _exec -T -u db db sh -c 'cat /dev/stdin > /tmp/dump'
    vagga _exec -T -u db db sh -c 'cat /tmp/dump > /dev/stdout' | cmp - dump
    run -124 vagga _exec -u nosuch db true
    contains "$output" 'the image has no user "nosuch"'

    vagga single < /dev/null 3>&- &
    eventually vagga _exec single true
    prints '70 /work blue' _exec single sh -c 'echo $(id -u) $PWD $COLOR'
    vagga _stop single
}

# strace disables the setuid bit of newuidmap.
# bats test_tags=single,not:ranges
@test "_exec waits until the container is set up" {
    command -v strace > /dev/null || skip "needs strace"
    commands <<< 'slow: !Command { container: bb, run: [sleep, "4251"] }'
    strace -f -o /dev/null -e trace=pivot_root -e inject=pivot_root:delay_enter=2s vagga slow 3>&- &
    eventually sh -c 'vagga _ps | grep -q slow'
    run vagga _exec slow sh -c pwd
    vagga _stop slow
    [ "$output" = /work ]
}

# bats test_tags=ranges
@test "an image's command gets Docker's mounts" {
    app_project <<'YAML'
sh: !Command
  container: app
  write-mode: transient-hard-link-copy
  work-dir: /new/dir
  volumes: { /app: !BindRW /work, /in: !BindRO /work/missing, /data: !Persistent { name: data, read-only: true } }
  run: !Image { entrypoint: [sh, -ec], hide-project: true, map-user: true }
homeless: !Command { container: app, run: !Image { command: [sh, -c, echo $HOME], user: system, hide-project: true } }
at-work: !Command
  container: app
  volumes: { /work: !BindRW /work/missing }
  run: !Image { command: [touch, /work/file], hide-project: true, map-user: true }
YAML
    prints '/new/dir yes' sh 'echo $PWD $FROM_FILE; ls -A /work; ls -A /in; ls -A /app/.vag*; chmod -R u+w /app/.vag*'
    contains "$stderr" 'user 1000 and root trade places'
    prints /home/missing homeless
    run -1 vagga sh 'touch /data/file'
    contains "$output" 'Read-only file system'
    vagga at-work
    [ -O missing/file ]
}

# bats test_tags=ranges
@test "on a terminal, a shell has a locale, the Git identity and a history, and a service can open /dev/stdout" {
    app_project <<'YAML'
up: !Supervise
  children:
    web: !Command { container: app, run: !Image { command: [sh, -c, "echo reopened > /dev/stdout"] } }
idle: !Supervise { children: { idle: !Command { container: app, run: "touch started; exec sleep 4251" } } }
YAML
    export GIT_CONFIG_GLOBAL=$BATS_TEST_TMPDIR/gitconfig
    git config --global user.name 'Ada "A" L'
    git config --global user.email ada@example.org
    git config --global github.token secret
    begin idle 3>&-
    play <<'PY'
start("sh", "-ec", """
vagga _run app sh -ec 'echo earlier > $HISTFILE; cp $GIT_CONFIG_SYSTEM from-run'
vagga _exec -it idle sh -ec 'echo $LANG $(cat $HISTFILE); cp $GIT_CONFIG_SYSTEM from-exec'
vagga up""")
expect("C.UTF-8 earlier")
expect("reopened")
assert end() == 0
PY
    cmp from-run from-exec
    [ "$(git config -f from-run user.name) $(git config -f from-run user.email)" = 'Ada "A" L ada@example.org' ]
    lacks "$(cat from-run)" secret
}

# bats test_tags=ranges
@test "a build step that installs into HOME gets a warning, and the suggested fix works" {
    write_project <<'YAML'
containers:
  lost: { setup: [ !Tar ./busybox.tar, !Sh mkdir ~/.cache, !Sh mkdir ~/.nvm ] }
  kept: { setup: [ !Tar ./busybox.tar, !Env { HOME: /root }, !Sh mkdir -p ~/.nvm ] }
YAML
    run -0 vagga _build lost
    contains "$output" 'created $HOME/.nvm'
    contains "$output" '!Env { HOME: /root }'
    lacks "$output" '$HOME/.cache'
    prints /root/.nvm _run kept sh -c 'ls -d ~/.nvm'
    lacks "$stderr" 'created $HOME'
}

# bats test_tags=ranges
@test "_run --service uses a service's settings and network, whether or not its group runs" {
    app_project <<'YAML'
up: !Supervise
  mode: keep-running
  children:
    db: !Command &db
      container: app
      network: { ip: 172.23.0.2 }
      ready: { tcp: 5432 }
      run: [nc, -ll, -p, "5432", -e, echo, row]
    web: !Command
      container: app
      after: [db]
      network: { ip: 172.23.0.3 }
      environ: { COLOR: red }
      volumes: { /app: !BindRW /work }
      run: !Image { entrypoint: [sh, -ec], command: ["echo $(id -u) $PWD $COLOR; touch made"], map-user: true }
up-tools: !Supervise
  mode: keep-running
  children:
    db: *db
    tool: !Command { container: app, after-start: [db], network: { ip: 172.23.0.4 }, run: "nc db 5432 < /dev/null" }
YAML
    prints '1000 /app red' _run --service --no-deps web
    [ -O made ]
    [ -z "$(vagga _ps)" ]
    prints row _run --service web 'nc db 5432 < /dev/null' 3>&-
    vagga _ps | grep -q 'web .*not started'
    prints row _run --service tool
    prints '0 /tmp blue' _run --service -u root -w /tmp -e COLOR=blue up/web
    prints piped _run --service -T --entrypoint cat web <<< piped
    run -3 vagga _run --service web 'exit 3'
    run -121 vagga _run --service nosuch
    run -122 vagga _run -u root app true
    run -122 vagga _run app
}

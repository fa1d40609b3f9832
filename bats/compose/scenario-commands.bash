# The commands and options that Makefiles use.
# development only
mkdir src
cat >compose.yaml <<'END'
x-idle: &idle {image: busybox, command: sleep 900, init: true}
services:
  web:
    build: {context: ., args: {FLAVOR: plain}}
    command: sh -c 'trap "echo reloaded" USR1; trap exit TERM; echo listening; while true; do sleep 900 & wait; done'
    ports: ["127.0.0.1:8080:80"]
    environment: {EDITION: first}
    develop: {watch: [{action: sync, path: ./src, target: /src}]}
  worker: {<<: *idle, restart: always}
  noisy: {image: busybox, command: echo chatter}
  quiet: {image: busybox, command: echo result}
  blank: {build: ., command: ""}
END
cat >Dockerfile <<'END'
FROM busybox
ARG FLAVOR
RUN echo $FLAVOR >/flavor
CMD ["echo", "default"]
END
program=(vagga)
[ "$tool" != docker ] || program=(docker compose)
# Unlike `compose`, this adapts no command to the tool.
typed() { limited "${program[@]}" "$@"; }
count_ps() { typed ps "$@" | grep -c .; }
attached() { typed up --no-color "$@" noisy quiet | grep -ao 'chatter\|result'; }

step typed version --short
step typed stop worker
step typed pull -q --ignore-pull-failures worker
expect result attached --no-attach noisy
expect chatter attached --attach noisy
step typed down

step typed build --pull --force-rm --progress plain --build-arg FLAVOR=mint web
step typed up -d --quiet-pull web worker
expect mint inside web 'cat /flavor'
expect 127.0.0.1:8080 typed port web 80
expect no succeeds typed port web 81
expect 2 count_ps -q
expect 1 count_ps -q web
expect 0 count_ps -q noisy
expect no succeeds typed ps nosuch
expect 'web worker' started web worker

await 1 count_logged web listening
step typed kill -s SIGUSR1 web
await 1 count_logged web reloaded
step typed kill worker
await web typed ps --services
expect 2 count_ps -aq

# A running service keeps its image and its settings.
sed -i s/first/second/ compose.yaml
step typed build -q web
step typed start
expect 2 count_ps -aq
step typed up -d --no-recreate web
expect worker started web worker
expect 'mint first' inside web 'echo $(cat /flavor) $EDITION'
step typed up -d web
expect 'plain second' inside web 'echo $(cat /flavor) $EDITION'
step typed kill
await 0 count_ps -q
expect no succeeds typed port web 80

# Files outside volumes last until the container is removed or recreated.
# files_after COMMAND…
files_after() {
    local line words
    inside worker 'touch /mark' || return
    for line; do
        read -ra words <<<"$line"
        typed "${words[@]}" >&2 || return
    done
    inside worker 'test -e /mark && echo kept || echo discarded'
}
step typed up -d worker
expect kept files_after 'restart worker' kill 'start worker' stop start stop 'up -d worker'
expect discarded files_after stop 'up -d --force-recreate worker'
expect discarded files_after stop 'rm -f worker' 'up -d worker'
expect discarded files_after stop down 'up -d worker'
sed -i 's/restart: always/restart: on-failure/' compose.yaml
expect kept files_after stop start stop restart
expect discarded files_after stop 'up -d worker'
expect kept files_after 'up -d --pull always worker' 'pull worker' 'up -d --pull never worker'
step typed exec -d worker sh -c 'echo detached >/result; sleep 900'
await detached inside worker 'cat /result'
expect busybox grep -m 1 busybox <(typed config --images)
step typed build -q blank
expect default typed run --rm -T blank

cat >compose.override.yaml <<'END'
services:
  quiet: {depends_on: [worker]}
  failing: {image: busybox, command: sh -c 'sleep 1; exit 5'}
  slow: {image: busybox, command: sleep 900, init: true, healthcheck: {test: "false", start_period: 1h}}
END
step typed stop
expect 0 exit_code typed up --menu=false quiet
expect worker typed ps --services
# The Compose of these tests lacks the first option, and exits with 0 after the timeout of the second.
if [ "$tool" != docker ]; then
    expect 5 exit_code typed up --abort-on-container-failure noisy failing slow
    expect no succeeds typed up --wait --wait-timeout 1 slow
fi
step typed up -d slow
rm compose.override.yaml
step typed stop
expect slow typed ps --services
step typed up -d --remove-orphans --timeout 0 worker
expect worker typed ps --services

# An edit before the watcher has started is lost, but continuous edits would postpone the synchronization.
edit_and_read() {
    echo edited >src/file
    within 5 inside web 'grep edited /src/file' >/dev/null
    inside web 'cat /src/file'
}
"${program[@]}" watch web &>~/watch.log &
watcher=$!
await edited edit_and_read
kill "$watcher"
wait "$watcher"

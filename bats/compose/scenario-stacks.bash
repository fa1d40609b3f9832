# Project names, profiles, one-off commands, the options that select Compose files, and the removal of single services.
# development only
cat >compose.yaml <<'END'
x-idle: &idle {image: busybox, command: sleep 900, stop_signal: SIGKILL, network_mode: host}
services:
  db: {<<: *idle, volumes: [/anonymous, "data:/data", "cache:/cache"]}
  tool: {<<: *idle, profiles: [tools], stop_signal: SIGCONT, stop_grace_period: 1h, volumes: ["cache:/cache"]}
volumes: {data: {}, cache: {name: common}}
END
echo 'name: shop-test' >test.yaml
mkdir tests
cp compose.yaml tests

# Both tools get the same command line.
typed() {
    # shellcheck disable=SC2154 # play sets it.
    if [ "$tool" = docker ]; then limited docker compose "$@"; else limited vagga "$@"; fi
}
project_name() { typed "$@" config | sed -n 's/^name: //p'; }
marks() { typed "$@" exec -T db sh -c 'echo $(ls /*/mark)'; }

expect project project_name --ansi never --progress plain
expect shop-test project_name -f compose.yaml -f test.yaml
COMPOSE_FILE=compose.yaml:test.yaml expect shop-test project_name
COMPOSE_PROJECT_NAME=shell expect shell project_name -f compose.yaml -f test.yaml
COMPOSE_PROJECT_NAME=shell expect option project_name -p option
expect tests project_name -f tests/compose.yaml
expect tests project_name --project-directory tests
expect project project_name -f tests/compose.yaml --project-directory .
expect no succeeds typed -p ../other config

step typed --profile tools up -d
step inside db 'touch /anonymous/mark /cache/mark /data/mark /etc/mark'
step typed -f compose.yaml -f test.yaml up -d
expect /cache/mark marks -p shop-test
expect no succeeds typed -p shop-test exec -T tool true
COMPOSE_PROJECT_NAME=shop-test step typed down -v
expect no succeeds marks -p shop-test
step typed rm -f
expect '/anonymous/mark /cache/mark /data/mark /etc/mark' marks -p project
expect 'db tool' started db tool

step typed rm -fsv db
expect 'not started' state db
step typed up -d
expect '/cache/mark /data/mark' marks
step typed down -v db
step typed up -d
expect /cache/mark marks
expect db started db tool

# Without its profile, a command acts on a service only if it names the service.
running() { typed ps --status running --format '{{.Service}}' | sort | xargs; }
step inside db 'touch /anonymous/mark'
step typed stop
expect tool running
step typed down
expect tool running
step typed down -v
step inside tool 'test -e /cache/mark'
step typed stop -t 0 tool
expect 'tool exited 137' typed ps -a --format '{{.Service}} {{.State}} {{.ExitCode}}'
step typed start tool
expect tool running
step typed --profile tools down -t 0
step typed up -d tool
expect tool running
step typed up -d db
expect /cache/mark marks
step typed kill tool

# `stop` leaves a one-off command running, and `down -v` keeps its volumes.
step typed run -d db sh -c 'touch /data/one-off; exec sleep 900'
expect 3 exit_code typed run -T db sh -c 'exit 3'
step typed stop
expect 'db running' typed ps -a --status running --format '{{.Service}} {{.State}}'
expect 3 grep -x 3 <(typed ps -a --format '{{.ExitCode}}' db)
step typed down -v
await one-off inside db 'ls /data'
step typed kill
await '' running
step typed run -d db
step typed --profile tools down --remove-orphans
expect '' typed ps -aq

# Project names, the options that select Compose files, and the removal of single services.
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
step typed --profile tools down -t 0

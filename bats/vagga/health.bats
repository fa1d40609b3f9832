#!/usr/bin/env bats
# HTTP readiness checks and liveness checks of services.
# bats file_tags=ranges,quick
load project

@test "ready: http waits for a successful status, not only for the port" {
    commands <<'YAML'
group: !Supervise
  isolate-network: true
  children:
    web: !Command
      container: bb
      ready: {http: ":8000/up", interval: 20ms}
      run: |
        mkdir /tmp/www
        busybox httpd -f -v -p 127.0.0.1:8000 -h /tmp/www 2> /tmp/log &
        until grep -q response:404 /tmp/log; do sleep 0.05; done
        touch /work/created /tmp/www/up
        wait
    test: !Command {container: bb, after: [web], run: "test -e /work/created"}
YAML
    timeout 60 vagga group
}

@test "a service that fails its liveness check is killed and restarted" {
    commands <<'YAML'
group: !Supervise
  children:
    worker: !Command
      container: bb
      restart: on-failure
      health: {command: "echo >> /work/checks; test ! -e /tmp/broken", interval: 20ms, timeout: 30s, failures: 2}
      run: |
        [ ! -e /work/broken ] || { echo restarted; exit 0; }
        touch /work/checks
        until [ "$(wc -l < /work/checks)" -ge 3 ]; do sleep 0.05; done
        echo healthy
        touch /work/broken /tmp/broken
        exec sleep 4242
YAML
    run --separate-stderr timeout 60 vagga group
    [ "$status" -eq 0 ]
    [ "${lines[*]:0:2}" = 'healthy restarted' ]
    contains "$stderr" 'liveness check failed 2 times in a row'
}

@test "a liveness check that hangs counts as failed" {
    commands <<'YAML'
group: !Supervise
  children:
    worker: !Command
      container: bb
      health: {command: "exec sleep 4242", interval: 20ms, timeout: 50ms, failures: 1}
      run: exec sleep 4242
YAML
    run --separate-stderr timeout 60 vagga group
    [ "$status" -eq 137 ]
    contains "$stderr" 'liveness check failed'
}

# Health checks, stop signals and the other metadata of an image.
mkdir -m 777 out
cat >compose.yaml <<'END'
x-idle: &idle {image: busybox, command: sleep 900, init: true}
services:
  gate:
    image: metadata
    command: sh -c 'trap "sleep 3; echo stopped cleanly >/out/gate; exit" USR1; sleep 900 & wait'
    volumes: ["./out:/out"]
    healthcheck: {start_period: 10m, start_interval: 500ms}
  eager: {<<: *idle, depends_on: [gate]}
  patient: {<<: *idle, depends_on: {gate: {condition: service_healthy}}}
  sick: {<<: *idle, image: metadata}
  blocked: {<<: *idle, depends_on: {sick: {condition: service_healthy}}}
  unchecked: {<<: *idle, image: metadata, healthcheck: {disable: true}}
  built: {build: ., init: true}
  # The port is open before the image's health check passes.
  slow:
    image: metadata
    command: sh -c 'trap "sleep 1; echo stopped cleanly >/out/slow; exit" USR1; httpd -p 8000; sleep 4; touch /out/migrated /tmp/healthy; sleep 900 & wait'
    ports: ["8000:8000"]
    volumes: ["./out:/out"]
    healthcheck: {start_period: 10m, start_interval: 500ms}
  follower:
    <<: *idle
    command: sh -c 'ls /out/migrated >/tmp/found 2>&1; exec sleep 900'
    volumes: ["./out:/out:ro"]
    depends_on: {slow: {condition: service_healthy}}
  retried:
    image: busybox
    command: sh -c 'echo >>/out/attempts; test $$(wc -l </out/attempts) = 3'
    restart: on-failure
    volumes: ["./out:/out"]
  hopeless: {image: busybox, command: "sh -c 'echo >>/out/failures; exit 3'", restart: "on-failure:2", volumes: ["./out:/out"]}
  misled: {<<: *idle, depends_on: {unchecked: {condition: service_healthy}}}
END
cat >Dockerfile <<'END'
FROM metadata
RUN echo $VIA $(id -un) >/home/app/built
HEALTHCHECK --interval=1s CMD test -s /home/app/started
CMD echo $VIA >/home/app/started; exec sleep 900
END
# These services are only for the steps under `in_development`.
echo 'instances: {gate: 0, eager: 0, patient: 0, sick: 0, blocked: 0, retried: 0, hopeless: 0, misled: 0}' >shop.deploy.yaml

step compose import
step compose up -d unchecked built follower
expect running state unchecked
differs production 'Status of a healthy service' s/healthy/running/ await healthy state built
observe 'SHELL and USER of the base image' inside built 'cat ~/built ~/started'
await /out/migrated inside follower 'cat /tmp/found'
step compose stop slow
expect 'stopped cleanly' inside follower 'cat /out/slow'

restart_on_failure() {
    step compose up -d retried hopeless
    await 3 grep -c '' out/attempts
    await 'exited 0' state retried
    await 'exited 3' state hopeless
    expect 3 grep -c '' out/failures
}
in_development 'Service that exits' restart_on_failure

run_unhealthy_services() {
    step compose up -d eager sick
    expect starting state gate
    expect running state eager
    await unhealthy state sick
    expect no succeeds compose up -d blocked
    expect 'not started' state blocked
    expect no succeeds compose up -d misled
    expect no succeeds compose run -T misled true

    compose up -d patient &>/dev/null &
    step inside sick 'touch /tmp/healthy'
    await healthy state sick
    expect 'not started' state patient
    step inside gate 'touch /tmp/healthy'
    step wait $!
    expect running state patient
    step inside gate 'rm /tmp/healthy'
    await unhealthy state gate
    expect running state patient

    step compose down
    expect 'stopped cleanly' cat out/gate
}
in_development 'Starting services' run_unhealthy_services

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
  retried:
    image: busybox
    command: sh -c 'echo >>/out/attempts; test $$(wc -l </out/attempts) = 3'
    restart: on-failure
    volumes: ["./out:/out"]
END
cat >Dockerfile <<'END'
FROM metadata
RUN echo $VIA $(id -un) >/home/app/built
HEALTHCHECK --interval=1s CMD test -s /home/app/started
CMD echo $VIA >/home/app/started; exec sleep 900
END

step compose import
step compose up -d eager sick unchecked built retried
expect starting state gate
expect running state eager
expect running state unchecked
await unhealthy state sick
await healthy state built
await 3 grep -c '' out/attempts
await 'exited 0' state retried
observe 'SHELL and USER of the base image' inside built 'cat ~/built ~/started'
expect no succeeds compose up -d blocked
expect 'not started' state blocked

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

# Conventions that images and Compose files rely on: the service's own name, PID 1's output, s6-overlay and standard YAML.
mkdir app
cat >compose.yaml <<'END'
x-app: &app {image: busybox, init: true}
services:
  broker:
    !!merge <<: *app
    image: python:3
    command: python -m http.server --bind broker --directory /etc
    expose: [8000]
    user: nobody
    environment:
      NOTHING: !!str null
      ? EXPLICIT
      : key
  cron:
    <<: *app
    command: sh -c 'echo first $$((6 * 7)) >/proc/1/fd/1; exec sleep 900'
---
services:
  supervised: {build: app}
END
cat >app/Dockerfile <<'END'
FROM busybox
RUN mkdir -p /package/admin/s6-overlay && touch /public && umask 077 && touch /private
COPY init /
ENTRYPOINT ["sh", "-c", "exec sh /init"]
END
printf '%s\n' 'trap exit TERM' 'echo $$ >/pid' 'sleep 900 & wait' >app/init
# This default ACL gives new files the mode 664, regardless of the umask.
step /usr/bin/python3 -c 'import os, struct
os.setxattr(".", "system.posix_acl_default", struct.pack("<I" + "HHi" * 3, 2, 1, 7, -1, 4, 7, -1, 32, 5, -1))'

step compose import
step compose up -d
await yes succeeds inside cron 'wget -qO- http://broker:8000/passwd'
expect 'null key' inside broker 'echo $NOTHING $EXPLICIT'
await 1 count_logged cron 'first 42'
step inside cron 'echo second >/proc/1/fd/2'
await 1 count_logged cron second
step inside broker 'echo third >/proc/1/fd/1'
await 1 count_logged broker third
await 1 inside supervised 'cat /pid'
expect $'644\n600' inside supervised 'stat -c %a /public /private'

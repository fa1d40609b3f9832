# Merged Compose files, mounts and Dockerfile instructions.
mkdir -p app/config tools
cat >docker-compose.yml <<'END'
include: [tools/compose.yaml]
services:
  first: &idle {image: busybox, command: sleep 900, init: true}
  second: *idle
  base: {<<: *idle, depends_on: [first], environment: [APP_BASE=inherited]}
  derived: {extends: base}
  inline: {build: {dockerfile_inline: "FROM busybox\nCOPY first.env /"}, command: sleep 900, init: true}
  app:
    build: ./app
    depends_on: [derived, inline]
    env_file: first.env
    working_dir: /new/directory
    volumes: ["data:/data:ro", "./missing:/missing:ro"]
volumes: {data: }
END
echo 'compose: {files: [docker-compose.yml, compose.override.yaml]}' >shop.deploy.yaml
cat >compose.override.yaml <<'END'
services:
  app:
    build: {target: development}
    depends_on: {second: {condition: service_started}}
    env_file: second.env
    command: sleep 900
    init: true
END
echo 'services: {tool: {image: busybox, command: "echo ${TOOL:-default}", restart: "no"}}' >tools/compose.yaml
echo TOOL=included >tools/.env
echo APP_FIRST=1 >first.env
echo APP_SECOND=2 >second.env
cat >app/Dockerfile <<'END'
FROM busybox AS base
ARG VERSION=1.2 EDITION=free
ENV OUTPUT=/output

FROM base AS builder
RUN --mount=type=cache,target=$OUTPUT-cache mkdir $OUTPUT && echo built >$OUTPUT/file && chown 12:34 $OUTPUT/file

FROM base AS development
WORKDIR /result
RUN echo $VERSION $EDITION >arguments
COPY --from=builder $OUTPUT copied
COPY package.json yarn.lock* ./
COPY config config
ADD archive.tar unpacked
COPY --chmod=700 config restricted
COPY <<TEXT escaped
a\
b\nc \\ \$d
TEXT
RUN <<SCRIPT
#!/bin/awk -f
BEGIN { print "awk" >"interpreter" }
SCRIPT
RUN mkdir /tmp/kept && echo kept >/tmp/kept/file
RUN cp /tmp/kept/file from-tmp

FROM base AS production
END
echo '{}' | tee app/package.json app/config/{kept,ignored} >/dev/null
printf '%s\n' '**' '!config/kept' '!package.json' '!archive.tar' >app/.dockerignore
tar -C app --owner=56 --group=78 --numeric-owner -cf app/archive.tar package.json

step compose import
step compose up -d app
for service in first second derived; do observe "$service" state "$service"; done
differs production 'Starting services' 's/not started/running/' observe base state base
observe 'image' inside app 'for file in $(find /result -type f | sort); do echo $(stat -c "%n %u:%g %a" $file) $(cat $file); done'
observe 'directory of COPY --chmod' inside app 'stat -c %a /result/restricted'
observe 'merged settings' inside app 'pwd; env | grep ^APP_ | sort'
expect APP_FIRST=1 inside inline 'cat /first.env'
observe 'extends' inside derived 'echo $APP_BASE'
in_development 'One-off commands' observe 'include' compose run -T tool
step compose up -d tool
await 1 count_logged tool ' included$'
differs production '`/etc/hosts`' 's|^(/etc/hosts) 0|touch: \1: Read-only file system\n\1 1|' \
    observe 'mounts' inside app 'for file in /data/x /missing/x /etc/hosts /x; do touch $file 2>&1; echo $file $?; done'
expect no succeeds inside first 'test -e /work/first.env'

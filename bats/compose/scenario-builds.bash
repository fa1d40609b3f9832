# Image names, `ONBUILD`, the environment of `RUN`, the volumes of one-off commands, and `depends_on.restart`.
# development only
mkdir base web
printf '%s\n' 'FROM busybox' 'RUN echo project >/origin' 'ONBUILD COPY package /triggered' >base/Dockerfile
echo one >web/package
cat >web/Dockerfile <<'END'
ARG TAG=latest
ARG BASE=redis:$TAG
FROM ${BASE}
RUN echo "${SOURCE_DATE_EPOCH-unset}" >/epoch
ARG SOURCE_DATE_EPOCH=7
RUN echo "$SOURCE_DATE_EPOCH" >>/epoch
RUN --mount=type=ssh,id=undefined test ! -S "$SSH_AUTH_SOCK"
RUN --mount=type=ssh,required stat -c '%n %F %u %a' "$SSH_AUTH_SOCK" >/agent
USER 1234
RUN --mount=type=ssh,uid=1234,target=/tmp/socket --mount=source=client,target=/client \
    /client/ld-* --library-path /client /client/ssh-add -L >/tmp/keys
USER 0
COPY package /modules/
VOLUME /declared
END
# The registry also has an image `redis`, which the project's image must hide.
cat >compose.yaml <<'END'
x-idle: &idle {command: sleep 900, stop_signal: SIGKILL}
services:
  db: {<<: *idle, build: base, image: redis, environment: {VERSION: one}}
  pulled: {<<: *idle, build: ../outside, image: busybox, depends_on: [db]}
  web:
    <<: *idle
    build: {context: web, ssh: [default]}
    volumes: [/modules, "data:/data"]
    depends_on: {db: {condition: service_started, restart: true}}
  app: {<<: *idle, image: "library/redis:latest", depends_on: {web: {condition: service_started, restart: true}}}
volumes: {data: {}}
END
mkdir web/client
{ command -v ssh-add; ldd "$(command -v ssh-add)" | grep -o '/[^ ]*'; } | xargs cp -t web/client
export SSH_AUTH_SOCK=~/agent
ssh-agent -a "$SSH_AUTH_SOCK" >/dev/null
# ssh-keygen would need an entry in /etc/passwd.
(umask 077; openssl ecparam -name prime256v1 -genkey -noout -out ~/key)
step ssh-add ~/key

step compose import
step compose up -d --build db
differs vagga '`build.ssh`' s/yes/no/ expect yes succeeds compose up -d
echo 'allow-build-ssh: true' >~/.vagga.yaml
step compose up -d
expect project inside web 'cat /origin'
expect project inside app 'cat /origin'
expect one inside web 'cat /triggered'
expect running state pulled
expect $'unset\n7' inside web 'cat /epoch'
expect "$(ssh-add -L)" inside web 'cat /tmp/keys'
expect $'/run/buildkit/ssh_agent.0 socket 0 600\nkeys' inside web 'cat /agent; ls /tmp; find /run -type s'

step inside web 'touch /declared/row /data/row'
expect /data/row compose run -T web sh -c 'rm /modules/package; find /declared /data -type f'
expect one inside web 'cat /modules/package'
echo two >web/package
step compose up -d --build --no-deps web
expect two compose run -T web cat /modules/package
expect one inside web 'cat /modules/package'

expect 'db pulled web app' started db pulled web app
step compose restart db
expect 'db web app' started db pulled web app
step compose restart app
expect app started db pulled web app
sed -i 's/VERSION: one/VERSION: two/' compose.yaml
step compose up -d
differs vagga '`depends_on.restart`' 's/ pulled//' expect 'db pulled web app' started db pulled web app

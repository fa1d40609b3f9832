# Edits of a running project, and the options of `up`.
# development only
mkdir src
echo one | tee src/code src/requirements.txt >/dev/null
echo COLOR=red >.env
echo COLOR=blue >.env.dev
cat >Dockerfile <<'END'
FROM busybox
ENV APP=/app
WORKDIR $APP
COPY . .
RUN cat src/*.txt >/installed; cat src/c* >/built
END
cat >compose.yaml <<'END'
x-idle: &idle {image: busybox, command: httpd -f -h /etc, stop_signal: SIGKILL}
services:
  db: {<<: *idle, volumes: [/anonymous, "data:/data"]}
  web: {<<: *idle, depends_on: [db], volumes: [/anonymous], environment: [COLOR], ports: ["8080:80"]}
  app: {build: ., command: sleep 900, stop_signal: SIGKILL, volumes: ["./src:/app/src"]}
volumes: {data: {}}
END
printf '%s\n' compose.yaml .git >.dockerignore

up_starts() { step compose up -d "${@:2}"; expect "$1" started db web app; }
add_service() { sed -i "/^services:/a\\  $1" compose.yaml; }
reports_orphan() { compose up -d 2>&1 | grep -c "orphan.*$1"; }
reports_skipped_rebuild() { compose up -d 2>&1 | grep -c 'not rebuilding app'; }
reaches() { succeeds inside "$1" "wget -qO- http://$2/passwd"; }

step git init -q
step compose import
up_starts web --no-deps web
step compose down
up_starts 'db web app'
up_starts none

echo two >src/code
echo line >>debug.log
up_starts none
differs vagga 'Rebuilds' s/0/1/ expect 0 reports_skipped_rebuild
expect $'two\none' compose run -T app cat src/code /built
up_starts app --build
expect two inside app 'cat /built'
expect 0 reports_skipped_rebuild
echo two >src/requirements.txt
step compose up -d
differs vagga 'Rebuilds' s/one/two/ expect one inside app 'cat /installed'
up_starts app --build

mv src ~/old-src
cp -r ~/old-src src
echo three >src/code
differs vagga 'Replaced mount source' s/none/app/ up_starts none
differs vagga 'Replaced mount source' s/two/three/ expect two inside app 'cat src/code'

step compose --env-file .env.dev up -d
expect web started db web app
expect blue inside web 'echo $COLOR'
expect no succeeds compose --env-file .env.missing up -d
sed -i s/8080:80/0.0.0.0:8081:80/ compose.yaml
up_starts web
expect red inside web 'echo $COLOR'
await yes succeeds curl -fsS 'http://203.0.113.2:8081/passwd'
expect no succeeds get 8080/passwd
expect 8081 published_port web

add_service 'cache: *idle'
up_starts none
await yes reaches web cache
expect yes reaches cache db
expect yes succeeds compose run -T --no-deps web wget -qO- http://db/passwd
sed -i /cache:/d compose.yaml
expect 1 reports_orphan cache
expect running state cache
up_starts none --remove-orphans
expect 'not started' state cache

step inside db 'touch /anonymous/row /data/row'
step inside web 'touch /anonymous/module /scratch'
up_starts web --force-recreate web
expect /anonymous/module inside web 'ls /anonymous/* /scratch'
up_starts web --force-recreate -V web
expect /anonymous inside web 'find /anonymous'
expect row inside db 'ls /anonymous'

add_service 'check: {image: busybox, command: sh -c "exit 7", depends_on: [db]}'
expect no succeeds compose up --wait
expect yes succeeds compose up --wait web
step compose down
expect 7 exit_code compose up --exit-code-from check
expect no succeeds inside db true
sed -i 's/exit 7/exit 0/' compose.yaml
expect 0 exit_code compose up --abort-on-container-exit --exit-code-from check check

step git add -A
git clean -xdfq 2>/dev/null
step git add -A
step compose up -d db
expect row inside db 'ls /data'

# `cp`, the options of `logs` and `run`, and connections to a one-off command.
# development only
mkdir -p tree/sub site ../outside
echo one >tree/file
echo two >tree/sub/script
chmod 750 tree/sub/script
ln -s file tree/link
echo first >site/index.html
echo outside >../outside/file
printf 'FROM busybox\nCOPY site /site\nRUN cp /site/index.html /built\n' >Dockerfile
cat >compose.yaml <<'END'
services:
  browser:
    image: busybox
    command: sh -c 'echo started; exec sleep 900'
    init: true
    user: nobody
    volumes: ["data:/data"]
  web:
    build: .
    init: true
    ports: ["8080:80"]
    volumes: ["./site:/site"]
  tool: {extends: web, profiles: [tools], ports: !reset []}
volumes: {data: {}}
END

# serve OPTION… SERVICE: starts a one-off web server, which runs until `stop_servers`.
servers=()
serve() {
    rm -f site/stop site/host
    compose run -T "$@" sh -c 'httpd -h /site && hostname >/site/host && until [ -e /site/stop ]; do sleep 0.1; done' &>>~/servers &
    servers+=($!)
    within 90 test -s site/host || { cat ~/servers; fail "run $* has not started"; }
}
stop_servers() { touch site/stop; wait "${servers[@]}"; servers=(); }
browse() { inside browser "wget -qO- http://$1"; }

step compose import
serve --service-ports web
await first get 8080
stop_servers

step compose up -d browser
serve -p 8081:80 --name suite web
await first browse "$(cat site/host)"
expect first browse suite
await first get 8081
expect no succeeds get 8080
serve --use-aliases --service-ports web
await first browse web
await first get 8080
serve --use-aliases tool
await first browse tool
stop_servers
expect no succeeds get 8081

# Compose erases the terminal's line even in a pipe.
masked_log() { compose logs --no-color --no-log-prefix "$@" browser | sed 's/\x1b\[2K//; s/[0-9]/0/g'; }
await started masked_log --tail all --since 1h
expect '0000-00-00T00:00:00.000000000Z started' masked_log -t
expect '' compose logs --since 2999-01-01 browser

step compose cp tree browser:/data
step compose cp tree browser:data/renamed
step compose cp tree/sub/. browser:/data
step compose cp -L tree/link browser:/data/followed
step compose cp -a tree/file browser:/data/owned
step compose cp - browser:/data/tree/sub < <(tar -cC tree file)
expect nobody inside browser 'stat -c %U /data/owned'
step compose cp browser:/data copy
step compose cp browser:/data/tree/link copy
step compose cp browser:/data/script copy/owned
list_copy() { find copy -mindepth 1 -printf '%p %y %m %l\n' | sort; grep -r . copy | sort; }
in_development '`cp`' observe 'copied files' list_copy
streamed() { compose cp browser:/data/tree - | tar -xO tree/file; }
expect one streamed
expect 1 exit_code compose cp browser:/missing .
expect 1 exit_code compose cp tree browser:/data/script
expect 1 exit_code compose cp browser:/data/script missing/

echo second >site/index.html
mounted() { compose run -T --build --quiet-pull -v "$PWD/tree:/a:ro" -v "$HOME/outside:/b" -v data:/c web sh -c "$1" | tail -n 1; }
expect 'second one outside two' mounted 'touch /a/new || cat /built /a/file /b/file /c/script | xargs'

# `develop.watch` copies changes in one direction, and restarts or rebuilds the service.
# development only
mkdir -p src/{node_modules,notes}
echo one | tee src/{code,patched,removed} settings packages >/dev/null
echo src/node_modules >.dockerignore
cat >Dockerfile <<'END'
FROM busybox
COPY packages settings /etc/
RUN mkdir -p /app/node_modules && cp /etc/packages /app/node_modules/
COPY src /app
END
cat >compose.yaml <<'END'
services:
  db: {image: busybox, command: sleep 900, stop_signal: SIGKILL}
  web:
    build: .
    command: sh -c 'sed -i s/one/patched/ /app/patched; cp /etc/settings /loaded; exec sleep 900'
    stop_signal: SIGKILL
    develop:
      watch:
      - {action: sync, path: src, target: /app, ignore: [notes/]}
      - {action: sync+restart, path: settings, target: /etc/settings}
      - {action: rebuild, path: packages}
END

# Compose misses the edits that precede the start of its watcher.
edit_and_read() { echo two >src/code; sleep 1; inside web 'cat /app/code'; }

step compose import
step compose up -d db
compose up --watch web &>~/watch.log &
watcher=$!
await patched inside web 'cat /app/patched'
expect one cat src/patched
await two edit_and_read

touch src/{node_modules,notes}/ignored
rm src/removed
mkdir -p src/new/dir
echo added >src/new/dir/file
await added inside web 'cat /app/new/dir/file'
await "$(printf '/app/%s\n' code new/dir/file node_modules/packages patched)" inside web 'find /app -type f | sort'

echo two >settings
await two inside web 'cat /loaded'
expect two inside web 'cat /app/code'
echo two >packages
await two inside web 'cat /app/node_modules/packages'
echo three >src/code
await three inside web 'cat /app/code'

# The job's child is `timeout`, which passes the signal on.
kill -TERM "$(pgrep -P "$watcher")"
wait "$watcher"
echo two >src/code
step compose up -d
differs vagga '`develop.watch`' s/three/two/ expect three inside web 'cat /app/code'

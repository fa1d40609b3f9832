services:
  web:
    build: .
    depends_on: [db, cache]
  db:
    image: base
    user: postgres
    command: sh -c 'cd /usr/lib/postgresql/*/bin && { test -d /tmp/db || ./initdb --no-sync /tmp/db; } && exec ./postgres -D /tmp/db -k /tmp'
    healthcheck: { test: pg_isready -h /tmp, interval: 1h, start_period: 2m, start_interval: 1s }
  cache:
    image: base
    command: redis-server --save ""

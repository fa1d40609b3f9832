services:
  web:
    build: .
    depends_on: [db, cache]
  db:
    image: 127.0.0.1:5999/base
    user: postgres
    command: sh -c 'cd /usr/lib/postgresql/*/bin && ./initdb --no-sync /tmp/db && exec ./postgres -D /tmp/db -k /tmp'
    healthcheck: { test: pg_isready -h /tmp, interval: 1h, start_period: 2m, start_interval: 1s }
  cache:
    image: 127.0.0.1:5999/base
    command: redis-server --save ""

# A working day with a web application: nginx, a node server that is not root, a Python worker and three databases.
# large images
mkdir app
cat >compose.yaml <<'END'
x-often: &often {interval: 1s, retries: 120}
services:
  db:
    image: postgres:16
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD: secret}
    volumes: ["./schema.sql:/docker-entrypoint-initdb.d/schema.sql:ro"]
    healthcheck: {<<: *often, test: "pg_isready -h $$(hostname -i) -U $$POSTGRES_USER"}
  legacy:
    image: mysql:8
    command: --max-connections=17
    environment: {MYSQL_DATABASE: shop, MYSQL_USER: shop, MYSQL_PASSWORD: secret}
    volumes: ["legacy:/var/lib/mysql"]
    healthcheck: {<<: *often, test: [CMD, mysql, -h127.0.0.1, -ushop, -psecret, -e, SELECT 1]}
  cache:
    image: redis:7
    volumes: ["cache:/data"]
  migrate:
    image: postgres:16
    command: psql -c "INSERT INTO starts DEFAULT VALUES"
    environment: {PGHOST: db, PGUSER: shop, PGPASSWORD: secret}
    depends_on: {db: {condition: service_healthy}}
  web:
    build: app
    environment: [COLOR=blue]
    volumes: ["./app:/app", /app/node_modules]
    depends_on: {migrate: {condition: service_completed_successfully}, cache: {condition: service_started}}
  proxy:
    image: nginx
    ports: ["8080:80"]
    volumes: ["./proxy.conf:/etc/nginx/conf.d/default.conf:ro"]
    depends_on: [web]
  worker:
    image: python:3
    command: python -c "print('worker is waiting'); input()"
    tty: true
    stdin_open: true
    stop_signal: SIGINT
volumes: {legacy: , cache: }
END
cat >app/Dockerfile <<'END'
FROM node:26
WORKDIR /app
RUN mkdir node_modules && echo 'exports.name = "library"' >node_modules/library.js && chown -R node:node .
ENV RELEASE=one
USER node
CMD ["server.js"]
END
cat >app/server.js <<'END'
require("http").createServer((_, response) => response.end(`${require("library").name} ${process.env.RELEASE}`)).listen(3000);
process.on("SIGTERM", () => process.exit(0));
END
echo 'CREATE TABLE starts (id serial);' >schema.sql
echo 'server { listen 80; location / { proxy_pass http://web:3000; } }' >proxy.conf
echo 'mounts: {./app: code}' >shop.deploy.yaml
await_healthy() { differs production 'Status of a healthy service' s/healthy/running/ await healthy state "$1"; }
count_starts() { compose exec -T db psql -U shop -Atc 'SELECT count(*) FROM starts'; }
published_port() { ps_row proxy | grep -o '[0-9]*->[0-9]*' | sort -u; }

# One service starts with its dependencies, and the others join it.
step compose import
prepare_production shop _secret POSTGRES_PASSWORD PGPASSWORD MYSQL_PASSWORD <<<secret
step compose up -d migrate
await 'exited 0' state migrate
differs production 'Status of a healthy service' s/healthy/running/ expect healthy state db
differs production 'Starting services' 's/not started/running/' expect 'not started' state proxy
expect 1 count_starts
step compose up -d
await 'library one' get 8080/first
differs production 'One-shot service' s/2/1/ observe 'a second up repeats the job' count_starts
in_development 'Published ports' observe 'published port' published_port
await 1 count_logged proxy 'GET /first HTTP/1.1" 200'
differs production Logs s/1/2/ await 1 count_logged worker 'worker is waiting'
expect running state worker
await_healthy legacy
expect 17 compose exec -T legacy mysql -hlegacy -ushop -psecret -Ne 'SELECT @@max_connections'

# Users
identity='echo $(id -u):$(id -g) $HOME $PWD $COLOR'
observe 'exec after gosu' inside db "$identity"
observe 'exec with USER' inside web "$identity"
observe 'exec -u postgres' compose exec -T -u postgres db sh -c "$identity"
observe 'exec -u root' compose exec -T -u root -w /tmp -e COLOR=red web sh -c "$identity; touch /etc/by-root"
observe 'database files' inside db 'stat -c "%U %a" $PGDATA $PGDATA/PG_VERSION'
# The owners of other files are not compared, because vagga swaps root and the user in a service that mounts the project.
observe 'files of the image user' inside web 'touch generated ~/file node_modules/new && stat -c "%n %U" generated ~/file node_modules/new'
in_development 'Project mount as code' expect "$(id -u):$(id -g)" stat -c %u:%g app/generated
expect no succeeds compose exec -T -u postgres db touch /etc/by-postgres
expect 7 exit_code inside web 'exit 7'
expect OK compose exec -T cache redis-cli <<<'SET kept yes'
export -f compose limited
[ "$tool" != production ] || export -f shop
expect 5 exit_code env SHELL=/bin/bash script -qec 'compose exec -it web sh -c "test -t 0 -a -t 1 && exit 5"' /dev/null

# One-off commands
differs production 'Project mount as code' /generated/d observe 'run' compose run -T --no-deps web sh -c "$identity; ls"
observe 'run reaches the database' compose run -T migrate psql -Atc 'SELECT current_user'
expect 3 exit_code compose run -T --no-deps web node -e 'process.exit(3)'
expect 3 exit_code compose run -T --no-deps web -e 'process.exit(3)'

# A syntax error stops one service. The repaired service restarts with a new image.
break_and_repair_the_code() {
    cp app/server.js server.saved
    echo 'syntax error' >>app/server.js
    compose restart web &>/dev/null
    await 'exited 1' state web
    await 1 count_logged web SyntaxError
    expect healthy state db
    expect running state proxy
    cp server.saved app/server.js
}
in_development 'Project mount as code' break_and_repair_the_code
sed -i s/RELEASE=one/RELEASE=two/ app/Dockerfile
step compose rebuild web
await 'library two' inside proxy 'wget -qO- http://web:3000'

# PostgreSQL receives its STOPSIGNAL. `stop` keeps all volumes, `down` keeps named volumes, and `down -v` keeps none.
step compose stop db
# The first request stopped the temporary server.
await 2 count_logged db 'fast shutdown request'
step compose stop
in_development 'Starting services' step compose up --wait db
step compose start db cache
await_healthy db
differs production 'One-shot service' s/2/1/ observe 'rows after stop' count_starts
await yes compose exec -T cache redis-cli GET kept

remove_volumes() {
    step compose down
    expect no succeeds get 8080
    step compose up -d cache
    await yes compose exec -T cache redis-cli GET kept
    step compose down -v
    step compose up -d cache
    await 0 compose exec -T cache redis-cli EXISTS kept
}
in_development 'Removing volumes' remove_volumes

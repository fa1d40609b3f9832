#!/usr/bin/env bats
# The deploy file, variables and secrets of `vagga --on APP`.
# bats file_tags=ranges
load project
load application

# Creates a project from the Compose file on standard input. The arguments are further lines of its Dockerfile.
compose_project() {
    write_project <<< 'compose: {}'
    cat > compose.yaml
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'CMD ["httpd", "-f"]' "$@" > Dockerfile
    commit
    export SALTED=1
}

# Expects a refusal that contains every argument.
refused() {
    run -126 vagga --on shop _deploy
    for part in "$@"; do contains "$output" "$part"; done
    lacks "$output" __vagga
}

released_secrets() { grep -o '"v2:[^"]*"' "$RECORD/release.json"; }

# Runs the commands of the last refusal, answers "typed" to their prompts, and adds its entries to `environ`.
follow_hints() {
    local command entries
    while read -r command; do eval "$command" <<< typed; done < <(grep -E '^ {5}(vagga|cp|touch|printf) ' <<< "$output")
    if entries=$(grep -E '^ {5}[A-Z_]+: ' <<< "$output"); then printf 'environ:\n%s\n' "$entries" >> shop.deploy.yaml; fi
}

@test "_secret edits the deploy file and keeps its comments" {
    shop
    printf '# top\r\nsecrets:  # ours\r\n    A: "v2:00"  # first\r\n\r\n# next\r\nonce: [db]\r\n' > shop.deploy.yaml
    echo a | vagga --on shop _secret A
    printf b | vagga --on shop _secret B
    [ "$(recorded arguments)" = "app|encrypt|$CLUSTER|--json|shop" ]
    expected=$'# top\r\nsecrets:  # ours\r\n    A: "v2:61"  # first\r\n    B: "v2:62"\r\n\r\n# next\r\nonce: [db]\r'
    [ "$(cat shop.deploy.yaml)" = "$expected" ]
    EXIT_CODE=1 run -121 vagga --on shop _secret A --random
    run -121 vagga --on shop _secret A < /dev/null
    run -122 vagga --on shop _secret A=hunter2
    lacks "$output" hunter2
    [ "$(cat shop.deploy.yaml)" = "$expected" ]
    echo 'secrets: {B: "v2:00"} # flow' > shop.deploy.yaml
    echo a | vagga --on shop _secret A
    [ "$(cat shop.deploy.yaml)" = $'secrets: # flow\n  A: "v2:61"\n  B: "v2:00"' ]
    rm shop.deploy.yaml
    run -126 vagga --on shop _deploy
    contains "$output" 'secret --on shop SECRET_KEY'
    contains "$(cat shop.deploy.yaml)" 'Examples of other keys'
    play <<'PYTHON'
start("vagga", "--on", "shop", "_secret", "C")
expect("Value of C: ")
send("hunter2\n")
expect("wrote C")
assert end(20) == 0
start("vagga", "--on", "shop", "_secret", "C")
expect("Value of C: ")
send("x\x03")
assert end(20) == 130
PYTHON
    lacks "$output" hunter2
    contains "$(cat shop.deploy.yaml)" 'C: "v2:68756e74657232"'
}

@test "mistakes in the deploy file are refused before the build" {
    shop
    refuses() {
        printf '\xef\xbb\xbfsecrets: {SECRET_KEY: "v2:00"}\r\n%s\r\n' "$1" > shop.deploy.yaml
        run -126 vagga --on shop _deploy
        contains "$output" shop.deploy.yaml:2: && contains "$output" "$2"
    }
    refuses 'instanses: {web: 2}' instances
    refuses 'instances: {wbe: 2}' 'Did you mean "web"?'
    refuses 'environ: {DB_ULR: x}' 'Did you mean "DB_URL"?'
    refuses 'environ: {SECRET_KEY: x}' 'also listed under `secrets`'
    refuses 'schedule: {manage: daily}' 'invalid schedule'
    refuses 'schedule: {mange: "03:30"}' 'Did you mean "manage"?'
    refuses 'group: srve' 'Did you mean "serve"?'
    refuses 'jobs: [nothing]' 'choose from: '
    refuses 'run: {wbe: x}' 'Did you mean "web"?'
    refuses 'include: [dist]' 'remove it from `include`'
    for size in 0 512 1.5 much 99T; do refuses "memory: {web: $size}" 'invalid memory limit'; done
    refuses 'compose: {files: [missing.yaml]}' missing.yaml
    refuses 'writable: [../x]' '..'
    echo 'secrets: {SECRET_KEY: hunter2}' > shop.deploy.yaml
    run -126 vagga --on shop _deploy
    contains "$output" 'SECRET_KEY is not encrypted'
    lacks "$output" hunter2
    [ ! -e .vagga/app ]
    [ ! -e "$RECORD/arguments" ]
}

@test "_deploy writes a draft when something must be decided" {
    shop
    rm shop.deploy.yaml
    echo '  other: !Supervise { children: { a: !Command { container: app, run: [sh] } } }' >> vagga.yaml
    run -126 vagga --on shop _deploy
    contains "$output" 'several groups: other, serve'
    sed -i 's/^# group: "serve"/group: serve/' shop.deploy.yaml
    run -126 vagga --on shop _deploy
    contains "$output" 'SECRET_KEY would keep a development value'
    lacks "$output" draft
    [ ! -e "$RECORD/arguments" ]
    vagga --on shop _secret SECRET_KEY --random
    deploy
    released 'len(p["web"]["secrets"]["SECRET_KEY"])' 131
}

@test "a single command deploys with a production command line and without its private environ-file" {
    write_project <<'YAML'
containers:
  app:
    setup: [ !Tar { url: ./busybox.tar }, !Sh 'ln -s busybox /bin/gunicorn; ln -s busybox /bin/redis-server' ]
    environ-file: /work/.env
    environ: { REDIS_HOST: localhost }
commands:
  services: !Supervise { children: { cache: !Command { container: app, run: [redis-server] } } }
  run: !Command
    container: app
    prerequisites: [services]
    volumes: { /uploads: !Persistent uploads }
    run: [python3, manage.py, runserver]
YAML
    printf 'MODE=private\nOTHER=private\n' > .env
    printf 'run: {run: [gunicorn, shop.wsgi]}\nenviron: {MODE: 1}\ninstances: {run: 2}\n' > shop.deploy.yaml
    run -126 vagga --on shop _deploy
    contains "$output" 'git init'
    commit
    run -126 vagga --on shop _deploy
    contains "$output" 'OTHER: set in development, but not in production'
    deploy --accept unset-variable:OTHER
    released '[p["run"][key] for key in ("port", "is_web", "after", "environ")]' '[8000, true, ["cache"], {"MODE": "1"}]'
    contains "$(recorded app/run.yaml)" '["shop.wsgi", "--bind", "0.0.0.0:8000"]'
    contains "$(recorded app/run.yaml)" 'REDIS_HOST: "cache"'
    contains "$(recorded app/run.yaml)" 'tcp: "8000"'
    lacks "$(cat "$RECORD"/app/*)" private
    contains "$stderr" "Redis' protected mode"
    contains "$stderr" 'run: all instances run on the data node'
}

@test "one refusal lists all missing values, and its hints give a release that a clean checkout repeats" {
    compose_project 'ARG TAG' 'ENV BUILT=$TAG' 'COPY . /app' <<'YAML'
services:
  web:
    build: { context: ., args: { TAG: "${TAG:-latest}" } }
    ports: ["${PORT}:80"]
    env_file: .env
    environment:
      URL: pg://app:${DB_PASSWORD}@db/app
      ADMIN_TOKEN: ${ADMIN_TOKEN}
      SMTP_PASSWORD: ${SMTP_PASSWORD}
      DOMAIN: ${DOMAIN:?}
      MODE: fixed
  db: { build: ., environment: { POSTGRES_PASSWORD: "${DB_PASSWORD}" } }
YAML
    printf '%s\n' TAG=v2 PORT=8080 DB_PASSWORD=laptop MODE=file BLANK= > .env
    seq -f 'SETTING_%g=value' 200 >> .env
    printf '*.yaml\n.git' > .dockerignore
    refused 'compose.yaml:5: web reads' 'default of ${TAG}' 'compose.yaml:10: web uses ${DOMAIN}' $'secret --on shop ADMIN_TOKEN\n' \
        'Dockerfile:6: the build copies it'
    lacks "$output" laptop
    follow_hints
    deploy
    before=$(cat shop.deploy.yaml)
    sed -i s/laptop/server/ .env.production
    run -0 vagga --on shop _secret --env-file .env.production
    contains "$output" 'release: BLANK, PORT, TAG'
    contains "$output" 'takes precedence over .env for MODE'
    [ "$(diff shop.deploy.yaml - <<< "$before" | grep -c '^<.*: "\?v2:')" = 1 ]
    deploy
    sees web 'BUILT: "v2"' 'URL: "pg://app:server@db/app"' 'DB_PASSWORD: "server"' 'SMTP_PASSWORD: ""' 'MODE: "fixed"' 'SETTING_200: "value"'
    sees db 'POSTGRES_PASSWORD: "server"'
    lacks "$(seen_by db)" 'SETTING_1:'
    run -1 grep -r -e laptop -e ':server' -e '"server' -e __vagga "$RECORD" shop.deploy.yaml
    before=$(seen_by web; seen_by db; recorded web/files)
    rm .env .env.production
    deploy
    diff <(seen_by web; seen_by db; recorded web/files) - <<< "$before"
}

@test "a secret fills a reference wherever a container can decrypt it" {
    compose_project <<'YAML'
services:
  web:
    build: .
    command: httpd -f -r ${PIN}
    ports: ["${PORT:-8080}:80"]
    healthcheck: { test: "echo check-${PIN}" }
    environment: { PORT: 80, GREETING: "a ${PIN:-default} b" }
    secrets: [pin]
secrets: { pin: { environment: PIN } }
YAML
    printf 'open\r\n' | vagga --on shop _secret PIN
    echo 'environ: {PORT: 9000}' >> shop.deploy.yaml
    deploy
    sees web '"-r", "open"' 'check-open"' '"a open b"' 'pin: "open"'
    [ "$(value_of web PORT)" = 80 ]
    cat > compose.yaml <<'YAML'
services:
  one: { build: { context: ., target: "${A}" }, ports: ["${PORT}:${B}"], working_dir: "/${C}", configs: [inline] }
  two: { build: ., user: "${PIN}" }
configs: { inline: { content: "${D}" } }
YAML
    vagga --on shop _secret A B C D --random
    refused 'compose.yaml:2: the secret A cannot be used in `build`' 'B cannot be used in `ports`' 'C cannot' 'compose.yaml:4: the secret D' 'PIN cannot'
}

@test "clients and their database get the same password" {
    compose_project 'ENV GPG_KEY=ABCDEF' <<'YAML'
services:
  web:
    build: .
    environment:
      BLOG_DB_PASSWORD: blog
      SMTP_PASS: blog
      N8N_ENCRYPTION_KEY: placeholder
      OIDC_TOKEN_URI: https://login.example.com
      SLACK_SECRET: ""
  worker: { build: ., environment: { URL: "mysql://blog:blog@db:3306/blog", REMOTE: "mysql://blog:blog@example.com" } }
  db: { build: ., environment: { MYSQL_USER: blog, MYSQL_PASSWORD: blog, MYSQL_ROOT_PASSWORD: top, MYSQL_RANDOM_ROOT_PASSWORD: 1 } }
YAML
    echo '{"version": "v1", "rules": "0.14", "build_context": "tracked", "processes": {"db": {}}}' > "$RECORD/deployed.json"
    refused 'db is already deployed'
    lacks "$output" 'PASSWORD --random'
    rm "$RECORD/deployed.json"
    refused '4 problems' 'secret --on shop BLOG_DB_PASSWORD MYSQL_PASSWORD --random' 'ROOT_PASSWORD --random' 'KEY --random' $'secret --on shop SMTP_PASS\n'
    follow_hints
    deploy
    contains "$stderr" 'worker: the password in URL follows MYSQL_PASSWORD of db'
    sees web "BLOG_DB_PASSWORD: \"$(value_of db MYSQL_PASSWORD)\""
    echo a/b | vagga --on shop _secret MYSQL_PASSWORD
    refused 'BLOG_DB_PASSWORD of web (compose.yaml:5) and MYSQL_PASSWORD of db (compose.yaml:11)'
    echo a/b | vagga --on shop _secret BLOG_DB_PASSWORD
    deploy
    sees worker 'mysql://blog:a%2Fb@db:3306/blog' blog:blog@example.com
}

@test "equal placeholders do not make two secrets one" {
    compose_project <<'YAML'
services:
  web:
    build: .
    environment: { SECRET_KEY: todo, ADMIN_PASSWORD: todo, DB_PASSWORD: todo, ORM_HOST: db, ORM_PASSWORD: todo, A_TOKEN: "${BOTH:-todo}" }
  worker: { build: ., environment: { B_TOKEN: "${BOTH:-todo}", REDIS_PASSWORD: todo } }
  db: { build: ., environment: { MYSQL_PASSWORD: todo, MYSQL_ROOT_PASSWORD: todo } }
  redis: { build: ., environment: { REDIS_PASSWORD: todo } }
YAML
    refused '6 problems' 'secret --on shop SECRET_KEY --random' $'secret --on shop ADMIN_PASSWORD\n' 'secret --on shop MYSQL_ROOT_PASSWORD --random' \
        'secret --on shop DB_PASSWORD MYSQL_PASSWORD ORM_PASSWORD' 'secret --on shop REDIS_PASSWORD --random' 'secret --on shop A_TOKEN B_TOKEN'
    sed -i 's/ORM_HOST: db/DB_USER: root/' compose.yaml
    refused 'secret --on shop DB_PASSWORD MYSQL_PASSWORD MYSQL_ROOT_PASSWORD --random'
    sed -i 's/  redis: { /&command: --requirepass todo, /' compose.yaml
    refused 'copy in the command line of redis' 'secret --on shop SECRET_KEY --random'
}

@test "a password stays if a secret cannot reach the client's copy" {
    compose_project <<'YAML'
services:
  web:
    build: .
    command: httpd --password=second
    volumes: ["./settings.ini:/settings.ini:ro"]
    environment: { REDIS_PASSWORD: second, MONGO_PASSWORD: third, MYSQL_PASSWORD: fourth }
  db: { build: ., environment: { POSTGRES_PASSWORD: first } }
  redis: { build: ., environment: { REDIS_PASSWORD: second } }
  mongo: { build: ., environment: { MONGO_PASSWORD: third } }
  mysql: { build: ., environment: { MYSQL_PASSWORD: fourth }, healthcheck: { test: ping -pfourth } }
YAML
    echo 'password = third' > settings.ini
    git add settings.ini
    refused 'built in' 'command line of web' 'mounted file settings.ini' 'health check of mysql'
    lacks "$output" --random
    follow_hints
    deploy
    sees db 'POSTGRES_PASSWORD: "first"'
    sed -i /REDIS_PASSWORD/d shop.deploy.yaml
    vagga --on shop _secret REDIS_PASSWORD --random
    sed -i s/first/changed/ shop.deploy.yaml
    refused 'the command line of web contains the development value' 'no variable passes POSTGRES_PASSWORD of db'
}

@test "without .env, its template links a client to the database" {
    compose_project <<< 'services: {web: {build: ., env_file: .env}, db: {build: ., environment: [POSTGRES_PASSWORD=hello]}}'
    echo SQL_PASSWORD=hello > .env.example
    refused 'cp .env.example .env.production' 'secret --on shop POSTGRES_PASSWORD SQL_PASSWORD --random'
    follow_hints
    vagga --on shop _secret POSTGRES_PASSWORD --random
    refused 'the same password in development, but not in production'
    rm .env.example
    sed -i '/^  POSTGRES_PASSWORD/d' shop.deploy.yaml
    refused 'Enter the password that SQL_PASSWORD of web'
}

@test "a new password changes in its environment file, together with its URLs" {
    compose_project <<< 'services: {web: {build: ., env_file: .env, volumes: ["./.env:/app/.env"]}, db: {build: ., env_file: .env}}'
    printf '%s\n' '# Database' POSTGRES_PASSWORD=laptop 'URL=pg://app:${POSTGRES_PASSWORD}@db' COPY=pg://app:laptop@db API_TOKEN= > .env
    vagga --on shop _secret --env-file <(sed s/laptop/server/ .env)
    vagga --on shop _secret POSTGRES_PASSWORD <<< rotated
    vagga --on shop _secret API_TOKEN <<< "it's \$new"
    run -1 grep -e ^secrets: -e rotated -e "it's" shop.deploy.yaml
    deploy
    sees web '# Database' POSTGRES_PASSWORD=rotated 'URL=pg://app:${POSTGRES_PASSWORD}@db' COPY=pg://app:rotated@db \
        'URL: "pg://app:rotated@db"' "API_TOKEN: \"it's \$new\""
    sees db 'POSTGRES_PASSWORD: "rotated"'
    before=$(cat shop.deploy.yaml)
    vagga --on shop _secret POSTGRES_PASSWORD <<< rotated
    [ "$(cat shop.deploy.yaml)" = "$before" ]
}

@test "_secret --show prints one value, wherever the deploy file has it" {
    compose_project <<< 'services: {web: {build: ., env_file: [.env, api.env], environment: {TOKEN: dev}}}'
    touch .env api.env
    vagga --on shop _secret --env-file <(printf '%s\n' KEY=root SAME=both) --as .env
    vagga --on shop _secret --env-file <(printf '%s\n' KEY=api SAME=both) --as api.env
    vagga --on shop _secret TOKEN --random
    printf 'a\n\n' | vagga --on shop _secret --file db/key
    before=$(cat shop.deploy.yaml)
    [[ $(vagga --on shop _secret TOKEN --show) =~ ^[0-9a-f]{64}$ ]]
    [ "$(vagga --on shop _secret SAME --show)" = both ]
    [ "$(vagga --on shop _secret KEY --show --as ./api.env)" = api ]
    vagga --on shop _secret --file db/key --show | cmp - <(printf 'a\n\n')
    run -122 vagga --on shop _secret KEY --show
    contains "$output" 'different values for KEY'
    run -121 vagga --on shop _secret TYPO --show
    run -122 vagga --on shop _secret TOKEN --show --random
    [ "$(cat shop.deploy.yaml)" = "$before" ]
}

@test "a secret has one value inside and outside its environment file" {
    compose_project <<'YAML'
services:
  web: { build: ., env_file: api.env, volumes: ["./api.env:/app/.env"], environment: { LABEL: "pin-${PIN}" } }
  worker: { build: ., environment: { API_TOKEN: dev } }
YAML
    printf '%s\n' API_TOKEN=first PIN=first MODE=file > ../values
    touch api.env
    vagga --on shop _secret --env-file ../values --as api.env
    vagga --on shop _secret API_TOKEN PIN <<< second
    deploy
    sees web API_TOKEN=second 'LABEL: "pin-second"'
    sees worker 'API_TOKEN: "second"'
    use_editor s/=second/=third/
    run -0 vagga --on shop _secret --edit
    lacks "$output" precedence
    echo 'environ: {MODE: entry}' >> shop.deploy.yaml
    deploy
    sees web API_TOKEN=third 'LABEL: "pin-third"' MODE=entry 'MODE: "entry"'
    sees worker 'API_TOKEN: "third"'
    activate
    before=$(released_secrets)
    deploy
    [ "$(released_secrets)" = "$before" ]
}

@test "plain hashes are replaced without a restart or a question" {
    compose_project <<'YAML'
services:
  web: { build: ., env_file: .env, volumes: ["./.env:/app/.env"] }
  db: { build: ., env_file: .env, volumes: ["data:/var/lib/postgresql/data"] }
volumes: { data: {} }
YAML
    echo POSTGRES_PASSWORD=laptop > .env
    # The digest belongs to the plain hash of hunter2.
    cat > shop.deploy.yaml <<'YAML'
env-files: { .env: { POSTGRES_PASSWORD: "v2:key:app:k1kWrosK:00000000.68756e74657232" } }
env-file-texts: { .env: { digest: "8b89b98019c9dac5", parts: ["v2:key:app:up6ZKqQ6:00000000.504f5354475245535f50415353574f52443d68756e746572320a"] } }
YAML
    deploy
    activate
    before=$(released_secrets)

    vagga --on shop _secret POSTGRES_PASSWORD <<< hunter2
    run -1 grep -E -e 'v2:key:app:[^:.]*:' -e 8b89b98019c9dac5 shop.deploy.yaml
    deploy
    lacks "$stderr" changed
    [ "$(released_secrets)" = "$before" ]
    vagga --on shop _secret POSTGRES_PASSWORD <<< hunter3
    run -126 vagga --on shop _deploy
    contains "$output" 'POSTGRES_PASSWORD has changed'
}

@test "the deploy file selects Compose files and profiles" {
    compose_project <<< 'services: {web: {build: .}, worker: {build: ., profiles: [workers]}}'
    echo 'services: {web: {environment: [DEBUG=1]}}' > compose.override.yaml
    echo 'services: {web: {environment: [EXTRA]}}' > compose.prod.yaml
    git add .
    echo COMPOSE_PROFILES=workers > .env
    printf 'environ: {EXTRA: x}\nmemory: {web: 1.5G}\n' > shop.deploy.yml
    refused 'mv shop.deploy.yml shop.deploy.yaml'
    mv shop.deploy.yml shop.deploy.yaml
    refused 'deploying compose.yaml and compose.override.yaml, but not compose.prod.yaml' \
        'git tracks compose.override.yaml' 'extra-variables: {' ': [EXTRA]}' '.env sets COMPOSE_PROFILES'
    echo 'compose: {files: [compose.yaml, compose.prod.yaml], profiles: [wrokers]}' >> shop.deploy.yaml
    refused 'Did you mean "workers"?'
    sed -i s/wrokers/workers/ shop.deploy.yaml
    deploy
    released '[p["web"]["environ"], p["web"]["memory"], p["worker"]["kind"]]' '[{"EXTRA": "x"}, 1500000000, "service"]'
    lacks "$(seen_by web)" DEBUG
    sed -i 's/, profiles: .*/}/' shop.deploy.yaml
    vagga --on shop _secret --env-file .env
    deploy
    released 'p["worker"]["kind"]' '"service"'
}

@test "_secret --env-file chooses the file to replace, and refuses what it would misread" {
    compose_project <<< 'services: {web: {build: ., env_file: [a.env, b.env], environment: ["X=${USED}"]}}'
    printf '\xef\xbb\xbfA="two\r\nlines"\r\nB=first\r\nUSED=x\r\n' > values
    run -122 vagga --on shop _secret --env-file values
    contains "$output" 'one of: .env, a.env, b.env'
    run -122 vagga --on shop _secret --env-file values --as c.env
    run -122 vagga --on shop _secret --env-file values --random
    echo 'B=pa$sword' > b.env
    run -126 vagga --on shop _secret --env-file b.env
    contains "$output" 'b.env:1: '
    lacks "$output" sword
    printf 'DB_PASSWORD=old\nURL=pg://a:old@db\n' > a.env
    run -126 vagga --on shop _secret --env-file <(sed 1s/old/new/ a.env) --as a.env
    contains "$output" 'the password in URL differs from DB_PASSWORD'
    [ ! -e shop.deploy.yaml ]
    echo "B='pa\$sword'" > b.env
    vagga --on shop _secret --env-file b.env
    vagga --on shop _secret --env-file values --as ./a.env
    echo USED=development > .env
    vagga --on shop _secret --env-file values --as .env
    deploy
    contains "$stderr" 'no service receives A, B from .env'
    sees web 'A: "two\nlines"' 'B: "pa$sword"' 'X: "x"'
    sed -i 's/a.env, //' compose.yaml
    refused 'the project does not read a.env'
}

@test "_secret --env-file works with environ-file and without any environment file" {
    shop
    printf 'DEBUG=0\nEXTRA=x\n' > .env.production
    vagga --on shop _secret --env-file .env.production
    refused 'defines the environment variable EXTRA' vagga.yaml
    sed -i /EXTRA/d shop.deploy.yaml
    sed -i 's|^  app:|&\n    environ-file: /work/.env|' vagga.yaml
    vagga --on shop _secret --env-file .env.production
    rm .env
    deploy
    sees web 'DEBUG: "0"' 'EXTRA: "x"'
    lacks "$(seen_by db)" EXTRA
}

@test "every kind of copy gets the production file, and the workstation keeps the result only in encrypted form" {
    write_project <<'YAML'
containers:
  staged: { setup: [ !Dockerfile { path: Dockerfile, secrets: { root: !File .env } } ] }
  copied: { setup: [ !Tar { url: ./busybox.tar }, !Copy { source: /work/api, path: /srv } ] }
commands:
  up: !Supervise
    children:
      a: !Command { container: staged, run: [httpd] }
      b: !Command { container: copied, run: [httpd] }
YAML
    cat > Dockerfile <<'END'
FROM scratch AS first
ADD busybox.tar /
RUN head -c 9 /dev/urandom | od > /dependencies
COPY api /src
RUN --mount=type=cache,target=/cache echo A=1 >> /src/.env && cp /src/.env /cache
FROM scratch
ADD busybox.tar /
COPY --from=first /src /dependencies /opt/
RUN --mount=source=api,target=/api --mount=type=secret,id=root cat /api/* /api/.env /run/secrets/root > /mounted
RUN head -c 300000 /dev/urandom > /random && ln /random /link && chown 7:8 /random && chmod 4555 /random && rm /bin/vi
END
    mkdir api
    echo one > api/main
    echo '*.sql' > .gitignore
    export TMPDIR=$BATS_TEST_TMPDIR
    commit
    echo KEY=laptop | tee .env api/.env > api/dump.sql
    refused 'Dockerfile:4: the build copies it' 'Dockerfile:9: the build copies it' '!Copy /work/api: the build copies it'
    vagga --on shop _secret --env-file <(echo KEY=server-api) --as api/.env
    vagga --on shop _secret --env-file <(echo KEY=server-root) --as .env
    vagga _build staged
    deploy
    [ "$(exported staged /opt/.env | xargs)" = 'KEY=server-api A=1' ]
    [ "$(exported staged /mounted | xargs)" = 'one KEY=server-api KEY=server-root' ]
    [ "$(exported copied /srv/.env)" = KEY=server-api ]
    run -1 grep -r -e laptop "$RECORD"
    run -1 grep -rls -e server-api -e server-root . "$XDG_DATA_HOME" "$TMPDIR"/vagga-releases-*
    [ "$(cd "$TMPDIR"/vagga-releases-*/*/ && echo *)" = 'checkout encrypted' ]
    # The steps before the first secret are shared with development.
    [ "$(exported staged /opt/dependencies)" = "$(cat .vagga/staged/opt/dependencies)" ]
    [ "$(stat -c %a "$TMPDIR"/vagga-releases-*)" = 700 ]
    before=$(recorded staged/files; recorded copied/files)
    rm .env api/.env api/dump.sql
    deploy
    lacks "$stderr" '] RUN'
    diff <(recorded staged/files; recorded copied/files) - <<< "$before"
    has_no_clear_text() { [ "$(cd "$TMPDIR"/vagga-releases-*/*/ && echo *)" = 'checkout encrypted' ]; }
    for signal in TERM KILL; do
        rm -f "$RECORD/waiting"
        HANG=1 vagga --on shop _deploy 3>&- &
        within 120 test -e "$RECORD/waiting"
        grep -rqs server-api "$TMPDIR"/vagga-releases-*
        kill -$signal $!
        wait $! || true
        within 60 has_no_clear_text
    done
    diff <(recorded staged/files; recorded copied/files) - <<< "$before"
    vagga --on shop _secret --env-file <(echo KEY=rotated) --as api/.env
    deploy
    [ "$(exported copied /srv/.env)" = KEY=rotated ]
    echo KEY=laptop > .env
    sed -i "s|path: /srv }|&, !Sh 'cat /srv/.env /work/.env > /renamed \|\| true'|" vagga.yaml
    deploy
    [ "$(exported copied /renamed)" = KEY=rotated ]
    # A deleted checkout has left its builds, and another one still uses its own.
    top=$(echo "$TMPDIR"/vagga-releases-*)
    mkdir -p "$top"/{deleted,other}
    ln -s "$PWD/gone" "$top/deleted/checkout"
    ln -s "$PWD/api" "$top/other/checkout"
    [ "$(readlink "$top"/*/checkout | grep -cxF "$(pwd -P)")" = 1 ]
    vagga _clean --everything
    rm "$top/other/checkout"
    rmdir "$top/other"
    [ -z "$(ls "$TMPDIR"/vagga-releases-*/ | grep -v CACHEDIR)" ]
}

@test "a build secret has production's value, and only a registry token comes from the shell" {
    compose_project 'RUN --mount=type=secret,id=cms --mount=type=secret,id=npm --mount=type=secret,id=key echo $(cat /run/secrets/* | xargs) $RANDOM > /page' <<'YAML'
services: {web: {build: {context: ., secrets: [cms, npm, key]}}}
secrets: {cms: {environment: CMS_TOKEN}, npm: {environment: NPM_TOKEN}, key: {file: ./data/key}}
YAML
    export TMPDIR=$BATS_TEST_TMPDIR VAGGAENV_NPM_TOKEN=first
    mkdir data
    echo -n laptop > data/key
    echo CMS_TOKEN=drafts > .env
    refused 'secret CMS_TOKEN, which has a value in .env, but none in production' 'secret file data/key' local-build-secret:data/key
    vagga --on shop _secret CMS_TOKEN <<< live
    echo -n server | vagga --on shop _secret --file data/key
    deploy
    page=$(exported web /page)
    contains "$page" liveserverfirst
    rm -r .env data
    VAGGAENV_NPM_TOKEN=second deploy
    [ "$(exported web /page)" = "$page" ]
    vagga --on shop _secret CMS_TOKEN <<< rotated
    deploy
    contains "$(exported web /page)" rotatedserverfirst
    sed -i '/^secrets:/d; /CMS_TOKEN/d' shop.deploy.yaml
    vagga --on shop _secret --env-file <(echo CMS_TOKEN=imported)
    deploy
    contains "$(exported web /page)" importedserverfirst
    run -1 grep -rls -e rotatedserver -e importedserver . "$XDG_DATA_HOME" "$TMPDIR"/vagga-releases-*
}

@test "a build argument can be a secret, which stays encrypted in the release and on the workstation" {
    compose_project 'ARG API_TOKEN DATABASE_URL' 'ENV API_TOKEN=$API_TOKEN DSN="$DATABASE_URL?ssl"' \
        'RUN echo $API_TOKEN $DATABASE_URL $RANDOM > /page' 'COPY <<END /settings' 'token=$API_TOKEN' END <<'YAML'
services: {web: {build: {context: ., args: [API_TOKEN, "DATABASE_URL=${DATABASE_URL}"]}}}
YAML
    export TMPDIR=$BATS_TEST_TMPDIR
    printf '%s\n' API_TOKEN=laptop DATABASE_URL=pg://app:laptop@cloud > .env
    refused '.env has no production values'
    vagga --on shop _secret --env-file <(printf '%s\n' API_TOKEN=server-one DATABASE_URL=pg://app:server-db@cloud)
    deploy
    page=$(exported web /page)
    contains "$page" 'server-one pg://app:server-db@cloud'
    [ "$(exported web /settings)" = token=server-one ]
    sees web 'API_TOKEN: "server-one"' 'DSN: "pg://app:server-db@cloud?ssl"'
    released 'list(p["web"]["built_secrets"])' '["API_TOKEN", "DATABASE_URL"]'
    run -1 grep -rls -e server-one -e server-db . "$XDG_DATA_HOME" "$TMPDIR"/vagga-releases-* "$RECORD"/{release.json,web/web.yaml}
    deploy
    [ "$(exported web /page)" = "$page" ]
    lacks "$stderr" 'RUN echo'
    vagga --on shop _secret API_TOKEN <<< server-two
    deploy
    contains "$(exported web /page)" server-two
    for instruction in 'WORKDIR /$API_TOKEN' 'FROM app:$API_TOKEN'; do
        printf '%s\n' 'ARG API_TOKEN' 'FROM scratch' 'ARG API_TOKEN' "$instruction" > Dockerfile
        run ! vagga --on shop _deploy
        contains "$output" 'Dockerfile:4'
        contains "$output" 'cannot use an encrypted build argument'
    done
}

@test "a value that Vite would cut off stops the build" {
    compose_project 'COPY .env /app/' <<< 'services: {web: {build: .}}'
    export TMPDIR=$BATS_TEST_TMPDIR
    echo VITE_KEY=laptop > .env
    vagga --on shop _secret --env-file <(printf '%s\n' "OTHER='pa\$word'" 'VITE_NAME=${OTHER:+shop}' "VITE_KEY='pa\$word'") --as .env
    refused 'Vite would cut off VITE_KEY'
    vagga --on shop _secret VITE_KEY <<< 'pa$words'
    deploy
    contains "$(exported web /app/.env)" 'VITE_KEY="pa\$words"'
}

@test "a release is built from the tracked and the included files" {
    compose_project 'COPY . /app' <<< 'services: {web: {build: .}}'
    echo '*.psd filter=lfs' > .gitattributes
    echo 'version https://git-lfs.github.com/spec/v1' > logo.psd
    echo '*.sql' >> .gitignore
    commit
    refused 'only their pointers: logo.psd' 'git lfs pull'
    echo uncommitted > logo.psd
    mkdir dist empty
    touch dump.sql dist/app.js forgotten.py other.deploy.yaml
    echo 'ignore: [compiled-values]' > shop.deploy.yaml
    refused 'git does not track them: forgotten.py' '1 problem'
    git add forgotten.py
    echo '{"version": "v1", "rules": "0.14"}' > "$RECORD/deployed.json"
    refused 'no longer get the files that git ignores' --yes
    echo 'include: [dist]' >> shop.deploy.yaml
    deploy --yes
    activate
    deploy
    [ "$(cd "$RECORD/web/root/app" && find . -mindepth 1 -maxdepth 1 -printf "%P\n" | LC_ALL=C sort | xargs)" = '.gitattributes .gitignore Dockerfile compose.yaml dist forgotten.py logo.psd vagga.yaml' ]
    [ "$(exported web /app/logo.psd)" = uncommitted ]
    lacks "$(recorded web/files)" /app/empty
    # An environment file that appears after the first release needs a production version too.
    echo .env >> .gitignore
    echo API_KEY=laptop > .env
    refused '.env has no production values' 'the build copies it'
    rm .env
    echo 'COPY dump.sql /' >> Dockerfile
    run -121 vagga --on shop _deploy
    contains "$output" 'list the path under `include`'
    # Outside git, the context has all files.
    rm -rf .git
    deploy
    contains "$(recorded web/files)" /app/dump.sql
}

@test "the scripts of a release see only its files, and never reuse a development layer" {
    write_project <<'YAML'
containers:
  app:
    setup:
    - !Tar { url: ./busybox.tar }
    - !Depends src
    - !Sh 'cp -r /work /app; cat /work/.git/HEAD > /head; ls /work/.git/objects > /objects; rm -rf /app/.git'
    - !Sh 'head -c 9 /dev/urandom | od > /random; cp src/main generated'
    - !RunAs { script: 'cp generated /first' }
    - !Copy { source: /work, path: /copied, rules: [/generated, /src] }
commands:
  up: !Supervise { children: { web: !Command { container: app, work-dir: /, run: [httpd] } } }
YAML
    mkdir src dist
    echo one > src/main
    printf '%s\n' '*.sql' generated > .gitignore
    commit
    git remote add origin https://laptop@example.com/shop
    echo KEY=laptop | tee .env dist/app.js > src/dump.sql
    echo 'ignore: ["untracked-files:generated"]' > shop.deploy.yaml
    vagga _build app
    [ -e .vagga/app/app/.env ]
    rm generated
    echo uncommitted > src/main
    vagga _build app
    rm generated
    deploy
    [ "$(cd "$RECORD/app/root/app" && find . -type f -printf '%P\n' | LC_ALL=C sort | xargs)" = '.gitignore src/main vagga.yaml' ]
    [ "$(exported app /first)" = uncommitted ]
    [ "$(exported app /copied/generated)" = uncommitted ]
    run -1 grep -r laptop "$RECORD/app/root/copied"
    [ "$(exported app /head)" = "$(cat .git/HEAD)" ]
    [ "$(exported app /objects)" = "$(ls .git/objects)" ]
    [ ! -e generated ]
    echo changed > src/dump.sql
    deploy
    lacks "$stderr" 'built in'
    # The file that an unchanged step has left in /work is still available.
    sed -i 's|/first|/second|' vagga.yaml
    deploy
    [ "$(exported app /second)" = uncommitted ]
    before=$(exported app /random)
    vagga _build --force app
    deploy
    [ "$(exported app /random)" != "$before" ]
    mv .git "$RECORD/git"
    ln -s "$RECORD/git" .git
    echo two > src/main
    run -121 vagga --on shop _deploy
    contains "$output" 'cannot read the git history'
    rm .git
    mv "$RECORD/git" .git
    echo 'include: [dist]' > shop.deploy.yaml
    touch src/forgotten
    refused 'git does not track them: src/forgotten'
    git add src/forgotten
    deploy
    [ "$(exported app /app/dist/app.js)" = KEY=laptop ]
    [ -e "$RECORD/app/root/app/src/forgotten" ]
    sed -i 's|cp generated|cp src/dump.sql|' vagga.yaml
    run -121 vagga --on shop _deploy
    contains "$output" 'list the path under `include`'
}

@test "a production file must keep the settings of the tracked file that it replaces" {
    compose_project 'COPY app.env /app.env' <<< 'services: {web: {build: ., env_file: app.env}}'
    printf '%s\n' LOCALE=de KEY=laptop > app.env
    commit
    export TMPDIR=$BATS_TEST_TMPDIR
    vagga --on shop _secret --env-file <(echo KEY=server) --as app.env
    refused 'LOCALE: set in app.env, but not in its production version' '--edit --as app.env'
    vagga --on shop _secret --env-file <(printf '%s\n' LOCALE=de KEY=server) --as app.env
    deploy
    [ "$(exported web /app.env | xargs)" = 'LOCALE=de KEY=server' ]
}

@test "a release cannot take its version from a shallow clone without tags" {
    compose_project 'COPY . /app' 'RUN cat /app/.git/HEAD' <<< 'services: {web: {build: .}}'
    git rev-parse HEAD > .git/shallow
    deploy
    echo 'RUN ls /app/.git/refs/tags' >> Dockerfile
    vagga _build web
    run -121 vagga --on shop _deploy
    contains "$output" 'git fetch --unshallow'
}

@test "a build context above the Compose file is built from any directory, and needs its submodules" {
    compose_project 'COPY vendor /vendor' <<< 'services: {web: {build: .., image: "127.0.0.1:1/old"}}'
    rm vagga.yaml
    mkdir infra vendor
    git mv compose.yaml infra
    git init -q vendor/theme
    touch vendor/theme/site.css
    (cd vendor/theme && commit)
    git submodule add -q ./vendor/theme vendor/theme
    git commit -qam 'Add the theme'
    (cd infra && deploy && activate)
    contains "$(recorded web/files)" /vendor/theme/site.css
    git submodule --quiet deinit --force --all
    cd infra
    refused 'needs the submodule vendor/theme' 'git submodule update --init'
    echo 'include: [missing.yaml]' >> compose.yaml
    refused 'include: missing.yaml does not exist'
}

@test "_secret stores pasted values and files whole" {
    shop
    play <<'PYTHON'
def stored(name, keys, value):
    start("vagga", "--on", "shop", "_secret", name)
    expect(f"Value of {name}: ")
    send(keys)
    expect(f"wrote {name}")
    assert end(20) == 0
    assert f'{name}: "v2:{value.encode().hex()}"' in open("shop.deploy.yaml").read(), name
stored("LINES", "one\r\ntwo\r\rthree\r", "one\ntwo\n\nthree")
stored("LONG", "7" * 6000 + "\x04", "7" * 6000)
stored("EDITED", "wrong\x15aé\x7fb\x04", "ab")
PYTHON
    printf 'a\r\n' | vagga --on shop _secret --file ./db/key
    vagga --on shop _secret --file other --random
    contains "$(cat shop.deploy.yaml)" $'secret-files:\n  db/key: "v2:610d0a"\n  other: "v2:'
    run -122 vagga --on shop _secret --file ../key --random
    run -121 vagga --on shop _secret --file key <<< $'\xff'
}

#!/usr/bin/env bats
# The questions that `vagga --on APP _deploy` asks on a terminal.
# bats file_tags=ranges
load project
load application

compose_project() {
    write_project <<< 'compose: {}'
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'ENV PATH=/bin' 'CMD ["httpd", "-f"]' "$@" > Dockerfile
    cat > compose.yaml
    # On a terminal, deploy would request any domain other than a wildcard.
    echo '{"domains": {"*.example.com": ""}}' > "$RECORD/deployed.json"
    export SALTED=1
    use_editor ''
}

# answer EXIT_CODE [OPTIONS]: deploys on a terminal. Each line of standard input has an expected text, "=>" and the answer.
answer() {
    DIALOG=$(cat) EXPECTED=$1 OPTIONS=${2:-} CI='' play <<'PYTHON'
start("vagga", "--on", "shop", "_deploy", *os.environ["OPTIONS"].split())
for line in os.environ["DIALOG"].splitlines():
    text, reply = (part.strip() for part in line.split("=>"))
    expect(text, 40)
    send({"^C": "\x03", "^D": "\x04"}.get(reply, reply + "\n"))
assert end(40) == int(os.environ["EXPECTED"])
PYTHON
}

teardown() {
    [ -z "${registry:-}" ] || kill -KILL "$registry"
    clean_project
}

# push_image DAY: moves the tags `web` and `db` of the registry $IMAGE, which it starts if needed.
push_image() {
    PYTHONPATH=$VAGGA_BATS/fixtures python3 -B - "$RECORD/registry" "$1" <<'PYTHON'
import platform, sys, oci
layout, day = oci.Layout(sys.argv[1]), sys.argv[2]
architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
files = oci.layer([oci.entry("server", mode=0o755), oci.entry(f"day{day}")])
for tag in "web", "db":
    layout.image([files], arch=architecture, tag=tag, run={"Cmd": ["/server"]}, created=f"2020-01-0{day}T00:00:00Z")
PYTHON
    [ -z "${registry:-}" ] || return 0
    python3 -B "$VAGGA_BATS/fixtures/oci.py" serve "$RECORD/registry" "$RECORD/port" &> /dev/null 3>&- &
    registry=$!
    within 30 test -s "$RECORD/port"
    IMAGE=127.0.0.1:$(< "$RECORD/port")/app
}

@test "one deployment asks for every decision, and the deploy file then needs no terminal" {
    compose_project <<'YAML'
services:
  proxy: { build: ., ports: ["80:80", "443:443"], environment: [PROXY_PASSWORD=todo] }
  updater: { build: ., volumes: ["/var/run/docker.sock:/var/run/docker.sock"] }
  db: { build: ., expose: [5432], environment: [POSTGRES_PASSWORD=todo] }
  web:
    build: .
    cap_add: [NET_ADMIN]
    volumes: ["./site:/site", "/srv/music:/music:ro"]
    secrets: [key]
    environment: { ADMIN_PASSWORD: todo, SECRET_KEY: todo, SMTP_PASSWORD: todo, URL: "pg://a:todo@db", NAME: "${NAME:?}", ORIGIN: localhost }
secrets: { key: { file: private/key } }
YAML
    echo 'services: {web: {environment: [DEBUG=1]}}' > compose.override.yaml
    install -D /dev/null site/index.html
    commit
    printf '%s\n' '# ours' 'ignore:' '- devices  # why' > shop.deploy.yaml
    answer 0 <<'END'
Which Compose files => 9
enter a name or a number => 1
proxy publishes port 443 => omit
Which service receives => web
updater cannot be deployed => omit
a separate value for each =>
SMTP_PASSWORD would keep => enter
Value of SMTP_PASSWORD => hunter2
Production value of NAME => ""
the project requires one => My shop
Port on which web => 0
from 1 to 65535 => 8000
cap_add => ignore
mounts ./private/key => random
mounts /srv/music => omit
data or code? => data
Migration before => python migrate
enter a service => web echo migrate
Migration before =>
END
    contains "$output" "Save this value of ADMIN_PASSWORD: $(value_of web ADMIN_PASSWORD)"
    for secret in hunter2 "$(value_of web SECRET_KEY)"; do lacks "$output$(cat shop.deploy.yaml)" "$secret"; done
    [ "$(grep -c 'password in URL follows' <<< "$output")" = 1 ]
    contains "$output" ORIGIN=localhost
    git diff --exit-code
    contains "$(cat shop.deploy.yaml)" $'# ours\n# why\nignore: ["devices", "cap_add:web=NET_ADMIN"]'
    deploy
    [ "$(value_of web SECRET_KEY)" != "$(value_of db POSTGRES_PASSWORD)" ]
    sees web-echo-migrate "pg://a:$(value_of db POSTGRES_PASSWORD)@db" hunter2 'NAME: "My shop"'
    lacks "$(seen_by web)" DEBUG
    released '[p["web"]["port"], p["web"]["volumes"], "proxy" in p]' '[8000, {"/site": "work-site"}, false]'
}

@test "production gets the whole .env from the editor, with a new password in all of its copies" {
    compose_project 'COPY . /app' <<'YAML'
services:
  web: { build: ., ports: ["8080:80"], env_file: .env }
  admin: { build: ., environment: ["JWT=${JWT_SECRET}", "TITLE=${TITLE:?}", "MOTTO=${MOTTO:?}"] }
  db: { build: ., environment: [POSTGRES_PASSWORD=laptop] }
YAML
    touch play.py
    commit
    printf '%s\n' '# Staff only' SIGNUP=closed DB_PASSWORD=laptop SECRET_KEY=laptop URL=postgres://a:laptop@db 'DSN=password=${DB_PASSWORD}' HOST=localhost 'ORIGIN=https://${HOST}' > .env
    use_editor 's/localhost/shop.example.com/; s/^TITLE=/&Shop/'
    answer 0 <<'END'
.env has no production values =>
Production value of MOTTO => Cheap
Migration before =>
END
    sees admin 'TITLE: "Shop"' 'MOTTO: "Cheap"' "JWT: \"$(value_of web JWT_SECRET)\""
    password=$(value_of db POSTGRES_PASSWORD)
    sees web "DB_PASSWORD: \"$password\"" "a:$password@db" "password=$password" https://shop.example.com
    [ "$(value_of web SECRET_KEY)" != "$password" ]
    lacks "$(seen_by web)" laptop
    contains "$(recorded opened)" '# vagga: These have new random values: DB_PASSWORD, JWT_SECRET, SECRET_KEY, URL'
    lacks "$(seen_by web)" '# vagga:'
    contains "$(exported web /app/.env)" $'# Staff only\nSIGNUP=closed'
    lacks "$(exported web /app/.env)" '# vagga:'
    [ ! -e .dockerignore ]
}

@test "an invalid or interrupted edit saves nothing, and leaves no clear text behind" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"], env_file: .env}}'
    commit
    echo TITLE=Shop > .env
    vagga --on shop _secret --edit
    before=$(cat shop.deploy.yaml)
    use_editor 's/Shop/"Shop/'
    run -126 vagga --on shop _secret --edit
    contains "$output" '.env:2'
    echo 'echo "$1" > "$RECORD/path"; cp "$1" "$1.swp"; echo editing; exec sleep 900' > "$RECORD/editor"
    EDITOR="sh $RECORD/editor" play <<< 'start(*"vagga --on shop _secret --edit".split()); expect("editing", 40); send("\x03"); assert end(40) == 130'
    [ ! -e "$(dirname "$(recorded path)")" ]
    EDITOR=true run -121 vagga secret --on shop --edit
    contains "$output" 'did not save the file'
    [ "$(cat shop.deploy.yaml)" = "$before" ]
    use_editor s/Shop/Store/
    vagga --on shop _secret --edit
    deploy
    sees web 'TITLE: "Store"'
}

@test "vim and nano leave no secret in their history, undo and backup files" {
    command -v vim && command -v nano || skip "needs vim and nano"
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"], env_file: .env}}'
    commit
    echo TITLE=hunter2 > .env
    mkdir "$HOME/saved"
    echo "set nocompatible backup undofile backupdir=$HOME/saved undodir=$HOME/saved" > "$HOME/.vimrc"
    printf 'set %s\n' historylog backup "backupdir $HOME/saved" > "$HOME/.nanorc"
    # The keys search for the value, and append a letter to it.
    edit_with() {
        TERM=xterm EDITOR=$1 KEYS=$2 play <<'PYTHON'
start("vagga", "secret", "--on", "shop", "--edit")
expect("hunter2", 40)
send(os.environ["KEYS"])
assert end(40) == 0
PYTHON
    }
    edit_with vim $'/hunter2\ryyAv\e:wq\r'
    edit_with nano $'\x17hunter2\r\x05n\x0f\r\x18'
    run -1 grep -rl hunter2 "$HOME" --exclude-dir "${PWD##*/}"
    deploy
    sees web 'TITLE: "hunter2vn"'
}

@test "the build compiles the production value from the editor into the image" {
    compose_project 'COPY .env /' 'RUN . /.env && echo "fetch($API_URL)" > /bundle.js' <<< 'services: {web: {build: ., ports: ["8080:80"]}}'
    commit
    echo API_URL=http://localhost:8000 > .env
    # The editor first exits without saving.
    echo 'mkdir "$RECORD/once" || sed -i "s|http://localhost:8000|https://shop.example.com|" "$1"' > "$RECORD/editor"
    EDITOR="sh $RECORD/editor" answer 0 <<'END'
.env has no production values =>
Press Enter to open it again =>
Migration before =>
END
    [ "$(exported web /bundle.js)" = 'fetch(https://shop.example.com)' ]
}

@test "interrupted questions upload nothing and keep the earlier answers" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"], cap_add: [SYS_TIME], environment: [SECRET_KEY=x]}}'
    commit
    CI=true play <<< 'start("vagga", "--on", "shop", "_deploy"); assert end(40) == 126'
    answer 130 <<< $'SECRET_KEY would keep =>\naccept this difference => ^C'
    answer 126 <<< 'accept this difference => stop'
    contains "$output" '1 problem'
    answer 126 <<< $'accept this difference => ignore\nMigration before => ^D'
    [ ! -e "$RECORD/release.json" ]
    answer 0 --yes < /dev/null
    echo '{"version": "v1", "rules": "0.14", "build_context": "tracked"}' > "$RECORD/deployed.json"
    answer 0 < /dev/null
}

@test "the questions give a service the variables that only production has" {
    compose_project <<'YAML'
services:
  web: { build: ., ports: ["8080:80"], environment: [SETTINGS=shop.dev, "TITLE=${TITLE}"] }
  worker: { build: . }
YAML
    printf '%s\n' TITLE=Shop REGION=local > .env.example
    commit
    echo 'environ: {QUEUE: mail, REGION: eu}' > shop.deploy.yaml
    use_editor /REGION/d
    answer 0 <<'END'
.env has no production values =>
Services that get QUEUE => wrker
enter one or more of web, worker => worker
Services that get REGION => web, worker
Migration before => web echo migrate
Migration before =>
END
    contains "$output" 'SETTINGS=shop.dev'
    for process in web web-echo-migrate run-web; do sees "$process" 'REGION: "eu"'; done
    released 'p["worker"]["environ"]' '{"QUEUE": "mail", "REGION": "eu"}'
}

@test "extra-variables needs known services and names with a value" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"]}, worker: {build: ., environment: ["URL=//${DOMAIN}"]}}'
    commit
    for pair in '{}|extra-variables: {SERVICE: [REGION]}' '{wbe: [REGION]}|Did you mean "web"?' \
        '{web: [REGOIN]}|REGOIN has no production value'; do
        printf '%s\n' 'environ: {DOMAIN: shop, REGION: eu}' "extra-variables: ${pair%|*}" > shop.deploy.yaml
        run -126 vagga --on shop _deploy
        contains "$output" "${pair#*|}"
    done
    sed -i 's/REGOIN/REGION, DOMAIN/' shop.deploy.yaml
    deploy
    sees web 'DOMAIN: "shop"' 'REGION: "eu"'
    lacks "$(seen_by worker)" REGION
}

@test "collectstatic as a job without a volume stops the deployment" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"]}}'
    commit
    answer 126 <<'END'
keeps only what it writes to volumes or databases => web echo collectstatic
Migration before =>
the files of collectstatic are discarded => stop
END
    contains "$output" 'run: {web: "python manage.py collectstatic'
    run -126 vagga --on shop _deploy
    contains "$output" 'the files of collectstatic are discarded'
    echo '{services: {web: {build: ., ports: ["8080:80"], volumes: ["static:/static"]}}, volumes: {static: {}}}' > compose.yaml
    deploy
    lacks "$stderr" 'are discarded'
}

@test "omit is recommended only for a mount that covers the image's copy of the project" {
    compose_project 'WORKDIR /app' 'COPY . .' <<< 'services: {web: {build: ., ports: ["8080:80"], volumes: [".:/src", "./media:/app/media"]}}'
    install -D /dev/null media/logo.png
    commit
    run -126 vagga --on shop _deploy
    contains "$output" 'could hold either code or data'
    lacks "$output" recommended
    sed -i 's|:/src|:/app|' compose.yaml
    answer 126 <<< $'is recommended: the image already has the code => omit\nmounts ./media => ^D'
    [ "$(grep -c recommended <<< "$output")" = 1 ]
}

@test "after omit, the questions skip the untracked files below that mount" {
    compose_project 'WORKDIR /app' 'COPY . .' <<< 'services: {web: {build: ., ports: ["8080:80"], volumes: [".:/app"]}}'
    touch play.py
    echo local.cfg >> .gitignore
    commit
    echo 'KEY = "laptop"' > local.cfg
    answer 0 <<< $'is recommended => omit\nMigration before =>'
    lacks "$output" local.cfg
    answer 0 --dry-run <<< 'Migration before =>'
    rm shop.deploy.yaml
    answer 0 <<'END'
is recommended => code
does not track them: local.cfg => secret
Which contents => local
Migration before =>
END
    lacks "$(recorded web/files)" /app/local.cfg
    # A configuration file cannot be a random password.
    lacks "$output" 'generate a password'
    # Without the mount, no service would get the secret file.
    sed -i '/^mounts:/,+1d' shop.deploy.yaml
    run -126 vagga --on shop _deploy
    contains "$output" 'could hold either code or data'
    lacks "$output" recommended
}

@test "a first release stops if omit hides the production .env from the only service that reads it" {
    compose_project 'WORKDIR /app' 'COPY . .' <<< 'services: {web: {build: ., ports: ["8080:80"], volumes: [".:/app"]}}'
    touch play.py
    echo .env | tee .dockerignore >> .gitignore
    commit
    echo DEBUG=false > .env
    answer 126 <<'END'
.env has no production values =>
is recommended => omit
web would not get the production .env => stop
END
    sed -i 's/omit/checkout/' shop.deploy.yaml
    deploy
    contains "$(recorded web/web.yaml)" '/app/.env: !File'
}

@test "a proxy in the host's network is left out or made public" {
    compose_project <<'YAML'
services:
  caddy: { build: ., network_mode: host }
  web: { build: ., ports: ["127.0.0.1:8080:80"] }
YAML
    commit
    run -126 vagga --on shop _deploy
    contains "$output" 'instances: {caddy: 0}'
    contains "$output" 'ports: {caddy: PORT}'
    answer 0 <<< $'caddy is a proxy => omit\nWhich service receives => web\nMigration before =>'
    released '["caddy" in p, p["web"]["is_web"]]' '[false, true]'
    rm shop.deploy.yaml
    answer 0 <<'END'
caddy is a proxy => keep
Port on which caddy => 8000
does not support `network_mode` => ignore
Migration before =>
END
    released '[p["caddy"]["is_web"], p["caddy"]["port"]]' '[true, 8000]'
}

@test "a password with a copy in a mounted file is unencrypted only by choice" {
    compose_project <<'YAML'
services:
  web: { build: ., ports: ["8080:80"], volumes: ["./app.ini:/app.ini:ro"] }
  db: { build: ., environment: [POSTGRES_PASSWORD=laptop] }
YAML
    echo 'password = laptop' > app.ini
    commit
    answer 126 <<< $'use the development value, stored unencrypted => keep\nMigration before => ^D'
    contains "$output" 'The value of POSTGRES_PASSWORD is stored unencrypted'
    rm shop.deploy.yaml
    answer 0 <<< $'change its copy yourself => enter\nValue of POSTGRES => hunter2\nMigration before =>'
    lacks "$(cat shop.deploy.yaml)" hunter2
    [ "$(value_of db POSTGRES_PASSWORD)" = hunter2 ]
}

@test "an imported URL gets the new password of its database" {
    compose_project <<'YAML'
services:
  web: { build: ., ports: ["8080:80"], env_file: .env }
  db: { build: ., environment: [MYSQL_PASSWORD=laptop] }
YAML
    commit
    printf '%s\n' DATABASE_URL=mysql://app:laptop@db/shop REMOTE_URL=mysql://app:laptop@example.com > .env
    vagga --on shop _secret --env-file .env
    cp shop.deploy.yaml "$RECORD/imported"
    answer 0 <<< $'generate a value =>\nMigration before =>'
    sees web "mysql://app:$(value_of db MYSQL_PASSWORD)@db/shop" app:laptop@example.com
    lacks "$(seen_by db)" laptop
    cp "$RECORD/imported" shop.deploy.yaml
    run -126 vagga --on shop _deploy
    contains "$output" 'secret --on shop MYSQL_PASSWORD --random'
    run -0 vagga --on shop _secret MYSQL_PASSWORD <<< a/b
    contains "$output" 'the password in DATABASE_URL follows MYSQL_PASSWORD'
    rm .env
    deploy
    sees web mysql://app:a%2Fb@db/shop
}

@test "deploy names a development server in a Compose file or an image, and offers to replace it" {
    compose_project 'CMD ["sh", "manage.py", "runserver"]' <<'YAML'
services:
  web: { build: ., ports: ["8080:80"], command: "sh manage.py runserver 0.0.0.0:80" }
  admin: { build: . }
YAML
    install -D /dev/null blog/wsgi.py
    commit
    deploy
    for service in web admin; do contains "$stderr" "$service: runs a development server"; done
    contains "$stderr" 'run: {web: "gunicorn --bind 0.0.0.0:80 blog.wsgi"}'
    answer 0 <<'END'
Migration before =>
Production command of admin => cd / && exec httpd -f
Production command of web => httpd -f
END
    sees admin '["-c", "cd / && exec httpd -f"]'
    sees web 'executable: "/bin/httpd"'
    deploy
    lacks "$stderr" 'development server'
}

@test "the review of a missing .env starts from a template with any common name" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"], env_file: .env}}'
    touch .env.test.example example.yaml
    commit
    for template in TEMPLATE.env env.template .env-Sample env_dist; do
        echo TITLE=Shop > "$template"
        answer 126 <<< "start from $template with => ^D"
        rm "$template"
    done
    answer 126 <<< 'enter the values in your editor => ^D'
}

@test "a checkout behind the running release stops, but a rewritten history does not" {
    compose_project <<< 'services: {web: {build: ., ports: ["80:80"]}}'
    GIT_COMMITTER_DATE='@1000000000 +0000' commit
    # running COMMIT TIME
    running() {
        echo '{"version": "v1", "rules": "0.14", "build_context": "tracked", "commit_subject": "Fix the cart", "commit_author": "Ada",
            "commit": "'"$1"'", "commit_time": '"$2"'}' > "$RECORD/deployed.json"
    }
    running 0123456789abcdef0123456789abcdef01234567 1000000100
    answer 126 <<< 'Deploy anyway? =>'
    # A repeated CI run has a shallow clone.
    git rev-parse HEAD > .git/shallow
    run -126 vagga --on shop _deploy --yes
    contains "$output" 'would revert 01234567 ("Fix the cart" by Ada)'
    [ ! -e "$RECORD/release.json" ]
    rm .git/shallow
    answer 0 <<< 'Deploy anyway? => y'
    deploy --accept revert
    lacks "$(recorded arguments)" revert
    released 'v["commit_time"]' '"1000000000"'
    # An unpushed commit does not replace `git pull`.
    git branch pushed
    git branch -q --set-upstream-to pushed
    git commit -q --allow-empty -m Local
    run -126 vagga --on shop _deploy
    running "$(git rev-parse HEAD)" 0
    git commit -q --allow-empty --amend -m Squashed
    deploy
    running "$(git rev-parse HEAD)" 0
    git checkout -q HEAD~1
    run -126 vagga --on shop _deploy
    sed -i 's/{/{"copy_of": "parent", /' "$RECORD/deployed.json"
    deploy
}

@test "written files inside code stop a script, and are kept or discarded on a terminal" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"], volumes: ["./app:/app"]}}'
    install -D /dev/null app/main
    touch play.py
    commit
    echo 'mounts: {./app: omit}' > shop.deploy.yaml
    deploy
    activate
    sed -i '1s|{|{"written_files": {"web": ["/app/avatars/1/a", "/app/logs/b", "/app/__pycache__/c"]}, |' "$RECORD/deployed.json"
    run -126 vagga --on shop _deploy
    contains "$output" '"./app/avatars": data'
    lacks "$output" __pycache__
    lacks "$output" 'To accept all'
    answer 0 <<< $'written in ./app/avatars => data\nwritten in ./app/logs => ignore'
    released 'p["web"]["volumes"]' '{"/app/avatars": "work-app-avatars"}'
    grep 'discarded-files:./app/logs' shop.deploy.yaml
    released 'p["web"]["traits"]["file_protection"]["paths"]' '["/app"]'
}

@test "Enter makes a mounted directory a checkout, and a renamed volume keeps its data or starts empty" {
    compose_project <<< $'services: {web: {build: ., ports: ["8080:80"], volumes: ["./app:/app", "first:/data"]}}\nvolumes: {first: {}}'
    install -D /dev/null app/main
    touch play.py
    commit
    answer 0 <<< $'no rolling updates or failover =>\nMigration before =>'
    released 'list(p["web"]["checkouts"])' '["work-app"]'
    activate
    sed -i s/first/second/ compose.yaml
    answer 0 <<< 'now mounts second there => keep'
    released 'p["web"]["volumes"]["/data"]' '"first"'
    activate
    sed -i s/second/third/ compose.yaml
    answer 0 <<< 'now mounts third there => empty'
    released 'p["web"]["volumes"]["/data"]' '"third"'
    contains "$(recorded arguments)" '--detach-volume|first'
}

@test "deploy asks about new image files below a volume, and about a database's new password" {
    compose_project 'COPY site.css /static/' <<'YAML'
services:
  web: { build: ., ports: ["8080:80"], volumes: ["static:/static"] }
  db:
    build: .
    environment: [POSTGRES_PASSWORD, MYSQL_PASSWORD_FILE=/password]
    volumes: ["db:/var/lib/postgresql", "./password:/password:ro"]
volumes: { static: , db: }
YAML
    echo one | tee password > site.css
    commit
    vagga --on shop _secret POSTGRES_PASSWORD --random
    deploy
    contains "$(cat "$RECORD/release.json")" '"MYSQL_PASSWORD_FILE": "v2:::k.'
    activate
    vagga --on shop _secret POSTGRES_PASSWORD --random
    answer 126 <<< 'POSTGRES_PASSWORD has changed => stop'
    contains "$output" 'ALTER USER'
    lacks "$output" 'files in /static'
    answer 0 <<< 'POSTGRES_PASSWORD has changed => deploy'
    echo two > site.css
    run -126 vagga --on shop _deploy --yes
    contains "$output" 'web cp -a DIR/. /static'
    contains "$output" '--accept new-password:db'
    answer 0 '--accept new-password:db' <<< 'keeps those of its first start => ignore'
    contains "$(cat shop.deploy.yaml)" 'ignore: ["changed-image-files:static"]'
}

@test "deploy takes -E, and stops for a withheld shell variable" {
    compose_project <<'YAML'
services:
  web:
    build: { context: ., args: { BASE: "${BASE:-scratch}" } }
    image: shop:${REVISION:-none}
    ports: ["8080:80"]
    environment: ["BUILD=${REVISION:-none}"]
YAML
    sed -i '1c ARG BASE\nFROM $BASE' Dockerfile
    commit
    REVISION=hunter2 COMPOSE_PROFILES=tools run -126 vagga --on shop _deploy
    contains "$output" 'does not read COMPOSE_PROFILES from your shell'
    contains "$output" 'does not read REVISION from your shell'
    lacks "$output" hunter2
    rm shop.deploy.yaml
    REVISION=hunter2 deploy --accept shell-variable:REVISION
    lacks "$output$(seen_by web)" hunter2
    REVISION=hunter2 deploy -E REVISION=abc
    lacks "$stderr" 'your shell'
    sees web 'BUILD: "abc"'
    lacks "$(recorded arguments)" REVISION
    [ ! -e shop.deploy.yaml ]
    run -126 vagga -E REVISON=abc --on shop _deploy
    contains "$output" 'Did you mean "REVISION"?'
    run -122 vagga --on shop _deploy -E REVISION
    printf '%s\n' 'SHORT=${SHA:-none}' 'REVISION=r-$SHORT' > .env
    git add -f .env
    SHA=abc run -126 vagga --on shop _deploy
    contains "$output" '.env:1: a deployment does not read SHA from your shell'
    SHA=abc deploy -E SHA=abc
    lacks "$stderr" 'your shell'
    sees web 'BUILD: "r-abc"'
    run -126 env BASE=127.0.0.1:1/base vagga --on shop _deploy
    contains "$output" 'BASE from your shell'
    echo 'services: {web: {image: "127.0.0.1:1/app:${TAG:-latest}"}}' > compose.yaml
    run -126 env TAG=v2 vagga --on shop _deploy
    contains "$output" '-E TAG="$TAG"'
    sed -i s/TAG/TOKEN/ compose.yaml
    run -126 env TOKEN=v2 vagga --on shop _deploy
    contains "$output" 'set TOKEN under `environ`'
    sed -i s/TOKEN/TAG/ compose.yaml
    echo 'TAG=v${NUMBER:-1}' > .env
    run -126 env NUMBER=2 vagga --on shop _deploy
    contains "$output" '-E NUMBER="$NUMBER"'
    git rm -qf --cached .env
    printf '%s\n' 'DEBUG=False' 'DB_PASSWORD=false' >> .env
    vagga --on shop _secret --env-file .env
    grep 'DEBUG: .\?False' shop.deploy.yaml
    grep 'DB_PASSWORD: .\?v2:' shop.deploy.yaml
    run -126 env NUMBER=2 vagga --on shop _deploy
    contains "$output" '-E TAG=VALUE'
}

# A lookup that takes too long on a busy host is abandoned, so these two checks may need another attempt.
names_moved_tag() { vagga --on shop _deploy 2>&1 | grep "the tag $IMAGE:web has moved.*--pull web"; }
pulls_on_request() {
    yes | CI='' script -qec 'vagga --on shop _deploy' /dev/null > /dev/null
    grep -q '^/day2 ' "$RECORD/web/files"
}

@test "deploy names a tag that has moved, offers to pull it, and does not need the registry" {
    push_image 1
    compose_project <<< "services: {web: {image: '$IMAGE:web', ports: ['8080:80']}}"
    commit
    deploy
    activate
    push_image 2
    within 60 names_moved_tag
    contains "$(recorded web/files)" '/day1 '
    within 60 pulls_on_request
    activate
    kill -STOP "$registry"
    deploy
    contains "$stderr" "cannot check whether the tag $IMAGE:web has moved"
}

@test "an application with older defaults confirms one plan, and keeps its path of the sandbox" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"], volumes: ["/srv/files:/files"]}}'
    printf '%s\n' '# ours' 'rules: "0.11"' > shop.deploy.yaml
    commit
    echo '{"version": "v1", "processes": {"web": {}}}' > "$RECORD/deployed.json"
    run -126 vagga --on shop _deploy --yes
    [[ $output == *'older defaults'*'`public` and `ports`'*'`extra-variables`'*'--accept older-defaults'* ]]
    [ ! -e "$RECORD/arguments" ]
    run -126 vagga --on shop _deploy --yes --accept older-defaults
    contains "$output" '"/srv/files": CHOICE'
    mkdir "$BATS_TEST_TMPDIR/files"
    sed -i "s|/srv/files|$BATS_TEST_TMPDIR/files|" compose.yaml
    VAGGA_SETTINGS="${VAGGA_SETTINGS%\}}, external-volumes: {files: $BATS_TEST_TMPDIR/files}}"
    run -126 vagga --on shop _deploy --accept older-defaults
    [[ $output == *'plan:'*'may restart once'*'deploy again with --yes'* ]]
    contains "$(recorded arguments)" --dry-run
    deploy --dry-run
    CI='' play <<'PYTHON'
for answer, code in [("n", 126), ("y", 0)]:
    start("vagga", "--on", "shop", "_deploy", "--accept", "older-defaults")
    expect("may restart once")
    expect("Deploy shop with these changes")
    send(answer + "\n")
    assert end(60) == code
PYTHON
    lacks "$(recorded arguments)" --dry-run
    confirmation=(--yes --accept older-defaults)
    for _ in 1 2 3; do
        deploy "${confirmation[@]}"
        confirmation=()
        lacks "$(recorded arguments)" --yes
        released '[v["build_context"], p["web"].get("volumes")]' '["tracked", null]'
        contains "$(recorded web/web.yaml)" '/files: !Persistent {path: "/files"}'
        activate
    done
    echo a | vagga --on shop _secret A
    [[ $(cat shop.deploy.yaml) == $'# ours\nsecrets:\n  A: "v2:'*'61"' ]]
}

@test "--force-recreate gives only the named services a new recreation, and needs the files of all nodes" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"]}, worker: {build: .}}'
    deploy --force-recreate web
    released '["recreation" in p[name] for name in ("web", "worker")]' '[true, false]'
    run ! vagga --on shop _deploy --force-recreate wbe
    contains "$output" 'choose from web, worker'
    activate
    sed -i 's/{/{"nodes_with_unknown_files": ["beta"], /' "$RECORD/deployed.json"
    run ! vagga --on shop _deploy --force-recreate
    contains "$output" 'beta does not report their files'
}

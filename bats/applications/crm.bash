# A Django project with PostgreSQL and a worker, for the tests of copies. It builds on cluster.bash and real-programs.bash.

# crm_project: replaces the tiny project in the current directory.
crm_project() {
    local prefix modules=usr/lib/python3/dist-packages
    git rm -q vagga.yaml
    gunicorn_images
    (cd / && ls usr/share/zoneinfo/{UTC,*.zi,*.tab} &&
        find "$modules" -maxdepth 1 -regex '.*/\(django\|asgiref\|sqlparse\|pytz\|psycopg2\)' &&
        ldd "$modules"/psycopg2/*.so | grep -oP ' /\K\S+(?= \()') |
        tar -C / -chf django.tar --exclude=contrib --exclude='*.po' --exclude='*.mo' -T -
    sed -i 's|^COPY app .*|ADD django.tar /\nENV DJANGO_SETTINGS_MODULE=settings\n&|' Dockerfile
    cp -r "$SITE_FILES/crm" app
    cp -r "$SITE_FILES/procedures/postgres" .
    cp busybox.tar postgres/
    prefix=$(printf '%s\n' /usr/lib/postgresql/* | tail -n 1)
    postgres_archive postgres/postgres.tar "$prefix" "${POSTGRES_PROGRAMS[@]}"
    cat >compose.yaml <<'YAML'
services:
  web:
    build: .
    command: python -m gunicorn --bind 0.0.0.0:8000 --threads 4 --graceful-timeout 5 wsgi
    environment: &environment
      SECRET_KEY: ${SECRET_KEY}
      DB_PASSWORD: ${DB_PASSWORD}
      SITE_HOST: ${SITE_HOST}
      PROVIDER_URL: ${PROVIDER_URL}
    ports: ["8000:8000"]
    depends_on: [db]
  worker: {build: ., command: python worker.py, environment: *environment, init: true, depends_on: [db]}
  db:
    build: postgres
    environment: {POSTGRES_PASSWORD: "${DB_PASSWORD}"}
    volumes: ["postgres:/var/lib/postgresql/data"]
volumes: {postgres: {}}
YAML
    cat >shop.deploy.yaml <<YAML
instances: {web: 2}
jobs: [web python -m django migrate]
schedule: {web true: "03:30"}
environ: {SITE_HOST: shop.example.com, PROVIDER_URL: "http://$CLUSTER_NET.1:9000"}
YAML
    echo 'environ: {SITE_HOST: preview.example.com}' >preview.deploy.yaml
}

crm_deploy() {
    workstation verwalter new shop --domain shop.example.com
    workstation vagga --on shop secret SECRET_KEY --random
    workstation vagga --on shop secret DB_PASSWORD --random
    git add -A
    workstation git commit -qm 'Add the customers'
    workstation vagga --on shop deploy
}

# copy_create: creates the copy `preview`, and saves its login.
copy_create() {
    workstation verwalter new preview --copy-of shop --domain preview.example.com | tee "$CLUSTER/created"
    sed -nE 's/^Save the login.*: (\w+) (\w+)$/\1:\2/p' "$CLUSTER/created" | grep . >"$CLUSTER/login"
}

# preview_page PATH [CURL_OPTION…]
preview_page() { https alpha "https://preview.example.com$1" --user "$(<"$CLUSTER/login")" "${@:2}"; }

set_version() { sed -i "s/^VERSION = .*/VERSION = \"$1\"/" app/crm/urls.py; }

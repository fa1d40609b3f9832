#!/usr/bin/env bats
# Projects whose vagga.yaml comes from `vagga _init` or `vagga _import`, deployed to one server without an edit to that file.
# bats file_tags=root,young,network,long
load shop

setup_file() {
    cluster_create alpha
    cluster_set_up
    export CONFIGURATION=$PROJECT/cluster
}

teardown_file() { cluster_destroy; }

teardown() {
    [ -z "${registry:-}" ] || kill "$registry"
    shop_report
}

# Only the host's network reaches the package mirrors and the registry.
on_host() { HOME=$CLUSTER/home vagga "$@"; }

# enter_project NAME: a new repository for the application NAME. The cluster's configuration is an untracked directory in it,
# as after `verwalter setup`.
enter_project() {
    mkdir -p "$CLUSTER/home/$1-project"
    cd "$CLUSTER/home/$1-project" || return
    workstation git init -q
    (cd "$CONFIGURATION/.." && workstation verwalter new "$1" --domain "$1.example.com")
    cp -r "$CONFIGURATION" .
}

commit_project() { git add -A . ':!cluster' ':!*.deploy.yaml' && workstation git commit -qm "$1"; }

# Serves the images $REGISTRY/app:postgres and $REGISTRY/app:python.
start_registry() {
    cp -r "$SITE_FILES/registry" "$CLUSTER/home/"
    cd "$CLUSTER/home/registry" || return
    on_host _build base
    tar --numeric-owner -C .vagga/base/ -cf base.tar .
    PYTHONPATH=$VAGGA_BATS/fixtures PYTHONDONTWRITEBYTECODE=1 python3 - <<'PY'
import gzip
from oci import Layout

layout, data = Layout("images"), "/var/lib/postgresql/data"
layers = [open("base.tar", "rb").read()]
environ = ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/usr/lib/postgresql/17/bin", "LANG=C.UTF-8"]
postgres = {"Entrypoint": ["docker-entrypoint.sh"], "Cmd": ["postgres"], "StopSignal": "SIGINT",
            "Volumes": {data: {}}, "ExposedPorts": {"5432/tcp": {}}}
for tag, env, run in [("postgres", [*environ, f"PGDATA={data}"], postgres), ("python", environ, {})]:
    layout.image(layers, env=env, run=run, tag=tag, packed=lambda layer: gzip.compress(layer, 0, mtime=0))
PY
    python3 "$VAGGA_BATS/fixtures/oci.py" serve "$PWD/images" "$PWD/port" 3>&- 4>&- &
    registry=$!
    within 30 test -e port
    REGISTRY=127.0.0.1:$(<port)
}

@test "a Django project of vagga _init deploys without a change to its database" {
    enter_project shop
    printf '%s\n' 'Django>=5.2,<5.3' dj-database-url 'psycopg[binary]' >requirements.txt
    cat >manage.py <<'PY'
import os
from django.core.management import execute_from_command_line

os.environ["DJANGO_SETTINGS_MODULE"] = "groups"
execute_from_command_line()
PY
    cat >groups.py <<'PY'
import dj_database_url
from django.http import HttpResponse
from django.urls import path

SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF = "unused", ["*"], "groups"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
DATABASES = {"default": dj_database_url.config()}


def groups(request):
    from django.contrib.auth.models import Group

    if request.method == "POST":
        Group.objects.create(name=request.body.decode())
    return HttpResponse("".join(f"group {group}\n" for group in Group.objects.all()))


urlpatterns = [path("", groups)]
PY
    on_host _init
    commit_project 'Add the project'
    echo 'jobs: [manage migrate]' >shop.deploy.yaml
    # A release has its own build of the package steps, which see only tracked files.
    echo "ProxyCommand nsenter --target $(<"$CLUSTER/network") --net busybox nc %h %p" >>"$CLUSTER/home/.ssh/config"

    run -0 workstation_online vagga --on shop _deploy
    sed -i /ProxyCommand/d "$CLUSTER/home/.ssh/config"
    contains "$output" 'job manage-migrate succeeded'
    [[ $output != *untracked* ]]
    within 60 https alpha https://shop.example.com/
    prints 'group editors' https alpha https://shop.example.com/ --data editors
    prints '^editors$' shop psql -Atc 'select name from auth_group'

    database=$(instances postgres)
    [ -n "$database" ]
    sed -i 's/f"group /f"team /' groups.py
    shop _deploy
    prints 'team editors' https alpha https://shop.example.com/
    [ "$(instances postgres)" = "$database" ]
    git diff --exit-code vagga.yaml
}

@test "a Compose project with web, worker and PostgreSQL deploys with only a deploy file added" {
    start_registry
    enter_project blog
    cp -r "$SITE_FILES/compose/." .
    sed -i "s/REGISTRY/$REGISTRY/" compose.yaml app/Dockerfile
    on_host _import
    commit_project 'Add the project'
    for container in $(on_host _list --containers); do on_host _build "$container"; done
    echo 'mounts: {./app: code}' >blog.deploy.yaml
    echo production | app blog _secret POSTGRES_PASSWORD
    echo postgresql://notes:production@db/notes | app blog _secret DATABASE_URL

    run -0 app blog _deploy
    [[ $output != *untracked* ]]
    within 60 https alpha https://blog.example.com/
    https alpha https://blog.example.com/ --data milk
    within 30 prints 'milk is done' https alpha https://blog.example.com/

    database=$(instances db blog)
    [ -n "$database" ]
    sed -i 's/{text} is /{text} was /' app/notes.py
    on_host _build web
    app blog _deploy
    prints 'milk was done' https alpha https://blog.example.com/
    [ "$(instances db blog)" = "$database" ]

    # The worker stays connected, so PostgreSQL stops cleanly only on the image's stop signal.
    app blog _restart db
    within 60 prints 'milk was done' https alpha https://blog.example.com/
    run -0 app blog _logs --tail 200 db
    [[ $output != *'not properly shut down'* ]]
    git diff --exit-code vagga.yaml
}

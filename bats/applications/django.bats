#!/usr/bin/env bats
# Real applications with PostgreSQL from Debian's packages, on three servers.
# bats file_tags=root,young,network,long
load shop

setup_file() {
    cluster_create alpha beta gamma
    cluster_set_up
    mkdir "$CLUSTER/home/django"
    cp -r "$VAGGA_BATS"/../examples/{shop,shop-debian}/. "$CLUSTER/home/django"
    mv cluster "$CLUSTER/home/django/"
    export PROJECT=$CLUSTER/home/django GET_PATH=/ POST_PATH=/echo
    cd "$PROJECT" || return
    workstation git init -q
    echo cluster >>.git/info/exclude
    build shop postgres redis
    cp shop.deploy.yaml staging.deploy.yaml
    for application in shop staging; do
        application_create "$application"
        app "$application" _secret PGPASSWORD --random
    done
    commit 'Add the passwords'
    shop _deploy
    within 60 https alpha https://shop.example.com/
}

teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# Only the host's network reaches the package mirrors.
build() { for container; do HOME=$CLUSTER/home vagga _build "$container"; done; }

@test "the Django shop takes an order in production, and with the same vagga.yaml on the workstation" {
    [ "$(wc -l <shop.deploy.yaml)" -le 15 ]
    https alpha https://shop.example.com/orders --data teapot
    for node in $NODES; do within 30 prints 'teapot: shipped' https "$node" https://shop.example.com/orders; done
    prints '1 orders, 1 shipped' shop report

    background vagga serve
    within 120 workstation curl -fs http://127.0.0.1:8000/orders --data kettle
    within 30 prints 'kettle: shipped' workstation curl -fs http://127.0.0.1:8000/orders
}

@test "a Django release with a migration loses no request" {
    cat >shop/migrations/0002_price.py <<'PY'
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.AddField("Order", "price", models.IntegerField(null=True))]
PY
    git add shop
    sed -i 's/Welcome to the shop/Now with prices/' shop/urls.py
    database=$(instances db)
    load_start shop.example.com $NODES
    run -0 shop _deploy
    load_stop
    contains "$output" 'job migrate succeeded'
    prints 'Applying shop.0002_price... OK' shop _logs migrate
    prints 'Now with prices' https alpha https://shop.example.com/
    [ "$(instances db)" = "$database" ]
}

@test "a dump of 1 GB restores into staging" {
    app staging _deploy
    shop psql -c "create table big as select n, repeat(md5(n::text), 32768) as text from generate_series(1, 1000) n"
    shop dump >"$CLUSTER/dump"
    [ "$(stat -c %s "$CLUSTER/dump")" -gt 1000000000 ]
    app staging psql <"$CLUSTER/dump"
    checksum="select md5(string_agg(md5(text), '' order by n)) from big"
    expected=$(shop psql -Atc "$checksum")
    [ "$(app staging psql -Atc "$checksum")" = "$expected" ]
}

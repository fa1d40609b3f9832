#!/usr/bin/env bats
# Replicated services, with examples/patroni on three servers. The directory $PATRONI_CACHE keeps the images between runs.
# bats file_tags=root,young,network,long
load shop
load patroni

setup_file() {
    site_begin "$(mktemp -d "$TMPDIR/site.XXXX")" "$(dirname "$(command -v verwalter)")"
    export SITE_BACKUPS=1 NODES='alpha beta gamma' PROJECT=${PATRONI_CACHE:-$CLUSTER/home}/patroni
    patroni_project "$VAGGA_BATS/../examples/patroni" "$PROJECT"
    patroni_create
}

teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

@test "the example also runs in development" {
    background vagga serve
    within 120 workstation curl -fs --data kettle "http://127.0.0.1:8000/"
    prints kettle workstation curl -fs "http://127.0.0.1:8000/"
}

@test "a backup cannot replace a replica, but a dump of it brings a dropped table back" {
    sql "INSERT INTO notes (body) VALUES ('teapot')"
    within 30 prints '^t$' sql 'SELECT bool_and(flush_lsn = pg_current_wal_lsn()) FROM pg_stat_replication'
    notes _backup
    sql 'DROP TABLE notes'
    prints replica notes _restore --yes
    prints replica workstation verwalter move notes beta
    workstation vagga _restore --from notes --yes
    workstation vagga _dump-volume >notes.sql
    notes psql --single-transaction -f - <notes.sql
    prints teapot sql 'SELECT body FROM notes'
}

@test "no acknowledged write is lost when the primary's node loses its power" {
    measure_failover machine_kill server_boot >"$CLUSTER/result"
    echo "# $(<"$CLUSTER/result")" >&3
}

@test "no acknowledged write is lost when the primary is partitioned" {
    measure_failover isolate_node cluster_heal >"$CLUSTER/result"
    echo "# $(<"$CLUSTER/result")" >&3
}

@test "a reinstalled node starts its replicas only after a confirmation, and they copy the data" {
    writers_start
    server_create gamma
    cluster_set_up
    within 90 prints 'action notes replica host=gamma' notes _ps
    holds_for 10 has_instances 4 'db|etcd' notes
    workstation verwalter action notes replica host=gamma
    within 30 prints 'action notes data host=gamma' notes _ps
    workstation verwalter action notes data host=gamma
    # The node first receives the images.
    within 600 has_both_standbys
    within 60 prints '^etcd .* 3 of 3 ready' notes _ps
    writers_verify
}

@test "mistakes in replicated and replica-nodes are refused" {
    before=$(instances 'db|etcd' notes)
    prints 'beta has the volumes of replica 1' set_replica_nodes 'alpha, gamma, beta'
    prints '"betta", which is not a reachable node' set_replica_nodes 'alpha, betta, gamma'
    prints 'lists beta twice' set_replica_nodes 'alpha, beta, beta'
    prints 'lacks the .data. node' set_replica_nodes 'alpha, beta'
    set_replica_nodes ''
    echo '# changed' >>notes.py
    prints 'db is replicated, but sandbox notes has no .replica-nodes' notes _deploy
    set_replica_nodes 'alpha, beta, gamma'
    prints 'does not list "delta"' on alpha verwalter action notes replica host=delta

    sed -i 's/^replicated:.*/replicated: [db, etcd, web]/' notes.deploy.yaml
    prints 'web is also listed under .instances' notes _deploy
    sed -i 's/^replicated:.*/replicated: [etcd]/' notes.deploy.yaml
    prints 'db must stay replicated' notes _deploy
    sed -i 's/!Persistent etcd/!Persistent postgres/' vagga.yaml
    prints 'db cannot share it' notes _deploy
    [ "$(instances 'db|etcd' notes)" = "$before" ]
}

@test "a release restarts one replica at a time" {
    before=$(instances 'db|etcd' notes)
    writers_start
    sed -i 's/MEMBERS: .*/MEMBERS: etcd-2,etcd-1,etcd-0/' notes.deploy.yaml
    background timeout 300 vagga --on notes _deploy
    until [ -s "$CLUSTER/exit-code" ]; do
        [ "$(for node in $NODES; do on "$node" pgrep -f 'postgres: notes: checkpointer' || true; done | wc -l)" -ge 2 ]
        sleep 0.5
    done
    background_wait
    shares_no_line "$before" "$(instances 'db|etcd' notes)"
    within 120 has_both_standbys
    writers_verify
}

@test "a broken release reaches only one replica, and is rolled back" {
    before=$(instances etcd notes)
    sed -i 's/exec etcd /&--misspelled /' vagga.yaml
    prints 'rolled back' notes _deploy
    within 60 prints '^etcd .* 3 of 3 ready' notes _ps
    [ "$(instances etcd notes | grep -cFx "$before")" -eq 2 ]
}

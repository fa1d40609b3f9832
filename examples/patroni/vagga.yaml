# PostgreSQL with automatic failover: Patroni elects the primary, and stores its decisions in etcd.
# `vagga serve` runs one member of each on this computer, and `vagga deploy --on notes` runs three on your servers.
#
# The scripts are in this file, so that a change to notes.py does not restart the database.

containers:

  etcd:
    setup:
    - !Debian trixie
    - !Install [etcd-server, etcd-client]
    - !EnsureDir /data

  patroni:
    setup:
    - !Debian trixie
    - !Install [postgresql, patroni, python3-etcd]
    - !EnsureDir /data
    environ:
      PATH: /usr/lib/postgresql/17/bin:/usr/bin:/bin
      LANG: C.UTF-8
      PGPASSWORD: development

  web:
    setup:
    - !Debian trixie
    - !Install [python3-psycopg, gunicorn]
    environ:
      <<: &client { DATABASE_URL: postgresql://postgres@127.0.0.1/postgres }
      PGPASSWORD: development
      PYTHONDONTWRITEBYTECODE: "1"

commands:

  serve: !Supervise
    description: Start the notes service on http://127.0.0.1:8000
    kill-unresponsive-after: 60
    children:
      etcd: !Command
        container: etcd
        work-dir: /
        volumes: { /data: !Persistent etcd }
        environ: { LISTEN_ADDRESS: 127.0.0.1, MEMBERS: 127.0.0.1 }
        ready: { http: ":2379/health" }
        run: |
          set -e
          name=${INSTANCE_NAME:-$LISTEN_ADDRESS} state=new
          export ETCDCTL_ENDPOINTS="$(echo "$MEMBERS" | sed -E 's|[^,]+|&:2379|g')"
          if [ ! -d /data/etcd/member/wal ] && members=$(etcdctl --command-timeout 2s member list 2>/dev/null); then
              # A member that has lost its log must not vote under its old ID, so it joins as a new member.
              old=$(echo "$members" | grep "//$name:2379" | cut -d, -f1) state=existing
              [ -z "$old" ] || etcdctl member remove "$old"
              etcdctl member list | grep -q "//$name:2380" || etcdctl member add "$name" --peer-urls "http://$name:2380"
          fi
          exec etcd --name "$name" --data-dir /data/etcd --log-level error --auto-compaction-retention 1h \
              --listen-client-urls "http://$LISTEN_ADDRESS:2379" --advertise-client-urls "http://$name:2379" \
              --listen-peer-urls "http://$LISTEN_ADDRESS:2380" --initial-advertise-peer-urls "http://$name:2380" \
              --initial-cluster "$(echo "$MEMBERS" | sed -E 's|[^,]+|&=http://&:2380|g')" --initial-cluster-state $state
      db: !Command
        <<: &database
          container: patroni
          user-id: 1              # PostgreSQL refuses to run as root
          external-user-id: 0     # on this computer, its files belong to you
          work-dir: /
          volumes: { /data: !Persistent postgres }
        after: [etcd]
        environ: { LISTEN_ADDRESS: 127.0.0.1, MEMBERS: 127.0.0.1, SYNCHRONOUS: "false" }
        # A new replica copies the whole database before it is ready.
        ready: { http: ":8008/readiness", interval: 1s, timeout: 600 }
        run: |
          name=${INSTANCE_NAME:-$LISTEN_ADDRESS}
          export PATRONI_SUPERUSER_PASSWORD="$PGPASSWORD" PATRONI_REPLICATION_PASSWORD="$PGPASSWORD"
          export PATRONI_RESTAPI_USERNAME=patroni PATRONI_RESTAPI_PASSWORD="$PGPASSWORD"
          cat > /tmp/patroni.yaml <<EOF
          scope: notes
          name: $name
          etcd3: { hosts: [$MEMBERS] }
          restapi: { listen: "$LISTEN_ADDRESS:8008", connect_address: "$name:8008" }
          bootstrap:
            initdb: [data-checksums]
            dcs:
              ttl: 20
              loop_wait: 2
              retry_timeout: 9
              # A commit waits for a standby, and only that standby can become the next primary.
              synchronous_mode: $SYNCHRONOUS
              synchronous_mode_strict: $SYNCHRONOUS
              postgresql: { use_pg_rewind: true }
          postgresql:
            listen: $LISTEN_ADDRESS:5432
            connect_address: $name:5432
            data_dir: /data/postgres
            pgpass: /tmp/pgpass
            basebackup: { checkpoint: fast }
            authentication: { superuser: { username: postgres }, replication: { username: replicator } }
            pg_hba: [host all all all scram-sha-256, host replication replicator all scram-sha-256]
            parameters: { unix_socket_directories: /tmp, wal_sender_timeout: 10s, wal_receiver_timeout: 10s }
          EOF
          exec patroni /tmp/patroni.yaml
      migrate: !Command
        container: web
        job: true
        after: [db]
        run: [python3, notes.py]
      web: !Command
        container: web
        after: [migrate]
        environ: { LISTEN_ADDRESS: 127.0.0.1 }
        ready: { http: ":8000/health" }
        run: exec gunicorn --bind "$LISTEN_ADDRESS:8000" --threads 4 notes

  psql: !Command
    description: Open a psql prompt on the primary, or run the SQL on standard input
    container: patroni
    environ: *client
    accepts-arguments: true
    run: exec psql --quiet --set ON_ERROR_STOP=1 "$DATABASE_URL" "$@"

  # The underscore keeps this command out of production.
  _dump-volume: !Command
    <<: *database
    description: Write the database of a restored backup to standard output, without Patroni and etcd
    run: |
      set -e
      export PGDATA=/data/postgres
      rm -f $PGDATA/standby.signal
      echo 'local all all trust' > /tmp/hba.conf
      pg_ctl start --timeout 3600 -o "-h '' -c hba_file=/tmp/hba.conf" >&2
      trap 'pg_ctl stop >&2' EXIT
      pg_dump --clean --if-exists -h /tmp -U postgres

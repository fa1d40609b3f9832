# The services of a shop wait for one another, fail, and are started again.
containers:
  busybox: { setup: [ !Tar { url: ./busybox.tar } ] }

commands:

  shop: !Supervise
    description: Test the shop once its database, cache and web server answer
    children:
      a-tests: !Command { container: busybox, after: [database, cache, web], run: "cat /work/order; exit 0" }
      database: !Command
        container: busybox
        ready: { tcp: 18475 }
        run: "sleep 0.3; echo database >> /work/order; while true; do nc -l -p 18475 < /dev/null > /dev/null; done"
      cache: !Command
        container: busybox
        after: [database]
        ready: { file: /tmp/up }
        run: "sleep 0.3; echo cache >> /work/order; touch /tmp/up; sleep 4242"
      web: !Command
        container: busybox
        after: [cache]
        ready: { command: [test, -e, /tmp/answers], timeout: 20s }
        run: "sleep 0.3; echo web >> /work/order; touch /tmp/answers; sleep 4242"

  ci: !Supervise
    description: Test with a migrated database; both are done once
    children:
      database: !Command { container: busybox, ready: { file: /tmp/up }, run: "touch /tmp/up; exec sleep 4242" }
      migrate: !Command
        container: busybox
        after: [database]
        job: true
        restart: on-failure
        run: "echo try >> /work/tries; [ $(wc -l < /work/tries) -ge 2 ] || exit 1; sleep 0.5; echo migrated >> /work/order"
      tests: !Command { container: busybox, after: [migrate], run: "sleep 0.5; echo tested >> /work/order; exit 4" }

  _migrated: !Supervise
    children:
      database: !Command { container: busybox, ready: { file: /tmp/up }, run: "touch /tmp/up; exec sleep 4242" }
      migrate: !Command { container: busybox, after: [database], job: true, run: "sleep 0.5; echo migrated >> /work/order" }
  test-migrated: !Command { container: busybox, prerequisites: [_migrated], run: "echo tested >> /work/order" }

  forgotten: !Supervise
    description: Nobody has said that the migration ends, and that there is more to do then
    children:
      migrate: !Command { container: busybox, run: "sleep 0.5" }
      tests: !Command { container: busybox, after: [migrate], run: "sleep 4242" }
  too-early: !Supervise
    description: A program that ends before the database is ready, so that the tests have not begun
    children:
      database: !Command { container: busybox, ready: { file: /nowhere }, run: "exec sleep 4242" }
      tests: !Command { container: busybox, after: [database], run: "true" }
      quick: !Command { container: busybox, run: "sleep 0.2" }

  on-port: !Supervise
    description: Migrate a database that listens on a port, unless another program has it
    children:
      database: !Command { container: busybox, ready: { tcp: 18479 }, run: "until [ -e /work/stop ]; do sleep 0.05; done; exit 7" }
      migrate: !Command { container: busybox, after: [database], run: "touch /work/migrated" }

  on-socket: !Supervise
    description: Migrate a database that listens on a socket in the project
    children:
      database: !Command { container: busybox, ready: { file: /work/socket, timeout: 1s }, run: "sleep 4242" }
      migrate: !Command { container: busybox, after: [database], run: "touch /work/migrated" }

  isolated: !Supervise
    description: Server and client in a network of their own
    isolate-network: true
    children:
      server: !Command
        container: busybox
        ready: { tcp: "127.0.0.1:18475" }
        run: "echo answer > /tmp/x; sleep 0.3; while true; do nc -l -p 18475 < /tmp/x; done"
      client: !Command
        container: busybox
        after: [server]
        run: |
          for i in 1 2 3 4 5; do
              nc -w 1 127.0.0.1 18475 < /dev/null | grep -q answer && ip link | grep -c '^[0-9]' && exit 0
              sleep 0.1
          done
          exit 9

  as-user: !Supervise
    description: A database that runs as user 1, and so does what asks whether it is ready
    children:
      database: !Command
        container: busybox
        user-id: 1
        external-user-id: 0
        ready: { command: "test $(id -u) = 1 -a -e /tmp/up", timeout: 10s }
        run: "touch /tmp/up; exec sleep 4242"
      client: !Command { container: busybox, after: [database], run: "exit 5" }

  first-processes: !Supervise
    description: Services that are, or leave behind, the first process of their container
    children:
      exec: !Command { container: busybox, pid1mode: exec, ready: { file: /tmp/x }, run: "touch /tmp/x; exec sleep 4242" }
      all: !Command { container: busybox, pid1mode: wait-all-children, ready: { command: "test -e /tmp/x" }, run: "touch /tmp/x; exec sleep 4242" }
      client: !Command { container: busybox, after: [exec, all], run: "exit 5" }

  ends-early: !Supervise
    description: A service that ends before it is ready
    mode: wait-all-successful
    children:
      all: !Command { container: busybox, pid1mode: wait-all-children, ready: { file: /nowhere }, run: "true" }

  worker: !Supervise
    description: A worker that fails three times and is started again
    children:
      worker: !Command { container: busybox, restart: on-failure, run: "echo try >> /work/tries; [ $(wc -l < /work/tries) -ge 4 ]" }

  queue: !Supervise
    description: A worker that is started for each job
    mode: wait-all-successful
    children:
      worker: !Command { container: busybox, restart: always, run: "echo again >> /work/jobs" }
      boss: !Command { container: busybox, run: "while [ $(wc -l < /work/jobs) -lt 3 ]; do sleep 0.1; done; exit 3" }

  keeps-socket: !Supervise
    description: A server whose socket and files outlive it
    children:
      server: !Command
        container: busybox
        restart: on-failure
        write-mode: transient-hard-link-copy
        pass-tcp-socket: "127.0.0.1:18477"
        run: "ls -l /proc/self/fd/3 | grep -q socket || exit 0; [ -e /kept ] && { echo kept; exit 0; }; touch /kept; exit 1"

  patient: !Supervise
    description: How often a service is asked whether it is ready
    children:
      slow: !Command
        container: busybox
        ready: { command: "cat /proc/uptime >> /work/tries; [ $(wc -l < /work/tries) -ge 9 ]" }
        run: [sleep, "4242"]
      client: !Command { container: busybox, after: [slow], run: [sleep, "1"] }

  # Services behind a command: they start before it and end after it.

  _broken: !Supervise
    children:
      database: !Command { container: busybox, ready: { file: /nowhere }, run: "exit 9" }
  _late: !Supervise
    children:
      database: !Command { container: busybox, ready: { file: /nowhere, timeout: 300ms }, run: [sleep, "4242"] }
  _slow: !Supervise
    children:
      database: !Command { container: busybox, ready: { file: /nowhere }, run: "touch /work/started; exec sleep 4242" }
  _quick: !Supervise
    children:
      database: !Command { container: busybox, ready: { tcp: 18478 }, run: "nc -l -p 18478; exec sleep 4242" }

  test-broken: !Command { container: busybox, prerequisites: [_broken], run: "touch /work/tested" }
  test-late: !Command { container: busybox, prerequisites: [_late], run: "touch /work/tested" }
  test-slow: !Command { container: busybox, prerequisites: [_slow], run: "true" }
  test-quick: !Command { container: busybox, prerequisites: [_quick], run: "touch /work/started; exec sleep 4242" }

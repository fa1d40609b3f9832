# What commands publish for cantal, as an agent of the host sees it.
# bats file_tags=root
load project
load ../cantal/cantal.bash

setup() { setup_cantal; }
teardown() {
    [ -z "${pid:-}" ] || { kill "$pid" && wait "$pid"; } || true
    end_cantal
    clean_project
}

# Python and its libraries are those of the host.
borrow_python() {
    cp "$VAGGA_DOCS/../clients/python/cantal.py" .
    export HOME=$BATS_TEST_TMPDIR/home
    mkdir "$HOME"
    echo 'external-volumes: { usr: /usr }' > "$HOME/.vagga.yaml"
}

published() { [ "$(cantal query requests group=web --agent "$(at 1)" | awk '{ print $1 }' | sort | xargs)" = "$*" ]; }

@test "programs of several containers publish numbers without any configuration" {
    [ -x /usr/bin/python3 ] || skip 'no /usr/bin/python3'
    agent 1 --interval 200
    write_project <<'YAML'
containers:
  py:
    setup:
    - !Tar { url: ./busybox.tar }
    - !EnsureDir /usr
    - !Sh "ln -sfn usr/lib /lib; ln -sfn usr/lib64 /lib64"
    volumes: { /usr: !BindRO /volumes/usr }
commands:
  run: !Supervise
    children:
      a: !Command &web { container: py, run: [/usr/bin/python3, web.py, "5"] }
      b: !Command { <<: *web, run: [/usr/bin/python3, web.py, "7"], user-id: 1 }
      mine: !Command { <<: *web, run: [/usr/bin/python3, web.py, "9"], environ: { CANTAL_PATH: /tmp/mine } }
YAML
    borrow_python
    cat > web.py <<'PY'
import os, sys, time
import cantal
metrics = cantal.Metrics()
requests = metrics.counter("web", "requests")
metrics.start()
requests.add(int(sys.argv[1]))
print(metrics.path, flush=True)
time.sleep(1000)
PY
    vagga run > out 2> err &
    pid=$!
    eventually published 5 7 9 || { cat out err; false; }
    eventually awk 'END { exit NR < 3 }' out
    [ "$(sort out)" = $'/dev/shm/cantal\n/dev/shm/cantal\n/tmp/mine' ]
}

@test "no path where containers may share the memory, or where the user says so" {
    commands <<'YAML'
plain: !Command &env { container: bb, run: 'echo "[$CANTAL_PATH]"' }
larger: !Command { <<: *env, volumes: { /dev/shm: !Tmpfs { size: 1Mi } } }
shared: !Command { <<: *env, volumes: { /dev/shm: !BindRW /work } }
none: !Command { <<: *env, environ: { CANTAL_PATH: "" } }
YAML
    [ "$(vagga plain)$(vagga larger)" = '[/dev/shm/cantal][/dev/shm/cantal]' ]
    [ "$(vagga shared)$(vagga none)" = '[][]' ]
}

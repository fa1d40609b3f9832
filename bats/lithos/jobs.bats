# Jobs (`kind: Job`) and the keys `revision` and `restart-on-success` of the processes file.
# bats file_tags=root,young,quick
load lithos.bash
load world.bash

setup() {
    setup_lithos
    DATA=$L/host/data
    mkdir -m 777 "$DATA"
    service_paths | sandbox
    # Counts its runs, waits for the file `code`, and exits with the code in it.
    script job 'volumes: {/data: !Persistent /data}' <<'SH'
trap 'exit 0' TERM
echo run >> /data/runs
echo migrating
until [ -s /data/code ]; do sleep 0.05; done
exit "$(cat /data/code)"
SH
    sleeper web
}

job_entry() { echo "job: {image: img.v1, config: /config/job.yaml, kind: Job, revision: $1}"; }
switch() { cat > "$L/new.yaml"; lithos_switch --master "$L/master.yaml" --wait --timeout 20 app "$L/new.yaml"; }
has_runs() { [ "$(wc -l < "$DATA/runs")" -eq "$1" ]; }
shows() { lithos_ps | sed -n "/^$TREE tree/,/^[0-9]/p" | grep -q "app/job.0 .*<job $1>"; }
kill_tree() { kill -KILL "$TREE"; wait "$TREE" || true; }

@test "a job runs once per revision, and its result survives a reload and a reboot" {
    echo 3 > "$DATA/code"
    job_entry one | processes
    start_tree
    eventually shows 'failed, exit code 3, revision one'
    contains "$(lithos_ps --json)" '"missing":[],"jobs":{"app/job":{"state":"failed","revision":"one","exit_code":3}}'
    grep -qx migrating "$L/log/stderr/app.log"
    job_entry one | switch
    stop_tree
    rm -r "$L/run"
    start_tree
    job_entry one | switch
    shows 'failed, exit code 3, revision one'
    [ -z "$(lithos_tree -C "$L/master.yaml" --dry-run)" ]
    has_runs 1
    echo 0 > "$DATA/code"
    job_entry two | switch
    eventually shows 'done, revision two'
    has_runs 2
    switch < /dev/null
    [ "$(cat "$L/processes/.jobs.json")" = '{}' ]
}

@test "a finished one-shot daemon stays finished after a reboot, and a stopped one runs again" {
    one_shot() { echo "job: {image: img.v1, config: /config/job.yaml, restart-on-success: false, revision: $1}"; }
    reboot_host() { stop_tree && rm -r "$L/run" && start_tree; }
    one_shot one | processes
    start_tree
    eventually has_runs 1
    stop_tree
    echo 0 > "$DATA/code"
    start_tree
    eventually grep -q app/job.0 "$L/processes/.finished.json"
    has_runs 2
    reboot_host
    one_shot one | switch
    has_runs 2
    one_shot two | switch
    eventually has_runs 3
}

@test "max-restarts leaves a failing daemon stopped, also after a reload" {
    script job 'max-restarts: 2' 'restart-timeout: 0.1' <<<'echo attempt; exit 1'
    has_attempts() { [ "$(grep -cx attempt "$L/log/stderr/app.log")" -eq "$1" ]; }
    has_failed() { grep -aq 'failed, exit code 1, 2 restarts' "$L/run/metrics.values"; }
    echo 'job: {image: img.v1, config: /config/job.yaml}' | processes
    start_tree
    eventually has_failed
    has_attempts 3
    reload
    sleep 1.5
    has_attempts 3
    echo 'job: {image: img.v1, config: /config/job.yaml, revision: two}' | processes
    reload
    eventually has_attempts 6
}

@test "tty gives a one-shot daemon a controlling terminal, whose whole output is logged" {
    script job 'tty: true' 'capabilities: []' <<<'grep -q "CapBnd:.0*$" /proc/self/status && test -t 0 && echo "terminal $TERM" >/dev/tty; seq 30000'
    echo 'job: {image: img.v1, config: /config/job.yaml, restart-on-success: false}' | processes
    start_tree
    eventually grep -q app/job.0 "$L/processes/.finished.json"
    [ "$(grep -cxE 'terminal xterm|[0-9]+' "$L/log/stderr/app.log")" -eq 30001 ]
}

@test "a reload restores a deleted .jobs.json and repeats no job" {
    job_entry one | processes
    start_tree
    eventually has_runs 1
    rm "$L/processes/.jobs.json"
    job_entry one | switch
    echo 0 > "$DATA/code"
    eventually shows 'done, revision one'
    rm "$L/processes/.jobs.json"
    reload
    eventually grep -q '"state":"done"' "$L/processes/.jobs.json"
    shows 'done, revision one'
    has_runs 1
}

@test "a changed job waits for the run in progress, and switch waits for neither" {
    job_entry one | processes
    start_tree
    eventually has_runs 1
    first=$(knot_of app/job.0)
    job_entry two | switch
    shows 'running, revision one'
    [ "$(knots)" = "$first" ]
    echo 0 > "$DATA/code"
    eventually shows 'done, revision two'
    has_runs 2
}

@test "a job outlives a killed supervisor, and the next supervisor records its result" {
    job_entry one | processes
    start_tree
    eventually has_runs 1
    eventually running 1
    kill_tree
    start_tree
    shows 'running, revision one'
    kill_tree
    init=$(knot_of app/job.0)
    echo 4 > "$DATA/code"
    eventually has_exited "$init"
    start_tree
    shows 'failed, exit code 4, revision one'
    has_runs 1
}

@test "a job that a shutdown or a power failure interrupts is not repeated" {
    job_entry one | processes
    start_tree
    eventually has_runs 1
    stop_tree
    start_tree
    shows 'interrupted, revision one'
    job_entry two | switch
    eventually has_runs 2
    kill_tree
    knots | xargs kill -KILL
    eventually running 0
    rm -r "$L/run"
    start_tree
    job_entry two | switch
    shows 'interrupted, revision two'
    has_runs 2
}

@test "a job does not start unless its run can be recorded" {
    echo damaged > "$L/processes/.jobs.json"
    job_entry one | processes
    start_tree
    eventually shows 'failed to start, revision one'
    contains "$(cat "$L/log/master.log")" 'cannot read the results of earlier jobs'
    [ ! -e "$DATA/runs" ]
    run ! switch <<< 'job: {image: img.v1, config: /config/job.yaml, kind: Job, instances: 2}'
    contains "$output" 'a job runs in one container'
}

@test "a changed revision replaces a daemon" {
    web() { echo "web: {image: img.v1, config: /config/web.yaml, revision: $1}"; }
    web one | processes
    start_tree
    first=$(knot_of app/web.0)
    web one | switch
    [ "$(knot_of app/web.0)" = "$first" ]
    web two | switch
    [ "$(knot_of app/web.0)" != "$first" ]
}

# What programs publish with the clients that come with cantal.
# bats file_tags=ranges
load cantal.bash

setup() {
    setup_cantal
    CLIENTS=$VAGGA_DOCS/../clients
}
teardown() { end_cantal; }

@test "a program in Python" {
    export CANTAL_PATH=$PWD/metrics PYTHONPATH=$CLIENTS/python PYTHONDONTWRITEBYTECODE=1
    python3 - <<'PY'
import cantal, os, subprocess
metrics = cantal.Metrics()
requests = metrics.counter("web", "requests", unit="1")
queue = metrics.level("web", "queue")
load = metrics.float("web", "load")
worker = metrics.state("web.worker")
latency = metrics.histogram("web", "latency", [1, 0.1])
metrics.start()
assert "CANTAL_PATH" not in os.environ
requests.add()
requests.add(4)
queue.set(-2)
load.set(0.75)
worker.enter("sql")
[latency.add(value) for value in (0.0625, 0.5, 0.25, 7)]
if os.fork() == 0:
    raise SystemExit
os.wait()
text = subprocess.check_output(["cantal", "metrics.values"], text=True).splitlines()
assert text[:3] == [
    'metrics.values: {"group": "web", "metric": "requests", "unit": "1"} Counter(5)',
    'metrics.values: {"group": "web", "metric": "queue"} Integer(-2)',
    'metrics.values: {"group": "web", "metric": "load"} Float(0.75)'], text
assert text[3].endswith(', "sql"))'), text
assert [line.split("} ")[1] for line in text[4:]] == ["Counter(1)", "Counter(2)", "Counter(1)", "Float(7.8125)"], text
PY
    [ -z "$(ls)" ]
}

@test "workers of one server publish beside one another" {
    export CANTAL_PATH=$PWD/metrics PYTHONPATH=$CLIENTS/python PYTHONDONTWRITEBYTECODE=1
    cat > app.py <<'PY'
import cantal
metrics = cantal.Metrics()
served = metrics.counter("web", "served")
metrics.start()
PY
    # Two load the application themselves, one is forked with it, and one ends without a word: its files are cleared away.
    python3 - <<'PY'
import os, subprocess, sys, time
sys.path.insert(0, ".")
def worker(number, ready, done):
    import app
    app.served.add(number)
    if number == 3 and os.fork() == 0:
        app.served.add(10)
    ready.write("x"), ready.flush(), done.read(1)
    os._exit(0) if number == 1 else sys.exit()
ready, end = map(os.fdopen, os.pipe(), "rw")
done, finish = map(os.fdopen, os.pipe(), "rw")
for number in (1, 2, 3):
    if os.fork() == 0:
        ready.close(), finish.close()
        worker(number, end, done)
ready.read(4)
files = [name for name in os.listdir(".") if name.endswith(".values")]
text = subprocess.check_output(["cantal", *files], text=True)
counts = sorted(int(line.split("Counter(")[1][:-1]) for line in text.splitlines())
assert counts == [1, 2, 3, 10], text
finish.close(), end.close()
while ready.read(1): pass
PY
    python3 -c 'import app'
    rm -rf app.py __pycache__
    [ -z "$(ls)" ]
}

@test "numbers in Python are right with threads, in modules that are loaded twice, and when they come late" {
    export CANTAL_PATH=$PWD/metrics PYTHONPATH=$CLIENTS/python PYTHONDONTWRITEBYTECODE=1
    python3 - <<'PY'
import cantal, os, subprocess, sys, threading
def load():
    metrics = cantal.Metrics()
    requests = metrics.counter("web", "requests")
    metrics.start()
    requests.add()
    return metrics, requests
load()
metrics, requests = load()
for _ in range(2):
    metrics.counter("web", "answers", status=404, path="/\udcff").add()
latency = metrics.histogram("web", "latency", [1, 1, float("inf")])
latency.add(float("nan")), latency.add(2)
try:
    requests.add(0.5)
except TypeError:
    pass
sys.setswitchinterval(1e-5)
threads = [threading.Thread(target=lambda: [requests.add() for _ in range(20000)]) for _ in range(4)]
[thread.start() for thread in threads]
# A reader never finds a count on its way through 0.
watch = "import os; file = os.open('metrics.values', 0); assert all(any(os.pread(file, 8, 0)) for _ in range(100000))"
reader, more = subprocess.Popen([sys.executable, "-c", watch]), 0
while reader.poll() is None:
    more += len([requests.add() for _ in range(1000)])
[thread.join() for thread in threads]
assert reader.returncode == 0
text = subprocess.check_output(["cantal", "metrics.values"], text=True).splitlines()
assert [line.split("} ")[1] for line in text] == ["Counter(%d)" % (80002 + more), "Counter(2)", "Counter(0)", "Counter(1)", "Float(2.0)"], text
assert '"status": "404"' in text[1], text
PY
    [ -z "$(ls)" ]
}

@test "a worker in Python goes on when the garbage collector counts, and when it cannot publish" {
    export CANTAL_PATH=$PWD/folder/metrics PYTHONPATH=$CLIENTS/python PYTHONDONTWRITEBYTECODE=1
    mkdir folder
    run -0 python3 - <<'PY'
import cantal, gc, os, shutil, signal
metrics = cantal.Metrics()
count = metrics.counter("python", "collections")
metrics.start()
def worker(threshold):
    if os.fork() == 0:
        signal.alarm(20), gc.collect(), gc.callbacks.append(lambda *_: count.add()), gc.set_threshold(threshold)
        count.add()
        os._exit(0)
    assert os.wait()[1] == 0
[worker(threshold) for threshold in range(4, 24, 2)]
shutil.rmtree("folder")
worker(700)
PY
    [[ $output == 'cantal: numbers of process '*' are not published: '* ]]
}

@test "a program in C" {
    command -v cc >/dev/null || skip 'there is no C compiler'
    cat > program.c <<'C'
#include "cantal.h"

enum { REQUESTS, QUEUE, LOAD, METRICS };
static const struct cantal_metric table[METRICS] = {
    [REQUESTS] = { CANTAL_COUNTER, "web", "requests" },
    [QUEUE]    = { CANTAL_LEVEL,   "web", "a \"queue\"" },
    [LOAD]     = { CANTAL_FLOAT,   "web", "load" },
};

int main(void)
{
    cantal_value *metrics = cantal_open(table, METRICS);
    metrics[REQUESTS].count++;
    metrics[QUEUE].level = -2;
    metrics[LOAD].number = 0.75;
    return system("[ -z \"$CANTAL_PATH\" ] || cantal metrics.values");
}
C
    cc -std=gnu11 -Wall -Wextra -Werror -I "$CLIENTS/c" -o program program.c
    diff <(CANTAL_PATH=$PWD/metrics ./program) - <<'T'
metrics.values: {"group": "web", "metric": "requests"} Counter(1)
metrics.values: {"group": "web", "metric": "a \"queue\""} Integer(-2)
metrics.values: {"group": "web", "metric": "load"} Float(0.75)
T
    env -u CANTAL_PATH ./program
    [ "$(ls)" = $'program\nprogram.c' ]
}

@test "a program in C with a histogram" {
    command -v cc >/dev/null || skip 'there is no C compiler'
    cat > program.c <<'C'
#include "cantal.h"

static const struct cantal_metric table[] = { { CANTAL_COUNTER, "web", "requests" } };
static const double seconds[] = { 0.1, 1 }, bytes[] = { 1e6 };
static struct cantal_histogram spread[] = {
    { "web", "latency", seconds, 2, NULL },
    { "web", "size", bytes, 1, NULL },
};

int main(void)
{
    cantal_value *metrics = cantal_open_with(table, 1, spread, 2);
    metrics[0].count = 4;
    const double values[] = { 0.0625, 0.5, 1, 7 };
    for (int i = 0; i < 4; i++)
        cantal_observe(&spread[0], values[i]);
    cantal_observe(&spread[1], 2e6);
    cantal_observe(&spread[1], NAN);
    return system("[ -z \"$CANTAL_PATH\" ] || cantal metrics.values");
}
C
    cc -std=gnu11 -Wall -Wextra -Werror -I "$CLIENTS/c" -o program program.c
    diff <(CANTAL_PATH=$PWD/metrics ./program) - <<'T'
metrics.values: {"group": "web", "metric": "requests"} Counter(4)
metrics.values: {"group":"web","le":"0.1","metric":"latency"} Counter(1)
metrics.values: {"group":"web","le":"1","metric":"latency"} Counter(2)
metrics.values: {"group":"web","le":"+Inf","metric":"latency"} Counter(1)
metrics.values: {"group":"web","le":"sum","metric":"latency"} Float(8.5625)
metrics.values: {"group":"web","le":"1000000","metric":"size"} Counter(0)
metrics.values: {"group":"web","le":"+Inf","metric":"size"} Counter(1)
metrics.values: {"group":"web","le":"sum","metric":"size"} Float(2000000.0)
T
    env -u CANTAL_PATH ./program
}

@test "workers in C that begin at the same moment all publish" {
    command -v cc >/dev/null || skip 'there is no C compiler'
    cat > program.c <<'C'
#include "cantal.h"
#include <sys/wait.h>
static const struct cantal_metric table[] = { { CANTAL_COUNTER, "web", "requests" } };
int main(void)
{
    int ready[2], done[2];
    char byte = 0;
    if (pipe(ready) || pipe(done))
        return 1;
    for (int i = 0; i < 30; i++) {
        if (fork())
            continue;
        close(done[1]);
        cantal_open(table, 1)[0].count++;
        return write(ready[1], &byte, 1) != 1 || read(done[0], &byte, 1) != 0;
    }
    for (int i = 0; i < 30 && read(ready[0], &byte, 1) == 1; i++) {}
    int failed = system("cantal *.values | grep -c 'Counter(1)'");
    close(done[1]);
    while (wait(NULL) > 0) {}
    return failed;
}
C
    cc -std=gnu11 -Wall -Wextra -Werror -I "$CLIENTS/c" -o program program.c
    for _ in {1..10}; do [ "$(CANTAL_PATH=$PWD/metrics ./program)" = 30 ]; done
    [ "$(ls)" = $'program\nprogram.c' ]
}

start_server() {
    NET=$NET CANTAL_PATH=$PWD/metrics PYTHONPATH=$CLIENTS/python PYTHONDONTWRITEBYTECODE=1 "$@" >> server.log 2>&1 3>&- &
    AGENTS+=($!)
}

# The agent has for each process as many as there are lines with its number in the files `first` and `others`.
counted() {
    is_right() {
        diff <(cantal query requests "test=$NET" --agent "$(at 1)" | awk '$1 > 0 {print $1}' | sort) \
            <(sort first others | uniq -c | awk '{print $1}' | sort)
    }
    eventually is_right
}

# served SERVER…: its workers count 200 requests, each in files of its own.
served() {
    command -v "$1" > /dev/null || skip "no $1 here"
    cat > app.py <<'PY'
import cantal, os
metrics = cantal.Metrics()
requests = metrics.counter("web", "requests", test=os.environ["NET"])
metrics.start()
def application(environment, start):
    requests.add()
    start("200 OK", [])
    return [b"%d\n" % os.getpid()]
PY
    start_server "$@"
    agent 1 --interval 200
    within 30 curl -fs "http://$NET.1:8000/" -o first
    curl -fsS --no-progress-meter --parallel --parallel-immediate --parallel-max 8 "http://$NET.1:8000/[1-199]" > others
    counted
}

@test "workers of gunicorn count for themselves" {
    served gunicorn --bind "$NET.1:8000" --workers 3 app
}

@test "workers of gunicorn that are forked with the application count for themselves" {
    served gunicorn --bind "$NET.1:8000" --workers 3 --preload app
}

@test "after a reload of gunicorn the new workers count, and the old ones no longer" {
    served gunicorn --bind "$NET.1:8000" --workers 3 app
    # An old worker that has served no request yet could otherwise serve one after the reload.
    old=$(cat first others; pgrep -P "${AGENTS[0]}")
    kill -HUP "${AGENTS[0]}"
    replaced() { for pid in $(sort -u <<< "$old"); do [ ! -e "/proc/$pid" ] || return; done; }
    within 30 replaced
    : > first
    curl -fsS --no-progress-meter "http://$NET.1:8000/[1-50]" > others
    counted
}

@test "a new instance of gunicorn counts beside the old one" {
    served gunicorn --bind "$NET.1:8000" --workers 2 app
    start_server gunicorn --bind "$NET.2:8000" --workers 2 app
    within 30 curl -fs "http://$NET.2:8000/" -o second
    cat second >> others
    curl -fsS --no-progress-meter "http://$NET."{1,2}":8000/[1-20]" >> others
    counted
}

@test "workers of Celery count for themselves" {
    command -v celery > /dev/null || skip "no celery here"
    mkdir queue
    cat > app.py <<'PY'
import cantal, celery, os
metrics = cantal.Metrics()
requests = metrics.counter("web", "requests", test=os.environ["NET"])
metrics.start()
app = celery.Celery(broker="filesystem://")
app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue", "polling_interval": 0.05}
@app.task
def work():
    requests.add()
    with open("others", "a") as file:
        print(os.getpid(), file=file)
PY
    NET=$NET CANTAL_PATH=$PWD/sender PYTHONPATH=$CLIENTS/python /usr/bin/python3 -B -c 'import app; [app.work.delay() for _ in range(30)]'
    start_server /usr/bin/python3 -m celery -A app worker --without-mingle --without-gossip --prefetch-multiplier=10 --concurrency=3
    touch first others
    done_all() { [ "$(wc -l < others)" = 30 ]; }
    within 60 done_all
    agent 1 --interval 200
    counted
}

@test "a program that writes a title with a = over its environment is found" {
    /usr/bin/python3 -c 'import setproctitle' || skip "no setproctitle here"
    cat > app.py <<'PY'
import os, setproctitle, time
setproctitle.setproctitle("a worker of the shop, with a long title: --queue=mail")
import cantal
metrics = cantal.Metrics()
requests = metrics.counter("web", "requests", test=os.environ["NET"])
metrics.start()
requests.add()
print(os.getpid(), file=open("others", "w"), flush=True)
time.sleep(100)
PY
    start_server /usr/bin/python3 app.py
    touch first
    within 30 test -s others
    run ! grep -q CANTAL_PATH "/proc/${AGENTS[0]}/environ"
    agent 1 --interval 200
    counted
}

@test "workers of uWSGI count for themselves" {
    served uwsgi_python3 --http-socket "$NET.1:8000" --master --die-on-term --processes 3 --wsgi-file app.py
}

@test "the shop example has the current Python client" {
    cmp "$CLIENTS/python/cantal.py" "$CLIENTS/../examples/shop/shop/cantal.py"
}

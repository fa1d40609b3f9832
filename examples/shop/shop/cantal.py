"""Publishes numbers of this program, which cantal-agent reads: a change is one write into memory.

    import cantal
    metrics = cantal.Metrics()
    requests = metrics.counter("web", "requests")
    queue = metrics.level("web", "queue")
    load = metrics.float("web", "load")
    worker = metrics.state("web.worker")
    latency = metrics.histogram("web", "latency", [0.01, 0.1, 1])
    metrics.start()

    requests.add()
    queue.set(-2)
    worker.enter("sql")
    worker.leave()
    latency.add(0.025)

The files are where CANTAL_PATH says; lithos and vagga set it. Without it they are made all the same, and only `cantal show PID`
finds them. They are removed at the end of the program. Needs Python 3.6 and nothing else.

Several processes may have one CANTAL_PATH, as the workers of a server do: each but the first publishes at CANTAL_PATH.PID. A process
that was forked after `start` begins with numbers of its own, at 0, when it changes the first of them.

All threads may change a number. Who asks for one that is there already gets that one, and new ones may come after `start`:

    metrics.counter("web", "answers", status=404).add()
"""

import atexit
import bisect
import fcntl
import glob
import json
import math
import mmap
import os
import struct
import sys
import threading
import time

# The agent reads no more numbers of a program.
MOST = 10000


class Field:
    """Bytes in the file of the values. They are written through views: struct.pack_into clears them first, and the agent
    would see a counter at 0 now and then."""

    def __init__(self, kind, size, code):
        self.kind, self.size, self.code, self.files = kind, size, code, None
        self.move(memoryview(bytearray(size)))

    def move(self, memory):
        self.cells = memory.cast(self.code)


class Number(Field):
    """A number: of a counter only `add` makes sense."""

    def get(self):
        with self.files.own():
            return self.cells[0]

    def set(self, value):
        with self.files.own():
            self.cells[0] = value

    def add(self, value=1):
        with self.files.own():
            self.cells[0] += value


class State(Field):
    """What the program is doing, and since when."""

    def enter(self, text):
        whole = struct.pack("=Q%ds" % (self.size - 8), int(time.time() * 1000), _encoded(text))
        with self.files.own():
            self.cells[:] = whole

    def leave(self):
        with self.files.own():
            self.cells[:8] = bytes(8)


class Histogram(Field):
    """How many values were up to each of the bounds, and the sum of all."""

    def __init__(self, bounds):
        # There is a count above the last bound anyway.
        self.bounds = sorted({float(bound) for bound in bounds if math.isfinite(bound)})
        size = 8 * (len(self.bounds) + 2)
        super().__init__("histogram %d %s" % (size, ",".join(map(repr, self.bounds))), size, "Q")

    def move(self, memory):
        self.cells, self.sum = memory[:-8].cast("Q"), memory[-8:].cast("d")

    def add(self, value):
        """NaN is left out: it belongs to no bound, and the sum would never be a number again."""
        if not math.isnan(value):
            with self.files.own():
                self.sum[0] += value
                self.cells[bisect.bisect_left(self.bounds, value)] += 1


class Metrics:
    """All that have one path publish together: the agent reads one pair of files of a process."""

    usual, by_path = None, {}

    def __init__(self, path=None):
        if not path:
            default = os.path.join(os.environ.get("XDG_RUNTIME_DIR") or "/tmp", "cantal.%d.%d" % (os.getuid(), os.getpid()))
            # Programs that this one starts must not take its files for theirs.
            path = Metrics.usual = os.path.abspath(os.environ.pop("CANTAL_PATH", None) or Metrics.usual or default)
        path = os.path.abspath(path)
        self.files = Metrics.by_path.setdefault(path, Files(path))

    @property
    def path(self):
        return self.files.path

    def counter(self, group, metric, **more):
        """A count that only grows."""
        return self.files.field(Number("counter 8", 8, "Q"), dict(more, group=group, metric=metric))

    def level(self, group, metric, **more):
        """A whole quantity."""
        return self.files.field(Number("level 8 signed", 8, "q"), dict(more, group=group, metric=metric))

    def float(self, group, metric, **more):
        """A quantity with a fraction."""
        return self.files.field(Number("level 8 float", 8, "d"), dict(more, group=group, metric=metric))

    def state(self, name, size=64):
        """What the program is doing: up to `size` - 8 bytes of text."""
        if size % 8 or size < 8:
            raise ValueError("the size of a state has to be a multiple of 8, and more than 8")
        return self.files.field(State("state %d" % size, size, "B"), {"state": name})

    def histogram(self, group, metric, bounds, **more):
        """How values are spread: up to 100 bounds, of which a value counts at the first that is not less."""
        return self.files.field(Histogram(bounds), dict(more, group=group, metric=metric))

    def start(self):
        """Makes the files. From here on the numbers can be changed."""
        self.files.start()

    def stop(self, pid=None):
        """Removes the files; a child that was forked leaves them to its parent."""
        if pid in (None, os.getpid()):
            self.files.stop()


def _encoded(text):
    """What comes from a request or the name of a file need not be UTF-8."""
    return str(text).encode("utf-8", "backslashreplace")


class Files:
    """The description and the values of this process."""

    def __init__(self, path):
        self.path = self.shared = path
        # `held` has the lock by which others know that the files are in use. `named` is open for as long as they are published.
        self.fields, self.held, self.named, self.pid, self.is_started = {}, None, None, None, False
        # A handler of a signal or of the garbage collector may change a number while its thread is at another one.
        self.lock, self.locks = threading.RLock(), {}
        # uWSGI forks without telling Python.
        self.hears_forks = hasattr(os, "register_at_fork") and "uwsgi" not in sys.modules

    def field(self, field, about):
        about = {name: _encoded(value).decode() for name, value in about.items()}
        line, field.files = "%s: %s\n" % (field.kind, json.dumps(about, sort_keys=True)), self
        with self.own() if self.is_started else self.lock:
            known = self.fields.setdefault(line, field)
            # With one too many the log of the agent says that some are left out.
            if known is field and self.named and len(self.fields) <= MOST + 1:
                self._try(self._describe)
        return known

    def start(self):
        if not self.is_started:
            atexit.register(self.stop)
            if self.hears_forks:
                os.register_at_fork(after_in_child=self._forked)
        with self.own() if self.is_started else self.lock:
            self.is_started, self.pid = True, os.getpid()
            if not self.named:
                self._publish()

    def stop(self):
        if self.pid == os.getpid() and self.named:
            self.named.close()
            self.named = None
            for ending in (".meta", ".values"):
                try:
                    os.unlink(self.path + ending)
                except FileNotFoundError:
                    pass

    def own(self):
        """The lock for a change. After a fork the memory belongs to the parent: both would lose counts if they wrote at once."""
        if self.pid and (self.hears_forks or self.pid == os.getpid()):
            return self.lock
        if not self.is_started:
            raise RuntimeError("call start() of the metrics before a number is changed")
        # By the process: the lock of the parent may have been held at the fork.
        self.lock = self.locks.setdefault(os.getpid(), threading.RLock())
        with self.lock:
            if self.pid != os.getpid():
                self._forked(os.getpid())
                for field in list(self.fields.values()):
                    field.move(memoryview(bytearray(field.size)))
                self._try(self._publish)
        return self.lock

    def _forked(self, pid=None):
        files, self.held, self.named, self.pid = (self.held, self.named), None, None, pid
        for file in filter(None, files):
            file.close()

    def _try(self, action):
        """No request shall fail since it cannot be counted, as in a worker that has fewer rights than its parent."""
        try:
            action()
        except OSError as error:
            print("cantal: numbers of process %d are not published: %s" % (os.getpid(), error), file=sys.stderr)

    def _publish(self):
        own = "%s.%d" % (self.shared, os.getpid())
        for path in glob.glob(glob.escape(self.shared) + ".*.values"):
            self._claim(path[: -len(".values")])
        if not self._claim(self.shared) or not self._create(self.shared):
            self._claim(own)
            self._create(own)
        # By its last name, under which others find the memory of a process.
        self.named = open(self.path + ".values", "r+b", buffering=0)
        self._describe()

    def _describe(self):
        """Gives all fields their places. Those that have one keep it."""
        fields = list(self.fields.items())
        size = sum(field.size for _, field in fields)
        # Written, since a hole on a full disk would end the program later.
        while self.named.seek(0, os.SEEK_END) < size:
            self.named.write(bytes(size - self.named.tell()))
        offset, memory = 0, memoryview(mmap.mmap(self.named.fileno(), 0))
        for _, field in fields:
            field.move(memory[offset : offset + field.size])
            offset += field.size
        with open(self.path + ".tmp", "w") as file:
            file.write("".join(line for line, _ in fields))
        os.rename(self.path + ".tmp", self.path + ".meta")

    def _claim(self, path):
        """Removes what a program that has ended left there. False: one that lives publishes there."""
        try:
            with open(path + ".values", "rb") as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if not os.fstat(file.fileno()).st_nlink:  # Another process has cleared it away, and may have taken the name.
                    return False
                for ending in (".meta", ".values"):
                    os.path.exists(path + ending) and os.unlink(path + ending)
        except FileNotFoundError:
            pass
        except OSError:
            return False
        return True

    def _create(self, path):
        """Makes the file of the values, locked before it has its name. False: another program was quicker."""
        temporary = "%s.%d.tmp" % (self.shared, os.getpid())
        self.path, self.held = path, open(temporary, "w+b")
        try:
            fcntl.flock(self.held, fcntl.LOCK_EX)
            self.held.write(bytes(8))
            self.held.flush()
            os.link(temporary, path + ".values")
        except FileExistsError:
            return False
        finally:
            os.unlink(temporary)
        return True

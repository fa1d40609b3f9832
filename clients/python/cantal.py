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
"""

import atexit
import bisect
import fcntl
import glob
import json
import mmap
import os
import struct
import sys
import threading
import time


class Owned(mmap.mmap):
    """Memory that is false in every process but its own. uWSGI forks without telling Python."""

    def __bool__(self):
        return self.pid == os.getpid()


class Number:
    """A number: of a counter only `add` makes sense."""

    def __init__(self, kind, code):
        self.kind, self.size, self.code, self.memory, self.offset = kind, 8, "=" + code, None, 0

    def get(self):
        return struct.unpack_from(self.code, self.memory or self.renew(), self.offset)[0]

    def set(self, value):
        struct.pack_into(self.code, self.memory or self.renew(), self.offset, value)

    def add(self, value=1):
        self.set(self.get() + value)


class State:
    """What the program is doing, and since when."""

    def __init__(self, size):
        self.kind, self.size, self.memory, self.offset = "state %d" % size, size, None, 0

    def enter(self, text):
        text = text.encode()[: self.size - 8]
        memory = self.memory or self.renew()
        struct.pack_into("=Q%ds" % (self.size - 8), memory, self.offset, int(time.time() * 1000), text)

    def leave(self):
        struct.pack_into("=Q", self.memory or self.renew(), self.offset, 0)


class Histogram:
    """How many values were up to each of the bounds, and the sum of all."""

    def __init__(self, bounds):
        self.bounds, self.size, self.memory, self.offset = sorted(bounds), 8 * (len(bounds) + 2), None, 0
        self.kind = "histogram %d %s" % (self.size, ",".join(repr(float(bound)) for bound in self.bounds))

    def add(self, value):
        self._add("=Q", bisect.bisect_left(self.bounds, value), 1)
        self._add("=d", len(self.bounds) + 1, value)

    def _add(self, code, index, value):
        memory, place = self.memory or self.renew(), self.offset + 8 * index
        struct.pack_into(code, memory, place, struct.unpack_from(code, memory, place)[0] + value)


class Metrics:
    def __init__(self, path=None):
        default = os.path.join(os.environ.get("XDG_RUNTIME_DIR") or "/tmp", "cantal.%d.%d" % (os.getuid(), os.getpid()))
        # Programs that this one starts must not take its files for theirs.
        self.path = self.shared = path or os.environ.pop("CANTAL_PATH", None) or default
        self.fields, self.lines, self.lock, self.renewing = [], [], None, {}

    def counter(self, group, metric, **more):
        """A count that only grows."""
        return self._field(Number("counter 8", "Q"), dict(more, group=group, metric=metric))

    def level(self, group, metric, **more):
        """A whole quantity."""
        return self._field(Number("level 8 signed", "q"), dict(more, group=group, metric=metric))

    def float(self, group, metric, **more):
        """A quantity with a fraction."""
        return self._field(Number("level 8 float", "d"), dict(more, group=group, metric=metric))

    def state(self, name, size=64):
        """What the program is doing: up to `size` - 8 bytes of text."""
        return self._field(State(size), {"state": name})

    def histogram(self, group, metric, bounds, **more):
        """How values are spread: up to 100 bounds, of which a value counts at the first that is not less."""
        return self._field(Histogram(bounds), dict(more, group=group, metric=metric))

    def _field(self, field, about):
        if field.size % 8 or field.size < 8:
            raise ValueError("the size of a state has to be a multiple of 8, and more than 8")
        field.renew = self._renew
        self.fields.append(field)
        self.lines.append("%s: %s\n" % (field.kind, json.dumps(about, sort_keys=True)))
        return field

    def start(self):
        """Makes the files. From here on the numbers can be changed, and no new ones added."""
        self._publish()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._forked)

    def stop(self, pid=None):
        """Removes the files; a child that was forked leaves them to its parent."""
        if pid in (None, os.getpid()):
            for ending in (".meta", ".values"):
                self._remove(ending)

    def _publish(self):
        size = max(sum(field.size for field in self.fields), 8)
        own = "%s.%d" % (self.shared, os.getpid())
        for path in glob.glob(glob.escape(self.shared) + ".*.values"):
            self._claim(path[: -len(".values")])
        if not self._claim(self.shared) or not self._create(self.shared, size):
            self._claim(own)
            self._create(own, size)
        # By its last name, under which others find the memory of a process.
        with open(self.path + ".values", "r+b") as file:
            offset, memory = 0, (Owned if "uwsgi" in sys.modules else mmap.mmap)(file.fileno(), size)
        if isinstance(memory, Owned):
            memory.pid = os.getpid()
        for field in self.fields:
            field.offset, field.memory = offset, memory
            offset += field.size
        with open(self.path + ".tmp", "w") as file:
            file.write("".join(self.lines))
        os.rename(self.path + ".tmp", self.path + ".meta")
        atexit.register(self.stop, os.getpid())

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

    def _create(self, path, size):
        """Makes the file of the values, locked before it has its name. False: another program was quicker."""
        temporary = "%s.%d.tmp" % (self.shared, os.getpid())
        self.path, self.lock = path, open(temporary, "w+b")
        try:
            fcntl.flock(self.lock, fcntl.LOCK_EX)
            self.lock.write(b"\0" * size)
            self.lock.flush()
            os.link(temporary, path + ".values")
        except FileExistsError:
            return False
        finally:
            os.unlink(temporary)
        return True

    def _forked(self):
        """The memory belongs to the parent: both would lose counts if they wrote at once."""
        if self.lock:
            self.lock.close()
        for field in self.fields:
            field.memory = None

    def _renew(self):
        if not self.lock:
            raise RuntimeError("call start() of the metrics before a number is changed")
        # By the process: a lock of the parent may have been held at the fork.
        with self.renewing.setdefault(os.getpid(), threading.Lock()):
            if not self.fields[0].memory:
                self._forked()
                self._publish()
        return self.fields[0].memory

    def _remove(self, ending):
        try:
            os.unlink(self.path + ending)
        except FileNotFoundError:
            pass

"""The simulated servers and the workstation of ../cluster.bash."""

import contextlib
import http.client
import os
import re
import signal
import socket
import ssl
import subprocess
import tempfile
import time
from pathlib import Path

from model import FINISHES, Violation

HERE = Path(__file__).resolve().parent
CLUSTER = Path(os.environ["CLUSTER"])
PROJECT = CLUSTER / "home/shop"
DOMAIN = "shop.example.com"
TIMEOUT_SCALE = int(os.environ.get("TEST_TIMEOUT_SCALE", "1"))
TIMEOUT = 120 * TIMEOUT_SCALE

# The commands of the current operation, for the report of a failure.
history = []


def harness(*words):
    """Calls a function of cluster.bash."""
    subprocess.run(["bash", "-ec", '. "$0"; "$@"', HERE.parent / "cluster.bash", *words], check=True, stdin=subprocess.DEVNULL)


def address(node):
    return re.search(rf"^(\S+) {node}$", (CLUSTER / "hosts").read_text(), re.M)[1]


def attempts(seconds=TIMEOUT):
    """Paces a polling loop, and ends after the timeout."""
    end, pause = time.monotonic() + seconds, 0.1
    while time.monotonic() < end:
        yield
        time.sleep(pause)
        pause = min(pause * 1.5, 3)
    yield


def wait_for(condition, rule, detail):
    if not any(condition() for _ in attempts()):
        raise Violation(rule, detail)


def runs_restic(nodes):
    for node in nodes:
        for path in Path(f"/proc/{(CLUSTER / node / 'first').read_text().strip()}/root/proc").glob("[0-9]*/comm"):
            with contextlib.suppress(OSError):
                if path.read_text() == "restic\n":
                    return True
    return False


class Command:
    """A command on the workstation, which starts at once."""

    def __init__(self, line, stdin=os.devnull):
        self.line, self.log = line, tempfile.TemporaryFile("a+b")
        with open(stdin) as source:
            self.process = subprocess.Popen(
                [CLUSTER / "workstation/run", "env", "--default-signal", "sh", "-c", f"exec {line}"],
                cwd=PROJECT, stdin=source, stdout=self.log, stderr=self.log, start_new_session=True,
            )
        history.append(self)

    @property
    def output(self):
        return os.pread(self.log.fileno(), 2**20, 0).decode(errors="replace")

    @property
    def has_exited(self):
        return self.process.poll() is not None

    def wait(self):
        try:
            return self.process.wait(2 * TIMEOUT)
        except subprocess.TimeoutExpired:
            raise Violation(FINISHES, f"`{self.line}` hangs") from None

    def interrupt_after(self, lines):
        """Presses Ctrl-C once the command has printed this many lines."""
        end = time.monotonic() + TIMEOUT
        while not self.has_exited and self.output.count("\n") < lines and time.monotonic() < end:
            time.sleep(0.02)
        self.send(signal.SIGINT)
        self.wait()

    def send(self, number):
        if not self.has_exited:
            os.killpg(self.process.pid, number)


def succeed(line, stdin=os.devnull, unless=None):
    """Repeats a command until it exits with 0, or fails with an output that matches `unless`."""
    for _ in attempts():
        command = Command(line, stdin)
        if command.wait() == 0 or unless and re.search(unless, command.output):
            return command
        print(f"    repeating `{line}` after exit code {command.wait()}: {' | '.join(command.output.splitlines()[-2:])}")
        if command.wait() in (2, 122):
            break
        time.sleep(2)
    raise Violation(FINISHES, f"`{line}` keeps failing")


def request(node, method, path):
    """Returns the status and the body of an HTTPS request to one node. The status is 0 if there was no response."""
    context = ssl.create_default_context(cafile=CLUSTER / "ca/root.pem")
    try:
        with contextlib.closing(http.client.HTTPConnection(DOMAIN)) as connection:
            connection.sock = context.wrap_socket(socket.create_connection((address(node), 443), 20 * TIMEOUT_SCALE), server_hostname=DOMAIN)
            connection.request(method, path)
            response = connection.getresponse()
            return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)

"""Asks the probes what they see, and connects to the published ports."""

import contextlib
import ctypes
import json
import os
import re
import select
import socket
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from .cases import Document

TIMEOUT_SCALE = int(os.environ.get("TEST_TIMEOUT_SCALE", "1"))
REQUEST_FD = 20
RESPONSE_FD = 21
CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)
HTTP_REQUEST = b"GET / HTTP/1.0\r\n\r\n"
# Each instance leaves a file in these directories after each step. Later listings show which are kept, and which are shared.
DIRECTORIES = "/data /other /anonymous /site /uploads /scratch /memory /tmp /var/cache /var/state /dev/shm".split()
FILES = """/release /built /etc/page /etc/secret /etc/config /inline /page /srv/run.sh /site/index.html /dev/extra
    /run/secrets/from_file /run/secrets/from_variable /run/secrets/renamed""".split()
LIMITS = {"nofile": "open files", "core": "core file size", "stack": "stack size"}
# The defaults of these settings come from the host, so they are compared only if the project sets them.
DECLARED_FILES = {"oom_score_adj": "/proc/self/oom_score_adj", "mac_address": "/sys/class/net/eth0/address"}
DECLARED_FILES |= {"domainname": "/proc/sys/kernel/domainname"}


class Field(NamedTuple):
    service: str
    aspect: str
    subject: str = ""


Observation = dict[Field, str]


def is_readable(descriptor: int, timeout: float) -> bool:
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return bool(poller.poll(1000 * timeout))


class Probe:
    """A connection to one instance. Its methods raise OSError after the instance has exited."""

    def __init__(self, pid: int, service: str) -> None:
        self.service = service
        self.buffer = b""
        with contextlib.ExitStack() as descriptors:
            self.process = os.pidfd_open(pid)
            descriptors.callback(os.close, self.process)
            self.requests = os.open(f"/proc/{pid}/fd/{REQUEST_FD}", os.O_WRONLY | os.O_NONBLOCK)
            descriptors.callback(os.close, self.requests)
            self.responses = os.open(f"/proc/{pid}/fd/{RESPONSE_FD}", os.O_RDONLY | os.O_NONBLOCK)
            descriptors.callback(os.close, self.responses)
            self.started, self.ready = map(float, self.text("times").split())
            self.descriptors = descriptors.pop_all()

    def receive(self) -> bytes | None:
        while True:
            header, newline, body = self.buffer.partition(b"\n")
            if newline and len(body) >= (length := int(header)):
                self.buffer = body[max(length, 0) :]
                return body[:length] if length >= 0 else None
            if not is_readable(self.responses, 30 * TIMEOUT_SCALE) or not (chunk := os.read(self.responses, 65536)):
                raise OSError(f"the probe of {self.service} does not respond")
            self.buffer += chunk

    def send(self, line: str) -> None:
        os.write(self.requests, f"{line}\n".encode())

    def request_all(self, lines: list[str]) -> list[bytes | None]:
        """Sends the requests together, because a round trip costs more than a request."""
        self.send("\n".join(lines))
        responses = [self.receive() for _ in lines]
        if self.has_exited():
            raise OSError(f"the probe of {self.service} has exited")
        return responses

    def request(self, line: str) -> bytes | None:
        return self.request_all([line])[0]

    def text(self, line: str) -> str:
        return (self.request(line) or b"").decode(errors="replace")

    def has_exited(self, timeout: float = 0) -> bool:
        return is_readable(self.process, timeout)

    def stop_signal(self) -> str:
        try:
            return (self.receive() or b"").decode()
        except OSError:
            return "none"


def process_name(pid: str) -> bytes:
    descriptor = os.open(f"/proc/{pid}/comm", os.O_RDONLY)
    try:
        return os.read(descriptor, 32)
    finally:
        os.close(descriptor)


def ready_probes(slot: str) -> dict[int, str]:
    """Returns the services of the slot's listening probes, by PID."""
    found = {}
    name = f"probe {slot}\n".encode()
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            if process_name(pid) == name and (match := re.search("PROBE=.*?/([^\0]+)", Path(f"/proc/{pid}/environ").read_text())):
                found[int(pid)] = match[1]
        except OSError:
            continue
    return found


def observe_process(probe: Probe, service: Document) -> Iterator[tuple[str, str, str]]:
    yield "arguments", "", json.dumps(probe.text("read /proc/self/cmdline").split("\0")[1:-1])
    hostname = probe.text("read /proc/sys/kernel/hostname").strip()
    if "hostname" in service:
        yield "hostname", "", hostname
    for variable in probe.text("read /proc/self/environ").split("\0")[:-1]:
        name, _, value = variable.partition("=")
        yield "variable", name, "the host name" if (name, value) == ("HOSTNAME", hostname) else value
    status = dict(re.findall(r"(\w+):\s*?(.*)", probe.text("read /proc/self/status")))
    yield "user", "", f"{status['Uid'].split()[0]}:{status['Gid'].split()[0]}"
    yield "groups", "", " ".join(sorted(set(status["Groups"].split())))
    for name in ("Umask", "CapEff", "CapBnd", "NoNewPrivs", "Cpus_allowed_list"):
        yield "status", name, status[name].strip()
    yield from zip(["process"] * 3, ("terminal", "open input", "directory"), probe.text("process").split(" ", 2), strict=True)
    for name in service.get("ulimits", {}):
        yield "limit", name, " ".join(probe.text("read /proc/self/limits").partition(f"Max {LIMITS[name]}")[2].split()[:2])
    for name in service.get("sysctls", {}):
        yield "sysctl", name, probe.text(f"read /proc/sys/{name.replace('.', '/')}").strip()
    for key, path in DECLARED_FILES.items():
        if key in service:
            yield "setting", key, probe.text(f"read {path}").strip()
    # The last line of a zone file is its rule, such as JST-9.
    yield "time zone", "", (probe.text("read /etc/localtime").split() or ["UTC0"])[-1]


def observe_files(probe: Probe, service: Document) -> Iterator[tuple[str, str, str]]:
    mounts = json.dumps([service.get("tmpfs"), service.get("volumes")])
    paths = DIRECTORIES + FILES
    descriptions = probe.request_all([f"stat {path}" for path in paths])
    contents = probe.request_all([f"read {path}" for path in paths])
    for path, description, content in zip(paths, descriptions, contents, strict=True):
        if not description:
            continue
        is_directory, mode, owner, is_writable, allows_programs, size = description.decode().split()
        yield from (("mode", path, mode), ("owner", path, owner), ("writable", path, is_writable))
        if content is None:
            yield "content", path, "unreadable"
        elif is_directory == "1":
            yield "content", path, " ".join(sorted(set(content.decode().split()) - {".", ".."}))
            yield "allows programs", path, allows_programs
        else:
            yield "content", path, content.decode(errors="replace")
        if path == "/dev/shm" or re.search(f'{path}(:size|", "tmpfs": {{"size)', mounts):
            yield "size", path, size


def dns_answers(probe: Probe, server: str, name: str, record_type: int) -> list[bytes]:
    question = b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + struct.pack("!BHH", 0, record_type, 1)
    query = struct.pack("!6H", 1, 0x100, 1, 0, 0, 0) + question
    response = probe.request(f"dns {server} {query.hex()}") or b""
    records = response[len(query) :]
    answers = []
    for _ in range(int.from_bytes(response[6:8])):
        name_length = 2 if records[0] >= 0xC0 else records.index(0) + 1
        end = name_length + 10 + int.from_bytes(records[name_length + 8 : name_length + 10])
        answers.append(records[name_length + 10 : end])
        records = records[end:]
    return answers


def host_names(document: Document, slot: str, project: str) -> list[str]:
    names = {"internet.test", "private.test", f"{project}-{next(iter(document['services']))}-1"}
    for name, service in document["services"].items():
        names |= {name, service.get("hostname", name), service.get("container_name", name).replace("slot00", slot)}
        names |= {*service.get("extra_hosts", {}), *(link.rpartition(":")[2] for link in service.get("links", []))}
        names |= {alias for options in service.get("networks", {}).values() for alias in (options or {}).get("aliases", [])}
    return sorted(names - {"migrate"})


def identity(response: bytes | None) -> str | None:
    """Returns SERVICE:PORT from the response of a probe."""
    match = re.search(rb"slot\d\d/(\S+:\d+)$", response or b"")
    return match[1].decode() if match else None


def observe_names(probe: Probe, document: Document, slot: str, project: str) -> Iterator[tuple[str, str, str]]:
    """Resolves each name as a C library does, and reports which services respond there."""
    resolver = probe.text("read /etc/resolv.conf")
    for keyword in ("search", "options"):
        words = " ".join(re.findall(f"^{keyword} (.*)", resolver, re.MULTILINE)).split()
        yield "resolver", keyword, " ".join(sorted(words) if keyword == "options" else words)
    server = [*re.findall(r"^nameserver (\S+)", resolver, re.MULTILINE), "127.0.0.1"][0]
    hosts = [line.lower().split() for line in probe.text("read /etc/hosts").splitlines() if re.match(r"\d+\.", line)]
    responders: dict[str, str] = {}
    for name in host_names(document, slot, project):
        addresses = [line[0] for line in hosts if name.lower() in line[1:]]
        addresses = addresses or [socket.inet_ntoa(answer) for answer in dns_answers(probe, server, name, 1)]
        for address in set(addresses) - set(responders):
            is_foreign = address.startswith(("192.0.2.", "198.51.100."))
            responders[address] = address if is_foreign else identity(probe.request(f"get {address}")) or "no response"
        if addresses:
            yield "name", name.replace(project, slot), " ".join(sorted({responders[address] for address in addresses}))
        if addresses and name in document["services"] and name != probe.service:
            reverse_name = ".".join(reversed(addresses[0].split("."))) + ".in-addr.arpa"
            if dns_answers(probe, server, reverse_name, 12):
                yield "reverse lookup", name, "resolves"


def observe_service(probe: Probe, document: Document, slot: str, project: str) -> Observation:
    service = document["services"].get(probe.service, {})
    facts = [*observe_process(probe, service), *observe_files(probe, service), *observe_names(probe, document, slot, project)]
    return {Field(probe.service, aspect, subject.replace(slot, "slot00")): value.replace(slot, "slot00") for aspect, subject, value in facts}


def leave_files(probe: Probe, step: int) -> None:
    probe.request_all([f"create {directory}/{probe.service}.{step}" for directory in DIRECTORIES])


def client_socket(kind: socket.SocketKind, is_outside: bool) -> socket.socket:
    """Returns a socket on the host, or in the network that stands for the internet."""
    with open("/proc/thread-self/ns/net") as host, open("/run/netns/internet") as internet:
        if is_outside and LIBC.setns(internet.fileno(), CLONE_NEWNET) != 0:
            raise RuntimeError(f"cannot enter the outside network: {os.strerror(ctypes.get_errno())}")
        client = socket.socket(type=kind)
        LIBC.setns(host.fileno(), CLONE_NEWNET)
    client.settimeout(5)
    return client


def connect(address: str, port: int, protocol: str) -> str | None:
    """Returns the service and the port that respond."""
    with client_socket(socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM, address != "127.0.0.1") as client:
        try:
            client.connect((address, port))
            client.send(HTTP_REQUEST)
            return identity(client.recv(4096))
        except OSError:
            return None


def observe_ports(document: Document, port_offset: int, public_address: str) -> Observation:
    text = json.dumps([service.get("ports") for service in document["services"].values()])
    observation = {}
    for port in sorted(set(re.findall(r"200\d\d", text))):
        protocol = "udp" if re.search(rf"{port}:\d+/udp", text) else "tcp"
        if target := connect("127.0.0.1", int(port) + port_offset, protocol):
            observation[Field("", "local port", f"{port}/{protocol}")] = target
        if target := connect(public_address, int(port) + port_offset, protocol):
            observation[public_field(target)] = "open"
    return observation


def public_field(target: str) -> Field:
    service, _, port = target.partition(":")
    return Field(service, "public port", port)

"""Runs the commands of a case under Docker Compose, under `vagga up` and on the server. `generate` has prepared all three."""

import functools
import http.client
import itertools
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from . import vocabulary
from .cases import Document, has_replicas
from .observation import TIMEOUT_SCALE, Observation, client_socket, identity, observe_ports, public_field, ready_probes

CLUSTER = Path(os.environ.get("CLUSTER", "."))
HOST_ADDRESS = "203.0.113.2"
SERVER_ADDRESS = "10.77.0.11"
WORKSTATION_USER = 23457
UNTRACKED_FILES = (".env", "secret.txt")
Result = subprocess.CompletedProcess[str]


def execute(command: list[str], directory: Path, environment: dict[str, str] | None = None) -> Result:
    streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    try:
        return subprocess.run(command, cwd=directory, env=environment, text=True, timeout=300 * TIMEOUT_SCALE, **streams)
    except subprocess.TimeoutExpired as error:
        return Result(command, 124, f"{(error.stdout or b'').decode()}\nerror: timed out")


def require(result: Result) -> None:
    if result.returncode != 0:
        raise RuntimeError(f"{' '.join(result.args)} exited with code {result.returncode}:\n{result.stdout}")


@functools.cache
def workstation_process(launcher: str) -> tuple[int, dict[str, str]]:
    """Returns the PID and the environment of an idle process. Joining its namespaces costs less than a run of the launcher."""
    process = subprocess.Popen([CLUSTER / "workstation" / launcher, "sh", "-c", "env && exec sleep infinity >&-"], stdout=subprocess.PIPE, text=True)
    assert process.stdout
    return process.pid, dict(re.findall("(.*?)=(.*)", process.stdout.read()))


def target_ports(service: Document) -> set[int]:
    """Returns the container's side of the published TCP ports. A range counts as its last port."""
    return set(map(int, re.findall(r"\b(22|80|800[01])\b(?!-)", json.dumps(service.get("ports")))))


def has_build(document: Document) -> bool:
    return any("build" in service for service in document["services"].values())


class Tool:
    """One run of a case. Parallel runs have different slots, and thus their own names and ports."""

    name: str
    owner = WORKSTATION_USER
    public_address = HOST_ADDRESS
    # An instance that has not restarted after this time counts as stopped.
    restart_seconds = 2 * TIMEOUT_SCALE
    has_opened_ports = False

    def __init__(self, slot: int) -> None:
        self.slot = f"slot{slot:02}"
        self.port_offset = 100 * slot
        self.root = CLUSTER / "home" / f"{self.name}-{slot}"
        self.directory = self.root / self.slot
        self.files: dict[str, str] = {}
        self.create_directory(self.directory)

    def create_directory(self, path: Path) -> None:
        if not path.exists():
            self.create_directory(path.parent)
            path.mkdir()
            os.chown(path, self.owner, self.owner)

    def write_file(self, path: Path, content: str) -> None:
        self.create_directory(path.parent)
        content = re.sub(r"\b200\d\d\b", lambda port: str(int(port[0]) + self.port_offset), content)
        path.write_text(content.replace("slot00", self.slot))
        path.chmod(vocabulary.FILE_MODES.get(path.name, 0o644))
        os.chown(path, self.owner, self.owner)

    def write(self, files: dict[str, str]) -> None:
        for name, content in files.items():
            if self.files.get(name) != content:
                self.write_file(self.directory / name, content)
        for name in self.files.keys() - files.keys():
            (self.directory / name).unlink()
        self.files = files

    def project_name(self) -> str:
        return self.slot

    def command(self, *arguments: str) -> Result:
        raise NotImplementedError

    def up(self, document: Document) -> Result:
        raise NotImplementedError

    def is_stop(self, result: Result) -> bool:
        """Returns whether a failed command has declined the project, instead of breaking while it ran."""
        return result.returncode == 126 or (result.returncode == 121 and re.search(r"\.vagga(\.settings)?\.yaml", result.stdout) is not None)

    def observe_ports(self, document: Document) -> Observation:
        return observe_ports(document, self.port_offset, self.public_address)

    def remove_services(self) -> None:
        raise NotImplementedError


class Docker(Tool):
    name = "docker"
    owner = 0
    has_custom_network = False

    def command(self, *arguments: str) -> Result:
        return execute([os.environ["COMPOSE_PLUGIN"], *arguments], self.directory)

    def up(self, document: Document) -> Result:
        if any(document.get("networks", {}).values()) and not self.has_custom_network:
            self.has_custom_network = True
            self.remove("networks", self.api("GET", "/networks"))
        # The newer Compose needs a newer buildx than Debian has. Debian's Compose builds without it.
        if has_build(document) and (result := execute(["docker", "compose", "build"], self.directory)).returncode != 0:
            return result
        return self.command("up", "-d")

    def api(self, method: str, path: str) -> Any:
        """Costs far less than a start of Docker's client."""
        connection = http.client.HTTPConnection("docker")
        with socket.socket(socket.AF_UNIX) as connection.sock:
            connection.sock.connect(os.environ["DOCKER_HOST"].removeprefix("unix://"))
            connection.request(method, path)
            return json.loads(connection.getresponse().read() or "null")

    def containers(self, query: str = "") -> list[Any]:
        # The container of a failed hook has a random name. Its labels and mounts name the slot.
        return [container for container in self.api("GET", f"/containers/json{query}") if self.slot in json.dumps(container)]

    def live_services(self) -> list[str]:
        """Returns the service of each container that runs or is about to restart."""
        return sorted(container["Labels"]["com.docker.compose.service"] for container in self.containers())

    def remove_services(self) -> None:
        """Unlike `down`, this also removes what an edit has taken out of the project. The slot's next case reuses the plain networks."""
        for container in self.containers("?all=1"):
            self.api("DELETE", f"/containers/{container['Id']}?force=1&v=1")
        self.remove("volumes", self.api("GET", "/volumes")["Volumes"])
        networks = self.api("GET", "/networks")
        self.remove("networks", [each for each in networks if self.has_custom_network or not each["Name"].startswith(f"{self.slot}_")])

    def remove(self, kind: str, objects: list[Any]) -> None:
        for name in (each["Name"] for each in objects if each["Name"].startswith(self.slot)):
            self.api("DELETE", f"/{kind}/{name}")


class Development(Tool):
    name = "development"
    launcher = "enter"

    def workstation(self, *command: str) -> Result:
        pid, environment = workstation_process(self.launcher)
        enter = ["nsenter", f"--target={pid}", "--mount", "--net", f"--setuid={self.owner}", f"--setgid={self.owner}", "-W", str(self.directory)]
        return execute([*enter, *command], self.directory, environment | {"PWD": str(self.directory), "XDG_DATA_HOME": f"{self.root}/data"})

    def command(self, *arguments: str) -> Result:
        return self.workstation("vagga", *arguments)

    def up(self, document: Document) -> Result:
        return self.command("up", "-d", *["--build"] * has_build(document))

    def remove_services(self) -> None:
        result = self.command("down", "--remove-orphans")
        if ready_probes(self.slot):
            raise RuntimeError(f"services are running after `vagga down`:\n{result.stdout}")


class Applications:
    """Gives each case a new application. Applying the cluster's configuration takes seconds, so one change serves many cases."""

    BATCH_SIZE = 5

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.numbers = itertools.count()
        # The key tells whether the applications have a domain.
        self.unused: dict[bool, list[str]] = {False: [], True: []}
        self.retired: list[str] = []

    def take(self, has_domain: bool) -> str:
        with self.lock:
            if not self.unused[has_domain]:
                self.refill()
            return self.unused[has_domain].pop()

    def open_ports(self, name: str, ports: list[str]) -> None:
        with self.lock:
            path = CLUSTER / f"home/cluster/sandboxes/{name}.yaml"
            path.write_text(path.read_text().replace("\napplication:\n", f"\napplication:\n  ports: {{{', '.join(ports)}}}\n"))
            self.refill()

    def refill(self) -> None:
        """Also applies the changed sandboxes, and removes the retired applications."""
        for has_domain, names in self.unused.items():
            while len(names) < self.BATCH_SIZE:
                name = f"app{os.getpid()}-{next(self.numbers)}"
                require(self.verwalter("new", name, "--no-apply", *["--domain", f"{name}.example.com"] * has_domain))
                names.append(name)
        arguments = ["deploy", "--configuration", "cluster", "--to", "alpha", "--key", ".config/verwalter/owner"]
        while self.retired:
            name = self.retired.pop()
            (CLUSTER / f"home/cluster/sandboxes/{name}.yaml").unlink()
            arguments += ["--remove", name]
        result = self.verwalter(*arguments)
        # Exit code 11 reports the broken release of a parallel case, after the change was installed.
        if result.returncode != 11:
            require(result)

    def verwalter(self, *arguments: str) -> Result:
        return execute([str(CLUSTER / "workstation/run"), "verwalter", *arguments], CLUSTER / "home")


class Production(Development):
    name = "production"
    launcher = "run"
    public_address = SERVER_ADDRESS
    restart_seconds = 6 * TIMEOUT_SCALE
    applications = Applications()

    def __init__(self, slot: int) -> None:
        super().__init__(slot)
        self.application = ""
        self.has_domain = False
        self.has_release = False
        self.stored_files: dict[str, str] = {}

    def project_name(self) -> str:
        return self.application

    def command(self, *arguments: str) -> Result:
        return self.workstation("vagga", arguments[0], "--on", self.application, *arguments[1:])

    def up(self, document: Document) -> Result:
        if not self.application:
            self.has_domain = any(target_ports(service) & {80, 8000} for service in document["services"].values())
            self.application = self.applications.take(self.has_domain)
        self.write_deploy_file(document)
        self.write_file(self.directory / ".gitignore", "".join(f"{name}\n" for name in UNTRACKED_FILES))
        for name in UNTRACKED_FILES:
            if self.files.get(name) != self.stored_files.get(name) and name in self.files and (result := self.store(name)).returncode != 0:
                return result
        require(self.workstation("sh", "-c", "git init -q --template= && git add -A && git commit -q --allow-empty -m Release"))
        result = self.deploy()
        # The user follows the instruction to open the published ports, if nothing else has stopped the deployment.
        ports = re.findall(r"ports: \{(\d+/\w+: .*)\}", result.stdout)
        if self.is_stop(result) and ports and f": {len(ports)} problem" in result.stdout and not self.has_opened_ports:
            self.has_opened_ports = True
            self.applications.open_ports(self.application, ports)
            result = self.deploy()
        self.has_release |= not self.is_stop(result)
        return result

    def is_stop(self, result: Result) -> bool:
        return super().is_stop(result) or (result.returncode == 1 and "or confirm with `vagga deploy" in result.stdout)

    def deploy(self) -> Result:
        return self.command("deploy", "--yes", "--wait", f"{120 * TIMEOUT_SCALE}s")

    def write_deploy_file(self, document: Document) -> None:
        """Answers the questions about files, instances and the public port. The file accepts no difference."""
        path = self.directory / f"{self.application}.deploy.yaml"
        text = path.read_text() if path.exists() else ""
        lines = [line for line in text.splitlines() if not line.startswith(("compose:", "instances:", "mounts:", "ports:"))]
        if "compose.override.yaml" in self.files:
            lines.insert(0, "compose: {files: [compose.yaml, compose.override.yaml]}")
        services = document["services"].items()
        if ports := {name: 80 for name, service in services if 80 in target_ports(service) and len(target_ports(service)) > 1}:
            lines.insert(0, f"ports: {json.dumps(ports)}")
        # A service with this policy would be a job, and the probe never finishes.
        if counts := {name: 1 + has_replicas(service) for name, service in services if service.get("restart") == "no"}:
            lines.insert(0, f"instances: {json.dumps(counts)}")
        if "uploads/logo.txt" in self.files:
            lines.insert(0, "mounts: {./uploads: data}")
        self.write_file(path, "".join(f"{line}\n" for line in lines))

    def store(self, name: str) -> Result:
        """Makes the case's file the production version. The workstation's `.env` gets other values, which no service may see."""
        content = self.stored_files[name] = self.files[name]
        if name != ".env":
            return self.workstation("sh", "-c", f"exec vagga secret --on {self.application} --file {name} <{name}")
        self.write_file(self.root / "production.env", content)
        self.write_file(self.directory / ".env", content.replace("=", "=workstation-"))
        return self.command("secret", "--env-file", str(self.root / "production.env"), "--as", ".env")

    def observe_ports(self, document: Document) -> Observation:
        observation = super().observe_ports(document)
        if self.has_domain and (target := self.request_domain()):
            observation[public_field(target)] = "open"
        return observation

    def request_domain(self) -> str | None:
        domain = f"{self.application}.example.com"
        context = ssl.create_default_context(cafile=CLUSTER / "ca/root.pem")
        connection = http.client.HTTPConnection(domain)
        try:
            with context.wrap_socket(client_socket(socket.SOCK_STREAM, True), server_hostname=domain) as connection.sock:
                connection.sock.connect((SERVER_ADDRESS, 443))
                connection.request("GET", "/")
                return identity(connection.getresponse().read())
        except OSError:
            return None

    def remove_services(self) -> None:
        """The services keep running until the next batch of applications."""
        if self.has_release or self.has_opened_ports:
            self.applications.retired.append(self.application)
        elif self.application:
            with self.applications.lock:
                self.applications.unused[self.has_domain].append(self.application)


AnyTool = TypeVar("AnyTool", bound=Tool)


class Slots:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.taken: set[int] = set()
        self.production_slots = itertools.cycle(range(40, 100))

    @contextmanager
    def tool(self, kind: type[AnyTool]) -> Iterator[AnyTool]:
        with self.lock:
            # The services of a finished production run stay for a while, so those slots rotate.
            numbers = self.production_slots if kind is Production else range(20, 40) if kind is Docker else range(1, 20)
            slot = next(slot for slot in numbers if slot not in self.taken and not ready_probes(f"slot{slot:02}"))
            self.taken.add(slot)
        tool = kind(slot)
        try:
            yield tool
        finally:
            shutil.rmtree(tool.root)
            self.taken.remove(slot)

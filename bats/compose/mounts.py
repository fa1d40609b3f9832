#!/usr/bin/env python3
"""mounts.py SEED: writes a Compose project with random combinations of mounts to the current directory.

All services have one image. The file SERVICE.mounts lists each directory or file to inspect as `KIND PATH OWNER`, parents first.
OWNER is the owner of that path in the image.
"""

import itertools
import json
import random
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

# The kind `image` is a path without a mount, and `declared` is a VOLUME of the image.
VOLUME_KINDS = ["named", "named-ro", "anonymous", "tmpfs"]
DIRECTORY_KINDS = [*VOLUME_KINDS, "code", "code-ro", "data", "data-tracked"]
FILE_KINDS = ["file", "file-ro"]
WRITABLE_PROJECT_KINDS = {"code", "data", "data-tracked", "file"}
SYSTEM_PATHS = ["/run/app", "/tmp", "/config"]
RANDOM_PATHS = [f"/mnt/{number}" for number in range(9)]
DECLARED_PATHS = ["/declared/0", "/declared/1"]
SHARED_MOUNTS = {"named": "shared:/shared/named", "data": "./shared:/shared/data"}


def write(path: str, text: str) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text + "\n")


@dataclass
class Service:
    name: str
    user: str
    writes_to_project: bool
    volumes: list[str] = field(default_factory=list)
    tmpfs: list[str] = field(default_factory=list)
    inspected: list[str] = field(default_factory=list)


class Project:
    def __init__(self, seed: str) -> None:
        self.random = random.Random(seed)
        self.numbers = itertools.count()
        self.named_volumes = ["shared"]
        self.decisions: dict[str, str] = {}
        # The image lacks the first path.
        _, self.empty_path, *filled = self.random.sample(RANDOM_PATHS, len(RANDOM_PATHS))
        self.filled_paths = [*filled, *SYSTEM_PATHS, *DECLARED_PATHS, "/shared/named"]
        self.owners = {path: self.random.choice(["0:0", "1000:1000", "12:34"]) for path in self.filled_paths if path != "/tmp"}

    def deal(self, kinds: list[str], service: Service) -> Iterator[str]:
        """Yields every kind once before it repeats one, so that each seed covers all of them."""
        allowed = [kind for kind in kinds if service.writes_to_project or kind not in WRITABLE_PROJECT_KINDS]
        while True:
            yield from self.random.sample(allowed, len(allowed))

    def dockerfile(self) -> str:
        commands = ["echo app:x:1000:1000::/:/bin/sh >>/etc/passwd", "echo app:x:1000: >>/etc/group", f"mkdir -p {self.empty_path}"]
        for path in self.filled_paths:
            commands += [f"mkdir -p {path}/directory", f"echo image {path} | tee {path}/file {path}/original >{path}/directory/inner"]
        for path, owner in self.owners.items():
            commands += [f"chown -R {owner} {path}", f"chmod {self.random.choice([755, 775, 1777])} {path}"]
        return "\n".join(["FROM busybox", "RUN " + " && ".join(commands), "VOLUME " + " ".join(DECLARED_PATHS), "COPY release /config/"])

    def create_source(self, kind: str) -> str:
        name = f"{kind}-{next(self.numbers)}"
        if kind.startswith("named"):
            self.named_volumes.append(name)
            return name
        if kind in FILE_KINDS:
            write(name, name)
            self.decisions[f"./{name}"] = "code"
        elif kind == "data":
            Path(name).mkdir()
        else:
            for file in ("file", "edited", "removed", "directory/tracked"):
                write(f"{name}/{file}", name)
            if kind in WRITABLE_PROJECT_KINDS:
                self.decisions[f"./{name}"] = kind.removesuffix("-tracked")
        return f"./{name}"

    def inspect(self, service: Service, kind: str, path: str) -> None:
        owner = self.owners.get(path.removesuffix("/directory").removesuffix("/file"), "0:0")
        service.inspected.append(f"{kind} {path} {owner}")

    def mount(self, service: Service, kind: str, path: str) -> None:
        self.inspect(service, kind, path)
        if kind == "tmpfs":
            service.tmpfs.append(path)
        elif kind == "anonymous":
            service.volumes.append(path)
            self.decisions[path] = "data"
        elif kind not in ("image", "declared"):
            service.volumes.append(f"{self.create_source(kind)}:{path}" + (":ro" if kind.endswith("-ro") else ""))

    def mount_below(self, service: Service, kind: str, parent_kind: str, parent: str) -> None:
        # Docker cannot create a mount point in a read-only mount.
        if parent_kind == "named-ro" and parent not in self.filled_paths:
            return
        existing = "file" if kind in FILE_KINDS else "directory"
        name = existing if parent_kind.endswith("-ro") else self.random.choice([existing, "new"])
        self.mount(service, kind, f"{parent}/{name}")

    def add_mounts(self, service: Service) -> None:
        parents, children = self.deal(DIRECTORY_KINDS, service), self.deal(DIRECTORY_KINDS + FILE_KINDS, service)
        unmounted = dict.fromkeys(SYSTEM_PATHS, "image") | dict.fromkeys(DECLARED_PATHS, "declared")
        # The first service keeps all of these paths as they are in the image.
        if service.name != "first":
            unmounted = dict(self.random.sample(list(unmounted.items()), 3))
        for path in RANDOM_PATHS + SYSTEM_PATHS + DECLARED_PATHS:
            kind = unmounted.get(path) or next(parents)
            self.mount(service, kind, path)
            if self.random.random() < 0.8:
                self.mount_below(service, next(children), kind, path)
        for kind, mount in SHARED_MOUNTS.items():
            is_writer = service.user == "root"
            service.volumes.append(mount if is_writer else f"{mount}:ro")
            self.inspect(service, kind if is_writer else f"{kind}-ro", f"/shared/{kind}")
        # The order in the Compose file must not matter.
        self.random.shuffle(service.volumes)

    def write(self, services: list[Service]) -> None:
        definitions: dict[str, object] = {}
        for service in services:
            self.add_mounts(service)
            write(f"{service.name}.mounts", "\n".join(service.inspected))
            definitions[service.name] = {
                "build": "image",
                "command": "sleep 900",
                "init": True,
                "user": service.user,
                "volumes": service.volumes,
                "tmpfs": service.tmpfs,
                # Docker fails if two containers fill a new volume at the same time.
                "depends_on": list(definitions)[:1],
            }
        Path("shared").mkdir()
        write("image/Dockerfile", self.dockerfile())
        write("image/release", "one")
        write("compose.yaml", json.dumps({"services": definitions, "volumes": {name: {} for name in self.named_volumes}}, indent=2))
        write("shop.deploy.yaml", f"mounts: {json.dumps(self.decisions)}")


if __name__ == "__main__":
    Project(sys.argv[1]).write([
        Service("first", "root", writes_to_project=True),
        Service("second", "root", writes_to_project=True),
        Service("reader", "app", writes_to_project=False),
        Service("editor", "app", writes_to_project=True),
    ])

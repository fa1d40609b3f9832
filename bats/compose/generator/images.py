"""Writes the images of the generated projects to the OCI layout in the first argument. Each has two releases."""

import gzip
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1] / "fixtures"))
from oci import Layout, directory, entry, layer  # type: ignore[import-not-found]  # noqa: E402

USERS = b"root:x:0:0::/root:/bin/sh\napp:x:1234:1234::/home/app:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n"
GROUPS = b"root:x:0:\nmedia:x:44:app\nstaff:x:50:\napp:x:1234:\nnogroup:x:65534:\n"
SETTINGS: dict[str, dict[str, object]] = {
    "plain": {"Cmd": ["from-image"]},
    "custom": {"User": "app", "WorkingDir": "/srv", "StopSignal": "SIGUSR2", "Volumes": {"/var/cache": {}}},
}


def store(data: bytes) -> bytes:
    """Returns gzip without compression, because every project unpacks its images."""
    return gzip.compress(data, 0, mtime=0)


def write_images(path: str) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        program = Path(scratch, "probe")
        subprocess.run(["musl-gcc", "-static", "-s", "-o", program, HERE / "probe.c"], check=True)
        files = [directory(name) for name in (".", "bin", "etc", "root", "run", "srv", "var")]
        files += [directory(name, 0o777) for name in ("data", "var/cache", "var/state")]
        files += [directory("tmp", 0o1777), entry("data/from-image"), entry("etc/passwd", USERS), entry("etc/group", GROUPS)]
        files.append(entry("bin/probe", program.read_bytes(), mode=0o755))
    files.append(entry("bin/busybox", Path(shutil.which("busybox") or "busybox").read_bytes(), mode=0o755))
    files += [entry(f"bin/{name}", kind=tarfile.SYMTYPE, link="busybox") for name in ("sh", "cat", "env")]
    base = layer(files)
    layout = Layout(path)
    architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    for name, settings in SETTINGS.items():
        for release in ("1", "2"):
            layers = [base, layer([entry("release", release.encode())])]
            process = {"Entrypoint": ["probe"], **settings}
            layout.image(layers, env=["PATH=/bin", "DEBUG=image"], arch=architecture, tag=name + release, packed=store, run=process)


if __name__ == "__main__":
    write_images(sys.argv[1])

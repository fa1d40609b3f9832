"""A server's power switch, its data disk and its disk image."""

import shutil
import subprocess

from model import FINISHES
from servers import CLUSTER, harness, runs_restic, wait_for

MOUNT_POINT = "/var/lib/lithos-data"
IMAGE_DIRECTORIES = ["etc", "lib"]


class Server:
    def __init__(self, name: str) -> None:
        self.name, self.root = name, CLUSTER / name
        self.mount_point, self.data_disk = self.root / "lib/lithos-data", self.root / "lib/data-disk"

    def power_off(self) -> None:
        wait_for(lambda: not runs_restic([self.name]), FINISHES, "restic keeps running")
        harness("machine_kill", self.name)
        # restic may have started again, and its lock would expire only after 30 minutes.
        for pattern in ("storage/root/backups/**/locks/*", "*/lib/verwalter-backup/repositories/**/locks/*"):
            for lock in CLUSTER.glob(pattern):
                lock.unlink(missing_ok=True)

    def boot(self, with_data_disk: bool = True) -> None:
        shares, line = self.root / "shares", f"{self.data_disk} {MOUNT_POINT}\n"
        shares.write_text(shares.read_text().replace(line, "") + line * (with_data_disk and self.data_disk.exists()))
        harness("server_boot", self.name)

    def copy_to_data_disk(self) -> None:
        subprocess.run(["cp", "-a", self.mount_point, self.data_disk], check=True)

    def mount_data_disk(self) -> None:
        harness("on", self.name, "mount", "--bind", "/var/lib/data-disk", MOUNT_POINT)

    def empty_mount_point(self) -> None:
        shutil.rmtree(self.mount_point)
        self.mount_point.mkdir()

    def requires_data_disk(self) -> bool:
        """The leader records the checkpoint of a new disk, or of restored data, a few seconds after the services start."""
        paths = [self.root / "etc/lithos/processes/.shop.required-checkpoint", self.mount_point / "shop/.checkpoint"]
        required, hidden = (int(path.read_text().split()[0]) if path.exists() else 0 for path in paths)
        return required > hidden

    def save_image(self) -> None:
        for name in IMAGE_DIRECTORIES:
            subprocess.run(["cp", "-a", self.root / name, self.root / f"{name}.image"], check=True)

    def reset_to_image(self) -> None:
        for name in IMAGE_DIRECTORIES:
            shutil.rmtree(self.root / name)
            (self.root / f"{name}.image").rename(self.root / name)

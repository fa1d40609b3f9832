"""A second application with PostgreSQL, whose entries must be restorable to any second."""

import math
import shutil
import subprocess
import time

from model import DURABLE, FINISHES, RESTORABLE, Violation
from servers import CLUSTER, HERE, Command, succeed, wait_for

COMPOSE_FILE = """services:
  db:
    build: .
    environment: {POSTGRES_PASSWORD: "${DB_PASSWORD}"}
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 2s, start_period: 2m}
volumes: {postgres: {}}
"""
PACK_POSTGRES = """load() { :; }; . "$0"
postgres_archive postgres.tar "$(printf '%s\\n' /usr/lib/postgresql/* | tail -n 1)" "${POSTGRES_PROGRAMS[@]}"
"""
# This restic hangs in each upload of the log, until the test deletes it.
STALLING_RESTIC = """#!/bin/sh
case "$RESTIC_REPOSITORY $1" in *_log.*' backup') while [ -e "$0" ]; do sleep 0.2; done ;; esac
exec /usr/bin/restic "$@"
"""


class Ledger:
    def __init__(self, name: str, node: str) -> None:
        self.name, self.node, self.entries = name, node, 0
        # The number of entries at each second that the log must cover.
        self.marks: dict[int, int] = {}
        project = CLUSTER / "home" / name
        shutil.copytree(HERE.parent / "procedures/postgres", project)
        shutil.copy(CLUSTER / "home/shop/busybox.tar", project)
        (project / "compose.yaml").write_text(COMPOSE_FILE)
        subprocess.run(["bash", "-ec", PACK_POSTGRES, HERE.parent / "real-programs.bash"], cwd=project, check=True)
        self.vagga = f"env -C {project} vagga --on {name}"
        succeed(f"verwalter new {name} --data {node}")
        succeed(f"{self.vagga} _secret DB_PASSWORD --random")
        succeed(f"{self.vagga} _deploy")
        self.sql("create table if not exists entries (id int primary key)")

    def sql(self, statement: str) -> str:
        return succeed(f"{self.vagga} _exec db psql -U postgres -qAtc '{statement}'").output.strip()

    def wait_for_log(self) -> None:
        wait_for(lambda: "under 1m old" in succeed(f"{self.vagga} _ps").output, FINISHES, "the log does not become current")

    def write(self) -> int:
        """Adds an entry, and returns a second that lies between it and the next one."""
        self.entries += 1
        self.sql(f"insert into entries values ({self.entries}) on conflict do nothing")
        second = math.floor(time.time()) + 1
        time.sleep(second - time.time())
        self.marks[second] = self.entries
        return second

    def store_log(self, second: int) -> None:
        """A restore that is declined has first waited for the log."""
        if "data as of" not in succeed(f"{self.vagga} _restore --at {second}", unless="nothing was changed").output:
            raise Violation(RESTORABLE, f"the log does not cover second {second}")

    def require_entries(self, rule: str) -> None:
        found = self.sql("select count(*), coalesce(max(id), 0) from entries")
        if found != f"{self.entries}|{self.entries}":
            raise Violation(rule, f"the count and the last of the ledger's entries are {found} instead of {self.entries}")

    def restore(self, second: int) -> None:
        self.require_entries(DURABLE)
        succeed(f"{self.vagga} _restore --yes --at {second}")
        self.entries = self.marks[second]
        self.require_entries(RESTORABLE)

    def write_while_stalled(self) -> int:
        """Returns a second during the stall, which a restore must refuse until the destinations work again."""
        restic = CLUSTER / self.node / "local/bin/restic"
        restic.with_name("stalling").write_text(STALLING_RESTIC)
        restic.with_name("stalling").chmod(0o755)
        restic.with_name("stalling").rename(restic)
        second = self.write()
        self.write()
        refused = Command(f"{self.vagga} _restore --yes --at {second}")
        if refused.wait() != 1 or "nothing was changed" not in refused.output:
            raise Violation(RESTORABLE, "a restore has not refused a second that no destination has")
        restic.unlink()
        return second

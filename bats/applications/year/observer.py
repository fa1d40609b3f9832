"""Compares the application and its backups with the model."""

import contextlib
import itertools
import json
import sqlite3
import subprocess
import tempfile
import threading
import time

import repositories
from model import COPIED, DURABLE, LISTED, RESTORABLE, WRITABLE, Violation
from servers import CLUSTER, TIMEOUT_SCALE, attempts, request, succeed

OFF_SITE = "off-site"
# Caddy gets the certificate of a new node in the background. A database error is never tolerated.
ROUTING_GRACE_PERIOD = 5 * TIMEOUT_SCALE


class Observer:
    def __init__(self, model, nodes):
        self.model, self.nodes = model, nodes
        self.order_ids = itertools.count(1)

    def query(self, command):
        succeed(f"vagga --on shop {command} --json >{CLUSTER}/answer.json")
        return json.loads((CLUSTER / "answer.json").read_text())

    def data_node(self):
        return self.query("_ps")["data_node"]

    def orders(self, method="GET", order="", seconds=ROUTING_GRACE_PERIOD):
        """Returns the release number, the schema version and the rows that the application serves."""
        for attempt, _ in enumerate(attempts(seconds)):
            status, body = request(self.nodes[attempt % len(self.nodes)], method, f"/cgi-bin/orders?{order}")
            if status == 200 and len(body.split()) >= 2:
                release, schema, *rows = map(int, body.split())
                return release, schema, frozenset(rows)
            if status == 500:
                break
        raise Violation(WRITABLE, f"{method} /cgi-bin/orders returns status {status}: {body.strip()}")

    def write(self, seconds=ROUTING_GRACE_PERIOD):
        """Stores an order. The request is idempotent, so a lost response leaves no doubt about the rows."""
        order, since = next(self.order_ids), time.time()
        release, schema, rows = self.orders("POST", order, seconds)
        self.model.rows.set(self.model.rows.value | {order}, since)
        if rows != self.model.rows.value:
            lost, extra = sorted(self.model.rows.value - rows), sorted(rows - self.model.rows.value)
            raise Violation(DURABLE, f"the application lacks the rows {lost}, and has the unexpected rows {extra}")
        return release, schema

    def check_application(self):
        served, expected = self.write(), (self.model.release.value.number, self.model.schema.value)
        if served != expected:
            raise Violation(DURABLE, f"the release and the schema are {served} instead of {expected}")

    @contextlib.contextmanager
    def writing(self):
        """Keeps writing during an operation, which may interrupt the service."""
        stop, errors = threading.Event(), []

        def write_until_stopped():
            try:
                while not stop.wait(0.3):
                    self.write(120 * TIMEOUT_SCALE)
            except Violation as error:
                errors.append(error)

        thread = threading.Thread(target=write_until_stopped, daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
        thread.join()
        if errors:
            raise errors[0]

    def read_backup(self, backup_id):
        """Downloads a backup as `vagga restore --from` does, and returns its rows and its schema version."""
        with tempfile.TemporaryDirectory(dir=CLUSTER) as directory:
            connection = f"--to ssh://{self.nodes[0]} --key ~/.config/verwalter/owner"
            try:
                succeed(f"verwalter app dump shop {backup_id} {connection} >{directory}/backup.tar")
                subprocess.run(["tar", "-xf", "backup.tar"], cwd=directory, check=True)
                with contextlib.closing(sqlite3.connect(f"{directory}/db/shop.db")) as database:
                    [(integrity,)], [(schema,)] = database.execute("pragma integrity_check(1)"), database.execute("pragma user_version")
                    if integrity != "ok":
                        raise sqlite3.DatabaseError(integrity)
                    return frozenset(row for (row,) in database.execute("select id from orders")) if schema else frozenset(), schema
            except (Violation, subprocess.CalledProcessError, sqlite3.Error) as error:
                raise Violation(RESTORABLE, f"cannot read backup {backup_id}: {error}") from None

    def listing(self):
        repositories.cheapen_keys(self.nodes)
        return {backup["id"]: backup for backup in self.query("_backups")["backups"]}

    def find_backup(self, backup_id):
        """Returns a backup that a command has named, which the model may not have seen yet."""
        if backup_id not in self.model.backups:
            listed = self.listing().get(backup_id)
            if not listed:
                raise Violation(LISTED, f"a command has named backup {backup_id}, which is not listed")
            self.model.add_backup(listed, *self.read_backup(backup_id))
        return self.model.backups[backup_id]

    def check_backups(self):
        listing = self.listing()
        for backup_id in listing.keys() - self.model.backups.keys():
            self.model.add_backup(listing[backup_id], *self.read_backup(backup_id))
        self.model.compare_listing({backup_id: set(backup["copies"]) for backup_id, backup in listing.items()})

    def wait_for_backup(self, is_wanted, description):
        for _ in attempts():
            if any(map(is_wanted, self.model.backups.values())):
                return
            self.check_backups()
            if any(map(is_wanted, self.model.backups.values())):
                return
        raise Violation(LISTED, f"there is no backup {description}")

    def wait_for_copies(self, has_off_site):
        data_node = self.data_node()
        others = sorted(set(self.nodes) - {data_node}, key=lambda node: (node < data_node, node))
        destinations = set(others[:2] or [data_node]) | ({OFF_SITE} if has_off_site else set())
        for _ in attempts():
            self.check_backups()
            missing = {backup_id: destinations - self.model.backups[backup_id].copies for backup_id in self.model.promised()}
            if not any(missing.values()):
                return
        raise Violation(COPIED, "; ".join(f"{backup_id} is not on {', '.join(names)}" for backup_id, names in missing.items() if names))

    def reread_backups(self):
        """Pruning and copying must not have changed a backup since it was first read."""
        self.check_backups()
        for backup in self.model.newest_first():
            try:
                content = self.read_backup(backup.id)
            except Violation:
                # A new data node prunes in the background. This check fails if retention promises the missing backup.
                self.check_backups()
                if backup.id in self.model.backups:
                    raise
                continue
            if content != (backup.rows, backup.schema):
                raise Violation(RESTORABLE, f"the content of backup {backup.id} has changed")

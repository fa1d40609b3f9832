"""The data and the backups that must exist, computed from the operator's commands and the manual's promises alone."""

import math
import time
from dataclasses import dataclass, field

HOUR = 3600
DAY = 24 * HOUR

LISTED = "every backup that retention promises is listed"
COPIED = "every retained backup reaches all its destinations"
RESTORABLE = "every listed backup restores to the model's rows"
DURABLE = "no acknowledged write disappears unless a command announced that"
KEPT = "no file that Compose would keep is lost without an answer"
WRITABLE = "after exit code 0, the application can write"
CURRENT = "old data becomes current only through a command"
FILLED = "a copy gets the data of the latest backup, and its changes stay there"
FINISHES = "a command succeeds, at the latest when it is repeated"


class Violation(Exception):
    def __init__(self, rule, detail):
        super().__init__(f"{rule}\n{detail}")


@dataclass(frozen=True)
class Release:
    """The code of release N writes to the column that migration N adds, so it needs at least that schema version."""

    number: int
    migrates_at_startup: bool = False
    deletes_orders: bool = False


@dataclass
class Backup:
    id: str
    reason: str
    taken_at: float
    rows: frozenset
    schema: int
    # During a rollout, either release may count as the running one.
    releases: set
    copies: set = field(default_factory=set)
    # The seconds by which the test has backdated the backup.
    shift: int = 0
    # A rebuild or the removal of the application deletes the earlier releases.
    has_release: bool = True

    @property
    def time(self):
        return self.taken_at - self.shift

    @property
    def age(self):
        return time.time() - self.time


class Timeline:
    """The history of a value. A command changes it at an unknown instant, so the old and the new value overlap while the command runs."""

    def __init__(self, value):
        self.periods = [[value, 0, math.inf]]

    @property
    def value(self):
        return self.periods[-1][0]

    def set(self, value, since):
        self.periods[-1][2] = time.time()
        self.periods.append([value, since, math.inf])

    def at(self, instant):
        # A backup's time is rounded down to milliseconds.
        return {value for value, since, until in self.periods if since - 0.001 <= instant <= until}


class Model:
    def __init__(self):
        self.rows = Timeline(frozenset())
        self.schema = Timeline(0)
        self.release = Timeline(Release(0))
        # The releases of data that was restored alone, until a job migrates it.
        self.unmigrated = Timeline(frozenset())
        self.backups = {}
        # These were last seen only on nodes that are now lost. A copy to another node may have finished since that listing.
        self.possibly_lost = {}
        # Each rebuild or removal is followed by a first release, whose backup of the existing volumes belongs to no release.
        self.first_releases = 0

    def run_release(self, release, since):
        """Records that `release` runs, and that its pending migration was applied."""
        if release.number > self.schema.value:
            self.schema.set(release.number, since)
            if release.deletes_orders:
                self.rows.set(frozenset(), since)
        self.release.set(release, since)
        self.unmigrated.set(frozenset(), since)

    def keep_release(self, backup: Backup, since: float) -> None:
        """Records that the running release has stayed in a restore of `backup`."""
        running = self.release.value
        if not running.migrates_at_startup:
            # A backup from before a first release names none.
            self.unmigrated.set(frozenset(backup.releases if backup.has_release else backup.releases | {running}), since)

    def replace_data(self, rows, schema, release, since):
        self.rows.set(rows, since)
        self.schema.set(schema, since)
        self.run_release(release, since)

    def add_backup(self, listed, rows, schema):
        """Checks that a new backup has the data of the instant at which it was taken."""
        if known := self.possibly_lost.pop(listed["id"], None):
            if (rows, schema) != (known.rows, known.schema):
                raise Violation(RESTORABLE, f"the content of backup {known.id} has changed")
            self.backups[known.id] = known
            return
        taken_at = listed["time"] / 1000
        if rows not in self.rows.at(taken_at) or schema not in self.schema.at(taken_at):
            expected = " or ".join(str(sorted(rows)) for rows in self.rows.at(taken_at))
            raise Violation(
                RESTORABLE,
                f"backup {listed['id']} ({listed['reason']}) has schema {schema} and the rows {sorted(rows)}; "
                f"expected schema {self.schema.at(taken_at)} and {expected}",
            )
        running = self.release.at(taken_at)
        # A release whose migration is still pending has not written this data.
        releases = {release for release in running if 0 < release.number <= schema} or running
        unmigrated = self.unmigrated.at(taken_at)
        releases = {release for restored in unmigrated for release in restored or releases}
        # The release of restored data can be older than a week.
        has_release = not any(unmigrated)
        self.backups[listed["id"]] = Backup(listed["id"], listed["reason"], taken_at, rows, schema, releases, has_release=has_release)
        if self.first_releases and not listed["release"]:
            self.first_releases -= 1
            self.backups[listed["id"]].has_release = False

    def newest_first(self):
        return sorted(self.backups.values(), key=lambda backup: -backup.time)

    def promised(self):
        """Returns the promise for each backup ID, from the table in src/verwalter/node/backups/retention.rs."""
        backups, promises = self.newest_first(), {}
        for name, length, count in (("week", 7 * DAY, 4), ("day", DAY, 7), ("hour", HOUR, 6)):
            last_of_period = {backup.time // length: backup for backup in reversed(backups)}
            promises |= {last_of_period[period].id: f"the last of its {name}" for period in sorted(last_of_period)[-count:]}
        promises |= {backup.id: "manual, and younger than 30 days" for backup in backups if backup.reason == "manual" and backup.age < 30 * DAY}
        return promises | {backup.id: "younger than 48 hours" for backup in backups if backup.age < 48 * HOUR}

    def compare_listing(self, copies_by_id):
        promises = self.promised()
        for backup in self.newest_first():
            if backup.id in copies_by_id:
                backup.copies = copies_by_id[backup.id]
            elif backup.id in promises:
                raise Violation(
                    LISTED, f"backup {backup.id} ({backup.reason}) is {promises[backup.id]}, but is gone from {', '.join(sorted(backup.copies))}"
                )
            else:
                del self.backups[backup.id]

    def lose_disks(self, nodes):
        """No command can save a backup whose only copies were on these nodes."""
        for backup in list(self.backups.values()):
            if backup.copies <= set(nodes):
                self.possibly_lost[backup.id] = self.backups.pop(backup.id)

    def forget_releases(self):
        self.first_releases += 1
        for backup in (self.backups | self.possibly_lost).values():
            backup.has_release = False

"""The operator's commands, and their effect on the model. play.py lists them."""

import contextlib
import os
import re
import subprocess
import time

import checkout
import repositories
from disks import Server
from files import WrittenFiles
from ledger import Ledger
from model import CURRENT, DAY, DURABLE, FILLED, FINISHES, HOUR, KEPT, LISTED, RESTORABLE, WRITABLE, Model, Violation
from observer import OFF_SITE, Observer
from servers import CLUSTER, PROJECT, TIMEOUT, Command, address, harness, history, request, runs_restic, succeed, wait_for

NAMES = "alpha beta gamma delta epsilon zeta eta theta iota kappa lambda mu nu xi omicron pi rho sigma tau upsilon phi chi psi omega".split()
SHOP = "vagga --on shop"
STORAGE_KEY = CLUSTER / "storage-key"
IMAGES_ARE_GONE = "images are gone"
# This restic waits before it unpacks a backup, until the test deletes it.
WAITING_RESTIC = """#!/bin/sh
case " $* " in *' --no-lock restore '*) touch /var/lib/unpacking; while [ -e "$0" ]; do sleep 0.1; done ;; esac
exec /usr/bin/restic "$@"
"""


class Operator:
    def __init__(self):
        self.model, self.nodes, self.unused_names = Model(), [], iter(NAMES)
        self.observer = Observer(self.model, self.nodes)
        self.files = WrittenFiles(self.observer)
        self.storage_url, self.copy_node = None, None
        self.ledger, self.ledger_count = None, 0
        # The version name and the release that the last deployment has replaced.
        self.rollback_target = None
        # The rows, schema and release that the last restore has replaced.
        self.undo_target = None
        self.twist, self.since = "", time.time()

    def begin(self):
        checkout.create()
        self.nodes.append(self.new_server())
        succeed(f"verwalter setup --yes root@{self.nodes[0]}")
        harness("server_use_whole_disk", self.nodes[0])
        self.create_application()
        self.observer.wait_for_backup(lambda backup: True, "after the first release")
        self.observer.check_application()

    def perform(self, operation):
        name, argument, self.twist = re.fullmatch(r"([\w-]+):?([\w-]*)\+?(\w*)", operation).groups()
        history.clear()
        repositories.cheapen_keys(self.nodes)
        if self.ledger and name in ("remove-node", "lose-node", "rebuild", "missing-disk", "old-image"):
            succeed(f"verwalter apps remove {self.ledger.name} --yes", unless="unknown application")
            self.ledger = None
        self.files.before(name)
        self.since = time.time()
        with self.observer.writing() if self.twist == "writes" else contextlib.nullcontext():
            getattr(self, "do_" + name.replace("-", "_"))(*filter(None, [argument]))
        self.observer.check_application()
        self.files.after(name)
        self.observer.check_backups()

    def command(self, line, stdin=os.devnull, already_done=None, refusal=None):
        """Runs the main command of an operation with its twist, and returns the output of all its runs."""
        twist, self.twist, first = self.twist, "", len(history)
        accepted = [refusal]
        if twist.startswith("interrupt"):
            Command(line, stdin).interrupt_after(int(twist.removeprefix("interrupt")))
            accepted.append(already_done)
        backup = Command(f"{SHOP} _backup") if twist == "backup" else None
        last = succeed(line, stdin, unless="|".join(filter(None, accepted)))
        if last.wait() and twist.startswith("interrupt") and not (refusal and re.search(refusal, last.output)):
            # The nodes finish the interrupted command, and no exit code has promised anything yet.
            self.observer.orders(seconds=120)
        if twist == "twice":
            Command(line, stdin).wait()
        if backup:
            backup.wait()
        return "".join(command.output for command in history[first:])

    def expect_reported_backups(self):
        for backup_id in re.findall(r"^backup (\w+) is on", "".join(command.output for command in history), re.M):
            self.observer.find_backup(backup_id)

    def new_server(self):
        name = next(self.unused_names)
        harness("server_create", name)
        return name

    def switch_off(self, node):
        self.nodes.remove(node)
        harness("machine_kill", node)

    def other_node(self):
        return min(set(self.nodes) - {self.observer.data_node()})

    def create_application(self, options=""):
        succeed(f"verwalter new shop --domain shop.example.com {options}")
        self.deploy(checkout.commit_release("job"))

    def deploy(self, release):
        self.command(f"{SHOP} _deploy")
        self.model.run_release(release, self.since)

    def running_version(self):
        return self.observer.query("_ps")["version"]

    def do_write(self):
        for _ in range(5):
            self.observer.write()

    def do_release(self, kind):
        rows, is_written = self.model.rows.value, self.twist == "writes"
        replaced = (self.running_version(), self.model.release.value)
        release = checkout.commit_release(kind)
        if kind == "failing":
            for _ in range(4):
                if Command(f"{SHOP} _deploy").wait() != 10:
                    raise Violation(FINISHES, "a deployment whose job fails must exit with code 10")
            self.model.rows.set(frozenset(), self.since)
            self.rollback_target = None
        else:
            self.deploy(release)
            self.rollback_target = replaced
        if not is_written:
            self.observer.check_application()
        self.observer.wait_for_backup(
            lambda backup: backup.taken_at > self.since and backup.rows >= rows and backup.schema < release.number,
            f"from before release {release.number}",
        )
        self.expect_reported_backups()

    def do_preview(self):
        if not self.copy_node:
            self.copy_node = self.observer.data_node()
            succeed("verwalter new preview --copy-of shop")
        # Without a job, the checkout also fits a backup with a newer schema.
        deploy_file = PROJECT / "shop.deploy.yaml"
        committed = deploy_file.read_text()
        deploy_file.write_text(checkout.DEPLOY_FILE)
        latest = self.observer.query("_backups")["latest"]
        output = self.command("vagga --on preview _deploy")
        deploy_file.write_text(committed)
        backup = self.observer.find_backup(re.findall(r"old \(backup (\w+) of shop\)", output)[-1])
        sql = "vagga --on preview _exec web sqlite3 /data/shop.db"
        rows = succeed(f"{sql} 'create table if not exists orders (id); select id from orders'").output.split()
        expected = frozenset() if checkout.deletes_orders_at_startup(backup.schema) else backup.rows
        if backup.time < self.observer.find_backup(latest).time or frozenset(map(int, rows)) != expected:
            raise Violation(FILLED, f"the copy has the rows {rows} from backup {backup.id}, and the latest backup is {latest}")
        succeed(f"{sql} 'delete from orders'")

    def remove_copy(self, node=None):
        """A copy cannot move, so it must go before its `node` does, or before its parent."""
        if self.copy_node and node in (None, self.copy_node):
            succeed("verwalter apps remove preview --yes", unless="unknown application")
            self.copy_node = None

    def can_roll_back(self):
        return self.rollback_target and self.rollback_target[1].number <= self.model.schema.value

    def do_rollback(self):
        (version, release), self.rollback_target = self.rollback_target, None
        self.command(f"{SHOP} _rollback {version}", already_done="already")
        self.model.run_release(release, self.since)

    def do_backup(self):
        if not re.search(r"^backup \w+ is on", self.command(f"{SHOP} _backup"), re.M):
            raise Violation(LISTED, "the command has named no backup")
        self.expect_reported_backups()

    def do_prune(self, hours):
        self.observer.wait_for_copies(self.storage_url)
        wait_for(lambda: not runs_restic(self.nodes), FINISHES, "restic keeps running")
        # The lock of a server that was lost before a rebuild expires after 30 minutes.
        for lock in CLUSTER.glob("storage/root/backups/**/locks/*"):
            lock.unlink(missing_ok=True)
        for backup in self.model.backups.values():
            backup.shift += int(hours) * HOUR
        repositories.backdate(self.nodes, {backup.id: backup.time for backup in self.model.backups.values()})
        self.command(f"{SHOP} _backup --check")
        self.expect_reported_backups()

    def restorable(self, with_release):
        """Returns the backups that commands have requested, because the number of the others depends on timing."""
        running = self.model.release.value
        backups = [backup for backup in self.model.newest_first() if backup.reason.startswith(("manual", "before"))]
        migrates_safely = running.migrates_at_startup and not running.deletes_orders
        return [backup for backup in backups if with_release or migrates_safely or running.number <= backup.schema]

    def installed(self, backup, releases):
        """Records that the application now has the data of `backup`, and one of `releases`."""
        number = self.observer.orders()[0]
        release = next((release for release in releases if release.number == number), None)
        if not release:
            raise Violation(RESTORABLE, f"release {number} runs with backup {backup.id}, which belongs to {releases}")
        if release in backup.releases and release.number > backup.schema:
            self.model.release.set(release, self.since)
            self.deploy_on_old_data(backup)
        else:
            self.model.replace_data(backup.rows, backup.schema, release, self.since)
            self.rollback_target = self.undo_target = None

    def install_without_release(self, backup, line):
        """The images of the backup's release are gone, so the operator restores only the data and deploys again."""
        if backup.has_release and backup.age < 7 * DAY:
            raise Violation(RESTORABLE, f"the images of backup {backup.id} are gone within a week")
        succeed(line + " --data-only")
        self.deploy_on_old_data(backup)

    def deploy_on_old_data(self, backup):
        """The running release may be newer than the data of `backup`, so the operator deploys to run the migrations."""
        running = self.model.release.value
        self.model.rows.set(backup.rows, self.since)
        self.model.schema.set(backup.schema, self.since)
        self.model.keep_release(backup, self.since)
        if running.migrates_at_startup:
            self.model.run_release(running, self.since)
        self.rollback_target = self.undo_target = None
        self.deploy(checkout.commit_release("job"))

    def do_restore(self, index, with_release=True):
        backups = self.restorable(with_release)
        backup, model, twist = backups[int(index) % len(backups)], self.model, self.twist
        replaced = (model.rows.value, model.schema.value, model.release.value)
        was_unmigrated = bool(model.unmigrated.value)
        line = f"{SHOP} _restore {backup.id} --yes"
        flag = "" if with_release else " --data-only"
        if twist == "release":
            output, release = self.restore_during_deployment(line + flag)
        else:
            output, release = self.command(line + flag, refusal=IMAGES_ARE_GONE), None
        if re.search(IMAGES_ARE_GONE, output):
            self.install_without_release(backup, line)
        elif "replaces its volumes" not in output:
            raise Violation(DURABLE, "the restore has not announced that it replaces the data")
        elif release:
            for earlier in backup.releases if with_release else [replaced[2]]:
                model.replace_data(backup.rows, backup.schema, earlier, self.since)
            if not with_release:
                model.keep_release(backup, self.since)
            model.run_release(release, self.since)
            self.rollback_target = self.undo_target = None
        else:
            self.installed(backup, backup.releases if with_release else {replaced[2]})
            if not with_release and model.release.value == replaced[2]:
                model.keep_release(backup, self.since)
            # After two restores, `--undo` returns to the result of the first. Unmigrated data returns with its own release.
            self.undo_target = None if twist or was_unmigrated else replaced

    def do_restore_data(self, index):
        self.do_restore(index, with_release=False)

    def restore_during_deployment(self, line):
        """Starts a deployment while the restore unpacks. The deployment must wait, or be refused."""
        disk, release = CLUSTER / self.observer.data_node(), checkout.commit_release("job")
        restic, marker = disk / "local/bin/restic", disk / "lib/unpacking"
        marker.unlink(missing_ok=True)
        restic.with_name("waiting").write_text(WAITING_RESTIC)
        restic.with_name("waiting").chmod(0o755)
        restic.with_name("waiting").rename(restic)
        restore = Command(line)
        wait_for(lambda: marker.exists() or restore.has_exited, FINISHES, "the restore does not unpack the backup")
        if restore.has_exited:
            restic.unlink()
            return succeed(line, unless=IMAGES_ARE_GONE).output, None
        deployment = Command(f"{SHOP} _deploy")
        wait_for(lambda: deployment.has_exited or "waiting for the restore" in deployment.output, FINISHES, "the deployment hangs silently")
        restic.unlink()
        if restore.wait():
            raise Violation(FINISHES, "a deployment has made the restore fail")
        if deployment.wait():
            succeed(deployment.line)
        return restore.output, release

    def do_undo(self):
        (rows, schema, release), self.undo_target, self.rollback_target = self.undo_target, None, None
        if "replaces its volumes" not in self.command(f"{SHOP} _restore --undo --yes", already_done="already undone"):
            raise Violation(DURABLE, "the command has not announced that it replaces the data")
        self.model.replace_data(rows, schema, release, self.since)

    def do_move(self):
        target, self.undo_target = self.other_node(), None
        self.command(f"verwalter move shop {target}")
        if self.observer.data_node() != target:
            raise Violation(FINISHES, f"the data is not on {target}")
        self.expect_reported_backups()

    def do_add_node(self):
        node = self.new_server()
        self.command(f"verwalter nodes add --yes root@{node}")
        harness("server_use_whole_disk", node)
        self.nodes.append(node)

    def do_remove_node(self, role):
        node = self.observer.data_node() if role == "data" else self.other_node()
        self.remove_copy(node)
        if role == "data":
            path = self.files.write("/theme", "remove-node")
            succeed(f"verwalter drain {node} --move-data")
            if not succeed(f"verwalter nodes remove {node} --yes", unless="has files that shop has written").wait():
                raise Violation(KEPT, f"{node} was removed with {path}")
            self.files.delete_set_aside(path)
            self.undo_target = None
        self.command(f"verwalter nodes remove {node} --yes", already_done="unknown node")
        self.switch_off(node)

    def do_recreate(self, place):
        options = f"--data {self.other_node()}" if place == "elsewhere" else ""
        self.remove_copy()
        self.command("verwalter apps remove shop --yes", already_done="unknown application")
        self.model.forget_releases()
        self.rollback_target = self.undo_target = None
        self.create_application(options)
        if options:
            self.observer.check_application()
            self.do_move()

    def announced_backup(self, output, newest):
        """Returns the backup that a recovery has announced, which must not be older than `newest`."""
        announced = re.findall(r"restores backup (\w+) .*\nAll later writes will be lost", output)
        if not announced:
            raise Violation(DURABLE, "the command has not announced the loss of the later writes")
        backup = self.observer.find_backup(announced[-1])
        if backup.time < newest.time:
            raise Violation(DURABLE, f"backup {backup.id} was restored, although {newest.id} is newer")
        return backup

    def do_lose_node(self, role):
        node = self.observer.data_node() if role == "data" else self.other_node()
        if role == "data":
            self.observer.wait_for_backup(lambda backup: backup.copies - {node}, f"outside {node}")
        self.remove_copy(node)
        self.switch_off(node)
        self.model.lose_disks([node])
        if role == "data":
            newest, line = self.model.newest_first()[0], "verwalter recover shop --yes"
            output = self.command(line, already_done="nothing to recover", refusal=IMAGES_ARE_GONE)
            if re.search(IMAGES_ARE_GONE, output):
                self.install_without_release(newest, f"{line} --backup {newest.id}")
            else:
                backup = self.announced_backup(output, newest)
                self.installed(backup, backup.releases)
            self.observer.check_application()
        self.command(f"verwalter nodes remove {node} --yes", already_done="unknown node")

    def do_off_site(self):
        harness("server_create", "storage")
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", STORAGE_KEY], check=True)
        (CLUSTER / "storage/root/.ssh/authorized_keys").write_text(STORAGE_KEY.with_suffix(".pub").read_text())
        self.storage_url = f"sftp:root@{address('storage')}:backups"
        self.command(f"verwalter setup --yes --backup-to {self.storage_url}", STORAGE_KEY)

    def has_saved(self, version):
        """Returns whether the leader has saved the running release off-site, which it does in the background."""
        files = [path for node in self.nodes for path in (CLUSTER / node).glob("lib/verwalter/cluster-backup/record.json")]
        record = max(files, key=os.path.getmtime, default=None)
        return (
            record
            and f'"version":"{version}"' in re.sub(r"\s", "", record.with_name("contents.json").read_text())
            and not re.search(r'"fingerprint":""|"checked_at":0', record.read_text())
            and not runs_restic(self.nodes)
        )

    def do_rebuild(self):
        self.remove_copy()
        version = self.running_version()
        self.observer.wait_for_copies(self.storage_url)
        wait_for(lambda: self.has_saved(version), LISTED, f"release {version} is not saved off-site")
        self.model.lose_disks(self.nodes)
        self.model.forget_releases()
        newest = next(backup for backup in self.model.newest_first() if OFF_SITE in backup.copies)
        for node in list(self.nodes):
            self.switch_off(node)
        self.nodes.append(self.new_server())
        output = self.command(f"verwalter setup --yes --restore-from {self.storage_url} root@{self.nodes[0]}", STORAGE_KEY)
        harness("server_use_whole_disk", self.nodes[0])
        backup = self.announced_backup(output, newest)
        self.installed(backup, backup.releases | {self.model.release.value})
        self.observer.check_application()
        succeed(f"verwalter setup --yes --backup-to {self.storage_url}", STORAGE_KEY)

    def status_has(self, pattern, options=""):
        command = Command(f"verwalter status {options}")
        command.wait()
        return re.search(pattern, command.output)

    def is_serving(self, node):
        return request(node, "GET", "/cgi-bin/orders")[0] == 200

    def wait_until_recovered(self):
        """The services start before the cluster has a leader again, and that leader must raise no false alarm."""
        wait_for(lambda: self.status_has(f"(?s)Leader +({'|'.join(self.nodes)}).*Schedule +ok"), FINISHES, "the cluster has no leader")
        wait_for(lambda: not self.status_has("older data|mount (its|the right) disk|unreachable"), WRITABLE, "the error stays")
        wait_for(lambda: all(map(self.is_serving, self.nodes)), WRITABLE, "the application does not start")
        self.observer.write(TIMEOUT)

    def do_power_cut(self):
        server = Server(self.observer.data_node())
        server.power_off()
        server.boot()
        self.wait_until_recovered()
        self.do_backup()

    def do_ledger(self, fault: str) -> None:
        if not self.ledger:
            self.ledger_count += 1
            self.ledger = Ledger(f"ledger{self.ledger_count}", self.observer.data_node())
        ledger = self.ledger
        ledger.wait_for_log()
        second = ledger.write_while_stalled() if fault == "stall" else ledger.write()
        ledger.store_log(ledger.write())
        if fault == "power-cut":
            ledger.write()
            server = Server(ledger.node)
            server.power_off()
            server.boot()
            self.wait_until_recovered()
        ledger.restore(second)
        # The replaced history stays restorable too.
        ledger.restore(min(mark for mark in ledger.marks if mark > second))

    def do_missing_disk(self, content):
        server = Server(self.observer.data_node())
        if not server.data_disk.exists():
            server.power_off()
            server.copy_to_data_disk()
            server.boot()
            self.wait_until_recovered()
        wait_for(server.requires_data_disk, CURRENT, "the copy below the mount point still counts as current")
        server.power_off()
        if content == "empty":
            server.empty_mount_point()
        server.boot(with_data_disk=False)

        def advises_mount():
            if request(server.name, "GET", "/version")[0] == 200:
                raise Violation(CURRENT, "the application runs without its data disk")
            # The status of another node only refers to this command.
            return self.status_has("mount (it|the right disk)", f"--node {server.name}")

        wait_for(advises_mount, CURRENT, "the status does not advise to mount the disk")
        server.mount_data_disk()
        self.wait_until_recovered()

    def do_old_image(self, choice):
        if not self.storage_url:
            self.do_off_site()
        server, old_rows = Server(self.nodes[0]), self.model.rows.value
        # An image is recognized only if its generation already has a backup.
        self.do_backup()
        server.power_off()
        server.save_image()
        server.boot()
        self.wait_until_recovered()
        self.do_backup()
        self.observer.wait_for_copies(self.storage_url)
        newest = self.model.newest_first()[0]
        server.power_off()
        server.reset_to_image()
        self.model.rows.set(old_rows, time.time())
        server.boot()
        wait_for(lambda: self.status_has("has older data"), CURRENT, "the old image is not reported")
        wait_for(lambda: not self.is_serving(server.name), CURRENT, "the application keeps running on the old image")
        if self.observer.query("_backups")["latest"] != newest.id:
            raise Violation(CURRENT, f"backup {newest.id} is no longer the latest one")
        self.rollback_target = self.undo_target = None
        if choice == "restore":
            # After a rollback, the command requires the ID.
            self.command(f"{SHOP} _restore {newest.id} --yes --data-only")
            running = self.model.release.value
            self.installed(newest, {running})
            if self.model.release.value == running:
                self.model.keep_release(newest, self.since)
        else:
            self.command(f"verwalter action shop data host={server.name}")
        self.wait_until_recovered()

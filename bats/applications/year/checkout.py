"""The operator's checkout of the shop."""

import re
import shutil
import subprocess

from model import Release
from servers import HERE, PROJECT, succeed

DELETION = "delete from orders;\n"
DEPLOY_FILE = "instances: {web: 1}\nmounts: {./site: checkout, ./theme: code}\n"


def create():
    shutil.copytree(HERE / "project", PROJECT)
    for name in ("migrations", "site/pages", "theme/pages"):
        (PROJECT / name).mkdir(parents=True)
    (PROJECT / ".gitignore").write_text("*.tar\ncluster\n.vagga\n")
    subprocess.run([HERE.parent.parent / "fixtures/busybox-root", PROJECT / "busybox.tar"], check=True)
    sqlite = shutil.which("sqlite3")
    libraries = re.findall(r"(/\S+) \(", subprocess.check_output(["ldd", sqlite], text=True))
    subprocess.run(["tar", "-chf", PROJECT / "sqlite.tar", "-C", "/", *(path[1:] for path in [sqlite, *libraries])], check=True)
    succeed("git init -q")


def deletes_orders_at_startup(schema):
    """Returns whether the checked-out release deletes the orders when it starts on data with this schema version."""
    pending = [path for path in (PROJECT / "migrations").iterdir() if int(path.stem) > schema]
    return (PROJECT / "migrate-at-startup").exists() and any(DELETION in path.read_text() for path in pending)


def commit_release(kind):
    """Commits the next release, which also repairs the bad migrations of the earlier ones."""
    earlier = list((PROJECT / "migrations").iterdir())
    for path in earlier:
        path.write_text(path.read_text().replace(DELETION, ""))
    release = Release(len(earlier) + 1, migrates_at_startup=kind.endswith("startup"), deletes_orders=kind.startswith("destructive"))
    migration = f"alter table orders add column column_{release.number};\n" + DELETION * release.deletes_orders
    files = {
        "www/version": f"{release.number}\n",
        f"migrations/{release.number}.sql": "create table if not exists orders (id integer primary key);\n" + migration,
        f"site/pages/release-{release.number - 1}": None,
        f"site/pages/release-{release.number}": f"{release.number}\n",
        "theme/pages/version": f"{release.number}\n",
        "shop.deploy.yaml": DEPLOY_FILE + ("" if release.migrates_at_startup else "jobs: [web sh migrate.sh job]\n"),
        "migrate-at-startup": release.migrates_at_startup and "yes\n",
        "broken.sql": kind == "failing" and DELETION + "select * from missing;\n",
    }
    for name, text in files.items():
        if text:
            (PROJECT / name).write_text(text)
        else:
            (PROJECT / name).unlink(missing_ok=True)
    succeed(f"sh -c 'git add -A && git commit -qm \"Release {release.number}\"'")
    return release

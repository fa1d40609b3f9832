"""Files that the shop writes at random places beside its mounted code. /site is a checkout, and /theme is `code`."""

import random

from model import KEPT, Violation
from servers import Command, succeed, wait_for

SHOP = "vagga --on shop"
DIRECTORIES = ["", "pages/", "uploads/", "pages/2027/01/"]
COMMANDS = ["echo {name} >{path}", "touch {path}", "ln -sf {name} {path}"]
# These operations announce that they return to older data.
REPLACING = ("restore", "restore-data", "undo", "lose-node", "rebuild", "old-image")
# These operations replace the instance or restart it, and cannot ask.
UNASKED = ("rollback", "move", "power-cut")


class WrittenFiles:
    def __init__(self, observer) -> None:
        self.observer, self.count = observer, 0
        # The order that was placed after each file of the checkout. Any data with that order must have the file.
        self.orders: dict[str, int] = {}
        self.current: set[str] = set()
        self.theme_file: str | None = None

    def write(self, top: str, operation: str) -> str:
        self.count += 1
        # A replay must choose the same places.
        generator = random.Random(f"{self.count} {operation}")
        directory, name = f"{top}/{generator.choice(DIRECTORIES)}", f"file{self.count}"
        command = generator.choice(COMMANDS).format(name=name, path=directory + name)
        succeed(f"{SHOP} _exec web sh -c 'mkdir -p {directory} && {command}'")
        return directory + name

    def list_files(self) -> set[str]:
        return set(succeed(f"{SHOP} _exec web find /site /theme -name 'file*'").output.split())

    def before(self, operation: str) -> None:
        path = self.write("/site", operation)
        self.observer.write()
        self.orders[path] = max(self.observer.model.rows.value)
        self.current.add(path)
        if operation in UNASKED:
            self.theme_file = self.write("/theme", operation)
        elif operation == "release":
            path = self.write("/theme", operation)
            deployment = Command(f"{SHOP} _deploy --dry-run")
            if deployment.wait() != 126 or path.removeprefix("/theme") not in deployment.output:
                raise Violation(KEPT, f"deploy does not ask about {path}")
            succeed(f"{SHOP} _exec web rm {path}")

    def after(self, operation: str) -> None:
        model, found = self.observer.model, self.list_files()
        expected = {path for path, order in self.orders.items() if order in model.rows.value}
        if operation not in REPLACING:
            expected |= self.current
        if expected - found:
            raise Violation(KEPT, f"the checkout lacks {sorted(expected - found)}")
        self.current = found & set(self.orders)
        tracked = succeed(f"{SHOP} _exec web sh -c 'cat /site/pages/release-*'").output.split()
        if tracked != [str(model.release.value.number)]:
            raise Violation(KEPT, f"the checkout has the files of the releases {tracked}")
        path, self.theme_file = self.theme_file, None
        if path in found:
            succeed(f"{SHOP} _exec web rm {path}")
        elif path:
            self.delete_set_aside(path)

    def delete_set_aside(self, path: str) -> None:
        def identifiers() -> list[str]:
            return [files["id"] for files in self.observer.query("_ps")["set_aside"] if files["path"] == path]

        wait_for(identifiers, KEPT, f"{path} is neither in the instance nor set aside")
        succeed(f"{SHOP} _set-aside --delete {identifiers()[0]}")

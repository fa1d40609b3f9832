"""Finds the differences between two observations, and lists those that the manual names."""

import json
import re
from collections.abc import Callable
from dataclasses import dataclass

from .cases import Case, Document, document_at
from .observation import Field, Observation
from .schema import SOURCE
from .vocabulary import SERVICE_NAMES

SERVICE_NAME = re.compile("|".join(sorted({re.escape(name) for names in SERVICE_NAMES for name in names})))
TABLE = "docs/troubleshooting.md"
DEVELOPMENT_HELP = "src/vagga/cli/commands/check_help.txt"
PRODUCTION_HELP = "src/vagga/cli/commands/deploy_help.txt"


@dataclass(frozen=True)
class Difference:
    """A value of None means that the field is absent."""

    tool: str
    step: int
    field: Field
    expected: str | None
    actual: str | None

    @property
    def kind(self) -> str:
        """Identifies the difference across projects."""
        return f"{self.tool}: {self.field.aspect} {SERVICE_NAME.sub('SERVICE', self.field.subject)}".strip()

    def __str__(self) -> str:
        place = " ".join(filter(None, self.field))
        return f"{self.tool}, step {self.step}, {place}: Compose has {json.dumps(self.expected)}, we have {json.dumps(self.actual)}"


@dataclass(frozen=True)
class NamedDifference:
    """`page` must contain `quote`. `fields` matches "ASPECT SUBJECT". `applies` gets the difference and the settings of its service."""

    tool: str
    page: str
    quote: str
    fields: str
    applies: Callable[[Difference, Document], bool] = lambda _difference, _service: True


def is_added(difference: Difference, _service: Document) -> bool:
    return difference.expected is None


def mentions(service: Document, key: str, pattern: str) -> bool:
    return re.search(pattern, json.dumps(service.get(key))) is not None


def is_loopback_port(difference: Difference, service: Document) -> bool:
    return difference.actual is None and not mentions(service, "ports", rf"0\.0\.0\.0:\d+:{difference.field.subject}\b")


def is_restart_without_policy(difference: Difference, service: Document) -> bool:
    may_finish = difference.field.subject.endswith(" 0") and not service.keys() & {"ports", "expose", "healthcheck"}
    return difference.expected == "0" and not may_finish


def has_replicas(_difference: Difference, service: Document) -> bool:
    return "scale" in service or "replicas" in service.get("deploy", {})


# fmt: off
NAMED = [
    NamedDifference("development", DEVELOPMENT_HELP, "Additional variables: TERM, CANTAL_PATH, VAGGA_COMMAND, VAGGA_SUBCOMMAND, and the host's",
                    r"variable (TERM|CANTAL_PATH|VAGGA_(SUB)?COMMAND|\w*(CERT|CA_?(INFO|BUNDLE))\w*)", is_added),
    NamedDifference("development", TABLE, "On [`127.0.0.1`, and not below 1024]", "public port .*", is_loopback_port),
    NamedDifference("development", TABLE, "Ignored, except for `ulimits` and `replicas: 0`", "instances", has_replicas),
    NamedDifference("development", TABLE, "Apply, with `ulimits` and `read_only` | Ignored", "writable .*|content (/tmp|/data|/var/.*)",
                    lambda _, service: service.get("read_only") is True),
    NamedDifference("development", DEVELOPMENT_HELP, "Non-root user with a writable project mount: the user and root trade places as file owners",
                    "owner .*|(writable|content) /uploads", lambda _, service: mentions(service, "volumes", "/uploads")),
    NamedDifference("development", DEVELOPMENT_HELP, "Private file: a non-root user gets its own copy of a read-only mount or secret",
                    "(owner|content) (/run/secrets/from_file|/etc/secret)", lambda difference, _: difference.expected in ("0:0", "unreadable")),
    NamedDifference("production", PRODUCTION_HELP, "Additional variables: TERM, CANTAL_PATH, LITHOS_NAME and LITHOS_CONFIG",
                    "variable (TERM|CANTAL_PATH|LITHOS_NAME|LITHOS_CONFIG)", is_added),
    NamedDifference("production", TABLE, "Only domains and [the sandbox's ports]", "local port .*"),
    NamedDifference("production", TABLE, "They run as the calling user", "status NoNewPrivs", lambda difference, _: difference.actual == "1"),
    NamedDifference("production", TABLE, "root, or the service's user if the mount is writable", "(owner|writable|content) /uploads"),
    NamedDifference("production", "docs/deploy.md", "Any other service restarts when it exits", "restarts .*", is_restart_without_policy),
]
# fmt: on


def manual_problems() -> list[str]:
    missing = [named for named in NAMED if named.quote not in " ".join((SOURCE / named.page).read_text().split())]
    return [f'{named.page} does not contain "{named.quote}"; update the entry in differences.py, or remove it' for named in missing]


def unnamed_differences(tool: str, case: Case, step: int, expected: Observation, actual: Observation) -> list[Difference]:
    services = document_at(case, step)["services"]
    differences = []
    for field in sorted(expected | actual):
        difference = Difference(tool, step, field, expected.get(field), actual.get(field))
        if difference.expected == difference.actual or is_consequence(field, expected, actual):
            continue
        rules = (named for named in NAMED if named.tool == tool and re.fullmatch(named.fields, f"{field.aspect} {field.subject}".strip()))
        if not any(named.applies(difference, services.get(field.service, {})) for named in rules):
            differences.append(difference)
    return differences


def is_consequence(field: Field, expected: Observation, actual: Observation) -> bool:
    """Returns whether another field already reports the cause, such as a missing service or file."""

    def is_one_sided(cause: Field) -> bool:
        return cause != field and (cause in expected) != (cause in actual)

    def differs(aspect: str) -> bool:
        return any(name.aspect == aspect and name.service == field.service and expected.get(name) != actual.get(name) for name in expected | actual)

    if field.aspect in ("instances", "replaced") and differs("restarts") or field.aspect in ("signal", "content") and differs("replaced"):
        return True
    if field.aspect == "restarts":
        return False
    if field.aspect == "reverse lookup" and is_one_sided(field._replace(aspect="name")):
        return True
    peers = f"{expected.get(field, '')} {actual.get(field, '')}" if field.aspect in ("name", "local port") else ""
    services = [field.service, *re.findall(r"(\S+):\d+", peers)]
    return any(is_one_sided(Field(name, "instances")) for name in services) or is_one_sided(field._replace(aspect="content"))

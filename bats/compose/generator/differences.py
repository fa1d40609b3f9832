"""Finds the differences between two observations, and lists those that the manual names."""

import json
import posixpath
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from .cases import Case, Document, Step, document_at, has_replicas
from .observation import Field, Observation
from .schema import SOURCE
from .vocabulary import SERVICE_NAMES

SERVICE_NAME = re.compile("|".join(sorted({re.escape(name) for names in SERVICE_NAMES for name in names})))
TABLE = "docs/troubleshooting.md"
KEY_TABLE = "docs/vagga/commands.md"
DEVELOPMENT_HELP = "src/vagga/cli/commands/check_help.txt"
PRODUCTION_HELP = "src/vagga/cli/commands/deploy_help.txt"
CAP_NET_BIND_SERVICE = 1 << 10
# CAP_NET_RAW, CAP_MKNOD, CAP_AUDIT_WRITE and CAP_SETFCAP.
RARE_CAPABILITIES = 1 << 13 | 1 << 27 | 1 << 29 | 1 << 31
INEFFECTIVE_KEYS = ("labels", "logging", "cpus", "mem_limit", "pids_limit", "expose", "stdin_open", "init")
NAME_KEYS = ("hostname", "container_name", "links", "networks")
LIFECYCLE_KEYS = ("healthcheck", "restart", "stop_grace_period", "stop_signal")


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
class Context:
    """The project, the step and Docker's observation in which a difference has occurred."""

    difference: Difference
    services: Document
    previous_services: Document
    step: Step
    # The steps so far.
    steps: Sequence[Step]
    docker: Observation
    # The services that an earlier step has crashed.
    crashed: set[str]

    @property
    def service(self) -> Document:
        return dict(self.services.get(self.difference.field.service, {}))

    @property
    def subject(self) -> str:
        return self.difference.field.subject

    @property
    def values(self) -> tuple[str | None, str | None]:
        return self.difference.expected, self.difference.actual

    def docker_value(self, aspect: str, subject: str = "") -> str:
        return self.docker.get(Field(self.difference.field.service, aspect, subject), "")

    def mentions(self, key: str, pattern: str) -> bool:
        return re.search(pattern, json.dumps(self.service.get(key))) is not None

    def exited_services(self) -> list[str]:
        return [name for name in self.services if name != "migrate" and Field(name, "instances") not in self.docker]

    def granted_files(self, *sources: str) -> list[Document]:
        """Returns the secrets and configs from `sources` that appear at the subject's path."""
        files = []
        for section, directory in (("secrets", "/run/secrets"), ("configs", "/")):
            for entry in self.service.get(section, []):
                file: Document = entry if isinstance(entry, dict) else {"source": entry}
                if file["source"] in sources and posixpath.join(directory, file.get("target") or file["source"]) == self.subject:
                    files.append(file)
        return files

    def tmpfs_options(self) -> str | None:
        """Returns the declaration of the tmpfs at the subject's path. A later one replaces an earlier one."""
        short_forms = [entry for entry in self.service.get("tmpfs", []) if entry.partition(":")[0] == self.subject]
        long_forms = [mount for mount in self.service.get("volumes", []) if isinstance(mount, dict) and mount["type"] == "tmpfs"]
        declarations = short_forms + [mount for mount in long_forms if mount["target"] == self.subject]
        return json.dumps(declarations[-1]) if declarations else None


@dataclass(frozen=True)
class NamedDifference:
    """`page` must contain `quote`. `fields` matches "ASPECT SUBJECT"."""

    page: str
    quote: str
    fields: str
    applies: Callable[[Context], bool] = lambda _: True


def is_added(context: Context) -> bool:
    return context.difference.expected is None


def is_loopback_port(context: Context) -> bool:
    return context.difference.actual is None and not context.mentions("ports", rf"0\.0\.0\.0:\d+:{context.subject}\b")


def is_root(context: Context) -> bool:
    return context.docker_value("user").startswith("0:")


def is_tmpfs_default(context: Context) -> bool:
    if (options := context.tmpfs_options()) is None:
        return False
    if context.difference.field.aspect == "allows programs":
        return context.difference.actual == "1"
    return "mode" not in options and context.difference.actual in ("1777", "1")


def keeps_tmpfs_mode(context: Context) -> bool:
    """Docker's tmpfs gets the mode of its mount point if that exists, as it does after a restart."""
    options = context.tmpfs_options()
    if options is None or context.difference.step == 0 or context.docker_value("mode", context.subject) != "755":
        return False
    mode = re.search(r'mode(?:=|": ")0?(\d+)', options)
    return context.difference.field.aspect != "mode" or context.difference.actual == (mode[1] if mode else "1777")


def has_default_mode(context: Context) -> bool:
    files = context.granted_files("inline", "page", "from_variable")
    return any("mode" not in file for file in files) and context.values in (("444", "644"), ("0", "1"))


def is_listed_twice(context: Context) -> bool:
    entries = json.dumps([context.service.get("secrets"), context.service.get("configs")])
    files = context.granted_files("from_file", "from_variable")
    return is_added(context) and any(entries.count(f'"{file["source"]}"') > 1 for file in files)


def belongs_to_user(context: Context, source: str) -> bool:
    """Returns whether the service's user owns a secret that declares no owner, or can read or write it only for that reason."""
    if not any(not file.keys() & {"uid", "gid"} for file in context.granted_files(source)):
        return False
    if context.difference.field.aspect == "owner":
        return context.difference.actual == context.docker_value("user")
    return context.difference.expected in ("unreadable", "0")


def has_owner(context: Context) -> bool:
    """Docker gives such a file to the service's user instead. Ours must have the declared IDs."""
    files = [file for file in context.granted_files("inline", "from_variable") if file.keys() & {"uid", "gid"}]
    if not files or not ("user" in context.service or context.mentions("image", "custom")):
        return False
    return context.difference.field.aspect != "owner" or any(context.values[1] == f"{file.get('uid', 0)}:{file.get('gid', 0)}" for file in files)


def has_swapped_user(context: Context) -> bool:
    """Such a user can write to root's directories, and every service that shares one sees these files."""
    mounting = [name for name, service in context.services.items() if "/uploads" in json.dumps(service.get("volumes"))]
    swapped = [name for name in mounting if not context.docker.get(Field(name, "user"), "").startswith("0:")]
    if context.difference.field.aspect != "content" or context.difference.expected == "unreadable":
        return context.difference.field.service in swapped
    expected, actual = (set(str(value).split()) for value in context.values)
    return expected < actual and all(name.rpartition(".")[0] in swapped for name in actual - expected)


def is_link_alias(context: Context) -> bool:
    links = [link for service in context.services.values() for link in service.get("links", [])]
    return is_added(context) and any(link.endswith(f":{context.subject}") for link in links)


def is_network_alias(context: Context) -> bool:
    attachments = [options or {} for service in context.services.values() for options in service.get("networks", {}).values()]
    return is_added(context) and any(context.subject in options.get("aliases", []) for options in attachments)


def is_replaced_container_name(context: Context) -> bool:
    return is_added(context) and any(context.subject == f"slot00-{name}-1" and "container_name" in keys for name, keys in context.services.items())


def is_exited_dependent(context: Context) -> bool:
    name = context.difference.field.service
    return context.step.operation == "restart" and context.step.service != name and name in context.crashed and context.difference.actual is None


def keeps_files_of_exited_service(context: Context) -> bool:
    """The instance is new under both tools, so only its files show that the edit has not recreated it."""
    name = context.difference.field.service
    is_edited = context.step.operation == "edit" and context.step.service == name and context.step.key in INEFFECTIVE_KEYS
    return is_edited and name in context.crashed and str(context.difference.actual).startswith(context.difference.expected or "")


def has_inherited_files(context: Context) -> bool:
    """An edit has given the writer a volume, or an image that may declare one. Every service with that volume sees the files."""
    expected, actual = (set(str(value).split()) for value in context.values)
    writers = {name.rpartition(".")[0] for name in actual - expected}
    edits = [step for step in context.steps if {step.service} == writers and step.key in ("volumes", "image")]
    return expected < actual and any(context.subject == "/var/cache" or context.subject in json.dumps(edit.value) for edit in edits)


def is_name_of_exited_service(context: Context) -> bool:
    names = json.dumps([[name, context.services[name]] for name in context.exited_services()])
    service = re.sub(r"^slot00-(.*)-1$", r"\1", context.subject)
    # A running service can share the name.
    is_extended = context.difference.actual == f"no response {context.difference.expected}"
    return (is_added(context) or is_extended) and f'"{service}"' in names


def edited_policies(context: Context) -> set[str]:
    """Returns the restart policies before and after an edit of that key."""
    versions = (context.previous_services, context.services) if context.step.key == "restart" else ()
    return {services[context.step.service].get("restart", "no") for services in versions}


def is_edit_between_unlimited_policies(context: Context) -> bool:
    policies = edited_policies(context)
    return context.values == ("True", "False") and bool(policies) and not any(":" in policy for policy in policies)


def is_edit_without_effect(context: Context, unobserved_keys: tuple[str, ...]) -> bool:
    """The other fields report an edit that has not reached the instance, except for the keys that the probe cannot observe."""
    spells_out_default = edited_policies(context) == {"no"}
    return context.values == ("True", "False") and (context.step.key not in unobserved_keys or spells_out_default)


def lacks_rare_capabilities(context: Context) -> bool:
    expected, actual = (int(value or "0", 16) for value in context.values)
    if context.subject == "CapEff" and not is_root(context):
        return actual == CAP_NET_BIND_SERVICE
    return actual == expected & ~RARE_CAPABILITIES


def is_restart_without_policy(context: Context) -> bool:
    may_finish = context.subject.endswith(" 0") and not context.service.keys() & {"ports", "expose", "healthcheck"}
    return context.difference.expected == "0" and not may_finish


def shared_differences(page: str) -> list[NamedDifference]:
    return [
        NamedDifference(KEY_TABLE, "`oom_score_adj`, `mem_reservation`", "setting oom_score_adj"),
        NamedDifference(page, "tmpfs: has mode 1777 unless it sets one, and allows executing",
                        "(mode|writable|allows programs) .*", is_tmpfs_default),
        NamedDifference(page, "It keeps its mode after a restart", "(mode|writable|content|allows programs) .*", keeps_tmpfs_mode),
        NamedDifference(page, "/dev/shm: allows executing", "allows programs /dev/shm"),
        NamedDifference(page, "without shm_size can use half of the memory", "size /dev/shm", lambda it: "shm_size" not in it.service),
        NamedDifference(page, "Secret or config without a file: has mode 644 unless it sets", "(mode|writable) .*", has_default_mode),
        NamedDifference(page, "Secret that is listed twice: appears at both targets", "content .*", is_listed_twice),
        NamedDifference(page, "Secret below a tmpfs at /run: stays visible",
                        "content /run/secrets/.*", lambda it: is_added(it) and it.mentions("tmpfs", '"/run"')),
        NamedDifference(page, "uid and gid of a secret or config: also apply if the service has a user", "(owner|content|writable) .*", has_owner),
    ]


# fmt: off
NAMED = {
    "development": [
        *shared_differences(DEVELOPMENT_HELP),
        NamedDifference(DEVELOPMENT_HELP, "Additional variables: TERM, CANTAL_PATH, VAGGA_COMMAND, VAGGA_SUBCOMMAND, and the host's",
                        r"variable (TERM|CANTAL_PATH|VAGGA_(SUB)?COMMAND|\w*(CERT|CA_?(INFO|BUNDLE))\w*)", is_added),
        NamedDifference(DEVELOPMENT_HELP, "root: has nearly all capabilities of its user namespace, unless the service has cap_drop",
                        "status Cap(Eff|Bnd)", lambda it: "cap_drop" not in it.service and (is_root(it) or it.subject == "CapBnd")),
        NamedDifference(DEVELOPMENT_HELP, "TERM with tty: is that of your shell", "variable TERM", lambda it: it.values[0] == "xterm"),
        NamedDifference(DEVELOPMENT_HELP, "Group 0: is not a supplementary group of root",
                        "groups", lambda it: is_root(it) and set(str(it.values[0]).split()) - {"0"} == set(str(it.values[1]).split())),
        NamedDifference(DEVELOPMENT_HELP, "Edit of a hostname, or of a name's owner: restarts all services",
                        "replaced by edit", lambda it: it.step.key in NAME_KEYS and it.values == ("False", "True")),
        NamedDifference(DEVELOPMENT_HELP, "restart: does not start a dependent service that has exited", "instances", is_exited_dependent),
        NamedDifference(DEVELOPMENT_HELP, "Such a user has chown, dac_override and fowner", "status CapEff",
                        lambda it: it.mentions("volumes", "/uploads") and not is_root(it) and int(it.values[1] or "0", 16) & ~0xB == 0),
        NamedDifference(DEVELOPMENT_HELP, "Host names: also resolve for an exited service", "name .*", is_name_of_exited_service),
        NamedDifference(DEVELOPMENT_HELP, "for an alias on another network", "name .*", is_network_alias),
        NamedDifference(DEVELOPMENT_HELP, "Alias of a link: resolves for every service that reaches the target", "name .*", is_link_alias),
        NamedDifference(DEVELOPMENT_HELP, "as PROJECT-SERVICE-1 despite a container_name", "name .*", is_replaced_container_name),
        NamedDifference(DEVELOPMENT_HELP, "Edit without an effect in development", "replaced by edit",
                        lambda it: is_edit_without_effect(it, LIFECYCLE_KEYS)),
        NamedDifference(DEVELOPMENT_HELP, "Edit without an effect in development", "content .*", keeps_files_of_exited_service),
        NamedDifference(DEVELOPMENT_HELP, "Non-root user with a writable project mount: the user and root trade places as file owners",
                        "(owner|writable|content) .*", has_swapped_user),
        NamedDifference(DEVELOPMENT_HELP, "Private file: a non-root user gets its own copy of a read-only mount or secret",
                        "(owner|content) .*", lambda it: belongs_to_user(it, "from_file")),
        NamedDifference(TABLE, "On [`127.0.0.1`, and not below 1024]", "public port .*", is_loopback_port),
        NamedDifference(TABLE, "Ignored, except for `ulimits` and `replicas: 0`", "instances", lambda it: has_replicas(it.service)),
        NamedDifference(TABLE, "Apply, with `ulimits` and `read_only` | Ignored", "writable .*|content (/tmp|/data|/var/.*)",
                        lambda it: it.service.get("read_only") is True),
        NamedDifference(KEY_TABLE, "`cpuset`, `cpu_quota`, `storage_opt` | No effect",
                        "status Cpus_allowed_list", lambda it: "cpuset" in it.service),
    ],
    "production": [
        *shared_differences(PRODUCTION_HELP),
        NamedDifference(PRODUCTION_HELP, "Additional variables: TERM, CANTAL_PATH, LITHOS_NAME and LITHOS_CONFIG",
                        "variable (TERM|CANTAL_PATH|LITHOS_NAME|LITHOS_CONFIG)", is_added),
        NamedDifference(PRODUCTION_HELP, "Such a secret belongs to the service's user",
                        "(owner|writable) .*", lambda it: belongs_to_user(it, "from_variable")),
        NamedDifference(PRODUCTION_HELP, "Secret file: belongs to the service's user",
                        "(owner|content) .*", lambda it: belongs_to_user(it, "from_file")),
        NamedDifference(PRODUCTION_HELP, "root lacks audit_write, mknod, net_raw and setfcap. Other users have net_bind_service",
                        "status Cap(Eff|Bnd)", lacks_rare_capabilities),
        NamedDifference(PRODUCTION_HELP, "Mount of /etc/localtime: becomes TZ if the image has a symlink there, or if the service is read_only",
                        "time zone|variable TZ", lambda it: it.mentions("read_only", "true") and it.values in ((None, "JST-9"), ("JST-9", "UTC0"))),
        NamedDifference("docs/deploy.md", "gives the service the time zone of its node, unless the service sets `TZ`",
                        "time zone", lambda it: bool(it.docker_value("variable", "TZ"))),
        NamedDifference("docs/deploy.md", "| A Compose `tmpfs` without a size | 1 GiB |",
                        "size .*", lambda it: it.tmpfs_options() is not None and it.values[1] == str(1 << 30)),
        NamedDifference("docs/deploy.md", "The new volume starts with the files that the running instance has there",
                        "content .*", has_inherited_files),
        NamedDifference(PRODUCTION_HELP, "ulimits.core of 0: is 1 byte", "limit core", lambda it: it.values == ("0 0", "1 1")),
        NamedDifference(PRODUCTION_HELP, "also resolves despite a container_name", "name .*", is_replaced_container_name),
        NamedDifference(PRODUCTION_HELP, "Name of an exited service: still resolves", "name .*", is_name_of_exited_service),
        NamedDifference(PRODUCTION_HELP, "Alias: resolves for every service that reaches its owner",
                        "name .*", lambda it: is_network_alias(it) or is_link_alias(it)),
        NamedDifference(PRODUCTION_HELP, "argv[0]: is the absolute path of the program",
                        "arguments", lambda it: it.values[0] == str(it.values[1]).replace('["/bin/sh"', '["sh"')),
        NamedDifference(PRODUCTION_HELP, "read_only: /tmp stays writable",
                        "(writable|content) /tmp", lambda it: it.service.get("read_only") is True),
        NamedDifference(PRODUCTION_HELP, "Edit of a label, an alias or a container_name: the instance is not replaced", "replaced by edit",
                        lambda it: is_edit_without_effect(it, (*LIFECYCLE_KEYS, "cpus", "mem_limit", "pids_limit"))),
        NamedDifference(PRODUCTION_HELP, "Service that exits: restarts after a failure", "restarts .*", is_restart_without_policy),
        NamedDifference(PRODUCTION_HELP, "Only on-failure:N sets a limit", "replaced by edit", is_edit_between_unlimited_policies),
        NamedDifference(TABLE, "`deploy` starts all, and fails unless all become healthy",
                        "exit code 1[01] .*", lambda it: bool(it.exited_services())),
        NamedDifference(TABLE, "Only domains and [the sandbox's ports]", "local port .*"),
        NamedDifference(TABLE, "They run as the calling user", "status NoNewPrivs", lambda it: it.difference.actual == "1"),
        NamedDifference(TABLE, "They run as the calling user",
                        "status CapBnd", lambda it: not is_root(it) and int(it.values[1] or "0", 16) in (0, CAP_NET_BIND_SERVICE)),
        NamedDifference(TABLE, "root, or the service's user if the mount is writable", "(owner|writable|content) /uploads"),
    ],
}
# fmt: on


def manual_problems() -> list[str]:
    entries = [named for entries in NAMED.values() for named in entries]
    pages = {page: " ".join((SOURCE / page).read_text().split()) for page in {named.page for named in entries}}
    missing = [named for named in entries if named.quote not in pages[named.page]]
    return [f'{named.page} does not contain "{named.quote}"; update the entry in differences.py, or remove it' for named in missing]


def without_named(differences: list[Difference], case: Case, step: int, docker: Observation) -> list[Difference]:
    services = document_at(case, step)["services"]
    previous_services = document_at(case, max(step - 1, 0))["services"]
    crashed = {earlier.service for earlier in case.steps[:step] if earlier.operation == "crash"}

    def is_named(difference: Difference) -> bool:
        context = Context(difference, services, previous_services, case.steps[step], case.steps[: step + 1], docker, crashed)
        field = f"{difference.field.aspect} {difference.field.subject}".strip()
        return any(re.fullmatch(named.fields, field) and named.applies(context) for named in NAMED[difference.tool])

    return [difference for difference in differences if not is_named(difference)]


def unnamed_differences(tool: str, case: Case, step: int, expected: Observation, actual: Observation) -> list[Difference]:
    fields = [field for field in expected | actual if expected.get(field) != actual.get(field) and not is_consequence(field, expected, actual)]
    differences = [Difference(tool, step, field, expected.get(field), actual.get(field)) for field in sorted(fields)]
    return without_named(differences, case, step, expected)


def is_consequence(field: Field, expected: Observation, actual: Observation) -> bool:
    """Returns whether another field already reports the cause, such as a missing service or file."""

    def is_one_sided(cause: Field) -> bool:
        return cause != field and (cause in expected) != (cause in actual)

    def differs(aspect: str) -> bool:
        return any(name.aspect == aspect and name.service == field.service and expected.get(name) != actual.get(name) for name in expected | actual)

    if field.aspect in ("instances", "replaced") and differs("restarts"):
        return True
    if field.aspect in ("signal", "content", "waited for health") and differs("replaced"):
        return True
    if field.aspect == "restarts":
        return False
    if field.aspect == "reverse lookup" and is_one_sided(field._replace(aspect="name")):
        return True
    peers = f"{expected.get(field, '')} {actual.get(field, '')}" if field.aspect in ("name", "local port") else ""
    services = [field.service, *re.findall(r"(\S+):\d+", peers)]
    return any(is_one_sided(Field(name, "instances")) for name in services) or is_one_sided(field._replace(aspect="content"))

"""The values for the keys of the schema, and the files that they refer to.

A table entry applies to each path that ends with it, and the longest entry wins. In a value, `<self>` is the service, `<peer>` is an
earlier service, and `<0>` to `<9>` are the service's host ports. Each run replaces `slot00` and the ports with its own.
A repeated value is more likely. Values that make vagga stop are about as rare as in real projects.
"""

from typing import Any


class Unquoted(str):
    """A scalar that is written without quotes, so that the YAML parser decides its type."""


SERVICE_NAMES = [["store", "web"]] * 12 + [["store", "worker", "web"]] * 10 + [["queueWorker", "web"], ["store", "shop.test"]]

# The keys that most projects have, by topic. Every other key of the schema is rare. A repeated key is more likely.
TOPICS = {
    "process": "command command entrypoint user working_dir hostname init tty stdin_open ulimits sysctls cap_drop security_opt image read_only",
    "variables": "environment environment environment env_file labels logging.driver mem_limit cpus pids_limit",
    "files": "volumes volumes volumes volumes[].read_only volumes[].tmpfs.size tmpfs secrets secrets[].target configs configs[].target shm_size",
    "names": "networks networks.*.aliases networks.*.aliases links extra_hosts container_name expose dns dns_search dns_opt",
    "lifecycle": "depends_on depends_on.*.condition depends_on.*.condition depends_on.*.restart restart restart stop_signal "
    "stop_grace_period healthcheck.test",
}
# These keys are less common, or expensive to run, or a likely reason to stop.
OCCASIONAL = """build.args build.secrets build.secrets build.target ports ports ports[].protocol secrets[].mode secrets[].uid configs[].mode
    configs[].gid volumes[].tmpfs.mode deploy.replicas depends_on.*.required deploy.restart_policy.max_attempts post_start[].command
    pre_start[].command group_add""".split()

# The keys that the generator does not choose, with their options.
SKIPPED = {
    "include": "spelling.py writes it",
    "services.*.extends": "spelling.py writes it",
    "services.*.provider": "it starts a program on the host",
    "services.*.cgroup_parent": "it leaves the cgroup that the test removes",
    "services.*.credential_spec": "it needs Windows",
    "services.*.models": "it needs Docker's model runner",
    "models": "it needs Docker's model runner",
    "jobs.*.extends": "it is the key of a service",
}
# Jobs and `pre_start` hooks repeat most keys of a service. The generator chooses these among them.
REPEATED_KEYS = {"jobs.*.": ("triggers", "profiles", "user"), "services.*.pre_start[].": ("command", "user", "working_dir", "per_replica")}

LABELS = [{"com.example.team": "shop"}]
DURATIONS = ["5s", "1m30s"]
ENVIRONMENT = [
    *({"DEBUG": value} for value in ("0", "", None, 1, True, Unquoted("False"), Unquoted("no"))),
    *({"FLAG": Unquoted(text)} for text in ("True", "TRUE", "on", "~")),
    *({"NUMBER": Unquoted(text)} for text in ("8080", "0.5", "12:30")),
    *({"TEXT": text} for text in ("two words", "a=b", "Shop: your order", "it's", 'say "hi"', "a # b", "$$HOME", "one\ntwo", " é ", "@{x}")),
    *({"GREETING": text} for text in ("${GREETING}", "${MISSING:-default}", "${GREETING:+set}", "<$GREETING>", None)),
    {"TZ": "Europe/Berlin"},
    {"lower.case-name": "1"},
    {"HOME": "/srv"},
    {"TERM": "vt100"},
]
# Compose rewrites these values, and vagga stops. About one project in 30 gets one.
REWRITTEN_NUMBERS = [{"NUMBER": Unquoted(text)} for text in ("1.10", "0755", "1e3", "0x1F", "1_000", "2027-01-10")]
MOUNTS = ["data:/data", "data:/data", "data:/data:ro", "other:/other", "/anonymous", "./site:/site:ro", "./uploads:/uploads"]
MOUNTS += ["./site/index.html:/etc/page:ro", "./run.sh:/srv/run.sh:ro", "/etc/localtime:/etc/localtime:ro"]

VALUES: dict[str, list[Any]] = {
    # The process
    "image": ["custom"],
    "command": [["serve", "two words", ""], ["serve", "--log", "-", "app:app"], ["--header=X-A: b", "$$HOME", "it's"], ["8000"], [], None],
    "entrypoint": [["probe", "entered"], ["/bin/env", "VIA=env", "probe"], ["sh", "-c", 'exec probe "$$0" "$$@"']],
    "user": ["app", "root", "4321", "4321:8765", "app:staff", "nobody"],
    "group_add": [["staff"], [4000]],
    "working_dir": ["/srv", "/var/state", "/created/here"],
    "hostname": ["host-<self>"],
    "domainname": ["example.test"],
    "umask": ["0027"],
    **dict.fromkeys(("init", "tty", "stdin_open", "read_only", "depends_on.*.restart"), [True, True, False]),
    "ulimits": [{"nofile": {"soft": 2000, "hard": 3000}}, {"nofile": 1500}, {"core": 0}, {"stack": {"soft": 4194304, "hard": 8388608}}],
    "soft": [1800],
    "hard": [2500],
    "sysctls": [{"net.core.somaxconn": 777}, {"kernel.msgmax": "9000"}, {"net.ipv4.tcp_keepalive_time": 600}],
    "cap_add": [["CHOWN"], ["NET_ADMIN"]],
    "cap_drop": [["ALL"], ["CHOWN", "CAP_KILL"], ["net_raw"]],
    "security_opt": [["no-new-privileges:true"], ["no-new-privileges"]],
    "oom_score_adj": [500],
    "ipc": ["private", "shareable", "none"],
    "pid": ["service:<peer>"],
    "uts": ["host"],
    "userns_mode": ["host"],
    "runtime": ["runc"],
    "isolation": ["default"],
    "platform": ["linux"],
    "devices": [["/dev/null:/dev/extra"]],
    "devices[].source": ["/dev/null"],
    "devices[].target": ["/dev/extra"],
    "permissions": ["r"],
    "device_cgroup_rules": [["c 1:3 r"]],
    # Variables and metadata
    "environment": ENVIRONMENT * 12 + REWRITTEN_NUMBERS,
    "env_file": [["first.env"], ["first.env", "second.env"]],
    "env_file[].path": ["second.env"],
    "env_file[].format": ["raw"],
    "labels": LABELS,
    "annotations": LABELS,
    "label_file": [["labels.txt"]],
    "logging.driver": ["json-file", "local"] * 12 + ["none"],
    "logging.options": [{"max-size": "1m"}],
    "name": ["slot00-named"],
    "version": ["3.8"],
    "profiles": [["tools"]],
    "pull_policy": ["always", "missing", "if_not_present", "daily"],
    "pull_refresh_after": ["1h"],
    # Resources
    **dict.fromkeys(("mem_limit", "mem_reservation", "memory"), ["64m", "1G"]),
    "memswap_limit": [-1],
    "cpus": [0.5, "1"],
    "cpuset": ["0"],
    "cpu_shares": [512],
    **dict.fromkeys(("cpu_quota", "cpu_period"), [50000]),
    **dict.fromkeys(("pids_limit", "pids", "weight"), [100]),
    "shm_size": ["16m", "128mb", 33554432],
    "storage_opt": [{"size": "1G"}],
    "path": ["/dev/null"],
    "capabilities": [["gpu"]],
    "device_ids": [["0"]],
    "gpus": ["all"],
    **dict.fromkeys(("gpus[].driver", "devices[].driver", "kind"), ["nvidia"]),
    **dict.fromkeys(("options", "driver_opts"), [{"example": "1"}]),
    # Files
    "services.*.volumes": [[mount] for mount in MOUNTS],
    "volumes[].type": ["volume"],
    "volumes[].source": ["other"],
    "volumes[].target": ["/other"],
    "consistency": ["cached"],
    "propagation": ["rprivate"],
    "subpath": ["var"],
    "tmpfs.size": ["8m", 4194304],
    "tmpfs.mode": [Unquoted("0700"), Unquoted("01770")],
    "tmpfs": [["/scratch"], ["/scratch", "/run"], ["/tmp"], ["/scratch:size=8m"], ["/scratch:exec"]] * 2 + [["/scratch:mode=770,uid=1234"]],
    "volumes_from": [["<peer>"]],
    "services.*.secrets": [["from_file"], ["from_variable"], [{"source": "from_file", "target": "/etc/secret"}]],
    "secrets[].source": ["from_file"],
    "secrets[].target": ["renamed"],
    "services.*.configs": [["inline"], ["page"]],
    "configs[].source": ["page"],
    "configs[].target": ["/etc/config"],
    **dict.fromkeys(("uid", "gid"), ["1234"]),
    **dict.fromkeys(("secrets[].mode", "configs[].mode"), [Unquoted("0400"), Unquoted("0755"), "0440"]),
    "volumes.*.driver": ["local"],
    "volumes.*.driver_opts": [{"type": "tmpfs", "device": "tmpfs"}],
    **dict.fromkeys(("secrets.*.driver", "template_driver"), ["golang"]),
    **dict.fromkeys(("secrets.*.environment", "configs.*.environment"), ["GREETING"]),
    "file": ["run.sh"],
    "content": ["other content"],
    # The network
    "ports": [["<1>:22"], ["<2>:5353/udp"], ["<3>-<4>:8000-8001"], ["127.0.0.1:<5>:8000"], ["0.0.0.0:<6>:80"]],
    "ports[].target": [80],
    "published": ["<8>"],
    "host_ip": ["127.0.0.1", "0.0.0.0"],
    "protocol": ["tcp"],
    "app_protocol": ["http"],
    "ports[].mode": ["host", "ingress"],
    "expose": [[8000], ["80"]],
    "services.*.networks": [{"default": None, "back": None}, {"back": None}, {"default": None, "front": None}],
    "aliases": [["alias-<self>"], ["<self>.shop.test"], ["Alias_<self>"]] * 2 + [["shared"]],
    "links": [["<peer>"], ["<peer>:database"]],
    "external_links": [["elsewhere:legacy"]],
    "extra_hosts": [{"pay.test": "192.0.2.1"}, {"pay.test": "192.0.2.2"}, {"only-<self>.test": "192.0.2.3"}, {"internet.test": "192.0.2.4"}],
    "container_name": ["slot00-<self>"],
    "network_mode": ["none", "bridge", "service:<peer>"],
    "dns": [["198.51.100.2"]],
    "dns_search": [["test"], ["a.test", "b.test"]],
    "dns_opt": [["ndots:2"], ["timeout:1"]],
    "mac_address": ["02:00:00:00:07:07"],
    "interface_name": ["net0"],
    "ipv4_address": ["10.29.0.77"],
    "ipv6_address": ["fd00:29::77"],
    "link_local_ips": [["169.254.77.77"]],
    "networks.*.driver": ["bridge"],
    "networks.*.driver_opts": [{"com.docker.network.driver.mtu": "1400"}],
    "ipam.driver": ["default"],
    "subnet": ["10.29.0.0/24"],
    "ip_range": ["10.29.0.128/25"],
    "gateway": ["10.29.0.254"],
    "aux_addresses": [{"reserved": "10.29.0.5"}],
    # The lifecycle
    "depends_on": [{"<peer>": {"condition": "service_started"}}, {"migrate": {"condition": "service_completed_successfully"}}],
    "depends_on.*.condition": ["service_healthy"],
    "depends_on.*.required": [False],
    "services.*.restart": ["no", "always", "unless-stopped", "on-failure", "on-failure:2"],
    "stop_signal": ["SIGUSR1", "SIGQUIT", "INT"],
    "healthcheck.test": [["CMD", "probe", "check"], ["CMD-SHELL", "probe check"], "probe check"],
    **dict.fromkeys(("stop_grace_period", "interval", "timeout", "start_period", "monitor", "window"), DURATIONS),
    **dict.fromkeys(("start_interval", "delay"), ["500ms"]),
    **dict.fromkeys(("replicas", "scale", "max_attempts"), [2]),
    "deploy.mode": ["replicated"],
    "endpoint_mode": ["vip", "dnsrr"],
    "failure_action": ["rollback"],
    "restart_policy.condition": ["any", "on-failure", "none"],
    "constraints": [["node.role==manager"]],
    "spread": ["node.labels.zone"],
    **dict.fromkeys(("post_start[].command", "exec.command"), [["probe", "touch", "/var/state/started"]]),
    **dict.fromkeys(("pre_start[].command", "pre_stop[].command"), [["probe", "touch", "/data/hooked"]]),
    "cron": ["0 3 1 1 *"],
    "timezone": ["Europe/Berlin"],
    **dict.fromkeys(("watch[].path", "context"), ["app"]),
    "watch[].target": ["/srv"],
    **dict.fromkeys(("ignore", "watch[].include"), [["*.log"]]),
    # Builds
    "dockerfile": ["Dockerfile"],
    "dockerfile_inline": ["FROM plain1\nENV INLINE=yes\n"],
    "args": [{"FLAVOR": "spicy"}, {"FLAVOR": "${GREETING}"}, {"FLAVOR": None}],
    "build.target": ["base"],
    "build.secrets": [["from_variable"]],
    "build.network": ["none"],
    "additional_contexts": [{"site": "site"}],
    "entitlements": [["network.host"]],
    "ssh": [["default"]],
    "cache_from": [["type=local,src=cache"]],
    "cache_to": [["type=inline"]],
    "no_cache_filter": [["base"]],
    "tags": [["slot00-tagged"]],
    "platforms": [["linux"]],
}

# A second value for one of these keys replaces the first. Other lists and mappings grow.
REPLACED_KEYS = ("command", "entrypoint", "test", "tmpfs", "security_opt", "dns_opt", "env_file")

# The names for `*`.
NAMES = {
    "depends_on.*": ["<peer>"],
    "services.*.networks.*": ["default", "default", "back"],
    "networks.*": ["back"],
    "volumes.*": ["data"],
    "secrets.*": ["from_file"],
    "configs.*": ["page"],
    "jobs.*": ["report"],
    "ulimits.*": ["nofile"],
}

HEALTH_CHECK = {"test": ["CMD", "probe", "check"], "start_period": "1m", "start_interval": "300ms"}

# The required options of a mapping that gets another option.
BASES: dict[str, dict[str, Any]] = {
    "volumes[]": {"type": "volume", "source": "data", "target": "/data"},
    "secrets[]": {"source": "from_variable"},
    "configs[]": {"source": "inline"},
    "ports[]": {"target": 8000, "published": "<7>"},
    "env_file[]": {"path": "first.env"},
    "devices[]": {"source": "/dev/null", "target": "/dev/extra"},
    "reservations.devices[]": {"capabilities": ["gpu"]},
    "depends_on.*": {"condition": "service_started"},
    "ulimits.*": {"soft": 2000, "hard": 3000},
    "healthcheck": HEALTH_CHECK,
    "build": {"context": "app"},
    "restart_policy": {"condition": "on-failure"},
    "watch[]": {"path": "app", "action": "rebuild"},
    "exec": {"command": ["probe", "check"]},
    "config[]": {"subnet": "10.29.0.0/24"},
    "post_start[]": {"command": ["probe", "touch", "/var/state/started"]},
    **dict.fromkeys(("pre_start[]", "pre_stop[]"), {"command": ["probe", "touch", "/data/hooked"]}),
    "jobs.*": {"image": "plain1", "command": ["touch", "/tmp/report"], "triggers": {"manual": True}},
    "schedule[]": {"cron": "0 3 1 1 *"},
}
# These options belong to another type of mount.
MOUNT_BASES: dict[str, dict[str, Any]] = {
    "volumes[].bind": {"type": "bind", "source": "./site", "target": "/site", "read_only": True},
    "volumes[].tmpfs": {"type": "tmpfs", "target": "/memory"},
    "volumes[].image": {"type": "image", "source": "plain1", "target": "/other"},
}

# The top-level definitions. A project gets those that it mentions.
DEFINITIONS: dict[str, dict[str, Any]] = {
    "volumes": {"data": None, "other": None},
    "networks": {"back": None, "front": None},
    "secrets": {"from_file": {"file": "secret.txt"}, "from_variable": {"environment": "PHRASE"}},
    "configs": {"inline": {"content": "inline $$HOME\n"}, "page": {"file": "page.txt"}},
}
# A service needs these settings for an option of a top-level definition to matter.
USES = {"volumes": ["data:/data"], "networks": {"default": None, "back": None}, "secrets": ["from_file"], "configs": ["page"]}
MIGRATION = {"command": ["touch", "/data/migrated"], "volumes": ["data:/data"]}

# A project gets the files whose first path component it mentions.
FILES = {
    "site/index.html": "release <release>\n",
    "uploads/logo.txt": "logo\n",
    "run.sh": "#!/bin/sh\n",
    "page.txt": "page\n",
    "secret.txt": "from a file\n",
    "labels.txt": "com.example.tier=web\n",
    "first.env": "# A comment\nFIRST=\"two words\" # note\nexport EXPORTED=yes\nDEBUG=first\nSINGLE='$HOME'\n",
    "second.env": 'DEBUG=second\nLINES="one\\ntwo"\nSPACED = padded \nEMPTY=\n',
}
FILE_MODES = {"run.sh": 0o755, "secret.txt": 0o600}
DOT_ENV = {"GREETING": "hello", "PHRASE": "open-sesame"}


def lookup(table: dict[str, Any], path: str) -> Any:
    parts = path.split(".")
    suffixes = (".".join(parts[start:]) for start in range(len(parts)))
    return next((table[suffix] for suffix in suffixes if suffix in table), None)

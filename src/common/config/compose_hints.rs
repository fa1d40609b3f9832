//! Hints for Docker Compose keys and Dockerfile instructions that users mistakenly write in `vagga.yaml`.

use super::schema::{ConfigStructSchema, YamlTagSchema};

/// Hints for unknown keys in `vagga.yaml`. Each entry has three fields. The first is the unknown key. The
/// second is a valid key that identifies the context: the hint applies only in mappings that allow this key.
/// The third is the hint text. The first matching entry is used.
#[rustfmt::skip]
const KEY_HINTS: &[(&str, &str, &str)] = &[
    ("services", "containers", "vagga.yaml has `containers` and `commands`; put `services` in compose.yaml, and write `compose: {}` here"),
    ("services", "children", "list the services of a group under `children`"),
    ("image", "setup", "to use a registry image, write `setup: [!FromImage postgres:16]`"),
    ("image", "pid1mode", "define a container with `setup: [!FromImage postgres:16]`, and name it in `container`"),
    ("build", "setup", "to build a Dockerfile, write `setup: [!Dockerfile { path: Dockerfile }]`"),
    ("build", "pid1mode", "define a container with `setup: [!Dockerfile { path: Dockerfile }]`, and name it in `container`"),
    ("command", "setup", "define a `!Command` under `commands`, and put the command line in its `run` key"),
    ("command", "pid1mode", "put the command line in `run`"),
    ("environment", "setup", "set environment variables with `environ`"),
    ("environment", "accepts_arguments", "set environment variables with `environ`"),
    ("environment", "children", "set environment variables with `environ` on each service or on its container"),
    ("env_file", "setup", "load environment variables with `environ-file`"),
    ("env_file", "pid1mode", "set `environ-file` on the container"),
    ("depends_on", "after", "to wait for other services of the group, write `after: [db]`"),
    ("depends_on", "prerequisites", "`prerequisites: [db]` runs other commands first; services of a !Supervise group use `after: [db]`"),
    ("depends_on", "setup", "order commands with `prerequisites`, and the services of a !Supervise group with `after`"),
    ("healthcheck", "after", "define a readiness check with `ready: { tcp: 5432 }`"),
    ("ports", "network", "services use the host's network by default; to map ports, write `network: { ip: 172.23.0.2, ports: { 8080: 80 } }`"),
    ("ports", "prerequisites", HOST_NETWORK_HINT),
    ("ports", "setup", HOST_NETWORK_HINT),
    ("get_pip_args", "cache_wheels", NO_EFFECT_HINT),
    ("cache", "source", NO_EFFECT_HINT),
    ("path", "branch", NO_EFFECT_HINT),
];

const NO_EFFECT_HINT: &str = "delete it, because it has no effect";

const HOST_NETWORK_HINT: &str = "commands use the host's network, so their ports need no mapping; a service of a !Supervise group \
     can map ports with `network`";

/// Hints for unknown YAML tags in `vagga.yaml`. Each entry has three fields. The first is the unknown tag.
/// The second is a valid tag that identifies the context: the hint applies only where this tag is allowed.
/// The third is the hint text.
const TAG_HINTS: &[(&str, &str, &str)] = &[
    (
        "Run",
        "Sh",
        "to run a shell command during the build, write `!Sh \"make install\"`",
    ),
    (
        "Run",
        "Supervise",
        "write `!Command`, and put the command line in its `run` key",
    ),
    (
        "Run",
        "BridgeCommand",
        "write `!Command`, and put the command line in its `run` key",
    ),
];

/// Returns the hint for the unknown key `name` in `structure`, if there is one.
pub fn for_key(name: &str, structure: &ConfigStructSchema) -> Option<&'static str> {
    let name = name.replace('-', "_");
    let found = KEY_HINTS
        .iter()
        .find(|(key, sibling, _)| *key == name && structure.find(sibling).is_some());
    found.map(|(_, _, hint)| *hint)
}

/// Returns the hint for the tag `name`, which is not among `variants`, if there is one.
pub fn for_tag(name: &str, variants: &[YamlTagSchema]) -> Option<&'static str> {
    let is_valid = |tag: &str| variants.iter().any(|variant| variant.tag == tag);
    let found = TAG_HINTS
        .iter()
        .find(|(tag, sibling, _)| tag.eq_ignore_ascii_case(name) && is_valid(sibling));
    found.map(|(_, _, hint)| *hint)
}

//! Classifies the keys of a Compose service and warns about unsupported or unknown ones.

use common::config::suggest;

use crate::load::tree::{ComposeYamlNode, ComposeYamlValue};
use crate::ConfigImportWarning;

/// Keys of a Compose service that need no warning, because other import code handles them or vagga does not
/// need them.
const IMPLICIT_KEYS: [&str; 19] = [
    "annotations",
    "attach",
    "container_name",
    "depends_on",
    "develop",
    "expose",
    "hostname",
    "init",
    "links",
    "networks",
    "platform",
    "profiles",
    "pull_policy",
    "stdin_open",
    "stop_grace_period",
    "tty",
    "image",
    "healthcheck",
    "user",
];

/// Keys of a Compose service that control privileges and resource limits. vagga does not support them.
pub const PRIVILEGE_KEYS: [&str; 16] = [
    "cap_add",
    "cap_drop",
    "cgroup",
    "cgroup_parent",
    "device_cgroup_rules",
    "devices",
    "gpus",
    "group_add",
    "ipc",
    "pid",
    "privileged",
    "runtime",
    "security_opt",
    "sysctls",
    "ulimits",
    "userns_mode",
];
/// Keys of a Compose service that vagga has no equivalent for, apart from those in `PRIVILEGE_KEYS`.
const UNSUPPORTED_KEYS: [&str; 20] = [
    "blkio_config",
    "credential_spec",
    "dns",
    "dns_opt",
    "dns_search",
    "domainname",
    "external_links",
    "isolation",
    "label_file",
    "labels",
    "logging",
    "mac_address",
    "models",
    "oom_kill_disable",
    "oom_score_adj",
    "pids_limit",
    "post_start",
    "pre_stop",
    "storage_opt",
    "volumes_from",
];

/// Keys of a Compose service that are converted to vagga configuration.
const CONVERTED_KEYS: [&str; 20] = [
    "build",
    "command",
    "configs",
    "entrypoint",
    "env_file",
    "environment",
    "extra_hosts",
    "network_mode",
    "ports",
    "read_only",
    "restart",
    "secrets",
    "shm_size",
    "stop_signal",
    "tmpfs",
    "volumes",
    "working_dir",
    "deploy",
    "extends",
    "scale",
];

const INIT_OUTPUT_NOTE: &str = "/proc/1/fd belongs to vagga's init process; write to /dev/stdout instead";

/// Unsupported options of supported keys: the key, a text that identifies the option, and the note.
const PARTLY_SUPPORTED: &[(&str, &str, &str)] = &[
    ("command", "/proc/1/fd", INIT_OUTPUT_NOTE),
    ("entrypoint", "/proc/1/fd", INIT_OUTPUT_NOTE),
    ("deploy", "max_attempts", "restarts are not limited"),
    ("restart", "on-failure:", "restarts are not limited"),
    ("networks", "_address", "fixed addresses are ignored"),
    ("pull_policy", "always", "to pull, run `vagga _pull`"),
    ("tmpfs", ":", "mount options are ignored"),
    ("volumes", "nocopy", "`nocopy` is ignored"),
];

/// Returns whether any key or scalar in `node` contains `pattern`.
pub fn mentions(node: &ComposeYamlNode, pattern: &str) -> bool {
    match &node.value {
        ComposeYamlValue::Null => false,
        ComposeYamlValue::Text(text) => text.contains(pattern),
        ComposeYamlValue::List(items) => items.iter().any(|item| mentions(item, pattern)),
        ComposeYamlValue::Map(entries) => entries
            .iter()
            .any(|(key, item)| key.contains(pattern) || mentions(item, pattern)),
    }
}

/// Returns the settings of the service `item` that production ignores without a refusal.
pub fn ignored_in_production(item: &ComposeYamlNode) -> Vec<String> {
    const OPTIONS: [(&str, &str); 5] = [
        ("extra_hosts", "host-gateway"),
        ("networks", "ipv4_address"),
        ("volumes", "/etc/localtime"),
        ("volumes", "/etc/timezone"),
        ("volumes", "/etc/resolv.conf"),
    ];
    let is_ignored = |key: &&str| {
        (UNSUPPORTED_KEYS.contains(key) || key.starts_with("cpu") || key.starts_with("mem"))
            && !["labels", "cpus", "mem_limit", "pids_limit"].contains(key)
    };
    let keys = item
        .entries()
        .iter()
        .map(|(key, _)| key.as_str())
        .filter(is_ignored);
    let options = OPTIONS
        .iter()
        .filter(|(key, option)| item.get(key).is_some_and(|value| mentions(value, option)));
    keys.map(String::from)
        .chain(options.map(|(key, option)| format!("{key}: {option}")))
        .collect()
}

/// Adds a warning for each unsupported or unknown key of the service `item`.
pub fn warn_unsupported(item: &ComposeYamlNode, notes: &mut Vec<ConfigImportWarning>) {
    for (key, value) in item.entries() {
        let mut note = |text: String| notes.push(ConfigImportWarning::new(&value.location, text));
        for (_, pattern, text) in PARTLY_SUPPORTED.iter().filter(|(name, ..)| name == key) {
            if mentions(value, pattern) {
                note(format!("{key}: {text}"));
            }
        }
        match key.as_str() {
            "deploy" | "scale" => {
                let count = value.text().or_else(|| value.get_text("replicas")).unwrap_or("1");
                if count != "1" {
                    note(format!(
                        "{key}: vagga runs one instance in development, and {count} in production"
                    ));
                }
                if value.get("resources").is_some_and(|r| !r.entries().is_empty()) {
                    note("deploy: memory and CPU limits apply only in production".into());
                }
            }
            "platform" if item.get("build").is_some() => note(
                "platform is ignored; the image is built for this host, or by _deploy for the nodes".into(),
            ),
            "extra_hosts" if item.get_text("network_mode") == Some("host") => {
                note("extra_hosts is ignored on the host network; edit /etc/hosts on the host".into())
            }
            "env_file" if value.list().iter().any(|file| file.get("format").is_some()) => {
                note("env_file: `format` is ignored; put literal values in single quotes".into())
            }
            "read_only" if value.is_true() => {
                note(
                    "read_only applies only in production; in development, changes are discarded on exit"
                        .into(),
                );
            }
            "labels" if mentions(value, "traefik.") => {
                note("labels: only a deployment reads the ports and routes for Traefik".into())
            }
            "cpus" | "mem_limit" | "ulimits" => note(format!("{key} applies only in production")),
            key if CONVERTED_KEYS.contains(&key) || IMPLICIT_KEYS.contains(&key) || key.starts_with("x-") => {
            }
            key if PRIVILEGE_KEYS.contains(&key) => {
                note(format!(
                    "{key} is not supported: services run with the privileges of the user who starts them"
                ));
            }
            key if UNSUPPORTED_KEYS.contains(&key) || key.starts_with("cpu") || key.starts_with("mem") => {
                note(format!(
                    "{key} is not supported; the key was ignored, so check that the service works \
                     without it"
                ));
            }
            key => {
                let known = CONVERTED_KEYS
                    .iter()
                    .chain(&IMPLICIT_KEYS)
                    .chain(&PRIVILEGE_KEYS)
                    .chain(&UNSUPPORTED_KEYS);
                note(match suggest::closest(key, known.copied()) {
                    Some(suggestion) => format!("unknown service key {key}; did you mean {suggestion}?"),
                    None => format!(
                        "unknown service key {key}; the key was ignored, so check its spelling and \
                         indentation"
                    ),
                });
            }
        }
    }
}

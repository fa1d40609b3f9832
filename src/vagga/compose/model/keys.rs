//! Finds the keys of a Compose service that have no effect in development or in production.

use std::collections::BTreeMap;

use common::config::suggest;

use super::{ignored_keys, mounts, ModelSource};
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
const PRIVILEGE_KEYS: [&str; 16] = [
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
const UNSUPPORTED_KEYS: [&str; 17] = [
    "blkio_config",
    "credential_spec",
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
const CONVERTED_KEYS: [&str; 23] = [
    "build",
    "command",
    "configs",
    "dns",
    "dns_opt",
    "dns_search",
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

/// Service keys that affect data or connections, and that production lacks like most of `PRIVILEGE_KEYS`.
const REFUSED_KEYS: [&str; 5] = [
    "external_links",
    "network_mode",
    "post_start",
    "pre_stop",
    "volumes_from",
];

/// Unsupported options of supported keys: the key, a text that identifies the option, its name, and the note.
const PARTLY_SUPPORTED: &[(&str, &str, &str, &str)] = &[
    (
        "restart",
        "on-failure:",
        "restart limit",
        "restarts are not limited",
    ),
    (
        "networks",
        "_address",
        "networks.ipv4_address",
        "fixed addresses are ignored",
    ),
    (
        "pull_policy",
        "always",
        "pull_policy",
        "to pull, run `vagga pull`",
    ),
    ("tmpfs", ":", "tmpfs options", "mount options are ignored"),
    ("volumes", "nocopy", "volumes.nocopy", "`nocopy` is ignored"),
];

#[derive(Debug)]
pub struct UnsupportedKeys {
    /// The differences from Docker Compose in development.
    pub development_notes: Vec<ConfigImportWarning>,
    /// The keys that have no effect in development.
    pub ignored_in_development: Vec<String>,
    /// The location of each key that production does not support, and that the deploy file must accept.
    pub refused_in_production: BTreeMap<String, String>,
    /// The settings that production ignores, and that affect neither data nor access.
    pub ignored_in_production: Vec<String>,
}

impl UnsupportedKeys {
    pub(super) fn read(source: &ModelSource, item: &ComposeYamlNode) -> UnsupportedKeys {
        let mut refused = BTreeMap::new();
        let mut refuse =
            |key: &str, value: &ComposeYamlNode| refused.insert(key.into(), value.location.to_string());
        for entry in item.get_list("volumes") {
            for (key, value) in mounts::unsupported_options(source, entry) {
                refuse(key, value);
            }
        }
        for (key, value) in item
            .entries()
            .iter()
            .filter(|(key, value)| is_refused(key, value))
        {
            refuse(key, value);
        }
        if let Some(devices) = item.get_nested("deploy.resources.reservations.devices") {
            refuse("devices", devices);
        }
        if let Some(warning) = &source.isolation {
            refused.insert("networks".into(), warning.location.clone());
        }
        let (mut ignored, mut notes): (Vec<_>, Vec<_>) = development_notes(item).into_iter().unzip();
        for (key, value) in ignored_keys::find(source, item) {
            notes.push(value.warning(format!("{key} is ignored")));
            ignored.push(key);
        }
        UnsupportedKeys {
            development_notes: notes,
            ignored_in_development: ignored,
            refused_in_production: refused,
            ignored_in_production: ignored_in_production(item),
        }
    }
}

fn is_supported(key: &str) -> bool {
    CONVERTED_KEYS.contains(&key) || IMPLICIT_KEYS.contains(&key) || key.starts_with("x-")
}

fn is_refused(key: &str, value: &ComposeYamlNode) -> bool {
    match key {
        "ulimits" => false,
        "privileged" => value.is_true(),
        "network_mode" => !matches!(value.text(), None | Some("bridge" | "default")),
        // lithos always sets this flag.
        "security_opt" => !value
            .list()
            .iter()
            .all(|option| mentions(option, "no-new-privileges")),
        _ => (PRIVILEGE_KEYS.contains(&key) || REFUSED_KEYS.contains(&key)) && !value.list().is_empty(),
    }
}

/// Returns whether any key or scalar in `node` contains `pattern`.
fn mentions(node: &ComposeYamlNode, pattern: &str) -> bool {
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
fn ignored_in_production(item: &ComposeYamlNode) -> Vec<String> {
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
    let deploy_options = ignored_keys::unused_deploy_options(item, "deploy");
    keys.map(String::from)
        .chain(deploy_options.into_iter().map(|(name, _)| name))
        .chain(options.map(|(key, option)| format!("{key}: {option}")))
        .collect()
}

/// Returns the name of each unsupported or unknown setting of the service `item`, with a warning.
fn development_notes(item: &ComposeYamlNode) -> Vec<(String, ConfigImportWarning)> {
    let mut notes = Vec::new();
    for (key, value) in item.entries() {
        let mut named_note = |name: &str, text: String| notes.push((name.into(), value.warning(text)));
        for (_, pattern, name, text) in PARTLY_SUPPORTED.iter().filter(|(name, ..)| name == key) {
            if mentions(value, pattern) {
                named_note(name, format!("{key}: {text}"));
            }
        }
        let mut note = |text: String| named_note(key, text);
        match key.as_str() {
            "deploy" | "scale" => {
                let count = value.text().or_else(|| value.get_text("replicas")).unwrap_or("1");
                if !["0", "1"].contains(&count) {
                    let name = if key == "scale" {
                        "scale"
                    } else {
                        "deploy.replicas"
                    };
                    named_note(
                        name,
                        format!("{key}: vagga runs one instance in development, and {count} in production"),
                    );
                }
                if value
                    .get_nested("resources.limits")
                    .is_some_and(|r| !r.entries().is_empty())
                {
                    named_note(
                        "deploy.resources.limits",
                        "deploy: memory and CPU limits apply only in production".into(),
                    );
                }
            }
            "platform" if item.get("build").is_some() => note(
                "platform is ignored; the image is built for this host, or by deploy for the nodes".into(),
            ),
            "extra_hosts" if item.get_text("network_mode") == Some("host") => {
                note("extra_hosts is ignored on the host network; edit /etc/hosts on the host".into())
            }
            "env_file" if value.list().iter().any(|file| file.get("format").is_some()) => named_note(
                "env_file.format",
                "env_file: `format` is ignored; put literal values in single quotes".into(),
            ),
            "read_only" if value.is_true() => {
                note("read_only applies only in production".into());
            }
            "labels" if mentions(value, "traefik.") => {
                note("labels: only a deployment reads the ports and routes for Traefik".into())
            }
            "cpus" | "mem_limit" | "ulimits" => note(format!("{key} applies only in production")),
            key if is_supported(key) => {}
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
    notes
}

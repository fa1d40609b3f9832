//! Finds the keys of a Compose service that have no effect in development or in production.

use super::build::{ImageSource, image_source};
use super::differences::ServiceDifferences;
use super::known_keys::SUPPORTED_SERVICE_KEYS;
use super::{ModelSource, development_keys, ignored_keys, mounts, privileges};
use crate::load::tree::{ComposeYamlNode, ComposeYamlValue, string_list};

/// Keys and options that only production reads. `declarations` in the planner checks the access rules in labels.
const PRODUCTION_KEYS: [&str; 5] = ["build.pull", "cpus", "labels", "mem_limit", "pids_limit"];

/// The beginnings of the unsupported keys and options that change neither data nor access. All others stop a
/// deployment.
#[rustfmt::skip]
const HARMLESS_PREFIXES: &[&str] = &[
    // Metadata and output
    "annotations", "attach", "logging", "build.cache_", "build.labels", "build.platforms", "build.tags",
    // Tuning and scheduling
    "blkio_config", "cpu", "mem", "oom_", "deploy.", "depends_on.", "pull_", "build.shm_size", "build.ulimits",
    // Details of objects that production provides in its own way
    "configs.", "secrets.", "volumes.bind.", "volumes.tmpfs.", "networks.driver", "networks.enable_", "networks.ipam",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedSetting {
    /// A key such as `cap_add`, or an option such as `build.no_cache`.
    pub key: String,
    /// One of the key's values, such as `NET_ADMIN`, or the volume that has the option.
    pub value: Option<String>,
    pub location: String,
}

/// Adds the unsupported keys and options of the service `item` to `differences`.
pub(super) fn find_unsupported(
    source: &ModelSource,
    item: &ComposeYamlNode,
    differences: &mut ServiceDifferences,
) {
    let options = ignored_keys::find(source, item);
    differences
        .development
        .extend(development_keys::notes(source, item, &options));
    differences.refused_in_production = refused_settings(source, item, &options);
}

/// `options` are the ignored options of the service `item`.
fn refused_settings(
    source: &ModelSource,
    item: &ComposeYamlNode,
    options: &[(String, &ComposeYamlNode)],
) -> Vec<RefusedSetting> {
    let mut refused = Vec::new();
    let mut refuse = |key: &str, value: Option<&str>, location: &str| {
        refused.push(RefusedSetting {
            key: key.into(),
            value: value.map(String::from),
            location: location.into(),
        })
    };
    let settings = item.entries().iter().map(|(key, node)| (key, node));
    let settings = settings.chain(options.iter().map(|(key, node)| (key, *node)));
    for (key, node) in settings.filter(|(key, node)| is_refused(key, node)) {
        for (name, _) in node.entries() {
            refuse(key, Some(name), &node.location);
        }
        for value in node.list().into_iter().filter(|_| node.entries().is_empty()) {
            let hook = value
                .get("command")
                .map(|command| string_list(Some(command)).join(" "));
            // lithos always sets this flag.
            if !(key == "security_opt" && mentions(value, "no-new-privileges")) {
                refuse(
                    key,
                    value.text().filter(|_| !value.is_true()).or(hook.as_deref()),
                    &value.location,
                );
            }
        }
    }
    for entry in item.get_list("volumes") {
        let volume = entry.text().or(entry.get_text("source"));
        for (key, node) in mounts::unsupported_options(source, entry) {
            refuse(
                key,
                volume.and_then(|text| text.split(':').next()),
                &node.location,
            );
        }
    }
    if let Some(devices) = item.get_nested("deploy.resources.reservations.devices") {
        refuse("devices", None, &devices.location);
    }
    let is_built = || matches!(image_source(source, "", item), Ok(ImageSource::BuildOf(_)));
    // Docker would use a local image. The registry's image of that name may be a stranger's.
    if item.get_text("pull_policy") == Some("never") && !is_built() {
        refuse("pull_policy", Some("never"), &item.location);
    }
    refused
}

pub(super) fn is_supported(key: &str) -> bool {
    SUPPORTED_SERVICE_KEYS.split_whitespace().any(|name| name == key) || key.starts_with("x-")
}

fn is_refused(key: &str, value: &ComposeYamlNode) -> bool {
    match key {
        "network_mode" => !matches!(value.text(), None | Some("bridge" | "default" | "none")),
        _ if is_supported(key) || privileges::is_supported(key, value) || PRODUCTION_KEYS.contains(&key) => {
            false
        }
        _ if HARMLESS_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) => false,
        _ => !matches!(value.text(), Some("" | "false" | "default" | "private")),
    }
}

/// Returns whether any key or scalar in `node` contains `pattern`.
pub(super) fn mentions(node: &ComposeYamlNode, pattern: &str) -> bool {
    match &node.value {
        ComposeYamlValue::Null => false,
        ComposeYamlValue::Text(text) => text.contains(pattern),
        ComposeYamlValue::List(items) => items.iter().any(|item| mentions(item, pattern)),
        ComposeYamlValue::Map(entries) => entries
            .iter()
            .any(|(key, item)| key.contains(pattern) || mentions(item, pattern)),
    }
}

//! Finds the options of supported Compose keys that have no effect.

use super::ModelSource;
use super::secrets::definition_name;
use crate::load::tree::ComposeYamlNode;

/// The paths of the options in a service, and the values that describe what vagga does anyway. `*` stands for each
/// entry of a list or mapping.
const OPTIONS: &[(&str, &[&str])] = &[
    ("annotations", &[]),
    ("attach", &["true"]),
    ("build.cache_from", &[]),
    ("build.cache_to", &[]),
    ("build.entitlements", &[]),
    ("build.extra_hosts", &[]),
    ("build.isolation", &["default"]),
    ("build.labels", &[]),
    ("build.network", &["default", "host"]),
    ("build.no_cache", &["false"]),
    ("build.no_cache_filter", &[]),
    ("build.platforms", &[]),
    ("build.privileged", &["false"]),
    ("build.pull", &["false"]),
    ("build.shm_size", &[]),
    ("build.tags", &[]),
    ("build.ulimits", &[]),
    ("configs.*.gid", &[]),
    ("configs.*.mode", &[]),
    ("configs.*.uid", &[]),
    ("depends_on.*.required", &["true"]),
    ("deploy.labels", &[]),
    ("deploy.resources.limits.pids", &[]),
    ("env_file.*.format", &[]),
    ("networks.*.driver_opts", &[]),
    ("networks.*.interface_name", &[]),
    ("networks.*.ipv4_address", &[]),
    ("networks.*.ipv6_address", &[]),
    ("networks.*.link_local_ips", &[]),
    ("networks.*.mac_address", &[]),
    // `always` has its own note.
    ("pull_policy", &["always", "build", "if_not_present", "missing"]),
    ("secrets.*.gid", &[]),
    ("secrets.*.mode", &[]),
    ("secrets.*.uid", &[]),
    ("volumes.*.bind.create_host_path", &["true"]),
    ("volumes.*.bind.propagation", &["rprivate"]),
    ("volumes.*.tmpfs.mode", &[]),
];

/// The same for the top-level volumes and networks that a service uses.
const DEFINITION_OPTIONS: &[(&str, &str, &[&str])] = &[
    ("networks", "driver", &["bridge"]),
    ("networks", "driver_opts", &[]),
    ("networks", "enable_ipv4", &["true"]),
    ("networks", "enable_ipv6", &["false"]),
    ("networks", "ipam.config", &[]),
    ("volumes", "driver", &["local"]),
];

/// The options of `deploy` that development or production reads.
const USED_DEPLOY_OPTIONS: [&str; 7] = [
    "deploy.labels",
    "deploy.replicas",
    "deploy.resources.limits.cpus",
    "deploy.resources.limits.memory",
    "deploy.resources.limits.pids",
    "deploy.restart_policy.condition",
    "deploy.restart_policy.max_attempts",
];

/// Returns the name and the value of each ignored option of the service `item`.
pub(super) fn find<'a>(
    source: &ModelSource<'a>,
    item: &'a ComposeYamlNode,
) -> Vec<(String, &'a ComposeYamlNode)> {
    let mut found = Vec::new();
    let mut add = |name: String, value: &'a ComposeYamlNode, harmless: &[&str]| {
        if !value.list().is_empty() && value.text().is_none_or(|text| !harmless.contains(&text)) {
            found.push((name, value));
        }
    };
    for (path, harmless) in OPTIONS {
        let (parents, option) = match path.split_once(".*.") {
            Some((key, option)) => (elements(item, key), option),
            None => (vec![item], *path),
        };
        for value in parents.iter().filter_map(|parent| parent.get_nested(option)) {
            add(path.replace(".*", ""), value, harmless);
        }
    }
    for (section, option, harmless) in DEFINITION_OPTIONS {
        for name in used_names(item, section) {
            if let Some(value) = source
                .document
                .get(section)
                .and_then(|all| all.get(name)?.get_nested(option))
            {
                add(format!("{section}.{option}"), value, harmless);
            }
        }
    }
    found.extend(unused_deploy_options(item, "deploy"));
    found
}

/// Returns the options below `path` in the service `item` that neither development nor production reads.
fn unused_deploy_options<'a>(item: &'a ComposeYamlNode, path: &str) -> Vec<(String, &'a ComposeYamlNode)> {
    let mut found = Vec::new();
    for (key, value) in item
        .get_nested(path)
        .into_iter()
        .flat_map(ComposeYamlNode::entries)
    {
        let name = format!("{path}.{key}");
        let prefix = format!("{name}.");
        let is_default = name == "deploy.mode" && value.text() == Some("replicated");
        if USED_DEPLOY_OPTIONS.iter().any(|used| used.starts_with(&prefix)) {
            found.extend(unused_deploy_options(item, &name));
        } else if !is_default && !key.starts_with("x-") && !USED_DEPLOY_OPTIONS.contains(&name.as_str()) {
            found.push((name, value));
        }
    }
    found
}

fn elements<'a>(item: &'a ComposeYamlNode, key: &str) -> Vec<&'a ComposeYamlNode> {
    match item.get_entries(key) {
        [] => item.get_list(key),
        entries => entries.iter().map(|(_, value)| value).collect(),
    }
}

fn used_names<'a>(item: &'a ComposeYamlNode, section: &str) -> Vec<&'a str> {
    match item.get_entries(section) {
        [] if item.get(section).is_none() => vec!["default"],
        [] => item
            .get_list(section)
            .into_iter()
            .filter_map(|entry| definition_name(entry).split(':').next())
            .collect(),
        entries => entries.iter().map(|(name, _)| name.as_str()).collect(),
    }
}

//! The keys of the Compose specification. Any other key is an error, because it is usually misspelled or misplaced.

use std::collections::BTreeMap;
use std::rc::Rc;

use common::config::suggest;

use super::ComposeService;
use super::mounts::MountKind;
use crate::load::paths::DEFAULT_CONTEXT_KEY;
use crate::load::tree::ComposeYamlNode;

const SERVICE_PATH: &str = "services.*";

/// The keys of a service that vagga reads, or does not need.
pub(super) const SUPPORTED_SERVICE_KEYS: &str = "annotations attach build command configs container_name depends_on deploy develop dns dns_opt dns_search \
     entrypoint env_file environment expose extends extra_hosts healthcheck hostname image init links \
     network_mode networks platform ports profiles pull_policy read_only restart scale secrets shm_size \
     stdin_open stop_grace_period stop_signal tmpfs tty ulimits umask user volumes working_dir";

/// [`super::keys`] reports these keys of a service, unless it finds their value supported.
const OTHER_SERVICE_KEYS: &str = "blkio_config cap_add cap_drop cgroup cgroup_parent cpu_count cpu_percent cpu_period cpu_quota \
     cpu_rt_period cpu_rt_runtime cpu_shares cpus cpuset credential_spec device_cgroup_rules devices \
     domainname external_links gpus group_add ipc isolation label_file labels logging mac_address mem_limit \
     mem_reservation mem_swappiness memswap_limit models oom_kill_disable oom_score_adj pid pids_limit \
     post_start pre_start pre_stop privileged provider pull_refresh_after runtime security_opt storage_opt \
     sysctls use_api_socket userns_mode uts volumes_from";

/// The keys of each mapping, by its path. `*` stands for a name that the user chooses, and a list has the path of its
/// elements. A mapping that is not listed can have any keys.
const KEYS_BY_PATH: &[(&str, &str)] = &[
    (
        "",
        "configs include models name networks secrets services version volumes",
    ),
    (SERVICE_PATH, OTHER_SERVICE_KEYS),
    (
        "services.*.build",
        "additional_contexts args cache_from cache_to context dockerfile dockerfile_inline entitlements extra_hosts \
         isolation labels network no_cache no_cache_filter platforms privileged provenance pull sbom secrets shm_size \
         ssh tags target ulimits",
    ),
    ("services.*.configs", "gid mode source target uid"),
    ("services.*.depends_on.*", "condition required restart"),
    (
        "services.*.deploy",
        "endpoint_mode labels mode placement replicas resources restart_policy rollback_config update_config",
    ),
    ("services.*.deploy.resources", "limits reservations"),
    ("services.*.deploy.resources.limits", "cpus memory pids"),
    (
        "services.*.deploy.restart_policy",
        "condition delay max_attempts window",
    ),
    ("services.*.env_file", "format path required"),
    (
        "services.*.healthcheck",
        "disable interval retries start_interval start_period test timeout",
    ),
    (
        "services.*.networks.*",
        "aliases driver_opts gw_priority interface_name ipv4_address ipv6_address link_local_ips mac_address priority",
    ),
    (
        "services.*.ports",
        "app_protocol host_ip mode name protocol published target",
    ),
    ("services.*.secrets", "gid mode source target uid"),
    (
        "services.*.volumes",
        "bind consistency image read_only source target tmpfs type volume",
    ),
    ("services.*.volumes.volume", "labels nocopy subpath"),
    (
        "configs.*",
        "content environment external file labels name template_driver",
    ),
    (
        "networks.*",
        "attachable driver driver_opts enable_ipv4 enable_ipv6 external internal ipam labels name",
    ),
    (
        "secrets.*",
        "driver driver_opts environment external file labels name template_driver",
    ),
    ("volumes.*", "driver driver_opts external labels name"),
];

/// Fails with a line for each unknown key or undefined network of the merged Compose files.
pub(super) fn check(document: &ComposeYamlNode) -> Result<(), String> {
    let mut lines = Vec::new();
    for (path, keys) in KEYS_BY_PATH {
        let supported = if *path == SERVICE_PATH {
            SUPPORTED_SERVICE_KEYS
        } else {
            ""
        };
        let known = || supported.split_whitespace().chain(keys.split_whitespace());
        for (key, value) in mappings_at(document, path)
            .into_iter()
            .flat_map(ComposeYamlNode::entries)
        {
            if key.starts_with("x-") || key == DEFAULT_CONTEXT_KEY || known().any(|name| name == key) {
                continue;
            }
            let hint = match suggest::closest(key, known()) {
                Some(suggestion) => format!("did you mean {suggestion:?}?"),
                None => "check its spelling and indentation, or start an extension's name with \"x-\"".into(),
            };
            lines.push(format!("{}: unknown key {key:?}; {hint}", value.location));
        }
    }
    for service in mappings_at(document, SERVICE_PATH) {
        for (name, _, entry) in service.get_pairs("networks") {
            if name != "default"
                && document
                    .get_entries("networks")
                    .iter()
                    .all(|(key, _)| *key != name)
            {
                let location = &entry.location;
                lines.push(format!("{location}: undefined network {name:?}; correct it, or add it to the top-level `networks`"));
            }
        }
    }
    fail_with(lines)
}

/// Fails with a line for each undefined volume or dependency of the `services`, and for their conflicting keys.
pub(super) fn check_references(
    document: &ComposeYamlNode,
    services: &BTreeMap<String, Rc<ComposeService>>,
) -> Result<(), String> {
    let mut lines = Vec::new();
    let is_defined = |name: &str| document.get_entries("volumes").iter().any(|(key, _)| key == name);
    let mut container_names = BTreeMap::new();
    for service in services.values() {
        lines.extend(conflicts(&service.definition));
        if let Some(name) = service
            .definition
            .get("container_name")
            .filter(|_| service.is_active)
            && let Some(text) = name.text().filter(|text| !text.is_empty())
            && let Some(other) = container_names.insert(text, &service.name)
        {
            let location = &name.location;
            lines.push(format!(
                "{location}: {other} has the same `container_name`; change one of them"
            ));
        }
        for mount in service.mounts.iter().flatten() {
            if mount.kind == MountKind::NamedVolume && !is_defined(&mount.source) {
                lines.push(format!(
                    "{}: undefined volume {:?}; add it to the top-level `volumes`, or start a path with ./",
                    mount.location, mount.source
                ));
            }
        }
        for dependency in service
            .dependencies
            .iter()
            .filter(|other| !services.contains_key(&other.service))
        {
            lines.push(format!(
                "{}: undefined service {:?}; correct or remove this dependency",
                service.dependencies_location(),
                dependency.service
            ));
        }
    }
    fail_with(lines)
}

/// Returns a line for each setting of the service `item` that Docker Compose refuses.
fn conflicts(item: &ComposeYamlNode) -> Vec<String> {
    const CONDITIONS: [&str; 3] = [
        "service_started",
        "service_healthy",
        "service_completed_successfully",
    ];
    let find = |path| {
        let node = item.get_nested(path)?;
        let is_set = node
            .text()
            .map_or(!node.pairs().is_empty(), |text| !text.is_empty());
        is_set.then_some(node)
    };
    let mut lines = Vec::new();
    for (first, second) in [
        ("network_mode", "networks"),
        ("build.dockerfile", "build.dockerfile_inline"),
    ] {
        if let (Some(node), Some(_)) = (find(first), find(second)) {
            let location = &node.location;
            lines.push(format!(
                "{location}: `{first}` cannot be combined with `{second}`; remove one of them"
            ));
        }
    }
    if let (Some(platform), Some(built)) = (find("platform"), find("build.platforms"))
        && !built.list().iter().any(|other| other.text() == platform.text())
    {
        lines.push(format!(
            "{}: `build.platforms` lacks the service's `platform`; add it",
            built.location
        ));
    }
    for (_, options) in item.get_entries("depends_on") {
        if let Some(condition) = options
            .get_text("condition")
            .filter(|text| !CONDITIONS.contains(text))
        {
            let (location, known) = (&options.location, CONDITIONS.join(", "));
            lines.push(format!(
                "{location}: unknown condition {condition:?}; use one of {known}"
            ));
        }
    }
    lines
}

fn fail_with(mut lines: Vec<String>) -> Result<(), String> {
    // Services that share a YAML anchor repeat its lines.
    lines.dedup();
    match lines.is_empty() {
        true => Ok(()),
        false => Err(lines.join("\n")),
    }
}

fn mappings_at<'a>(document: &'a ComposeYamlNode, path: &str) -> Vec<&'a ComposeYamlNode> {
    let mut nodes = vec![document];
    for part in path.split_terminator('.') {
        let entries = nodes.into_iter().flat_map(ComposeYamlNode::entries);
        nodes = entries
            .filter(|(key, _)| key == part || part == "*" && !key.starts_with("x-"))
            .flat_map(|(_, value)| value.list())
            .collect();
    }
    nodes
}

//! Reads the settings of Compose services that only a deployment uses, with their source locations.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::traefik::{self, ProxyLabels};
use crate::load::tree::ComposeYamlNode;
use crate::model::keys;
use crate::translate::service::{string_list, TranslatedComposeService};
use crate::translate::{network, ports, volumes};
use crate::ConfigImportWarning;

/// Docker refuses a lower memory limit.
const MIN_MEMORY_BYTES: f64 = 6.0 * 1024.0 * 1024.0;
/// Service keys that affect data or connections, and that production lacks like most of `PRIVILEGE_KEYS`.
const UNSUPPORTED_KEYS: [&str; 7] = [
    "dns",
    "dns_search",
    "external_links",
    "network_mode",
    "post_start",
    "pre_stop",
    "volumes_from",
];

/// The declarations of one Compose service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeclaredService {
    /// Source location as `FILE:LINE`.
    pub location: String,
    /// The value of `image`, or an empty string.
    pub image: String,
    pub uses_host_network: bool,
    /// The reason why the translation lacks this service although Compose would start it.
    pub skip_reason: Option<String>,
    /// The entries of `volumes` by mount point.
    pub mounts: BTreeMap<PathBuf, DeclaredMount>,

    /// The TCP ports under `expose`.
    pub exposed_ports: Vec<u16>,
    /// The container ports of `ports` and `expose` with their protocols, for display.
    pub all_ports: Vec<String>,
    pub proxy: ProxyLabels,
    /// The location of `ports`, if all of them are published only on the host's loopback address.
    pub local_ports_location: Option<String>,
    pub user_location: Option<String>,
    pub replicas: Option<u32>,
    pub memory_bytes: Option<u64>,
    /// The CPU limit in percent of one core.
    pub cpu_percent: Option<u64>,
    pub pids_limit: Option<u64>,
    /// The soft and hard limit by name. A value of -1 is unlimited.
    pub ulimits: BTreeMap<String, [i64; 2]>,
    pub has_read_only_root: bool,
    /// Whether the service has `pull_policy: always`.
    pub always_pulls: bool,
    /// Whether the service explicitly has no restart policy.
    pub never_restarts: bool,
    /// The location of each key that production does not support.
    pub unsupported_keys: BTreeMap<String, String>,
    /// The settings that production ignores, and that affect neither data nor access.
    pub ignored_settings: Vec<String>,
    pub invalid_values: Vec<ConfigImportWarning>,
}

/// An entry of a Compose service's `volumes`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredMount {
    pub location: String,
    /// The source of a bind mount from outside the project.
    pub host_path: Option<PathBuf>,
    /// The name of a volume whose `driver_opts` store it in the project.
    pub device_volume: Option<String>,
    pub is_read_only: bool,
    /// Whether `nocopy` keeps the image's files out of a new volume.
    pub starts_empty: bool,
}

pub(super) fn services(
    document: &ComposeYamlNode,
    translated: &[TranslatedComposeService],
) -> BTreeMap<String, DeclaredService> {
    let isolation = network::isolation_warning(document);
    let harmless_middlewares = traefik::harmless_middlewares(document);
    let read = |service: &TranslatedComposeService| {
        let item = document.get("services")?.get(&service.name)?;
        let restart = item
            .get("restart")
            .or(nested(item, "deploy.restart_policy.condition"));
        let skip_note = service
            .notes
            .last()
            .filter(|_| service.is_skipped && service.profiles.is_empty());
        let exposed = string_list(item.get("expose"));
        let mut declared = DeclaredService {
            location: item.location.to_string(),
            image: item.get_text("image").unwrap_or_default().into(),
            uses_host_network: item.get_text("network_mode") == Some("host"),
            skip_reason: skip_note.map(ConfigImportWarning::to_line),
            exposed_ports: exposed
                .iter()
                .filter_map(|port| port.trim_end_matches("/tcp").parse().ok())
                .collect(),
            local_ports_location: item
                .get("ports")
                .filter(|list| ports::are_local(list))
                .map(|list| list.location.to_string()),
            user_location: item.get("user").map(|user| user.location.to_string()),
            has_read_only_root: item.get("read_only").is_some_and(ComposeYamlNode::is_true),
            always_pulls: item.get_text("pull_policy") == Some("always"),
            never_restarts: matches!(restart.and_then(ComposeYamlNode::text), Some("no" | "none")),
            all_ports: ["ports", "expose"]
                .iter()
                .filter_map(|key| item.get(key))
                .flat_map(ComposeYamlNode::list)
                .filter_map(ports::describe_target)
                .collect(),
            proxy: ProxyLabels::read(item, &harmless_middlewares),
            ignored_settings: keys::ignored_in_production(item),
            ..DeclaredService::default()
        };
        if declared.proxy.has_access_rules {
            declared.add_unsupported("labels", item.get("labels").or(nested(item, "deploy.labels")));
        }
        declared.read_limits(item);
        declared.read_mounts(item, document.get("volumes"));
        let unsupported = item
            .entries()
            .iter()
            .filter(|(key, value)| is_unsupported(key, value));
        unsupported.for_each(|(key, value)| declared.add_unsupported(key, Some(value)));
        declared.add_unsupported("devices", nested(item, "deploy.resources.reservations.devices"));
        declared.unsupported_keys.extend(
            isolation
                .iter()
                .map(|warning| ("networks".into(), warning.location.clone())),
        );
        Some((service.name.clone(), declared))
    };
    translated.iter().filter_map(read).collect()
}

/// Returns the value at `path`, whose keys are separated by dots.
fn nested<'a>(item: &'a ComposeYamlNode, path: &str) -> Option<&'a ComposeYamlNode> {
    path.split('.').try_fold(item, ComposeYamlNode::get)
}

fn is_unsupported(key: &str, value: &ComposeYamlNode) -> bool {
    match key {
        "ulimits" => false,
        "privileged" => value.is_true(),
        "network_mode" => !matches!(value.text(), None | Some("bridge" | "default")),
        // lithos always sets this flag.
        "security_opt" => !value
            .list()
            .iter()
            .all(|option| keys::mentions(option, "no-new-privileges")),
        _ => {
            (keys::PRIVILEGE_KEYS.contains(&key) || UNSUPPORTED_KEYS.contains(&key))
                && !value.list().is_empty()
        }
    }
}

impl DeclaredService {
    fn add_unsupported(&mut self, key: &str, value: Option<&ComposeYamlNode>) {
        self.unsupported_keys
            .extend(value.map(|value| (key.into(), value.location.to_string())));
    }

    /// Parses `value`, and records an invalid one. `expected` describes a valid value.
    fn parse<T>(
        &mut self,
        value: Option<&ComposeYamlNode>,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let value = value?;
        let parsed = value.text().map(str::trim).and_then(parse);
        if parsed.is_none() {
            self.invalid_values.push(ConfigImportWarning::new(
                &value.location,
                format!("expected {expected}"),
            ));
        }
        parsed
    }

    fn read_limits(&mut self, item: &ComposeYamlNode) {
        let limit =
            |key, short_key| nested(item, &format!("deploy.resources.limits.{key}")).or(item.get(short_key));
        let replicas = nested(item, "deploy.replicas").or(item.get("scale"));
        self.replicas = self.parse(replicas, "a number of replicas", |text| text.parse().ok());
        let memory = self.parse(
            limit("memory", "mem_limit"),
            "a memory limit of at least 6m",
            parse_memory,
        );
        let cpus = self.parse(limit("cpus", "cpus"), "a number of CPUs such as 0.5", |text| {
            text.parse::<f64>().ok()
        });
        let pids = self.parse(limit("pids", "pids_limit"), "a number of processes", |text| {
            text.parse::<f64>().ok()
        });
        // A limit of 0 or -1 means unlimited.
        let positive = |limit: Option<f64>| {
            limit
                .filter(|limit| *limit > 0.0)
                .map(|limit| limit.round().max(1.0) as u64)
        };
        self.memory_bytes = positive(memory);
        self.cpu_percent = positive(cpus.map(|cpus| cpus * 100.0));
        self.pids_limit = positive(pids);
        for (name, value) in item.get("ulimits").into_iter().flat_map(ComposeYamlNode::entries) {
            let limits = ["soft", "hard"].map(|key| {
                self.parse(
                    value.get(key).or(Some(value)),
                    "a number, or `soft` and `hard`",
                    |text| text.parse().ok(),
                )
            });
            if let [Some(soft), Some(hard)] = limits {
                self.ulimits.insert(name.clone(), [soft, hard]);
            }
        }
    }

    fn read_mounts(&mut self, item: &ComposeYamlNode, definitions: Option<&ComposeYamlNode>) {
        for entry in item.get("volumes").into_iter().flat_map(ComposeYamlNode::list) {
            let Some(mount) = volumes::parse(entry).filter(|mount| mount.target != "/") else {
                self.invalid_values.push(ConfigImportWarning::new(
                    &entry.location,
                    "expected a volume such as SOURCE:/TARGET",
                ));
                continue;
            };
            let definition = definitions.and_then(|all| all.get(&mount.source));
            let device = definition.and_then(volumes::project_device);
            self.add_unsupported(
                "external",
                definition.filter(|volume| volumes::is_external(volume)),
            );
            self.add_unsupported(
                "driver_opts",
                definition
                    .and_then(|volume| volume.get("driver_opts"))
                    .filter(|_| device.is_none()),
            );
            self.add_unsupported("subpath", nested(entry, "volume.subpath"));
            let options = entry
                .text()
                .and_then(|text| text.split(':').nth(2))
                .unwrap_or_default();
            let declared = DeclaredMount {
                location: entry.location.to_string(),
                host_path: mount
                    .is_host_path()
                    .then(|| PathBuf::from(&mount.source).components().collect()),
                device_volume: device.map(|_| mount.source.clone()),
                is_read_only: mount.read_only,
                starts_empty: options.contains("nocopy")
                    || nested(entry, "volume.nocopy").is_some_and(ComposeYamlNode::is_true),
            };
            self.mounts.insert(mount.target.into(), declared);
        }
    }
}

/// Parses a size such as `512m` or `1.5GB` into bytes. All of Docker's units are binary.
fn parse_memory(text: &str) -> Option<f64> {
    let text = text.to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit = unit.trim_end_matches('b').trim_end_matches('i');
    let exponent = ["", "k", "m", "g", "t"].iter().position(|known| *known == unit)?;
    let bytes = number.trim().parse::<f64>().ok()? * 1024_f64.powi(exponent as i32);
    (bytes <= 0.0 || bytes >= MIN_MEMORY_BYTES).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_limits_have_binary_units_and_a_minimum() {
        for text in ["1.5g", "1536M", "1536 MiB", "1.5GB", "1610612736"] {
            assert_eq!(parse_memory(text), Some(1_610_612_736.0), "{text}");
        }
        for text in ["512", "1x", "g", "", "é"] {
            assert_eq!(parse_memory(text), None, "{text}");
        }
    }
}

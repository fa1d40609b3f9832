//! The settings of a deployed process that `vagga.yaml` cannot express, and their keys in the container file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::dns::resolv_conf::ResolverOverrides;
use vagga_base::yaml::GeneratedYamlValue;
use vagga_project::config::command::{ContainerCommandConfig, Pid1Mode};

use super::release_mounts::ReleaseMounts;
use super::translate::escape_variable_syntax;

/// An instance leaves its crash loop after about three such delays. The scheduler allows 30 seconds for that after
/// the outage of a database.
const MAX_RESTART_DELAY_SECS: u64 = 8;

#[derive(Clone, Default)]
pub struct ReleaseSettings {
    /// These mounts replace the `volumes` of the process.
    pub mounts: ReleaseMounts,
    /// Project directories that are copied over the files of the image, by their path in the image.
    pub merged_dirs: BTreeMap<PathBuf, PathBuf>,
    pub hostname: Option<String>,
    /// Whether the variable `HOSTNAME` defaults to the container's hostname, as in Docker.
    pub has_hostname_variable: bool,
    /// The service of each alias that the nodes do not provide.
    pub host_aliases: BTreeMap<String, String>,
    /// IP addresses by host name.
    pub extra_hosts: BTreeMap<String, String>,
    pub resolver: ResolverOverrides,
    /// The CPU limit in percent of one core.
    pub cpu_percent: Option<u64>,
    pub pids_limit: Option<u64>,
    pub has_restart_backoff: bool,
    /// Whether a failed liveness check marks the instance as unhealthy instead of stopping it.
    pub reports_health: bool,
    /// The soft and hard limit by name.
    pub ulimits: BTreeMap<String, [i64; 2]>,
}

impl ReleaseSettings {
    /// Returns the keys that only the container files of a release have, apart from the mounts.
    pub(super) fn container_keys(
        &self,
        info: &ContainerCommandConfig,
    ) -> Vec<(&'static str, GeneratedYamlValue)> {
        let groups = info
            .supplementary_gids
            .iter()
            .filter(|gid| **gid != info.group_id);
        let groups = Vec::from_iter(groups.map(|gid| GeneratedYamlValue::number((*gid).into())));
        let hosts = [("aliases", &self.host_aliases), ("extra", &self.extra_hosts)]
            .into_iter()
            .filter(|(_, names)| !names.is_empty());
        let hosts = Vec::from_iter(hosts.map(|(key, names)| (key, GeneratedYamlValue::pairs(names.clone()))));
        let resolver = [
            (
                "servers",
                Vec::from_iter(self.resolver.servers.iter().map(ToString::to_string)),
            ),
            ("search", self.resolver.search.clone()),
            ("options", self.resolver.options.clone()),
        ];
        let resolver = resolver.into_iter().filter(|(_, values)| !values.is_empty());
        let resolver = Vec::from_iter(resolver.map(|(key, values)| (key, GeneratedYamlValue::texts(values))));
        let rlimits = self.ulimits.iter().map(|(name, limits)| {
            let [soft, hard] = limits.map(|limit| GeneratedYamlValue::Plain(limit.to_string()));
            (name, GeneratedYamlValue::map([("soft", soft), ("hard", hard)]))
        });
        let keys = [
            (
                "supplementary-group-ids",
                (!groups.is_empty()).then_some(GeneratedYamlValue::List(groups)),
            ),
            (
                "host-name",
                self.hostname
                    .as_deref()
                    .map(escape_variable_syntax)
                    .map(GeneratedYamlValue::Text),
            ),
            (
                "hosts-file",
                (!hosts.is_empty()).then(|| GeneratedYamlValue::map(hosts)),
            ),
            (
                "resolv-conf",
                (!resolver.is_empty()).then(|| GeneratedYamlValue::map(resolver)),
            ),
            (
                "pid1",
                (info.pid1mode == Pid1Mode::exec).then(|| GeneratedYamlValue::boolean(true)),
            ),
            (
                "restart-backoff",
                self.has_restart_backoff.then(|| {
                    GeneratedYamlValue::map([("max", GeneratedYamlValue::number(MAX_RESTART_DELAY_SECS))])
                }),
            ),
            ("cpu-quota", self.cpu_percent.map(GeneratedYamlValue::number)),
            ("pids-limit", self.pids_limit.map(GeneratedYamlValue::number)),
            (
                "rlimits",
                (!self.ulimits.is_empty()).then(|| GeneratedYamlValue::map(rlimits)),
            ),
        ];
        keys.into_iter()
            .filter_map(|(key, value)| Some((key, value?)))
            .collect()
    }
}

//! The settings of a deployed process that `vagga.yaml` cannot express.

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::dns::resolv_conf::ResolverOverrides;

use super::release_mounts::ReleaseMounts;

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

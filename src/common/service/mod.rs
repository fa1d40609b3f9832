//! [`ServiceSpec`], the one description of a service, job or command.
//!
//! The readers of Compose files and of `vagga.yaml` produce it. Development runs it, the planner adapts it to production,
//! and the export turns it into lithos' container file. Each of these three destructures it without `..`, so a new field
//! does not compile until each has applied it or reported a difference.
//!
//! Development identifies a service's files by a hash of its JSON form. The order of the fields must therefore stay, and
//! a new field must not be serialized while it has its default.

mod checks;
mod command;
mod lifecycle;
mod network;
mod privileges;
mod volume;
mod watch;

use std::collections::BTreeMap;
use std::path::PathBuf;

pub use self::checks::{
    ServiceChecks, ServiceHealthcheckConfig, ServiceLivenessCheck, ServiceReadinessCheck,
};
use self::command::RUN;
pub use self::command::{CommandScriptOrArgv, CommonCommandOptions, ImageEntrypointOptions};
pub use self::lifecycle::{
    MAX_PERIOD, RestartRules, ServiceDependencies, ServiceRestartPolicy, StopSettings,
};
pub use self::network::ServiceNetworkConfig;
pub use self::privileges::{FilePermissions, ServicePrivileges};
pub use self::volume::{
    PersistentVolumeOptions, SnapshotVolumeOptions, TIME_ZONE_FILES, TmpfsVolumeOptions, VaggaVolumeConfig,
};
pub use self::watch::ServiceWatchRule;
use crate::config::keys::{keys, split};
use crate::config::{ConfigKeyDefault, ConfigKeySchema, ConfigValueSchema};
use crate::lithos_config::hook::ServiceHook;

// The schemas of `vagga.yaml` use the next two lists, because `ServiceSpec::KEYS` has each group as one entry.

/// The keys of `vagga.yaml` that both commands and services have, apart from [`CommonCommandOptions`].
pub const PROCESS_KEYS: &[ConfigKeySchema] = own_keys("container", "dependencies");

/// All keys of a service in `vagga.yaml`. The last list has only `network`.
pub const SERVICE_KEYS: &[&[ConfigKeySchema]] = &[
    split(CommonCommandOptions::KEYS, "options").0,
    PROCESS_KEYS,
    ServiceDependencies::KEYS,
    ServiceChecks::KEYS,
    own_keys("job", "stop"),
    StopSettings::KEYS,
    ServicePrivileges::KEYS,
    own_keys("max_restarts", "network"),
    own_keys("network", "production"),
];

/// Returns the fields of [`ServiceSpec`] from `first` up to, but excluding, `end`.
const fn own_keys(first: &str, end: &str) -> &'static [ConfigKeySchema] {
    split(split(ServiceSpec::KEYS, first).1, end).0
}

keys! {
    /// Whether the root file system is read-only, or a writable copy that is discarded on exit.
    pub enum RootfsWriteMode = read_only | transient_hard_link_copy;
}

keys! {
    /// Whether PID 1 is vagga or the command itself. vagga waits either for the command or for all processes.
    pub enum Pid1Mode = wait | wait_all_children | exec;
}

/// Schema of a command's user or group ID. The upper limit is part of the `vagga.yaml` format.
const ID: ConfigValueSchema = ConfigValueSchema::Number { min: 0, max: 1 << 30 };
const IDS: ConfigValueSchema = ConfigValueSchema::List(&ID);
const NO_KEY: ConfigValueSchema = ConfigValueSchema::Nothing;

keys! {
    /// A process in a container. `dependencies` and the fields that follow it apply only to the services of a group.
    #[derive(Default)]
    pub struct ServiceSpec {
        /// Container to run in. It is built first if necessary.
        container: String,
        /// Shell script, or a list of the program and its arguments. `!Image` runs the image's own command.
        run: CommandScriptOrArgv as RUN,
        /// Passes command-line arguments to the command; a script receives them as `"$@"`. Defaults to true if
        /// `run` is a list and false if it is a string.
        accepts_arguments: Option<bool>,
        /// Working directory, either relative to the project root or an absolute path in the container. Defaults to
        /// the directory where you ran vagga.
        work_dir: Option<PathBuf>,
        /// Environment variables. They override those of the container.
        environ: BTreeMap<String, String>,
        /// Volumes by mount point. They override those of the container.
        volumes: BTreeMap<PathBuf, VaggaVolumeConfig>,
        /// `transient-hard-link-copy` makes the root file system writable. Changes are discarded on exit.
        write_mode: RootfsWriteMode,
        /// User ID inside the container. ID 0 maps to your user on the host.
        user_id: u32 as ID = 0,
        /// Group ID inside the container.
        group_id: u32 as ID = 0,
        /// Supplementary group IDs.
        supplementary_gids: Vec<u32> as IDS,
        /// Container user ID that owns the files the program creates; 0 is your user on the host. Defaults to
        /// `user-id`.
        external_user_id: Option<u32> as ID,
        /// `wait`: the container exits when the program exits. `wait-all-children`: it exits when the last process
        /// exits. `exec`: the program runs as PID 1.
        pid1mode: Pid1Mode,
        /// The services that start before this one.
        #[serde(flatten)]
        dependencies: ServiceDependencies,
        /// The health checks.
        #[serde(flatten)]
        checks: ServiceChecks,
        /// Marks a one-off job, such as a migration. Services that depend on it start after it exits with code 0,
        /// and the group keeps running.
        #[serde(default)]
        job: bool,
        /// Whether to restart the service when it exits.
        #[serde(default)]
        restart: ServiceRestartPolicy,
        /// The signal and the timeout with which the service is stopped.
        #[serde(flatten)]
        stop: StopSettings,
        /// The restrictions that the kernel applies to the service's processes.
        #[serde(flatten)]
        privileges: ServicePrivileges,
        /// Maximum number of automatic restarts after you start the service. Defaults to no limit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        max_restarts: Option<u32>,
        /// Environment variables of the image that the service does not get.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        unset_environ: Vec<String>,
        /// Connects stdout and stderr to a pseudo-terminal, so that programs do not buffer their output.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        tty: bool,
        /// Keeps stdin open without any input, for programs that exit at the end of their input.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        stdin_open: bool,
        /// Rules that `--watch` applies when project files change. Requires `mode: keep-running`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        watch: Vec<ServiceWatchRule>,
        /// Hooks that run after each start. The service counts as started when all have succeeded, and is killed if one
        /// fails. Requires `mode: keep-running`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        post_start: Vec<ServiceHook>,
        /// Hooks that run before the stop signal, with a `stop-timeout` of their own. Requires `mode: keep-running`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pre_stop: Vec<ServiceHook>,
        /// The service that this job prepares. After a success, the job runs again only if it or that service is recreated.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pre_start_of: Option<String>,
        /// Gives the service its own network namespace and IP address.
        network: Option<ServiceNetworkConfig>,
        /// The settings that only production applies. They are neither keys of `vagga.yaml` nor stored.
        #[serde(skip)]
        production: ProductionSettings as NO_KEY = ConfigKeyDefault::Null,
        /// The `image`, the `platform` and the inline configs of a Compose service. A change recreates the service, unlike a rebuild.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        image_source: Vec<String> as NO_KEY = ConfigKeyDefault::Null,
        ..common: CommonCommandOptions,
    }
}

impl ServiceSpec {
    pub fn restart_rules(&self) -> RestartRules {
        RestartRules {
            policy: self.restart,
            max_restarts: self.max_restarts,
        }
    }
}

/// The Compose reader sets the limits, and the planner the other fields.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ProductionSettings {
    pub memory_bytes: Option<u64>,
    /// The CPU limit in percent of one core.
    pub cpu_percent: Option<u64>,
    pub pids_limit: Option<u64>,
    /// Overrides `write_mode`. Development needs a writable root for the volumes that an image declares.
    pub has_read_only_root: bool,
    /// Whether the process gets the time zone of its node.
    pub has_host_time_zone: bool,
    pub hostname: Option<String>,
    /// The addresses of hosts outside the application, by name.
    pub extra_hosts: BTreeMap<String, String>,
    /// The service of each alias that the nodes do not resolve.
    pub host_aliases: BTreeMap<String, String>,
    /// Whether a failed liveness check marks the instance as unhealthy instead of stopping it.
    pub reports_health: bool,
}

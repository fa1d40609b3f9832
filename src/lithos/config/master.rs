//! Schema of `master.yaml`, which holds the host-wide lithos settings.

use std::path::{Path, PathBuf};

use common::config::keys::keys;
use common::config::schema::ABSOLUTE;
use common::config::{ConfigKeyDefault, ConfigKeySchema, ConfigStructSchema, ConfigValueSchema};

use super::{LithosConfigFileKind, with_alias};
pub use common::lithos_config::master::DEFAULT_PATH;
use common::lithos_config::master::{
    DEFAULT_DEVFS_DIR, DEFAULT_LOG_DIR, DEFAULT_PROCESSES_DIR, DEFAULT_SANDBOXES_DIR, DEFAULT_SCRATCH_DIR,
    DEFAULT_STDIO_LOG_DIR, resolve_dir,
};

keys! {
    /// The master file, which holds the host-wide settings of lithos.
    pub struct LithosMasterConfig {
        /// Directory that contains the sandbox files.
        sandboxes_dir: PathBuf = DEFAULT_SANDBOXES_DIR,
        /// Directory that contains the processes files.
        processes_dir: PathBuf = DEFAULT_PROCESSES_DIR,
        /// Directory for the PID file, container records and metrics.
        runtime_dir: PathBuf as ABSOLUTE = "/run/lithos",
        /// Parent of the per-container state directories, which are deleted when their containers exit.
        state_dir: PathBuf = "state",
        /// Host groups that may enter `state-dir`, so that a web server can reach a Unix socket. Missing groups are ignored.
        state_groups: Vec<String> = ConfigKeyDefault::Words(&["www-data", "nginx", "apache", "caddy", "haproxy"]),
        /// Directory on disk for writable roots, writable `!Image` volumes and `!Scratch` volumes. It is created on first use.
        scratch_dir: PathBuf as ABSOLUTE = DEFAULT_SCRATCH_DIR,
        /// Empty directory in which the root file systems of containers are assembled.
        mount_dir: PathBuf = "mnt",
        /// Directory mounted as `/dev` in containers. Create it with `lithos mkdev`.
        devfs_dir: PathBuf = DEFAULT_DEVFS_DIR,
        /// Parent cgroup of all containers. `null` disables cgroups and the resource limits that need them.
        cgroup_name: Option<String> = ConfigKeyDefault::TextOrNull("lithos.slice"),
        /// The cgroup v1 controllers to use, all of which must be available. Defaults to the standard controllers.
        cgroup_controllers: Vec<String>,
        /// Directory for the logs of `lithos_tree` and `lithos_knot`.
        default_log_dir: PathBuf = DEFAULT_LOG_DIR,
        /// Directory for the deployment history (past versions of the processes files). `null` disables the history.
        config_log_dir: Option<PathBuf> = ConfigKeyDefault::TextOrNull("/var/log/lithos/config"),
        /// Directory for the stdout and stderr logs of containers.
        stdio_log_dir: PathBuf = DEFAULT_STDIO_LOG_DIR,
        /// Log file of the supervisor, `lithos_tree`.
        log_file: PathBuf = "master.log",
        /// Log level: `error`, `warn`, `info`, `debug` or `trace`. Any other value means `warn`.
        log_level: String = "warn",
        /// Sends logs to syslog with this facility, such as `daemon`.
        syslog_facility: Option<String>,
        /// Application name used in syslog messages.
        syslog_app_name: String = "lithos",
    }
}

const KEYS: [ConfigKeySchema; LithosMasterConfig::KEYS.len()] =
    with_alias(LithosMasterConfig::KEYS, "syslog_app_name", "syslog_name");

impl LithosConfigFileKind for LithosMasterConfig {
    const KIND: ConfigValueSchema = ConfigValueSchema::Structure(&ConfigStructSchema {
        keys: &[&KEYS],
        scalar: None,
    });
    const FINGERPRINT_EXCLUDED_KEYS: &'static [&'static str] = &[
        "sandboxes-dir",
        "processes-dir",
        "state-groups",
        "config-log-dir",
        "log-file",
        "log-level",
    ];
    const REMOVED_KEYS: &'static [&'static [&'static str]] = crate::migrate::REMOVED_MASTER_KEYS;
    const MISSING_FILE_HINT: &'static str = "; create an empty file to use the defaults";
}

impl LithosMasterConfig {
    /// Returns the parent of the per-container state directories, which are named `SANDBOX/PROCESS.NUMBER`.
    pub fn state_dir(&self) -> PathBuf {
        self.runtime_dir.join(&self.state_dir)
    }

    /// Returns the directory in which container root file systems are assembled.
    pub fn mount_dir(&self) -> PathBuf {
        self.runtime_dir.join(&self.mount_dir)
    }

    /// Returns the runtime directories in the order in which they must be created. lithos creates each
    /// missing directory, but not its parents.
    pub fn directories(&self) -> [PathBuf; 3] {
        [self.runtime_dir.clone(), self.state_dir(), self.mount_dir()]
    }

    /// Returns the log directories in creation order. Failing to create one of them is not fatal.
    pub fn log_directories(&self) -> impl Iterator<Item = &PathBuf> {
        let first = [&self.default_log_dir].into_iter().chain(&self.config_log_dir);
        first.chain([&self.stdio_log_dir])
    }

    /// Returns the path of the `lithos_tree` log file.
    pub fn log_file(&self) -> PathBuf {
        self.default_log_dir.join(&self.log_file)
    }

    /// Returns the directory that holds the per-application sandbox files. A relative setting is resolved
    /// against the directory of `master`, the path of `master.yaml`.
    pub fn sandboxes_dir(&self, master: &Path) -> PathBuf {
        resolve_dir(master, &self.sandboxes_dir)
    }

    /// Returns the directory that holds the processes files, which list the services to run. A relative
    /// setting is resolved against the directory of `master`, the path of `master.yaml`.
    pub fn processes_dir(&self, master: &Path) -> PathBuf {
        resolve_dir(master, &self.processes_dir)
    }
}

//! Schema of `master.yaml`, which holds the host-wide lithos settings.

use std::path::{Path, PathBuf};

use super::{LithosConfigFileKind, SandboxConfig, decode_valid_keys};
use crate::config::ConfigKeyDefault;
use crate::config::document::read_limited;
use crate::config::keys::keys;
use crate::config::schema::ABSOLUTE;

/// Default path of the master file.
pub const DEFAULT_PATH: &str = "/etc/lithos/master.yaml";
pub const DEFAULT_DEVFS_DIR: &str = "/var/lib/lithos/dev";
pub const DEFAULT_STDIO_LOG_DIR: &str = "/var/log/lithos/stderr";

keys! {
    /// The master file, which holds the host-wide settings of lithos.
    #[implement(Default)]
    pub struct LithosMasterConfig {
        /// Directory that contains the sandbox files.
        sandboxes_dir: PathBuf = "./sandboxes",
        /// Directory that contains the processes files.
        processes_dir: PathBuf = "./processes",
        /// Directory for the PID file, container records and metrics.
        runtime_dir: PathBuf as ABSOLUTE = "/run/lithos",
        /// Parent of the per-container state directories, which are deleted when their containers exit.
        state_dir: PathBuf = "state",
        /// Host groups that may enter `state-dir`, so that a web server can reach a Unix socket. Missing groups are ignored.
        state_groups: Vec<String> = ConfigKeyDefault::Words(&["www-data", "nginx", "apache", "caddy", "haproxy"]),
        /// Directory on disk for writable roots, writable `!Image` volumes and `!Scratch` volumes. It is created on first use.
        scratch_dir: PathBuf as ABSOLUTE = "/var/lib/lithos/scratch",
        /// Empty directory in which the root file systems of containers are assembled.
        mount_dir: PathBuf = "mnt",
        /// Directory mounted as `/dev` in containers. Create it with `lithos mkdev`.
        devfs_dir: PathBuf = DEFAULT_DEVFS_DIR,
        /// Parent cgroup of all containers. `null` disables cgroups and the resource limits that need them.
        cgroup_name: Option<String> = ConfigKeyDefault::TextOrNull("lithos.slice"),
        /// The cgroup v1 controllers to use, all of which must be available. Defaults to the standard controllers.
        cgroup_controllers: Vec<String>,
        /// Directory for the logs of `lithos_tree` and `lithos_knot`.
        default_log_dir: PathBuf = "/var/log/lithos",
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
        #[key(with_alias("syslog_name"))]
        syslog_app_name: String = "lithos",
    }
}

impl LithosConfigFileKind for LithosMasterConfig {
    const FINGERPRINT_EXCLUDED_KEYS: &'static [&'static str] = &[
        "sandboxes-dir",
        "processes-dir",
        "state-groups",
        "config-log-dir",
        "log-file",
        "log-level",
    ];
    const REMOVED_KEYS: &'static [&'static [&'static str]] = super::migrate::REMOVED_MASTER_KEYS;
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

    /// Returns the path of the file of the sandbox `name`.
    pub fn sandbox_file(&self, name: &str, master: &Path) -> PathBuf {
        self.sandboxes_dir(master).join(format!("{name}.yaml"))
    }

    /// Returns the path of the processes file for the sandbox `name`.
    pub fn processes_file(&self, name: &str, sandbox: &SandboxConfig, master_path: &Path) -> PathBuf {
        let dir = self.processes_dir(master_path);
        match &sandbox.config_file {
            Some(file) => dir.join(file),
            None => dir.join(format!("{name}.yaml")),
        }
    }

    /// Returns the path of the `lithos_knot` log file for the sandbox `name`.
    pub fn sandbox_log_file(&self, name: &str, sandbox: &SandboxConfig) -> PathBuf {
        match &sandbox.log_file {
            Some(file) => self.default_log_dir.join(file),
            None => self.default_log_dir.join(format!("{name}.log")),
        }
    }
}

/// Resolves `dir`, the value of `sandboxes-dir` or `processes-dir`, relative to the master file at `master`.
fn resolve_dir(master: &Path, dir: &Path) -> PathBuf {
    master.parent().unwrap_or(Path::new("/")).join(dir)
}

/// Returns the path of the file that lists the volumes which lithos must not create again.
pub fn required_volumes_file(processes_dir: &Path, sandbox: &str) -> PathBuf {
    processes_dir.join(format!(".{sandbox}.required-volumes"))
}

/// The directories of a lithos installation.
#[derive(Debug, Clone, PartialEq)]
pub struct LithosDirectories {
    pub sandboxes: PathBuf,
    pub processes: PathBuf,
    pub devfs: PathBuf,
    pub scratch: PathBuf,
    pub logs: PathBuf,
    pub stdio_logs: PathBuf,
}

impl LithosDirectories {
    /// Reads the directories from this host's master file.
    pub fn of_this_host() -> LithosDirectories {
        LithosDirectories::read(DEFAULT_PATH.as_ref())
    }

    /// Reads the directories from the master file at `master`.
    ///
    /// The defaults apply if the file is missing, empty or invalid. A running lithos keeps its previous
    /// settings when the file becomes invalid, so a typing error must not stop image distribution either.
    pub fn read(master: &Path) -> LithosDirectories {
        let bytes = read_limited(master).unwrap_or_default();
        let config: LithosMasterConfig = decode_valid_keys(master, &bytes, &[]).unwrap_or_default();
        // Collecting the components removes `.` from the paths, which appear in messages.
        LithosDirectories {
            sandboxes: config.sandboxes_dir(master).components().collect(),
            processes: config.processes_dir(master).components().collect(),
            devfs: config.devfs_dir,
            scratch: config.scratch_dir,
            logs: config.default_log_dir,
            stdio_logs: config.stdio_log_dir,
        }
    }

    /// Returns the path of the file of the sandbox `name`, which may not exist.
    pub fn sandbox_file(&self, name: &str) -> PathBuf {
        self.sandboxes.join(format!("{name}.yaml"))
    }

    /// Reads the sandbox `name`. Fails only if one of `keys` is invalid; see [`decode_valid_keys`].
    pub fn read_sandbox(&self, name: &str, keys: &[&str]) -> Result<SandboxConfig, String> {
        let path = self.sandbox_file(name);
        let bytes = read_limited(&path).map_err(|e| {
            format!(
                "cannot read {}: {e}; create the application with `verwalter new`, or deploy the configuration with `verwalter deploy --configuration`",
                path.display()
            )
        })?;
        decode_valid_keys(&path, &bytes, keys)
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn sandboxes_dir_is_relative_to_the_master_file() {
        let dir = TestTempDir::new();
        let master = dir.0.join("master.yaml");
        let default = dir.0.join("sandboxes");
        assert_eq!(LithosDirectories::read(&master).sandboxes, default);
        for (text, expected) in [
            ("sandboxes-dir: /srv/sandboxes", "/srv/sandboxes".into()),
            (
                "sandboxes_dir: ./apps\nkey-of-a-newer-lithos: 1",
                dir.0.join("apps"),
            ),
            ("# Only a comment.", default.clone()),
            ("log-level: [", default),
        ] {
            std::fs::write(&master, text).unwrap();
            let found = LithosDirectories::read(&master).sandboxes;
            assert_eq!(found.to_str(), expected.to_str(), "{text}");
        }
    }
}

//! The directories that `master.yaml` configures.

use std::path::{Path, PathBuf};

use super::read_key;
use crate::config::YamlDocument;
use crate::config::document::read_limited;
use crate::config::keys::HasConfigSchema;

/// Default path of the master file.
pub const DEFAULT_PATH: &str = "/etc/lithos/master.yaml";
pub const DEFAULT_SANDBOXES_DIR: &str = "./sandboxes";
pub const DEFAULT_PROCESSES_DIR: &str = "./processes";
pub const DEFAULT_DEVFS_DIR: &str = "/var/lib/lithos/dev";
pub const DEFAULT_SCRATCH_DIR: &str = "/var/lib/lithos/scratch";
pub const DEFAULT_LOG_DIR: &str = "/var/log/lithos";
pub const DEFAULT_STDIO_LOG_DIR: &str = "/var/log/lithos/stderr";

/// Resolves `dir`, the value of `sandboxes-dir` or `processes-dir`, relative to the master file at `master`.
pub fn resolve_dir(master: &Path, dir: &Path) -> PathBuf {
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
        let document = YamlDocument::parse_bytes(&master.display().to_string(), &bytes);
        let dir = |name, default: &str| -> PathBuf {
            let configured = read_key(&document, master, name, &PathBuf::KIND);
            configured.ok().flatten().unwrap_or(default.into())
        };
        // Collecting the components removes `.` from the paths, which appear in messages.
        let resolve = |dir: PathBuf| resolve_dir(master, &dir).components().collect();
        LithosDirectories {
            sandboxes: resolve(dir("sandboxes_dir", DEFAULT_SANDBOXES_DIR)),
            processes: resolve(dir("processes_dir", DEFAULT_PROCESSES_DIR)),
            devfs: dir("devfs_dir", DEFAULT_DEVFS_DIR),
            scratch: dir("scratch_dir", DEFAULT_SCRATCH_DIR),
            logs: dir("default_log_dir", DEFAULT_LOG_DIR),
            stdio_logs: dir("stdio_log_dir", DEFAULT_STDIO_LOG_DIR),
        }
    }

    /// Returns the path of the file of the sandbox `name`, which may not exist.
    pub fn sandbox_file(&self, name: &str) -> PathBuf {
        self.sandboxes.join(format!("{name}.yaml"))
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

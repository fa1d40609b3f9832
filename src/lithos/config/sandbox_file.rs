//! Connects the shared schema of a sandbox file to lithos' file reader and master file.

use std::path::{Path, PathBuf};

use super::{sandbox, LithosConfigFileKind, LithosMasterConfig, SandboxConfig};
use crate::config::keys::HasConfigSchema;
use crate::config::ConfigValueSchema;

impl LithosConfigFileKind for SandboxConfig {
    const KIND: ConfigValueSchema = <SandboxConfig as HasConfigSchema>::KIND;
    const FINGERPRINT_EXCLUDED_KEYS: &'static [&'static str] = sandbox::FINGERPRINT_EXCLUDED_KEYS;
}

impl SandboxConfig {
    /// Returns the path of the processes file for the sandbox `name`.
    pub fn processes_file(&self, name: &str, master: &LithosMasterConfig, master_path: &Path) -> PathBuf {
        let dir = master.processes_dir(master_path);
        match &self.config_file {
            Some(file) => dir.join(file),
            None => dir.join(format!("{name}.yaml")),
        }
    }

    /// Returns the path of the `lithos_knot` log file for the sandbox `name`.
    pub fn log_file(&self, name: &str, master: &LithosMasterConfig) -> PathBuf {
        match &self.log_file {
            Some(file) => master.default_log_dir.join(file),
            None => master.default_log_dir.join(format!("{name}.log")),
        }
    }
}

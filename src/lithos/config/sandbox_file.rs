//! Connects the shared schema of a sandbox file to lithos' file reader and master file.

use std::path::{Path, PathBuf};

use common::config::ConfigValueSchema;
use common::config::keys::HasConfigSchema;

use super::{LithosConfigFileKind, LithosMasterConfig, SandboxConfig, sandbox};

impl LithosConfigFileKind for SandboxConfig {
    const KIND: ConfigValueSchema = <SandboxConfig as HasConfigSchema>::KIND;
    const FINGERPRINT_EXCLUDED_KEYS: &'static [&'static str] = sandbox::FINGERPRINT_EXCLUDED_KEYS;
}

impl LithosMasterConfig {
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

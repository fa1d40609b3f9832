//! Gives access to the log files of other programs. Only the directories that the operator lists under the
//! key `log-dirs` may be served. That key is read from the YAML files in the `sandbox/` subdirectory of the
//! configuration directory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use common::config::keys::{HasConfigSchema, keys};
use common::config::schema::{ABSOLUTE, ConfigValueSchema, YamlMappingKeyConstraint};
use sys::path::ConfinedRootDir;

use crate::template_engines::directory;

const LOG_DIRS: ConfigValueSchema = ConfigValueSchema::Map(YamlMappingKeyConstraint::Any, &ABSOLUTE);

keys! {
    /// A file in `sandbox/`.
    pub struct ExternalLogConfig {
        /// Log directories of other programs. Each key is the name under which the logs are shown.
        log_dirs: BTreeMap<String, PathBuf> as LOG_DIRS,
    }
}

/// The directories with log files of other programs that verwalter may serve, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExternalLogDirs(pub BTreeMap<String, PathBuf>);

impl ExternalLogDirs {
    /// Loads `CONFIG/sandbox/**/*.yaml` in name order. Later files override earlier ones.
    ///
    /// Returns an empty set if the directory does not exist. Fails if the directory or one of its files is
    /// unreadable or invalid.
    pub fn load(config: &Path) -> Result<ExternalLogDirs, String> {
        let sandbox = config.join("sandbox");
        let fail = |e| format!("{}: {e}", sandbox.display());
        let mut log_dirs = BTreeMap::new();
        if !sandbox.exists() {
            return Ok(ExternalLogDirs::default());
        }
        for name in directory::list_files(&sandbox).map_err(fail)? {
            if name.ends_with(".yaml") || name.ends_with(".yml") {
                let path = sandbox.join(name);
                let file_config: ExternalLogConfig =
                    common::config::load(&path, &ExternalLogConfig::KIND).map_err(|e| e.to_string())?;
                log_dirs.extend(file_config.log_dirs);
            }
        }
        Ok(ExternalLogDirs(log_dirs))
    }

    /// Opens an external log. `name` has the form `NAME/path`, where `NAME` is a key of `log-dirs` and `path`
    /// is a file in that directory.
    ///
    /// Fails with `PermissionDenied` if no directory is called `NAME`, and with `NotFound` if the file is
    /// missing or the path escapes the directory.
    pub fn open(&self, name: &str) -> io::Result<File> {
        let (dir_name, path) = name.split_once('/').unwrap_or((name, ""));
        let dir = self.0.get(dir_name).ok_or(io::ErrorKind::PermissionDenied)?;
        let path =
            common::config::document::normalize_relative(Path::new(path)).ok_or(io::ErrorKind::NotFound)?;
        ConfinedRootDir::open(dir)?.open_read(path)
    }
}

//! Access to the logs of other programs. The `log-dirs` key in the files under `sandbox/` in the
//! configuration directory lists the directories that may be served.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use serde_derive::Deserialize;

use crate::config::schema::{with, Default, KeyRule, Kind, PathRule, Structure};
use crate::sys::path::Root;
use crate::verwalter::template::folder;

const FILE: Kind = Kind::Structure(&Structure {
    keys: &[&[with(
        "log_dirs",
        Kind::Map(KeyRule::Any, &Kind::Path(PathRule::Absolute)),
        Default::Map,
        "Log directories of other programs. Each key is the name under which the logs are shown.",
    )]],
    scalar: None,
});

#[derive(Debug, Deserialize)]
struct Allowed {
    log_dirs: BTreeMap<String, PathBuf>,
}

/// The directories of external logs that may be served, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Folders(pub BTreeMap<String, PathBuf>);

impl Folders {
    /// Loads `CONFIG/sandbox/**/*.yaml` in name order. Later files override earlier ones.
    ///
    /// Returns an empty set if the directory does not exist. Fails if the directory or one of its files is
    /// unreadable or invalid.
    pub fn load(config: &Path) -> Result<Folders, String> {
        let sandbox = config.join("sandbox");
        let fail = |e| format!("{}: {e}", sandbox.display());
        let mut all = BTreeMap::new();
        if !sandbox.exists() {
            return Ok(Folders::default());
        }
        for name in folder::files(&sandbox).map_err(fail)? {
            if name.ends_with(".yaml") || name.ends_with(".yml") {
                let path = sandbox.join(name);
                let allowed: Allowed = crate::config::load(&path, &FILE).map_err(|e| e.to_string())?;
                all.extend(allowed.log_dirs);
            }
        }
        Ok(Folders(all))
    }

    /// Opens the log file `NAME/path`.
    ///
    /// Fails with `PermissionDenied` if no directory is called `NAME`, and with `NotFound` if the file is
    /// missing or the path escapes the directory.
    pub fn open(&self, name: &str) -> io::Result<File> {
        let (folder, path) = name.split_once('/').unwrap_or((name, ""));
        let folder = self.0.get(folder).ok_or(io::ErrorKind::PermissionDenied)?;
        let path = crate::config::document::plain_relative(Path::new(path)).ok_or(io::ErrorKind::NotFound)?;
        Root::open(folder)?.open_read(path)
    }
}

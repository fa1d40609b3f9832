//! Keeps singleton daemons, which may run on only one node of the cluster, from starting after a reboot. They
//! start only after `lithos_switch` has installed a processes file for their sandbox again.
//!
//! While this node is down, the cluster may start a singleton daemon on another node. A processes file from
//! before the reboot therefore does not prove that the daemon may run here.
//!
//! Two files store the state. `.SANDBOX.once`, next to the processes file, lists the singleton entries, one
//! per line. `RUNTIME/switched/SANDBOX` contains the ID of the boot during which the sandbox was last
//! switched.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use sys::fs::replace;
use sys::proc::boot_id;

use crate::config::ProcessesFileConfig;

/// The two state files that keep a sandbox's singleton daemons from starting after a reboot. One lists these
/// daemons, which may run on only one node. The other holds the boot ID of the last `lithos_switch` run.
#[derive(Debug)]
pub struct SingletonDaemonStateFiles {
    list: PathBuf,
    confirmation: PathBuf,
}

impl SingletonDaemonStateFiles {
    /// Computes the file paths for `sandbox` without reading the files.
    pub fn new(sandbox: &str, processes_file: &Path, runtime_dir: &Path) -> SingletonDaemonStateFiles {
        SingletonDaemonStateFiles {
            list: processes_file.with_file_name(format!(".{sandbox}.once")),
            confirmation: runtime_dir.join("switched").join(sandbox),
        }
    }

    /// Records that `lithos_switch` has run during the current boot.
    ///
    /// `names` is the comma-separated list of singleton daemons, which must not start automatically after the
    /// next reboot. `None` keeps the previous list, so that running `lithos_switch` by hand does not remove
    /// this protection.
    pub fn record_switch(&self, names: Option<&str>, processes: &ProcessesFileConfig) -> Result<(), String> {
        let entries: BTreeSet<String> = match names {
            Some(names) => {
                let known = names.split(',').filter(|name| processes.contains_key(*name));
                known.map(String::from).collect()
            }
            None => self.read_list()?,
        };
        if entries.is_empty() {
            return match fs::remove_file(&self.list) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => {
                    Err(format_io_error("remove", &self.list, &e))
                }
                _ => Ok(()),
            };
        }
        // Write the boot ID before the list of singleton daemons. If the list existed without the current
        // boot ID, the next reload of `lithos_tree` would assume a reboot and stop the listed daemons.
        write_boot_id(&self.confirmation).map_err(|e| format_io_error("write", &self.confirmation, &e))?;
        let text: String = entries.iter().map(|name| format!("{name}\n")).collect();
        replace(&self.list, text.as_bytes(), 0o644).map_err(|e| format_io_error("write", &self.list, &e))
    }

    /// Returns the names of the singleton daemons (which may run on only one node) that must not start yet,
    /// because `lithos_switch` has not run since the last reboot.
    pub fn held_entries(&self) -> Result<BTreeSet<String>, String> {
        let mut entries = self.read_list()?;
        if !entries.is_empty() && read_if_exists(&self.confirmation)? == Some(boot_id()) {
            entries.clear();
        }
        Ok(entries)
    }

    fn read_list(&self) -> Result<BTreeSet<String>, String> {
        let text = read_if_exists(&self.list)?.unwrap_or_default();
        Ok(text.lines().map(String::from).collect())
    }
}

pub(super) fn write_boot_id(path: &Path) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o755)
            .create(directory)?;
    }
    replace(path, boot_id().as_bytes(), 0o644)
}

pub(super) fn read_if_exists(path: &Path) -> Result<Option<String>, String> {
    match fs::read_to_string(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(|e| format_io_error("read", path, &e)),
    }
}

pub(super) fn format_io_error(verb: &str, path: &Path, format_io_error: &io::Error) -> String {
    format!("cannot {verb} {}: {format_io_error}", path.display())
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;
    use crate::config::parse;

    #[test]
    fn listed_entries_are_held_from_a_boot_until_the_next_switch() {
        let temp = TestTempDir::new();
        let files = SingletonDaemonStateFiles::new("shop", &temp.0.join("shop.yaml"), &temp.0.join("run"));
        let text = "{web: {image: a, config: /c}, mailer: {image: a, config: /c}}";
        let processes: ProcessesFileConfig = parse("p", text.as_bytes()).unwrap();
        let held = || Vec::from_iter(files.held_entries().unwrap());

        files.record_switch(Some("mailer,unknown"), &processes).unwrap();
        assert!(held().is_empty());
        fs::remove_dir_all(temp.0.join("run")).unwrap();
        assert_eq!(held(), ["mailer"]);

        files.record_switch(None, &processes).unwrap();
        assert!(held().is_empty());
        // If the runtime directory is on disk, the boot ID file survives a reboot.
        fs::write(&files.confirmation, "another boot").unwrap();
        assert_eq!(held(), ["mailer"]);

        files.record_switch(Some(""), &processes).unwrap();
        assert!(held().is_empty() && !files.list.exists());
    }
}

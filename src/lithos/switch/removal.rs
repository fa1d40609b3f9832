//! Handles the case that `lithos_switch` installs an empty processes file for a sandbox whose sandbox file
//! has been removed.
//!
//! One configuration change can remove both an application's definition in verwalter (its role) and its
//! lithos sandbox file. verwalter then runs `lithos_switch` a last time for that application, when the
//! sandbox file is already gone. `lithos_switch` must still make `lithos_tree` reload, because the reload
//! stops the application's containers.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use common::cli::output::print_stderr;

use crate::config::{self, LithosMasterConfig, ProcessesFileConfig, SandboxConfig, sandboxes};
use crate::instance::is_component;

/// Returns whether the sandbox `name` does not exist and the new processes file, `content`, has no entries.
pub fn is_requested(name: &str, master: &LithosMasterConfig, master_path: &Path, content: &[u8]) -> bool {
    let dir = master.sandboxes_dir(master_path);
    let file = dir.join(format!("{name}.yaml"));
    is_component(name)
        && dir.is_dir()
        && file
            .symlink_metadata()
            .is_err_and(|e| e.kind() == ErrorKind::NotFound)
        && config::parse::<ProcessesFileConfig>(name, content).is_ok_and(|processes| processes.is_empty())
}

/// Deletes the processes file of the removed sandbox `name` and returns the file's path. If the file
/// remained, the old containers would start again as soon as a sandbox of the same name is added.
pub fn clear_processes(
    name: &str,
    master: &LithosMasterConfig,
    master_path: &Path,
) -> Result<PathBuf, String> {
    print_stderr(&format!(
        "lithos_switch: warning: sandbox {name} does not exist; stopping its remaining containers\n"
    ));
    let target = master.processes_dir(master_path).join(format!("{name}.yaml"));
    let dir = master.sandboxes_dir(master_path);
    let others = sandboxes::list(&dir)
        .map_err(|e| format!("cannot list the sandboxes directory {}: {e}", dir.display()))?;
    // The processes file may still be in use. A renamed sandbox can refer to its old processes file with the
    // `config-file` setting.
    let is_in_use = others.iter().any(|other| {
        config::read::<SandboxConfig>(&other.path)
            .is_ok_and(|sandbox| master.processes_file(&other.name, &sandbox, master_path) == target)
    });
    if is_in_use {
        return Ok(target);
    }
    match std::fs::remove_file(&target) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(format!("cannot remove {}: {e}", target.display())),
        _ => Ok(target),
    }
}

//! Sends or deletes the files that lithos has set aside.

use std::os::unix::process::CommandExt;
use std::process::Command;

use common::lithos_config::master::LithosDirectories;
use common::lithos_config::set_aside;
use verwalter_model::failure::CommandResult;

use crate::host::files::remove_path;
use crate::host::programs::TAR;

pub fn serve(application: &str, id: &str, deletes: bool) -> CommandResult {
    let scratch_dir = LithosDirectories::of_this_host().scratch;
    let dir = set_aside::sandbox_dir(&scratch_dir, application);
    let all = set_aside::list(&scratch_dir, application)
        .map_err(|e| format!("cannot list {}: {e}", dir.display()))?;
    // This check also keeps `id` from naming a path outside the directory.
    if !all.iter().any(|files| files.id == id) {
        return Err(format!(
            "{application} has no set-aside files {id:?}; see `vagga ps --on {application}`"
        )
        .into());
    }
    if deletes {
        return Ok(remove_path(&dir.join(id))?);
    }
    let mut tar = Command::new(TAR.find()?);
    tar.current_dir(dir)
        .args(["--owner=0", "--group=0", "--mode=a-s", "-cf", "-", "--", id]);
    Err(format!("cannot run tar: {}", tar.exec()).into())
}

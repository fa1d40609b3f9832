//! Serves the signed vagga and verwalter that `verwalter setup` has left on this node, as a tar archive.

use std::os::unix::process::CommandExt;
use std::path::Path;

use sys::host_program;
use sys::time::UnixTime;
use verwalter_model::failure::{CommandFailure, CommandResult};

use crate::host::daemon_dirs::VerwalterDaemonDirs;

/// The SSH command. People type it, so it is a plain word.
pub const REQUEST: &str = "tools";
/// `probe.sh` and `configure-host` repeat this path.
pub const TOOLS_DIR: &str = "/usr/local/lib/verwalter-tools";

pub fn serve(fingerprint: &str) -> CommandResult {
    VerwalterDaemonDirs::of_this_node()?
        .read_rules()?
        .valid_signer(fingerprint, UnixTime::now())?;
    if !Path::new(TOOLS_DIR).exists() {
        return Err(
            "this node has no tools; an owner must run `verwalter setup`, with vagga installed".into(),
        );
    }
    let error = host_program::command("tar")
        .args(["-c", "-C", TOOLS_DIR, "."])
        .exec();
    Err(CommandFailure::new(format!("cannot run tar: {error}")))
}

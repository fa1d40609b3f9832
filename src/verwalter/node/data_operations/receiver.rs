//! The target of a move. Another node logs in as the user `app` with its node key, and can only fill a new
//! directory beside an application's data.

use std::os::unix::process::CommandExt;

use sys::host_program;
use verwalter_model::distribution::accept::DiskSpaceReserve;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::failure::{CommandFailure, CommandResult};

use super::staging::{StagingDirectory, flush, ignore_symlinks};
use crate::backups::worker::lock_versions;
use crate::host::data_directory::DataDirectory;

/// The forced command of a node key has this word in place of a fingerprint.
pub const NODE_LOGIN: &str = "node";

/// Serves `APPLICATION TOKEN REQUEST`.
pub fn serve(command: &str, reserve: DiskSpaceReserve) -> CommandResult {
    let refusal =
        || format!("a node key cannot run {command:?}; use the same verwalter version on all nodes");
    let words = Vec::from_iter(command.split_whitespace());
    let (application, token, request) = match &words[..] {
        [application, token, request @ ..] if is_application_name(application) => {
            (application, token, request)
        }
        _ => return Err(refusal().into()),
    };
    let directory = DataDirectory::of(application)?;
    let staging = StagingDirectory::new(&directory, token)?;
    match request {
        ["create", bytes] => {
            let _versions = lock_versions(application)?;
            staging.create(bytes.parse().map_err(|_| refusal())?, reserve)?;
        }
        ["rsync", "--server", options @ .., ".", "."] if options.iter().all(|option| is_allowed(option)) => {
            ignore_symlinks(&staging.partial)?;
            let error = host_program::command("rsync")
                .args(&request[1..])
                .current_dir(&staging.partial)
                .exec();
            return Err(CommandFailure::new(format!("cannot run rsync: {error}"))
                .with_next_step("run `verwalter setup`"));
        }
        ["flush"] => flush(&staging.partial)?,
        ["seal"] => staging.seal()?,
        ["discard"] => staging.discard(),
        _ => return Err(refusal().into()),
    }
    Ok(())
}

/// Accepts the options that `transfer` uses. The letters after `e.` are the client's protocol features.
fn is_allowed(option: &str) -> bool {
    let short = option
        .strip_prefix('-')
        .and_then(|letters| letters.split_once("e."));
    ["--delete", "--force", "--inplace", "--numeric-ids"].contains(&option)
        || short.is_some_and(|(letters, features)| {
            letters.chars().all(|letter| "ADHIRSXdgloprt".contains(letter))
                && features.chars().all(|c| c.is_ascii_alphabetic())
        })
}

#[cfg(test)]
mod tests {
    #[test]
    fn rsync_can_neither_send_files_nor_use_other_paths() {
        assert!(super::is_allowed("-lHogDtpAXrSe.iLsfxCIvu"));
        for option in [
            "--sender",
            "--log-file=/etc/file.x",
            "--link-dest",
            "/etc",
            "-se.L",
            "-Ke.L",
            "-Te.L",
        ] {
            assert!(!super::is_allowed(option), "{option}");
        }
    }
}

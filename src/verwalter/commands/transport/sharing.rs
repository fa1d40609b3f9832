//! `verwalter app connect`, which holds the SSH connection for the verwalter processes of one vagga command.
//!
//! Besides saving logins, this keeps `ssh` out of the user namespace in which vagga uploads images. There, ssh would
//! run as root and not find the user's configuration.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use common::cli::output::{print, stdout_error};
use sys::poll;
use verwalter_model::failure::CommandResult;

use super::destination::SshDestination;
use super::entry::{ConnectError, EntryConnection, EntrySelector};
use super::openssh::SshCredentials;

const SCHEME: &str = "shared://";

/// Returns the path of the socket if `destinations` is the output of [`serve`].
pub(super) fn socket_path(destinations: &[String]) -> Option<&str> {
    match destinations {
        [only] => only.strip_prefix(SCHEME),
        _ => None,
    }
}

/// Prints a value for `--to`, and serves its users until standard input has data or is closed.
pub fn serve(destinations: &[String], credentials: SshCredentials, compresses: bool) -> CommandResult {
    let mut selector = EntrySelector::new(SshDestination::parse_all(destinations)?, credentials)?;
    selector.compresses = compresses;
    let path = selector.directory.path().join("shared");
    let failure = |e: io::Error| format!("cannot listen on {}: {e}", path.display());
    let listener = UnixListener::bind(&path).map_err(failure)?;
    print(&format!("{SCHEME}{}\n", path.display())).map_err(stdout_error)?;
    while poll::wait(&[listener.as_fd(), io::stdin().as_fd()], None).map_err(failure)? == [true, false] {
        let (mut client, _) = listener.accept().map_err(failure)?;
        // The client may have been interrupted during the login.
        let _ = client.write_all(&serde_json::to_vec(&selector.connection()).unwrap_or_default());
    }
    Ok(())
}

pub(super) fn request_connection(socket: &Path) -> Result<EntryConnection, ConnectError> {
    let response = UnixStream::connect(socket).and_then(io::read_to_string);
    let response = serde_json::from_str(&response.unwrap_or_default());
    response.map_err(|_| "the shared SSH connection has ended; run the command again".to_string())?
}

//! Revokes deploy keys although the configuration that lacks them cannot be deployed, because one of its files is
//! invalid or a node's disk is full.

use std::time::Duration;

use common::cli::output::{print_line, print_stderr};
use sys::time::MonotonicTime;
use verwalter_model::distribution::revocation::{RevocationRequest, RevocationResponse};
use verwalter_model::failure::{CommandFailure, CommandResult};

use super::apply::{ConfigurationChange, OwnedCluster, PendingClusterFile};
use crate::deploy::EXIT_UNFINISHED;
use crate::deploy::upload::ReleaseUploader;

const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Exit codes from here on mean that the user has interrupted the command.
const FIRST_SIGNAL_EXIT_CODE: i32 = 128;

/// Handles the `failure` of planning or deploying `change`. If the change only removes keys, the nodes revoke them directly.
pub fn finish(
    cluster: &OwnedCluster,
    change: &ConfigurationChange,
    failure: CommandFailure,
) -> CommandResult {
    let names = change
        .files
        .iter()
        .map(|file| file.key_name().filter(|_| file.text.is_none()));
    let request = RevocationRequest {
        names: names.collect::<Option<_>>().unwrap_or_default(),
    };
    if request.names.is_empty() || failure.exit_code() >= FIRST_SIGNAL_EXIT_CODE {
        return Err(failure);
    }
    let Some(response) = revoke(cluster, &request)? else {
        return Err(failure);
    };
    change.files.iter().try_for_each(PendingClusterFile::write)?;
    if !failure.is_reported() {
        print_stderr(&format!("warning: {failure}\n"));
    }
    let names = Vec::from_iter(request.names).join(", ");
    let unconfirmed = Vec::from_iter(&response.accepting_nodes | &response.unreachable_nodes);
    if !unconfirmed.is_empty() {
        let problem = format!(
            "{} may still accept the revoked key {names}",
            unconfirmed.join(", ")
        );
        let next_step = "run `verwalter apply` when all nodes are up";
        return Err(CommandFailure::outcome(EXIT_UNFINISHED, problem).with_next_step(next_step));
    }
    print_stderr(
        "warning: the configuration is not active on all nodes; fix the error and run `verwalter apply`\n",
    );
    print_line(&format!("revoked {names} on all nodes"));
    Ok(())
}

/// Returns `None` if no node accepts the request.
fn revoke(cluster: &OwnedCluster, request: &RevocationRequest) -> Result<Option<RevocationResponse>, String> {
    let (connection, key) = (cluster.connection()?, cluster.inventory.load_owner_key()?);
    for address in connection.addresses() {
        let mut node = ReleaseUploader::new(connection, address, &key, None)?;
        let deadline = MonotonicTime::now() + CONFIRMATION_TIMEOUT;
        while let Ok(response) = node.post::<RevocationResponse>("/v1/revoke", request) {
            if response.accepting_nodes.is_empty() || MonotonicTime::now() >= deadline {
                return Ok(Some(response));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(None)
}

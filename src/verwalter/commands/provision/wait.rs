//! Waits for the nodes to reach a state.

use std::time::Duration;

use sys::deadline;

use super::server::SetupServer;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Polls `is_done`. Returns false after a minute.
pub fn poll(is_done: impl FnMut() -> Result<bool, String>) -> Result<bool, String> {
    deadline::try_wait_until(TIMEOUT, POLL_INTERVAL, is_done)
}

/// Polls `is_done`, and fails with `problem` after a minute.
pub fn wait_until(problem: &str, is_done: impl FnMut() -> Result<bool, String>) -> Result<(), String> {
    poll(is_done)?.then_some(()).ok_or_else(|| problem.into())
}

/// Waits until verwalter on `server` has reached cantal, which may just have restarted.
pub fn wait_for_cantal(server: &SetupServer) -> Result<(), String> {
    let problem = format!(
        "verwalter on {} cannot reach cantal; see `journalctl -u cantal` there",
        server.name
    );
    wait_until(&problem, || {
        Ok(server
            .status()?
            .is_some_and(|status| status.peers_timestamp.is_some()))
    })
}

/// Removes the node `name` from the peers of `server`. cantal refuses that until the node has been unreachable for 20
/// seconds, and if another node has already announced the removal.
pub fn wait_for_removal(server: &SetupServer, name: &str) -> Result<(), String> {
    let problem = format!(
        "{} still lists {name}; run `cantal remove-host {name}` there",
        server.name
    );
    wait_until(&problem, || {
        let _ = server.remove_peer(name);
        Ok(!server.mesh_state()?.peer_names.iter().any(|peer| peer == name))
    })
}

/// Waits until all `servers` report the same leader, and returns its name.
pub fn wait_for_leader(servers: &[SetupServer]) -> Result<String, String> {
    let mut leaders = Vec::new();
    let is_common = poll(|| {
        leaders.clear();
        for server in servers {
            let status = server.status().map_err(|e| format!("{}: {e}", server.name))?;
            leaders.push(status.and_then(|status| status.leader?.hostname));
        }
        Ok(leaders
            .iter()
            .all(|leader| leader.is_some() && *leader == leaders[0]))
    })?;
    if let (true, Some(Some(leader))) = (is_common, leaders.first()) {
        return Ok(leader.clone());
    }
    let views = servers
        .iter()
        .zip(&leaders)
        .map(|(server, leader)| format!("{} reports {}", server.name, leader.as_deref().unwrap_or("none")));
    Err(format!(
        "the nodes have no common leader ({}); check that most nodes are up, and run `verwalter status` on each",
        Vec::from_iter(views).join(", ")
    ))
}

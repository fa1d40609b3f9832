//! Reloads the cantal agent of a server, and verifies the outcome.

use std::path::Path;

use cluster::monitoring::{AgentMonitoringStatus, CONFIG_DIR, MonitoringReport};

use crate::provision::server::SetupServer;
use crate::provision::wait::poll;

/// Polls the agent until `select` returns a value.
fn wait_for<T>(
    server: &SetupServer,
    problem: &str,
    select: impl Fn(AgentMonitoringStatus) -> Option<T>,
) -> Result<T, String> {
    let mut selected = None;
    poll(|| {
        // The exit code is the severity of the firing alerts.
        let output = server
            .ssh
            .run(&format!("{}/cantal alerts --json || :", server.bin()))?;
        let report = serde_json::from_str::<MonitoringReport>(output.lines().last().unwrap_or_default());
        selected = report.ok().and_then(|report| select(report.monitoring));
        Ok(selected.is_some())
    })?;
    selected.ok_or_else(|| format!("cantal {problem}; see `journalctl -u cantal` there"))
}

pub fn status(server: &SetupServer) -> Result<AgentMonitoringStatus, String> {
    wait_for(server, "does not respond", Some)
}

/// Succeeds once the agent has loaded all of its files.
pub fn reload(server: &SetupServer) -> Result<(), String> {
    let before = status(server)?.config;
    if Path::new(&before.directory) != Path::new(CONFIG_DIR) {
        return Err(format!(
            "cantal does not read {CONFIG_DIR}; move its files there, and remove --config-dir from /etc/default/cantal"
        ));
    }
    server.ssh.run("systemctl reload cantal")?;
    let invalid_files = wait_for(server, "has not reloaded its files", |status| {
        (status.config.load_count != before.load_count).then_some(status.config.invalid_files)
    })?;
    if invalid_files.is_empty() {
        return Ok(());
    }
    Err(format!(
        "cantal cannot load {} in {CONFIG_DIR}; see `journalctl -u cantal` there, correct the file, and run \
         `verwalter setup --monitoring-from {}`",
        invalid_files.join(" and "),
        server.name
    ))
}

/// Waits for the result of the heartbeat that follows a reload.
pub fn check_heartbeat(server: &SetupServer) -> Result<(), String> {
    match wait_for(server, "has sent no heartbeat", |status| status.last_heartbeat)?.error {
        Some(reason) => Err(format!(
            "the heartbeat is installed, but its first request failed: {reason}"
        )),
        None => Ok(()),
    }
}

pub fn send_test_alert(server: &SetupServer) -> Result<(), String> {
    let result = server.ssh.run(&format!("{}/cantal test-alert", server.bin()));
    result
        .map(drop)
        .map_err(|reason| format!("the alert webhook is installed, but its test failed: {reason}"))
}

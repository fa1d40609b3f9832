//! `verwalter app stop` and `verwalter app start`.

use std::time::Duration;

use sys::time::MonotonicTime;
use verwalter_model::failure::{CommandFailure, CommandResult, print_text};

use super::tables::{incoming_version, instances, service_health};
use super::target::{ApplicationClusterView, ApplicationTarget};
use crate::deploy::redeploy::RedeployAction;
use crate::deploy::{DeployOptions, EXIT_UNFINISHED, redeploy};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time after which the command prints the reason for its wait.
const NOTICE_DELAY: Duration = Duration::from_secs(5);

/// Stops or starts the services `names`, by default all, and waits until the nodes report that state.
pub fn set_stopped(
    target: &ApplicationTarget,
    mut options: DeployOptions,
    names: &[String],
    is_stopped: bool,
) -> CommandResult {
    let (application, started_at) = (&target.application, MonotonicTime::now());
    let deadline = started_at + options.wait;
    let view = target.query()?;
    let services = view.select_services(application, names)?;
    let action = if is_stopped {
        // The rollout's health is irrelevant, because the clients of a stopped service may fail.
        options.wait = Duration::ZERO;
        RedeployAction::Stop(services.clone())
    } else {
        RedeployAction::Start(services.clone())
    };
    redeploy::run(&options, action)?;
    let state = if is_stopped { "stopped" } else { "running" };
    let mut printed = String::new();
    loop {
        let verified = target.query().and_then(|view| {
            let describe = |name: &String| {
                verify(&view, name, is_stopped)?;
                Ok(match !is_stopped && has_finished(&view, name) {
                    true => format!("{name} has exited with code 0; to run it again, use `vagga restart --on {application} {name}`\n"),
                    false => format!("{name} is {state}\n"),
                })
            };
            services.iter().map(describe).collect::<Result<String, String>>()
        });
        let reason = match verified {
            Ok(text) => return print_text(&text),
            Err(reason) => reason,
        };
        if MonotonicTime::now() >= deadline {
            return Err(CommandFailure::outcome(
                EXIT_UNFINISHED,
                format!("cannot confirm that the services are {state}: {reason}"),
            )
            .with_next_step(format!("see `vagga ps --on {application}`")));
        }
        if reason != printed && MonotonicTime::now() >= started_at + NOTICE_DELAY {
            print_text(&format!("waiting: {reason}\n"))?;
            printed = reason;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// A one-shot service runs once for each version, so that the stop during a restore does not repeat it.
fn has_finished(view: &ApplicationClusterView, name: &str) -> bool {
    let process = view.overview.processes.get(name);
    process.is_some_and(|process| service_health(name, process, view).finished > 0)
}

/// Fails with the reason unless the reports prove that the service `name` is in the wanted state.
fn verify(view: &ApplicationClusterView, name: &str, is_stopped: bool) -> Result<(), String> {
    let overview = &view.overview;
    let process = overview
        .processes
        .get(name)
        .filter(|process| process.is_stopped == is_stopped && incoming_version(overview).is_none());
    let process = process.ok_or_else(|| {
        overview
            .no_leader_reason
            .clone()
            .unwrap_or("the rollout has not finished".into())
    })?;
    if !is_stopped {
        let ready = instances(name, view)
            .filter(|(_, instance)| instance.is_ready())
            .count();
        if ready < process.instances as usize {
            return Err(format!(
                "{ready} of {} instances of {name} are ready",
                process.instances
            ));
        }
        return Ok(());
    }
    if let Some((node, _)) = instances(name, view).next() {
        return Err(format!("{name} has not exited on {node}"));
    }
    let mut nodes = overview.nodes.keys().filter(|node| {
        !process.has_volume || process.is_replicated || overview.data_node.as_ref() == Some(node)
    });
    match nodes.find(|node| {
        view.reports
            .get(*node)
            .is_none_or(|report| report.has_unknown_instances)
    }) {
        Some(node) => Err(format!(
            "{name} may still run on {node}, which does not report its instances"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_service_is_stopped_only_if_every_node_that_can_run_it_reports_no_instance() {
        let with_volume = json!({"is_stopped": true, "has_volume": true});
        let report = json!({
            "node": "alpha", "data_node": "alpha", "nodes": {"alpha": {}, "beta": {}},
            "processes": {"db": with_volume, "files": with_volume, "web": {"is_stopped": true}, "worker": {"instances": 1}},
            "instances": {"files": [{"state": "stopping"}]},
        });
        let mut view = ApplicationClusterView::default();
        view.add(serde_json::from_value(report).unwrap(), "alpha".into());
        assert_eq!(verify(&view, "db", true), Ok(()));
        for (name, is_stopped, expected) in [
            ("files", true, "not exited on alpha"),
            ("web", true, "may still run on beta"),
            ("worker", true, "not finished"),
            ("worker", false, "0 of 1"),
        ] {
            assert!(
                verify(&view, name, is_stopped).unwrap_err().contains(expected),
                "{expected}"
            );
        }
    }
}

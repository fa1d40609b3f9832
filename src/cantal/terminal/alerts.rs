//! The commands `cantal alerts`, `silence` and `unsilence`.

use std::collections::BTreeMap;

use cluster::cantal::silences::CreateSilenceRequest;
use common::cli::output::print_stderr;
use common::cli::units;
use sys::calendar::UtcDateTime;
use sys::time::UnixTime;

use super::chart::sanitize_text;
use super::client::{CantalAgentClient, decode};
use super::flags::SilenceOptions;
use super::{NAGIOS_EXIT_UNKNOWN, format_labels, format_value, json_line, print_output};
use crate::alert_requests::{AlertsResponse, CancelSilenceRequest, ReportedAlert};
use crate::alerts::config::AlertSeverity;
use crate::alerts::silences::AlertSilence;
use crate::fan_out::SilenceResponse;
use crate::fan_out::{ClusterResponse, NodeOutcome};

/// Prints a summary line with the highest severity of the alerts that are not silenced, followed by the
/// details. Returns the exit code that a Nagios plugin would use for that severity.
pub fn list(agent: &CantalAgentClient, whole_cluster: bool, as_json: bool) -> Result<i32, String> {
    let response = agent.get(if whole_cluster {
        "/v2/cluster/alerts"
    } else {
        "/v2/alerts"
    })?;
    let mut reports: Vec<(String, AlertsResponse)> = Vec::new();
    let mut unknown = Vec::new();
    let scope = if whole_cluster {
        let nodes = decode::<ClusterResponse>(&response)?.machines;
        for node in nodes.values() {
            let prefix = format!("{}: ", sanitize_text(&node.name));
            let report = match &node.outcome {
                NodeOutcome::Values(report) => decode(report),
                NodeOutcome::Error(reason) => Err(reason.clone()),
            };
            match report {
                Ok(report) => reports.push((prefix, report)),
                Err(reason) => unknown.push(format!("{prefix}unknown: {}", sanitize_text(&reason))),
            }
        }
        format!("{} nodes", nodes.len())
    } else {
        let report: AlertsResponse = decode(&response)?;
        let scope = format!("{} rules", report.rules);
        reports.push((String::new(), report));
        scope
    };
    reports.sort_by(|a, b| a.0.cmp(&b.0));
    let (mut lines, mut silences, mut severities) = (Vec::new(), BTreeMap::new(), Vec::new());
    for (prefix, report) in &reports {
        for entry in &report.alerts {
            // Every node raises the alert about an unreachable node.
            let is_shared = entry.alert.is_about_unreachable_node();
            let line = format!("{}{}", if is_shared { "" } else { prefix }, describe_alert(entry));
            if is_shared && lines.contains(&line) {
                continue;
            }
            lines.push(line);
            if entry.silenced_until.is_none() {
                severities.push(entry.alert.severity);
            }
        }
        lines.extend(describe_problems(report).map(|line| format!("{prefix}{line}")));
        for silence in &report.silences {
            silences.insert(&silence.id, describe_silence(silence, Some(report.time)));
        }
    }
    let (exit, status) = match (severities.is_empty(), unknown.is_empty()) {
        _ if severities.contains(&AlertSeverity::Critical) => (2, "CRITICAL"),
        (false, _) => (1, "WARNING"),
        (true, false) => (NAGIOS_EXIT_UNKNOWN, "UNKNOWN"),
        (true, true) => (0, "OK"),
    };
    lines.insert(
        0,
        format!("CANTAL {status} - {} alerts, {scope}", severities.len()),
    );
    lines.extend(unknown.into_iter().chain(silences.into_values()));
    print_output(&if as_json {
        json_line(&response)
    } else {
        lines.join("\n") + "\n"
    })
    .map(|_| exit)
}

fn describe_alert(entry: &ReportedAlert) -> String {
    let alert = &entry.alert;
    let state = entry
        .silenced_until
        .map_or(alert.severity.as_str(), |_| "silenced");
    let rule = sanitize_text(&alert.rule);
    if alert.is_built_in || alert.is_missing {
        return format!("{state}: {rule}: {}", sanitize_text(&alert.text));
    }
    let value = format_value(&alert.key, Some(alert.value));
    format!("{state}: {rule}: {value}, {}", format_labels(alert.key.pairs()))
}

/// Describes the rules that cannot fire and the receivers that fail on one node.
fn describe_problems(report: &AlertsResponse) -> impl Iterator<Item = String> {
    let unmatched = report
        .unmatched
        .iter()
        .map(|entry| format!("unmatched: {}: {}", entry.rule, entry.text));
    let failing = report.receivers.iter().filter_map(|receiver| {
        let error = receiver.error.as_ref()?;
        Some(format!(
            "delivery failed: {}: {error} ({} pending)",
            receiver.name, receiver.pending
        ))
    });
    unmatched.chain(failing).map(|line| sanitize_text(&line))
}

/// `now` is the agent's time, or `None` to omit the remaining time.
fn describe_silence(silence: &AlertSilence, now: Option<UnixTime>) -> String {
    let labels = format_labels(silence.matchers.iter().map(|(name, value)| (&**name, &**value)));
    let labels = if labels.is_empty() { "all alerts" } else { &labels };
    let until = UtcDateTime::from_seconds(silence.until.as_secs() as i64);
    let mut text = format!("silence {}: {labels} until {until}", sanitize_text(&silence.id));
    if let Some(now) = now {
        text += &format!(
            " ({} left)",
            units::seconds(silence.until.duration_since(now).as_secs())
        );
    }
    match sanitize_text(&silence.comment).as_str() {
        "" => text,
        comment => format!("{text}: {comment}"),
    }
}

pub fn silence(options: SilenceOptions) -> Result<i32, String> {
    let agent = options.agent.client()?;
    let mut matchers = BTreeMap::new();
    for label in &options.labels {
        let invalid = || format!("{label}: expected NAME=VALUE, such as rule=disk-full or node=beta");
        let (name, value) = label
            .split_once('=')
            .filter(|(name, _)| !name.is_empty())
            .ok_or_else(invalid)?;
        if matchers.insert(name.into(), value.into()).is_some() {
            return Err(format!(
                "{name} is given twice; create one silence for each value"
            ));
        }
    }
    let request = CreateSilenceRequest {
        duration: options.duration,
        matchers,
        comment: options.comment,
    };
    let response: SilenceResponse = decode(&agent.post("/v2/silences", &request)?)?;
    for silence in &response.silences {
        print_output(&format!("{}\n", describe_silence(silence, None)))?;
    }
    if let Some(warning) = &response.warning {
        print_stderr(&format!("Warning: {warning}\n"));
    }
    check_confirmations(&response)
}

pub fn unsilence(agent: &CantalAgentClient, id: String) -> Result<i32, String> {
    check_confirmations(&decode(
        &agent.post("/v2/silences/cancel", &CancelSilenceRequest { id })?,
    )?)
}

/// Fails if a live node has not confirmed a change of a silence.
fn check_confirmations(response: &SilenceResponse) -> Result<i32, String> {
    let mut nodes = String::new();
    for node in &response.unconfirmed {
        if let NodeOutcome::Error(reason) = &node.outcome {
            nodes += &format!("\n  {}: {}", sanitize_text(&node.name), sanitize_text(reason));
        }
    }
    match nodes.as_str() {
        "" => Ok(0),
        nodes => Err(format!(
            "these nodes have not confirmed the change; the other nodes keep sending it:{nodes}"
        )),
    }
}

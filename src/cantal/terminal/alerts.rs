//! The commands `cantal alerts`, `silence` and `unsilence`.

use std::collections::BTreeMap;

use common::cli::output::print_stderr;
use common::cli::units;
use serde_json::{Value as Json, json};
use sys::calendar::UtcDateTime;

use super::chart::sanitize_text;
use super::client::CantalAgentClient;
use super::{NAGIOS_EXIT_UNKNOWN, format_labels, json_array, json_line, print_output, value_formatter};

pub(super) fn field(object: &Json, name: &str) -> String {
    sanitize_text(object[name].as_str().unwrap_or_default())
}

fn format_time(millis: &Json) -> UtcDateTime {
    UtcDateTime::from_seconds(millis.as_i64().unwrap_or_default() / 1000)
}

/// Prints a summary line with the highest severity of the alerts that are not silenced, followed by the
/// details. Returns the exit code that a Nagios plugin would use for that severity.
pub fn list(agent: &CantalAgentClient, whole_cluster: bool, as_json: bool) -> Result<i32, String> {
    let response = agent.get(if whole_cluster {
        "/v2/cluster/alerts"
    } else {
        "/v2/alerts"
    })?;
    let (mut reports, mut unknown) = (Vec::new(), Vec::new());
    if !whole_cluster {
        reports.push((String::new(), &response));
    }
    for node in response["machines"]
        .as_object()
        .into_iter()
        .flat_map(|nodes| nodes.values())
    {
        let prefix = format!("{}: ", field(node, "name"));
        match node.get("values") {
            Some(report) => reports.push((prefix, report)),
            None => unknown.push(format!("{prefix}unknown: {}", field(node, "error"))),
        }
    }
    reports.sort_by(|a, b| a.0.cmp(&b.0));
    let (mut lines, mut silences, mut severities) = (Vec::new(), BTreeMap::new(), Vec::new());
    for (prefix, report) in &reports {
        for alert in json_array(report, "alerts") {
            // Every node raises the alert about an unreachable node.
            let is_shared = alert["is_built_in"] == true && alert["rule"] == "machine-silent";
            let line = format!("{}{}", if is_shared { "" } else { prefix }, describe_alert(alert));
            if is_shared && lines.contains(&line) {
                continue;
            }
            lines.push(line);
            severities.extend(alert["silenced_until"].is_null().then_some(&alert["severity"]));
        }
        lines.extend(describe_problems(report).map(|line| format!("{prefix}{line}")));
        for silence in json_array(report, "silences") {
            silences.insert(field(silence, "id"), describe_silence(silence, &report["time"]));
        }
    }
    let (exit, status) = match (severities.is_empty(), unknown.is_empty()) {
        _ if severities.iter().any(|severity| **severity == "critical") => (2, "CRITICAL"),
        (false, _) => (1, "WARNING"),
        (true, false) => (NAGIOS_EXIT_UNKNOWN, "UNKNOWN"),
        (true, true) => (0, "OK"),
    };
    let scope = match response.get("rules") {
        Some(count) => format!("{count} rules"),
        None => format!("{} nodes", reports.len() + unknown.len()),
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

fn describe_alert(alert: &Json) -> String {
    let state = if alert["silenced_until"].is_null() {
        field(alert, "severity")
    } else {
        "silenced".into()
    };
    let rule = field(alert, "rule");
    if alert["is_built_in"] == true || alert["is_missing"] == true {
        return format!("{state}: {rule}: {}", field(alert, "text"));
    }
    let value = alert["value"]
        .as_f64()
        .map_or("-".into(), value_formatter(&alert["key"]));
    format!("{state}: {rule}: {value}, {}", format_labels(&alert["key"]))
}

/// Describes the rules that cannot fire and the receivers that fail on one node.
fn describe_problems(report: &Json) -> impl Iterator<Item = String> + '_ {
    let describe_rule =
        |entry: &Json| format!("unmatched: {}: {}", field(entry, "rule"), field(entry, "text"));
    let describe_receiver = |receiver: &Json| {
        let (name, error) = (field(receiver, "name"), field(receiver, "error"));
        format!(
            "delivery failed: {name}: {error} ({} pending)",
            receiver["pending"]
        )
    };
    let failing = json_array(report, "receivers")
        .iter()
        .filter(|receiver| receiver["error"].is_string());
    json_array(report, "unmatched")
        .iter()
        .map(describe_rule)
        .chain(failing.map(describe_receiver))
}

/// `now` is the agent's time, or null to omit the remaining time.
fn describe_silence(silence: &Json, now: &Json) -> String {
    let labels = format_labels(&silence["matchers"]);
    let labels = if labels.is_empty() { "all alerts" } else { &labels };
    let mut text = format!(
        "silence {}: {labels} until {}",
        field(silence, "id"),
        format_time(&silence["until"])
    );
    if let (Some(until), Some(now)) = (silence["until"].as_u64(), now.as_u64()) {
        text += &format!(" ({} left)", units::seconds(until.saturating_sub(now) / 1000));
    }
    match field(silence, "comment").as_str() {
        "" => text,
        comment => format!("{text}: {comment}"),
    }
}

pub fn silence(
    agent: &CantalAgentClient,
    duration: &str,
    labels: &[String],
    comment: &str,
) -> Result<i32, String> {
    let mut matchers = BTreeMap::new();
    for label in labels {
        let invalid = || format!("{label}: expected NAME=VALUE, such as rule=disk-full or node=beta");
        let (name, value) = label
            .split_once('=')
            .filter(|(name, _)| !name.is_empty())
            .ok_or_else(invalid)?;
        if matchers.insert(name, value).is_some() {
            return Err(format!(
                "{name} is given twice; create one silence for each value"
            ));
        }
    }
    let body = json!({ "duration": duration, "matchers": matchers, "comment": comment });
    let response = agent.post("/v2/silences", &body)?;
    print_output(&format!(
        "{}\n",
        describe_silence(&response["silences"][0], &Json::Null)
    ))?;
    if let Some(warning) = response["warning"].as_str() {
        print_stderr(&format!("Warning: {warning}\n"));
    }
    check_confirmations(&response)
}

pub fn unsilence(agent: &CantalAgentClient, id: &str) -> Result<i32, String> {
    check_confirmations(&agent.post("/v2/silences/cancel", &json!({ "id": id }))?)
}

/// Fails if a live node has not confirmed a change of a silence.
fn check_confirmations(response: &Json) -> Result<i32, String> {
    let describe = |node: &Json| format!("\n  {}: {}", field(node, "name"), field(node, "error"));
    match String::from_iter(json_array(response, "unconfirmed").iter().map(describe)).as_str() {
        "" => Ok(0),
        nodes => Err(format!(
            "these nodes have not confirmed the change; the other nodes keep sending it:{nodes}"
        )),
    }
}

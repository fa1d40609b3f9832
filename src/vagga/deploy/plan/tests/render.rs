//! Writes the result of a planning as the text of a `.plan` file.

use std::fmt::Write;

use common::escape::shell_quote_if_needed;
use serde_json::json;
use vagga_project::config::CommandScriptOrArgv;

use crate::lithos::release_mounts::ReleaseMount;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::record::Origin;
use crate::plan::{Planning, ReleasePlan, Stop};

/// The fields of a process's manifest entry that a plan shows besides its record.
const RELEASE_FIELDS: [&str; 18] = [
    "drains",
    "starts_first",
    "stops_first",
    "after",
    "environ",
    "is_internal",
    "is_setup",
    "prepares",
    "is_web",
    "memory",
    "networks",
    "on_unhealthy",
    "once",
    "schedule",
    "secret_variables",
    "secrets",
    "time_zone",
    "timeout_secs",
];

/// Writes the notes of `planning`, and its questions and refusal if it stops.
pub fn planning<T>(planning: Planning<T>, text: &mut String) -> Option<T> {
    for note in planning.notes {
        writeln!(text, "note: {note}").unwrap();
    }
    let stop = match planning.result {
        Ok(result) => return Some(result),
        Err(stop) => stop,
    };
    for question in planning.questions {
        writeln!(text, "question: {}", question.text).unwrap();
    }
    match stop {
        Stop::NeedsAnswers => writeln!(text, "waits for answers").unwrap(),
        Stop::Refused(refusal) => writeln!(text, "refused: {}", refusal.error.report()).unwrap(),
    }
    None
}

pub fn plan(plan: &ReleasePlan, text: &mut String) {
    for process in plan.processes.iter().filter(|process| !process.is_on_demand()) {
        writeln!(
            text,
            "\n{:?} {} × {}",
            process.release.kind, process.name, process.release.instances
        )
        .unwrap();
        for line in describe(process) {
            writeln!(text, "  {line}").unwrap();
        }
    }
    if !plan.mount_kinds.is_empty() {
        writeln!(text, "\nmount kinds: {}", json!(plan.mount_kinds)).unwrap();
    }
}

fn describe(process: &PlannedReleaseProcess) -> Vec<String> {
    let record = &process.record;
    let mut lines = Vec::new();
    let mut add = |decision: String, origin| match origin {
        Origin::Declared(key) => lines.push(format!("{decision} (declared by {key})")),
        Origin::Inferred(evidence) => lines.push(format!("{decision} (inferred: {evidence})")),
    };
    for port in &record.ports {
        add(format!("port: {}", port.value), port.origin);
    }
    for (public, port) in &record.proxy_ports {
        add(
            format!("own proxy: {public} to {port}"),
            Origin::Declared("`ports`"),
        );
    }
    if let Some(readiness) = &record.readiness {
        let check = &readiness.value;
        let addresses = [("tcp", &check.tcp), ("http", &check.http)].into_iter();
        let mut parts = Vec::from_iter(
            addresses.filter_map(|(kind, address)| Some(format!("{kind} {}", address.as_ref()?))),
        );
        parts.extend(
            check
                .command
                .iter()
                .map(|command| format!("`{}`", command_line(command))),
        );
        add(format!("readiness: {}", parts.join(" and ")), readiness.origin);
    }
    if let Some(order) = &record.update_order {
        add(format!("update order: {:?}", order.value), order.origin);
    }
    if let Some(decision) = &record.data_store {
        add(format!("data store: {}", decision.value), decision.origin);
    }
    for (point, volume) in &record.volumes {
        let access = if volume.value.is_read_only {
            ", read-only"
        } else {
            ""
        };
        add(
            format!("volume: {} at {}{access}", volume.value.name, point.display()),
            volume.origin,
        );
    }
    for (point, mount) in &process.mounts {
        match mount {
            ReleaseMount::ProjectFiles { copy, .. } => lines.push(format!(
                "code: ./{} at {}",
                copy.source.display(),
                point.display()
            )),
            ReleaseMount::EnvFile { path, .. } => {
                lines.push(format!("environment file: {path} at {}", point.display()))
            }
            ReleaseMount::Volume(volume) if let Some(checkout) = &volume.checkout => lines.push(format!(
                "checkout: {} at {}, owner {}, pinned: {}, mount points {:?}, writers {:?}",
                checkout.volume,
                point.display(),
                volume.owner.uid,
                checkout.is_pinned,
                checkout.mount_points,
                checkout.writers
            )),
            ReleaseMount::ImageFiles => lines.push(format!("image files: {}", point.display())),
            _ => {}
        }
    }
    let run = command_line(&process.info.run);
    if !run.is_empty() {
        lines.push(format!("run: {run}"));
    }
    if !process.info.environ.is_empty() {
        lines.push(format!("variables: {}", json!(process.info.environ)));
    }
    if !process.info.production.extra_hosts.is_empty() {
        lines.push(format!("hosts: {}", json!(process.info.production.extra_hosts)));
    }
    if let Some(traits) = &process.release.traits {
        lines.extend(traits.stays_exited.then(|| "stays exited".into()));
        if let Some(protection) = &traits.file_protection {
            let exceptions = Vec::from_iter(protection.exceptions.iter().filter(|path| path.is_absolute()));
            let paths = Vec::from_iter(protection.paths.iter().chain(&protection.former_paths));
            lines.push(format!("sets aside: {paths:?} except {exceptions:?}"));
        }
        if !traits.restarts_with.is_empty() {
            lines.push(format!("restarts with: {}", json!(traits.restarts_with)));
        }
        if !traits.password_digests.is_empty() {
            lines.push(format!("passwords: {}", json!(traits.password_digests)));
        }
        if !traits.seed_digests.is_empty() {
            lines.push(format!("seeds: {}", json!(traits.seed_digests)));
        }
        if traits.start_timeout_secs != Some(600) {
            lines.push(format!("start timeout: {:?}", traits.start_timeout_secs));
        }
    }
    let release = json!(process.release);
    for field in RELEASE_FIELDS {
        if ![json!(null), json!(false), json!([]), json!({})].contains(&release[field]) {
            lines.push(format!("{field}: {}", release[field]));
        }
    }
    lines
}

/// The result is empty for the image's own command.
fn command_line(run: &CommandScriptOrArgv) -> String {
    let argv = match run {
        CommandScriptOrArgv::Shell(script) => return script.clone(),
        CommandScriptOrArgv::Command(argv) => argv.clone(),
        CommandScriptOrArgv::Image(options) => [options.entrypoint.clone(), options.command.clone()]
            .into_iter()
            .flatten()
            .flatten()
            .collect(),
    };
    Vec::from_iter(argv.iter().map(|word| shell_quote_if_needed(word))).join(" ")
}

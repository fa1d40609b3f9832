//! The output of `verwalter app ps` and `verwalter app releases`.

use std::collections::BTreeSet;

use common::application::process::ReleaseProcessKind;
use common::cli::columns::table;
use common::cli::units;
use serde_json::{Map, Value, json};
use sys::calendar::UtcDateTime;
use sys::time::UnixTime;
use verwalter_model::application::data::DataStatus;
use verwalter_model::application::health::{ApplicationState, ServiceHealth, ServiceState};
use verwalter_model::application::status::UNMEASURED_WITH_OWN_PROXY;
use verwalter_model::application::status::{
    ApplicationJobState, ApplicationJobStatus, ApplicationReleaseOutcome, ReleasePhase,
};
use verwalter_model::application::summary::ApplicationSummary;
use verwalter_model::distribution::application_report::{
    ApplicationReport, ApplicationReportProcess, ApplicationReportRelease,
};
use verwalter_model::instances::ServiceInstanceStatus;
use verwalter_model::schedule::diff::sanitize_for_terminal;

use super::target::ApplicationClusterView;
use crate::deploy::failure_screen::recreate_hint;

const SHORT_COMMIT_CHARS: usize = 10;

/// Returns the last release that reached all nodes.
fn current_version(report: &ApplicationReport) -> Option<&str> {
    let version = &*report.rollout.as_ref()?.from;
    Some(version).filter(|version| !version.is_empty())
}

/// Returns the release that is about to replace the current one, and the stage that it has reached.
pub fn incoming_version(report: &ApplicationReport) -> Option<(&str, &'static str)> {
    let rollout = report
        .rollout
        .as_ref()
        .filter(|rollout| rollout.to != rollout.from);
    let preparing = report
        .status
        .preparing
        .as_deref()
        .map(|version| (version, "being prepared"));
    preparing.or(rollout.map(|rollout| (&*rollout.to, "rolling out")))
}

fn application_state(report: &ApplicationReport) -> ApplicationState {
    ApplicationSummary::new(
        &report.status,
        report.rollout.as_ref(),
        report.no_leader_reason.is_none(),
    )
    .state
}

/// Without a leader, the state is unknown and the counts come from the nodes that have responded.
pub fn service_health(
    name: &str,
    process: &ApplicationReportProcess,
    view: &ApplicationClusterView,
) -> ServiceHealth {
    let report = &view.overview;
    let published = report
        .status
        .services
        .get(name)
        .filter(|_| report.no_leader_reason.is_none());
    published.copied().unwrap_or_else(|| ServiceHealth {
        state: if process.is_stopped {
            ServiceState::Stopped
        } else {
            ServiceState::Unknown
        },
        expected: process.instances,
        ready: instances(name, view)
            .filter(|(_, instance)| instance.is_ready())
            .count() as u32,
        ..ServiceHealth::default()
    })
}

fn waiting_for(report: &ApplicationReport) -> Option<&str> {
    report.status.newest.as_ref()?.waiting_for.as_deref()
}

pub fn format_time(time: UnixTime) -> String {
    UtcDateTime::from_seconds(time.as_secs() as i64).to_string()
}

fn no_releases(application: &str) -> String {
    format!("{application} has no release yet; deploy one with `vagga deploy --on {application}`\n")
}

/// Describes the failure of the newest release, unless a restore has returned to another release.
fn newest_failure(report: &ApplicationReport) -> Option<String> {
    let (newest, status) = (report.releases.first()?, &report.status);
    let (version, reason) = (&newest.version, newest.reason.as_ref()?);
    if status
        .newest
        .as_ref()
        .is_some_and(|candidate| candidate.version != *version)
    {
        return None;
    }
    let is_unstable = newest.result == Some(ApplicationReleaseOutcome::Unstable);
    let state = if is_unstable || current_version(report) == Some(version) {
        "unstable"
    } else {
        "not running"
    };
    Some(
        match status
            .data
            .as_ref()
            .is_some_and(|data| data.is_restored_after_failure)
        {
            true => format!(
                "the newest release, {version}, is {state}, and the data has been restored since its failure"
            ),
            false => format!("the newest release, {version}, is {state}: {reason}"),
        },
    )
}

/// Returns the problems of the application and of the cluster, one line each.
fn problems(view: &ApplicationClusterView) -> Vec<String> {
    let report = &view.overview;
    let unreachable = view.unreachable_nodes();
    let unreachable =
        unreachable.map(|node| format!("{node} is unreachable, so the state of its instances is unknown"));
    let no_leader = report
        .no_leader_reason
        .iter()
        .map(|reason| format!("the cluster has no leader: {reason}"));
    let waiting = report
        .wait_reason
        .iter()
        .filter(|_| incoming_version(report).is_some());
    let waiting = waiting.map(|reason| format!("the rollout is waiting: {reason}"));
    let rollback = report.status.rolling_back.as_ref();
    let rollback =
        rollback.map(|failed| format!("{failed} has failed, and the release before it is being restored"));
    let verdict = report.releases.first().and_then(|newest| newest.reason.as_ref());
    let scheduler = report
        .status
        .problems
        .iter()
        .filter(|problem| !verdict.is_some_and(|reason| problem.message.ends_with(reason)))
        .map(|problem| problem.message.clone());
    unreachable
        .chain(no_leader)
        .chain(waiting)
        .chain(rollback)
        .chain(newest_failure(report))
        .chain(scheduler)
        .collect()
}

pub fn processes_text(application: &str, view: &ApplicationClusterView) -> String {
    let report = &view.overview;
    let kept = report
        .status
        .kept_service_notes(application, current_version(report).unwrap_or_default());
    let waiting = waiting_for(report).filter(|_| report.wait_reason.is_none());
    let mut services = report.processes.keys();
    let crashing = services.find(|name| instances(name, view).any(|(_, instance)| instance.crashes));
    let own_proxy = report.status.own_proxy_scheme.iter();
    let problems = report
        .status
        .data
        .iter()
        .flat_map(|data| {
            data_summary(data)
                .into_iter()
                .chain(super::point_in_time::risk_lines(data, report.nodes.len() == 1))
        })
        .chain(report.status.data_reservation.iter().map(|operation| {
            format!(
                "a {} is unpacking a backup on {}, so releases wait",
                operation.kind, operation.target
            )
        }))
        .chain(home_summary(view))
        .chain(own_proxy.map(|_| format!("{application}: {UNMEASURED_WITH_OWN_PROXY}")))
        .chain(waiting.map(|subject| format!("the release is waiting for {subject}")))
        .chain(problems(view))
        .chain(kept)
        .chain(crashing.map(|service| recreate_hint(application, service)))
        .chain(super::checkouts::warnings(view))
        .chain(super::set_aside::warning(application, view))
        .map(|problem| sanitize_for_terminal(&problem) + "\n");
    let problems: String = problems.collect();
    if report.releases.is_empty() {
        return no_releases(application) + &problems;
    }
    let mut heading = vec![format!(
        "{application} {}: {}",
        current_version(report).unwrap_or("has no running release"),
        application_state(report)
    )];
    heading.extend(incoming_version(report).map(|(version, stage)| format!("({version} is {stage})")));
    heading.extend(report.domains.keys().map(|domain| report.status.url(domain)));
    let mut rows = vec![["PROCESS", "NODES", "STATE"].map(String::from)];
    for (name, process) in &report.processes {
        let job = report.status.jobs.get(name);
        let (nodes, state) = match process.kind {
            ReleaseProcessKind::Service => (service_nodes(process), service_state(name, process, view)),
            ReleaseProcessKind::Command if process.schedule.is_none() => continue,
            ReleaseProcessKind::Job if job.is_none() && report.status.needs_jobs => {
                (String::new(), "no run on the restored data".into())
            }
            // The home starts the runs, but only a leader collects their results.
            ReleaseProcessKind::Command if report.no_leader_reason.is_some() => {
                (String::new(), "unknown without a leader".into())
            }
            _ => (
                job.map(|job| job.node.clone()).unwrap_or_default(),
                job_state(job),
            ),
        };
        let nodes = if nodes.is_empty() { "-" } else { &nodes };
        rows.push([name, nodes, &state].map(sanitize_for_terminal));
    }
    format!(
        "{}\n{}{problems}",
        sanitize_for_terminal(&heading.join(" ")),
        table(&rows)
    )
}

/// A service is missing from the home for lack of memory, during a drain, or until the first `balance` after an upgrade.
fn home_summary(view: &ApplicationClusterView) -> Option<String> {
    let report = &view.overview;
    let home = report.status.home.as_ref().filter(|_| report.nodes.len() > 1)?;
    let missing = report.processes.iter().filter(|(name, process)| {
        process.kind == ReleaseProcessKind::Service
            && !process.is_stopped
            && view.reports.contains_key(home)
            && instances(name, view).all(|(node, _)| node != home)
    });
    Some(
        match &*Vec::from_iter(missing.map(|(name, _)| &**name)).join(", ") {
            "" => format!("home: {home}"),
            names => format!("home: {home}, which does not run {names}"),
        },
    )
}

fn data_summary(data: &DataStatus) -> Option<String> {
    if let Some(operation) = &data.operation {
        return Some(format!(
            "services are stopped for a {} to {}",
            operation.kind, operation.target
        ));
    }
    let Some(time) = data.last_backup_at else {
        return data.is_backed_up.then(|| "last backup: none yet".into());
    };
    Some(format!(
        "last backup: {} ago, on {}{}",
        units::seconds(UnixTime::now().duration_since(time).as_secs()),
        Vec::from_iter(data.backup_copies.clone()).join(", "),
        if data.is_backed_up {
            ""
        } else {
            " (backups are off)"
        }
    ))
}

fn service_nodes(process: &ApplicationReportProcess) -> String {
    let nodes = process
        .placement
        .iter()
        .map(|(node, count)| match (count, process.has_volume) {
            (1, false) => node.clone(),
            (1, true) => format!("{node} (data)"),
            (_, false) => format!("{node} ({count})"),
            (_, true) => format!("{node} ({count}, data)"),
        });
    Vec::from_iter(nodes).join(", ")
}

/// Returns the instances of the service `name` that the nodes report, each with its node.
pub fn instances<'a>(
    name: &'a str,
    view: &'a ApplicationClusterView,
) -> impl Iterator<Item = (&'a String, &'a ServiceInstanceStatus)> {
    view.reports.iter().flat_map(move |(node, report)| {
        let instances = report.instances.get(name).into_iter().flatten();
        instances.map(move |instance| (node, instance))
    })
}

fn service_state(name: &str, process: &ApplicationReportProcess, view: &ApplicationClusterView) -> String {
    let health = service_health(name, process, view);
    let mut details = BTreeSet::new();
    details.extend(
        health
            .has_failing_requests
            .then(|| "requests keep failing".into()),
    );
    for (node, instance) in instances(name, view).filter(|(_, instance)| !instance.is_ready()) {
        let state = String::from(instance.state.clone());
        details.insert(match (&instance.cause, &instance.check) {
            (Some(cause), _) if instance.is_restarting_repeatedly() => {
                format!("crash loop on {node} ({cause})")
            }
            (Some(cause), _) if instance.crashes => format!("{state} on {node} ({cause})"),
            (_, Some(check)) => format!("{state} on {node} ({check})"),
            _ => format!("{state} on {node}"),
        });
    }
    for node in process.placement.keys() {
        match view.reports.get(node) {
            None => details.insert(format!("unknown on {node}")),
            Some(report) if !report.instances.contains_key(name) => {
                details.insert(format!("not reported by lithos on {node}"))
            }
            Some(_) => false,
        };
    }
    let summary = match (health.state, health.ready, health.expected) {
        (ServiceState::Stopped, ..) => "stopped".into(),
        (ServiceState::Healthy, ready, _) if ready > 0 && health.finished == ready => {
            "exited with code 0".into()
        }
        (ServiceState::Healthy | ServiceState::Unknown, 1, 1) => "ready".into(),
        (ServiceState::Healthy | ServiceState::Unknown, ready, expected) => {
            format!("{ready} of {expected} ready")
        }
        (state, ready, expected) => format!("{state}: {ready} of {expected} ready"),
    };
    Vec::from_iter([summary].into_iter().chain(details)).join(", ")
}

fn job_state(job: Option<&ApplicationJobStatus>) -> String {
    let Some(job) = job else {
        return "not run yet".into();
    };
    let mut text = job.state.to_string();
    let preposition = if job.state == ApplicationJobState::Running {
        "since"
    } else {
        "at"
    };
    text.extend(
        job.exit_code
            .filter(|code| *code != 0)
            .map(|code| format!(" with exit code {code}")),
    );
    text.extend(
        job.since
            .map(|since| format!(" {preposition} {}", format_time(since))),
    );
    text.extend(
        job.next_run_at
            .map(|next| format!(", next at {}", format_time(next))),
    );
    text
}

pub fn processes_json(application: &str, view: &ApplicationClusterView) -> Value {
    let report = &view.overview;
    let processes = report.processes.iter().map(|(name, process)| {
        let mut value = json!(process);
        let states = instances(name, view).map(|(node, instance)| {
            let mut value = json!(instance);
            value["node"] = json!(node);
            value
        });
        value["states"] = states.collect();
        let health = service_health(name, process, view);
        value["ready"] = health.ready.into();
        if process.kind == ReleaseProcessKind::Service {
            value["state"] = json!(health.state);
            value["has_failing_requests"] = health.has_failing_requests.into();
        }
        value["job"] = json!(report.status.jobs.get(name));
        (name.clone(), value)
    });
    let set_aside = view.reports.iter().flat_map(|(node, report)| {
        let all = report.set_aside.iter();
        all.map(move |files| json!({"id": files.id, "node": node, "path": files.path}))
    });
    json!({
        "application": application,
        "state": application_state(report),
        "waiting_for": waiting_for(report),
        "version": current_version(report),
        "incoming_version": incoming_version(report).map(|(version, _)| version),
        "domains": report.domains,
        "data_node": report.data_node.as_ref().filter(|_| !report.status.is_stateless),
        "home": report.status.home,
        "last_backup_at": report.status.data.as_ref().and_then(|data| data.last_backup_at),
        "database_log": report.status.data.as_ref().and_then(|data| data.log.as_ref()),
        "processes": Map::from_iter(processes),
        "unreachable_nodes": Vec::from_iter(view.unreachable_nodes()),
        "problems": problems(view),
        "set_aside": Vec::from_iter(set_aside),
    })
}

pub fn releases_text(application: &str, report: &ApplicationReport) -> String {
    if report.releases.is_empty() {
        return no_releases(application);
    }
    let mut rows = vec![["VERSION", "TIME", "COMMIT", "AUTHOR", "KEY", "TYPE", "RESULT"].map(String::from)];
    for release in &report.releases {
        let commit = release
            .commit
            .as_deref()
            .unwrap_or("-")
            .chars()
            .take(SHORT_COMMIT_CHARS);
        let commit = String::from_iter(commit) + if release.dirty { " (dirty)" } else { "" };
        let kind = match (&release.rollback_of, release.service_change(&report.releases)) {
            (Some(version), _) => format!("rollback to {version}"),
            (None, Some(change)) => change.action.into(),
            (None, None) if release.is_cancellation => "cancel".into(),
            (None, None) => "deploy".into(),
        };
        let (time, result) = (format_time(release.time), release_result(release, report));
        let author = release.author.as_deref().unwrap_or("-");
        rows.push(
            [
                &release.version,
                &time,
                &commit,
                author,
                &release.key,
                &kind,
                &result,
            ]
            .map(sanitize_for_terminal),
        );
    }
    table(&rows)
}

fn release_result(release: &ApplicationReportRelease, report: &ApplicationReport) -> String {
    let undone_by = release.undone_by(&report.releases);
    let stage = incoming_version(report).filter(|(version, _)| *version == release.version);
    let is_current = current_version(report) == Some(&release.version);
    let newest = report
        .status
        .newest
        .as_ref()
        .filter(|newest| newest.version == release.version);
    match (stage, &release.result, &release.reason, undone_by) {
        (Some((_, stage)), Some(ApplicationReleaseOutcome::Unstable), Some(reason), _) => {
            format!("{stage}, unstable: {reason}")
        }
        (Some((_, stage)), ..) => stage.into(),
        _ if report.status.rolling_back.as_ref() == Some(&release.version) => "rolling back".into(),
        _ if newest.is_some_and(|newest| newest.phase == ReleasePhase::Stabilizing) => {
            "current, stabilizing".into()
        }
        (_, Some(ApplicationReleaseOutcome::Unstable), Some(reason), _) if is_current => {
            format!("current, unstable: {reason}")
        }
        _ if is_current => match unstable_reason(release, report) {
            Some(reason) => format!("current, unstable, then recovered: {reason}"),
            None => "current".into(),
        },
        (_, Some(result), Some(reason), _) => format!("{result}: {reason}"),
        (_, _, _, Some(rollback)) => {
            format!("deployed, then rolled back by {}", rollback.version)
        }
        (_, Some(result), ..) => match unstable_reason(release, report) {
            Some(reason) => format!("unstable, then recovered: {reason}"),
            None => result.to_string(),
        },
        (_, None, ..) => "not rolled out".into(),
    }
}

fn unstable_reason<'a>(
    release: &ApplicationReportRelease,
    report: &'a ApplicationReport,
) -> Option<&'a String> {
    report
        .status
        .results
        .get(&release.version)?
        .unstable_reason
        .as_ref()
}

pub fn releases_json(report: &ApplicationReport) -> Value {
    let releases = report.releases.iter().map(|release| {
        let mut value = json!(release);
        value["is_current"] = json!(current_version(report) == Some(&release.version));
        if let Some(reason) = unstable_reason(release, report) {
            value["unstable_reason"] = json!(reason);
        }
        value
    });
    releases.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(value: Value) -> ApplicationReport {
        serde_json::from_value(value).unwrap()
    }

    /// Returns the lines of a table with `|` between the columns.
    fn cells(text: &str) -> Vec<String> {
        let columns = |line: &str| {
            Vec::from_iter(line.split("  ").map(str::trim).filter(|cell| !cell.is_empty())).join("|")
        };
        text.lines().map(columns).collect()
    }

    #[test]
    fn a_release_that_has_recovered_keeps_the_result_that_deploy_reported() {
        let recovered = json!({"result": "deployed", "unstable_reason": "requests fail"});
        let report = report(json!({
            "releases": [{"version": "v2", "result": "deployed"}, {"version": "v1", "result": "deployed"}],
            "rollout": {"from": "v2", "to": "v2"}, "status": {"results": {"v1": recovered, "v2": recovered}},
        }));
        let results = report
            .releases
            .iter()
            .map(|release| release_result(release, &report));
        assert_eq!(
            Vec::from_iter(results),
            [
                "current, unstable, then recovered: requests fail",
                "unstable, then recovered: requests fail"
            ]
        );
        assert_eq!(releases_json(&report)[1]["unstable_reason"], "requests fail");
    }

    #[test]
    fn process_table_combines_the_nodes_and_names_an_unreachable_one() {
        let mut view = ApplicationClusterView::default();
        let ready = json!([{"state": "ready"}]);
        let alpha = json!({
            "node": "alpha", "nodes": {"alpha": {}, "beta": {}, "gamma": {}}, "releases": [{"version": "v1"}],
            "rollout": {"from": "v1", "to": "v2"}, "domains": {"shop.example.com": "web"},
            "instances": {"web": ready, "db": ready},
            "processes": {
                "db": {"instances": 1, "has_volume": true, "placement": {"alpha": 1}},
                "web": {"instances": 4, "placement": {"alpha": 1, "beta": 1, "gamma": 2}},
                "manage": {"kind": "command"}, "migrate": {"kind": "job"},
                "report": {"kind": "command", "schedule": "03:30"},
            },
            "status": {"jobs": {"report": {"node": "beta", "state": "failed", "exit_code": 3, "since": 0, "next_run_at": 60000}}},
        });
        view.add(report(alpha), "alpha".into());
        let crashing = json!([{"state": "ready", "crashes": true, "cause": "exit code 1"}]);
        view.add(
            report(json!({"node": "beta", "instances": {"web": crashing}})),
            "beta".into(),
        );
        assert_eq!(
            cells(&processes_text("shop", &view)),
            [
                "shop v1: unknown (v2 is rolling out) https://shop.example.com",
                "PROCESS|NODES|STATE",
                "db|alpha (data)|ready",
                "migrate|-|not run yet",
                "report|beta|failed with exit code 3 at 1970-01-01T00:00:00Z, next at 1970-01-01T00:01:00Z",
                "web|alpha, beta, gamma (2)|1 of 4 ready, crash loop on beta (exit code 1), unknown on gamma",
                "gamma is unreachable, so the state of its instances is unknown",
                &recreate_hint("shop", "web"),
            ]
        );
        let json = processes_json("shop", &view);
        assert_eq!(json["processes"]["web"]["ready"], 1);
        assert_eq!(json["unreachable_nodes"], json!(["gamma"]));
    }

    #[test]
    fn process_table_shows_the_published_states_while_there_is_a_leader() {
        let mut view = ApplicationClusterView::default();
        let alpha = json!({
            "node": "alpha", "rollout": {"from": "v1", "to": "v1"},
            "releases": [{"version": "v1", "result": "unstable", "reason": "web crashes"}],
            "instances": {"web": [{"state": "ready"}], "api": [{"state": "starting", "check": "no port"}]},
            "processes": {"api": {"instances": 1}, "db": {"instances": 1}, "web": {"instances": 1}},
            "status": {"state": "failing", "services": {
                "api": {"state": "starting", "expected": 1}, "db": {"state": "stopped"},
                "web": {"state": "failing", "expected": 1, "ready": 1, "has_failing_requests": true},
            }},
        });
        view.add(report(alpha), "alpha".into());
        assert_eq!(
            cells(&processes_text("shop", &view)),
            [
                "shop v1: failing",
                "PROCESS|NODES|STATE",
                "api|-|starting: 0 of 1 ready, starting on alpha (no port)",
                "db|-|stopped",
                "web|-|failing: 1 of 1 ready, requests keep failing",
                "the newest release, v1, is unstable: web crashes",
            ]
        );
        assert!(releases_text("shop", &view.overview).ends_with("current, unstable: web crashes\n"));
        let states = |view: &ApplicationClusterView| {
            let json = processes_json("shop", view);
            json!([json["state"], json["processes"]["web"]["state"]])
        };
        assert_eq!(states(&view), json!(["failing", "failing"]));
        view.overview.no_leader_reason = Some("no quorum".into());
        assert_eq!(states(&view), json!(["unknown", "unknown"]));
    }

    #[test]
    fn a_restore_ends_the_advice_of_a_failed_release() {
        let failure = |status: Value| {
            let releases = json!([{"version": "v2", "result": "job failed", "reason": "restore the backup"}]);
            newest_failure(&report(json!({"releases": releases, "status": status})))
        };
        let failed = json!({"version": "v2", "phase": "failed"});
        assert!(
            failure(json!({"newest": failed}))
                .unwrap()
                .ends_with("restore the backup")
        );
        let restored = json!({"newest": failed, "data": {"is_restored_after_failure": true}});
        assert!(!failure(restored).unwrap().contains("restore the backup"));
        assert_eq!(
            failure(json!({"newest": {"version": "v1", "phase": "deployed"}})),
            None
        );
    }

    #[test]
    fn a_rollback_does_not_undo_its_own_target() {
        let report = report(json!({"releases": [
            {"version": "v3", "result": "deployed", "rollback_of": "v1"},
            {"version": "v2", "result": "superseded"},
            {"version": "v1", "result": "deployed"},
        ]}));
        assert_eq!(release_result(&report.releases[2], &report), "deployed");
    }

    #[test]
    fn release_table_explains_two_rollbacks() {
        let report = report(json!({"rollout": {"from": "v7", "to": "v7"}, "releases": [
            {"version": "v7", "result": "deployed", "restart_of": "v6"},
            {"version": "v6", "result": "deployed", "rollback_of": "v1"},
            {"version": "v5", "result": "deployed", "rollback_of": "v2"},
            {"version": "v4", "result": "job failed", "reason": "migrate\nexited"},
            {"version": "v3", "result": "deployed", "commit": "0123456789abcdef", "dirty": true, "author": "Ann"},
            {"version": "v2", "result": "deployed", "key": "ci"},
        ]}));
        let text = releases_text("shop", &report).replace("1970-01-01T00:00:00Z", "");
        assert_eq!(
            cells(&text)[1..],
            [
                "v7|-|-|restart|current",
                "v6|-|-|rollback to v1|deployed",
                "v5|-|-|rollback to v2|deployed, then rolled back by v6",
                "v4|-|-|deploy|job failed: migrate?exited",
                "v3|0123456789 (dirty)|Ann|deploy|deployed, then rolled back by v5",
                "v2|-|-|ci|deploy|deployed",
            ]
        );
        assert_eq!(releases_json(&report)[0]["is_current"], true);
    }
}

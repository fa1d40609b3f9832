//! Selects the stored release that a rollback, restart, stop, start or cancellation repeats, and marks its copy.

use std::collections::BTreeSet;

use common::application::process::{PROCESSES_VARIABLE, ReleaseProcessKind, ReleaseProcesses};
use verwalter_model::application::status::ApplicationReleaseOutcome;
use verwalter_model::distribution::manifest::ReleaseManifest;
use verwalter_model::distribution::messages::ApplicationReleaseHistory;
use verwalter_model::distribution::release::{Release, ReleaseKind, repeatable_variables};
use verwalter_model::distribution::release_request::RedeployAction;
use verwalter_model::distribution::release_rules::decode_processes;

/// Removes the services that already have the requested state. Returns `None` if nothing is left to do.
pub fn remaining_action(
    history: &ApplicationReleaseHistory,
    mut action: RedeployAction,
) -> Option<RedeployAction> {
    let is_stop = matches!(action, RedeployAction::Stop(_));
    let settled = history
        .rollout
        .as_ref()
        .filter(|_| history.release_in_progress().is_none());
    let current = settled.and_then(|rollout| {
        history
            .releases
            .iter()
            .find(|release| release.version == rollout.to)
    });
    if let (RedeployAction::Stop(services) | RedeployAction::Start(services), Some(current)) =
        (&mut action, current)
    {
        let stopped = current.release().stopped_services;
        services.retain(|name| stopped.contains(name) != is_stop);
        if services.is_empty() {
            return None;
        }
    }
    Some(action)
}

/// Returns a copy of the chosen release with the variables of the new one, and a line that describes it.
pub fn repeat(
    history: &ApplicationReleaseHistory,
    application: &str,
    action: &RedeployAction,
    new_version: &str,
) -> Result<(ReleaseManifest, String), String> {
    let original = release_to_repeat(history, application, action)?;
    let version = &original.version;
    let processes = decode_processes(original)?.ok_or_else(|| {
        format!("{application} {version} was not deployed with `vagga --on`; deploy its image again instead")
    })?;
    if !history.available.contains(version) {
        return Err(format!(
            "the images of {application} {version} are no longer on any reachable node; check out its commit \
             and deploy it again"
        ));
    }
    let mut manifest = original.clone();
    manifest.variables = repeatable_variables(&original.variables);
    manifest.based_on = history.releases.first().map(|newest| newest.version.clone());
    manifest.detached_volumes = Some(BTreeSet::new());
    let was_stopped = original.release().stopped_services;
    let mut stopped = was_stopped.clone();
    let restart = ReleaseKind::Restart(version.clone());
    let (kind, summary) = match action {
        RedeployAction::Rollback(_) => {
            stopped.clear();
            (
                ReleaseKind::Rollback(version.clone()),
                format!("rolling {application} back to {version}"),
            )
        }
        RedeployAction::Restart(service) => {
            let service = service.as_deref();
            stopped.retain(|name| Some(&**name) != service);
            let mut services = services_to_restart(&processes, application, service)?;
            services.retain(|name| !stopped.contains(*name));
            if services.is_empty() && !stopped.is_empty() {
                return Err(format!(
                    "all services of {application} are stopped; run `vagga start --on {application}`"
                ));
            }
            for name in &services {
                manifest.variables[PROCESSES_VARIABLE][name]["restart"] = new_version.into();
            }
            (restart, format!("restarting {}", services.join(", ")))
        }
        RedeployAction::Cancel(job) => cancellation(history, job.as_deref(), original)?,
        RedeployAction::Stop(services) => {
            stopped.extend(services.iter().cloned());
            (restart, format!("stopping {}", services.join(", ")))
        }
        RedeployAction::Start(services) => {
            stopped.retain(|name| !services.contains(name));
            (restart, format!("starting {}", services.join(", ")))
        }
    };
    let mut summary = format!("{summary} as release {new_version}");
    summary.extend(
        stopped
            .intersection(&was_stopped)
            .map(|name| format!("; {name} stays stopped")),
    );
    let release = Release {
        stopped_services: stopped,
        ..kind.into()
    };
    manifest.variables.extend(release.encode());
    Ok((manifest, summary))
}

fn release_to_repeat<'a>(
    history: &'a ApplicationReleaseHistory,
    application: &str,
    action: &RedeployAction,
) -> Result<&'a ReleaseManifest, String> {
    let list_hint = format!("`vagga releases --on {application}` lists the releases");
    let find = |version: &str| history.releases.iter().find(|release| release.version == version);
    let rollout = history.rollout.as_ref();
    let current = || {
        rollout.and_then(|rollout| find(&rollout.to)).ok_or_else(|| {
            format!(
                "no release of {application} is running; deploy one with `vagga deploy --on {application}`"
            )
        })
    };
    let busy = |verb: &str, version: &str| {
        format!(
            "cannot {verb} {application} during the rollout of {version}; wait until it has finished, or run \
             `vagga cancel --on {application}`"
        )
    };
    match (action, history.release_in_progress()) {
        (RedeployAction::Rollback(Some(version)), _) => {
            find(version).ok_or_else(|| format!("{application} has no release {version:?}; {list_hint}"))
        }
        (RedeployAction::Rollback(None), _) => previous_release(history, current()?).ok_or_else(|| {
            format!(
                "{application} has no earlier successful release that differs from the current one; \
                 {list_hint}"
            )
        }),
        (_, None) => current(),
        (RedeployAction::Restart(_), Some(version)) => Err(busy("restart", version)),
        // A service that is starting may wait for a stopped one, so `start` and `stop` can amend that rollout.
        (RedeployAction::Stop(_) | RedeployAction::Start(_), Some(version)) => find(version)
            .filter(|release| release.release().kind.amended_version().is_some())
            .ok_or_else(|| busy("stop or start", version)),
        (RedeployAction::Cancel(_), Some(version)) => {
            // A first release has no predecessor, so its own copy carries the request.
            let running = rollout
                .map(|rollout| &rollout.from)
                .filter(|from| !from.is_empty());
            let version = running.unwrap_or(version);
            find(version).ok_or_else(|| format!("the node has not received {version}; try again"))
        }
    }
}

/// Selects the target of a cancellation that repeats `manifest`, and returns a line that describes it.
fn cancellation(
    history: &ApplicationReleaseHistory,
    job: Option<&str>,
    manifest: &ReleaseManifest,
) -> Result<(ReleaseKind, String), String> {
    let original = manifest.version.clone();
    let application = &manifest.application;
    let run = history
        .status
        .jobs
        .iter()
        .find(|(name, run)| run.is_active() && job.map_or(run.next_run_at.is_none(), |job| job == *name));
    match (job, run, history.release_in_progress()) {
        (Some(job), None, _) => Err(format!(
            "job {job:?} is not running; `vagga ps --on {application}` lists the jobs"
        )),
        (None, None, None) => Err(format!(
            "no release is in progress; undo the last one with `vagga rollback --on {application}`, or stop a scheduled run with \
             `vagga cancel --on {application} JOB`"
        )),
        (_, Some((name, run)), Some(version)) if run.next_run_at.is_some() => Err(format!(
            "cannot cancel {name} during the rollout of {version}; wait until it has finished, or run \
             `vagga cancel --on {application}` first"
        )),
        (_, run, Some(version)) => {
            let job = run.map(|(name, _)| format!(" and job {name}"));
            Ok((
                ReleaseKind::Cancellation(original),
                format!("cancelling {version}{}", job.unwrap_or_default()),
            ))
        }
        (_, Some((name, _)), None) => {
            let job = name.clone();
            Ok((
                ReleaseKind::JobCancellation { original, job },
                format!("cancelling job {name}"),
            ))
        }
    }
}

/// Returns the newest successful release before `current` that differs from it. A rollback takes the place of the
/// release that it has restored, so repeated rollbacks go further back.
///
/// While a newer release is in progress, the result is the running release, so a rollback cancels the newer one.
pub fn previous_release<'a>(
    history: &'a ApplicationReleaseHistory,
    current: &ReleaseManifest,
) -> Option<&'a ReleaseManifest> {
    let is_rollback =
        |version: &String| *version == current.version && current.release().kind.restored_version().is_some();
    if history
        .release_in_progress()
        .is_some_and(|version| !is_rollback(version))
    {
        let running = &history.rollout.as_ref()?.from;
        return history
            .releases
            .iter()
            .find(|release| release.version == *running);
    }
    let content = |release: &ReleaseManifest| {
        let mut processes = repeatable_variables(&release.variables).remove(PROCESSES_VARIABLE)?;
        // A change of the traits restarts no instance, so a rollback must go further.
        for process in processes.as_object_mut()?.values_mut() {
            process.as_object_mut()?.remove("traits");
            process.as_object_mut()?.remove("built_secrets");
        }
        Some(processes)
    };
    let mut resume_at = Some(current.version.clone());
    let mut abandoned = content(current);
    history.releases.iter().find(|release| {
        if resume_at
            .as_ref()
            .is_some_and(|version| *version != release.version)
        {
            return false;
        }
        if resume_at.is_some() {
            // A rollback may have kept newer secrets than those of the release that it has restored.
            abandoned = content(release);
        }
        let result = history.status.results.get(&release.version);
        let has_run = release.version == current.version
            || result.is_some_and(|outcome| outcome.result == ApplicationReleaseOutcome::Deployed);
        let kind = release.release().kind;
        resume_at = kind.restored_version().filter(|_| has_run).map(String::from);
        has_run && content(release) != abandoned
    })
}

fn services_to_restart<'a>(
    processes: &'a ReleaseProcesses,
    application: &str,
    chosen: Option<&'a str>,
) -> Result<Vec<&'a str>, String> {
    let services: Vec<&str> = processes
        .iter()
        .filter(|(_, process)| process.kind == ReleaseProcessKind::Service)
        .map(|(name, _)| &**name)
        .collect();
    match chosen {
        None => Ok(services),
        Some(name) if services.contains(&name) => Ok(vec![name]),
        Some(name) => Err(format!(
            "{application} has no service {name:?}; choose one of {}",
            services.join(", ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use verwalter_model::testing::{WEB_IMAGE, application_manifest};

    use super::*;

    /// In this history, v4 is a restart of v3, v2 was rolled back, and the job of v5 has failed.
    fn history() -> ApplicationReleaseHistory {
        let releases = [("v5", 5), ("v4", 3), ("v3", 3), ("v2", 2), ("v1", 1)].map(|(version, count)| {
            let web = json!({"image": WEB_IMAGE, "instances": count, "restart": version});
            application_manifest(version, json!({ "web": web }))
        });
        let deployed = json!({"result": "deployed"});
        serde_json::from_value(json!({
            "releases": releases,
            "available": ["v1", "v4"],
            "rollout": {"from": "v4", "to": "v4"},
            "status": {"results": {"v1": deployed, "v2": {"result": "rolled back"}, "v3": deployed, "v4": deployed}},
        }))
        .unwrap()
    }

    #[test]
    fn rollback_skips_restarts_and_failed_releases() {
        let rollback = |version: Option<&str>| {
            repeat(
                &history(),
                "shop",
                &RedeployAction::Rollback(version.map(Into::into)),
                "v6",
            )
        };
        let variables = rollback(None).unwrap().0.variables;
        assert_eq!(variables["rollback_of"], "v1");
        assert_eq!(
            variables["processes"]["web"],
            json!({"image": WEB_IMAGE, "instances": 1})
        );
        assert!(rollback(Some("v2")).unwrap_err().contains("no longer on any"));
        assert!(rollback(Some("v9")).unwrap_err().contains("no release"));
    }

    #[test]
    fn a_second_rollback_goes_further_back() {
        // v6 is a rollback to v3 that has kept a secret, and v7 is a restart of v6.
        let mut history = history();
        let deployed = history.status.results["v1"].clone();
        history.status.results.insert("v5".into(), deployed.clone());
        let mut restored = history.releases[2].clone();
        restored.variables["processes"]["web"]["secrets"] = json!({"KEY": "v2:current"});
        for (version, marker, original) in [("v6", "rollback_of", "v3"), ("v7", "restart_of", "v6")] {
            let mut release = restored.clone();
            release.version = version.into();
            release.variables.insert(marker.into(), original.into());
            history.releases.insert(0, release);
            history.status.results.insert(version.into(), deployed.clone());
            assert_eq!(
                previous_release(&history, &history.releases[0]).unwrap().version,
                "v1"
            );
        }
        history.releases.pop();
        assert!(previous_release(&history, &history.releases[0]).is_none());
    }

    #[test]
    fn restart_marks_only_the_chosen_service() {
        let restart = |service: Option<&str>| {
            repeat(
                &history(),
                "shop",
                &RedeployAction::Restart(service.map(Into::into)),
                "v6",
            )
        };
        let variables = restart(Some("db")).unwrap().0.variables;
        assert_eq!(variables["restart_of"], "v4");
        assert_eq!(variables["processes"]["db"]["restart"], "v6");
        assert_eq!(variables["processes"]["web"].get("restart"), None);
        assert!(restart(Some("www")).unwrap_err().contains("db, web"));
    }

    #[test]
    fn a_rollback_during_a_migration_keeps_the_running_release() {
        let mut history = history();
        history.status.preparing = Some("v5".into());
        let (manifest, _) = repeat(&history, "shop", &RedeployAction::Rollback(None), "v6").unwrap();
        assert_eq!(manifest.variables["rollback_of"], "v4");
    }

    #[test]
    fn a_cancellation_needs_a_release_in_progress_or_a_running_job() {
        let mut history = history();
        let report = json!({"report": {"state": "running", "node": "a", "next_run_at": 1}});
        history.status.jobs = serde_json::from_value(report).unwrap();
        let cancel = |history: &_, job: Option<&str>| {
            repeat(
                history,
                "shop",
                &RedeployAction::Cancel(job.map(Into::into)),
                "v6",
            )
            .map(|(copy, _)| copy.variables)
        };
        assert!(
            cancel(&history, None)
                .unwrap_err()
                .contains("no release is in progress")
        );
        assert!(
            cancel(&history, Some("web"))
                .unwrap_err()
                .contains("is not running")
        );
        assert_eq!(cancel(&history, Some("report")).unwrap()["cancel_job"], "report");
        history.rollout.as_mut().unwrap().to = "v5".into();
        assert!(
            cancel(&history, Some("report"))
                .unwrap_err()
                .contains("during the rollout")
        );
        let variables = cancel(&history, None).unwrap();
        assert_eq!(variables["restart_of"], "v4");
        assert_eq!(variables["cancel"], true);
    }

    #[test]
    fn a_service_stays_stopped_until_it_is_named_or_rolled_back() {
        let (mut history, db, web) = (history(), vec!["db".to_string()], vec!["web".to_string()]);
        history.releases[1] = repeat(&history, "shop", &RedeployAction::Stop(db.clone()), "v6")
            .unwrap()
            .0;
        for (action, expected) in [
            (RedeployAction::Stop(web.clone()), "db web"),
            (RedeployAction::Restart(None), "db"),
            (RedeployAction::Start(web.clone()), "db"),
            (RedeployAction::Start(db.clone()), ""),
            (RedeployAction::Restart(Some("db".into())), ""),
            (RedeployAction::Rollback(Some("v4".into())), ""),
        ] {
            let (manifest, summary) = repeat(&history, "shop", &action, "v7").unwrap();
            assert_eq!(
                Vec::from_iter(manifest.release().stopped_services).join(" "),
                expected
            );
            assert_eq!(summary.ends_with("db stays stopped"), !expected.is_empty());
        }
    }

    #[test]
    fn a_request_for_the_current_state_needs_no_release() {
        let names = |names: &[&str]| Vec::from_iter(names.iter().map(ToString::to_string));
        let (mut history, stop_db) = (history(), RedeployAction::Stop(names(&["db"])));
        history.releases[1] = repeat(&history, "shop", &stop_db, "v6").unwrap().0;
        assert_eq!(remaining_action(&history, stop_db.clone()), None);
        assert_eq!(
            remaining_action(&history, RedeployAction::Start(names(&["db", "web"]))),
            Some(RedeployAction::Start(names(&["db"])))
        );
        history.status.preparing = Some("v5".into());
        assert_eq!(remaining_action(&history, stop_db.clone()), Some(stop_db));
    }
}

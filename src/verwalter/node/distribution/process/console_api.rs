//! Lists releases, and starts rollbacks and restarts, for the web UI. The daemon sends these requests with the
//! cluster key.
//!
//! A browser has no deploy key. It can therefore only repeat a stored release, which an authorized key has signed.

use cluster::ClockReading;
use cluster::http::{HttpRequest, HttpResponse};
use serde_json::json;
use verwalter_decisions::releases::repeat::previous_release;
use verwalter_model::distribution::manifest::generate_version_name;
use verwalter_model::distribution::release_request::{
    ConsoleRedeployRequest, RedeployAction, ReleaseRequest,
};
use verwalter_model::ssh::login::user_name;

use super::release_requests;
use super::report_api::describe_release;
use crate::distribution::process::routes::{DistributionApiResult, parse_body};
use crate::distribution::process::{ImageDistributionProcess, deploy_api};

pub fn list_releases(process: &ImageDistributionProcess, application: &str) -> HttpResponse {
    let history = deploy_api::release_history(process, application);
    let stored = process.store.releases.for_application(application).into_iter();
    let releases = Vec::from_iter(stored.map(|release| describe_release(process, release, &history.status)));
    let described = releases.iter().map(|release| {
        let mut value = json!(release);
        value["is_available"] = history.available.contains(&release.version).into();
        value["undone_by"] = json!(release.undone_by(&releases).map(|rollback| &rollback.version));
        value["service_change"] = json!(release.service_change(&releases));
        value
    });
    let running = history.rollout.as_ref().map(|rollout| &rollout.to);
    let current = history
        .releases
        .iter()
        .find(|release| Some(&release.version) == running);
    let target = current.and_then(|current| previous_release(&history, current));
    HttpResponse::json(&json!({
        "releases": Vec::from_iter(described),
        "rollback_target": target.map(|release| &release.version),
    }))
}

/// Stores a copy of an earlier release under a new version name, which it returns. `action` is `rollback` or `restart`.
pub fn redeploy(
    process: &mut ImageDistributionProcess,
    application: &str,
    action: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult<String> {
    let body: ConsoleRedeployRequest = parse_body(request)?;
    let user = user_name(request);
    let action = match (action, body.version, body.service) {
        ("rollback", version, None) => RedeployAction::Rollback(version),
        ("restart", None, service) => RedeployAction::Restart(service),
        _ => {
            return Err((
                400,
                "`version` belongs to a rollback, and `service` to a restart".into(),
            ));
        }
    };
    let releases = process.store.releases.for_application(application);
    let newest = releases
        .first()
        .filter(|newest| newest.manifest.version == body.newest);
    let newest = newest.ok_or_else(|| {
        let version = &body.newest;
        (
            409,
            format!(
                "{version} is not the newest release of {application}; review the releases and try again"
            ),
        )
    })?;
    let request = ReleaseRequest {
        action,
        version: generate_version_name(
            now.wall
                .as_secs()
                .max(newest.manifest.signed_at_secs.saturating_add(1)),
        ),
        based_on: Some(body.newest),
        detached_volumes: Default::default(),
        downgrades_data_stores: false,
        keeps_secrets: true,
        is_preview: false,
    };
    let built = release_requests::build(process, application, &request, user, now)?;
    let (release, summary, _) = built.ok_or((409, "the request changes nothing".to_string()))?;
    release_requests::store(process, &release, true)?;
    log::info!("{summary}, as requested by {user} in the web UI");
    Ok(request.version)
}

//! Lists releases, and starts rollbacks and restarts, for the web UI. The daemon sends these requests with the
//! cluster key.
//!
//! A browser has no deploy key. It can therefore only repeat a stored release, which an authorized key has signed.

use cluster::http::{HttpRequest, HttpResponse};
use cluster::ClockReading;
use common::secrets::Ed25519PrivateKey;
use serde_derive::Deserialize;
use serde_json::json;
use sys::random;
use verwalter_decisions::releases::repeat::{previous_release, repeat, RedeployAction};
use verwalter_model::distribution::manifest::{
    generate_version_name, ReleaseManifest, SignedReleaseManifest,
};

use super::report_api::describe_release;
use super::running_release;
use crate::distribution::process::routes::DistributionApiRejection;
use crate::distribution::process::{deploy_api, ImageDistributionProcess};

/// The `key` of a release that was created in the web UI, in place of a fingerprint.
const CONSOLE_KEY_NAME: &str = "console";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConsoleRedeployRequest {
    /// The newest release that the operator has seen. It keeps a repeated request from running twice, and a
    /// rollback from undoing a deployment that has just arrived.
    newest: String,
    version: Option<String>,
    service: Option<String>,
}

pub fn list_releases(process: &ImageDistributionProcess, application: &str) -> HttpResponse {
    let history = deploy_api::release_history(process, application);
    let stored = process.store.releases.for_application(application).into_iter();
    let releases = Vec::from_iter(stored.map(|release| describe_release(process, release, &history.status)));
    let described = releases.iter().map(|release| {
        let mut value = json!(release);
        value["is_available"] = history.available.contains(&release.version).into();
        value["undone_by"] = json!(release.undone_by(&releases).map(|rollback| &rollback.version));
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
) -> Result<String, DistributionApiRejection> {
    let body: ConsoleRedeployRequest = serde_json::from_slice(&request.body)
        .map_err(|e| (400, format!("invalid JSON request body: {e}")))?;
    let action = match (action, &body.version, &body.service) {
        ("rollback", version, None) => RedeployAction::Rollback(version.as_deref()),
        ("restart", None, service) => RedeployAction::Restart(service.as_deref()),
        _ => {
            return Err((
                400,
                "`version` belongs to a rollback, and `service` to a restart".into(),
            ))
        }
    };
    let history = deploy_api::release_history(process, application);
    let newest = history
        .releases
        .first()
        .filter(|newest| newest.version == body.newest);
    let newest = newest.ok_or_else(|| {
        let version = &body.newest;
        (
            409,
            format!(
                "{version} is not the newest release of {application}; review the releases and try again"
            ),
        )
    })?;
    let signed_at_secs = now.wall.as_secs().max(newest.signed_at_secs.saturating_add(1));
    let version = generate_version_name(signed_at_secs);
    let (original, summary) =
        repeat(&history, application, action, &version).map_err(|reason| (409, reason))?;
    let manifest = ReleaseManifest {
        version: version.clone(),
        key: CONSOLE_KEY_NAME.into(),
        signed_at_secs,
        ..original
    };
    let release = sign_with_temporary_key(manifest).ok_or((
        500,
        "cannot generate a key; check that no seccomp filter blocks getrandom(2)".into(),
    ))?;
    if let Some(name) = release.restricted_variables().first() {
        let reason = format!(
            "cannot repeat this release in the web UI, because only an owner's key may set its variable {name:?}; \
             use `vagga --on {application}` with that key"
        );
        return Err((403, reason));
    }
    let sandbox = process.store.sandbox(&process.rules, application);
    sandbox
        .and_then(|sandbox| deploy_api::check_application(process, &release, &sandbox, true))
        .map_err(|reason| (403, reason))?;
    running_release::check_volumes(process, &release)?;
    process
        .store
        .releases
        .add(release)
        .map_err(|reason| (507, reason))?;
    process.needs_reconcile = true;
    log::info!("{summary}, as requested in the web UI");
    Ok(version)
}

/// The manifest format requires a signature. The other nodes accept the release because of the cluster key, and
/// give it only the permissions of a deploy key.
fn sign_with_temporary_key(manifest: ReleaseManifest) -> Option<SignedReleaseManifest> {
    SignedReleaseManifest::new(manifest, &Ed25519PrivateKey::from_seed(&random::bytes().ok()?)?)
}

//! Adds deployments to the audit history.

use cluster::http::{HttpRequest, HttpResponse};
use cluster::ClockReading;
use verwalter_model::audit::AuditRecord;
use verwalter_model::distribution::accept::AuthorizedSigner;
use verwalter_model::distribution::auth;
use verwalter_model::distribution::manifest::SignedReleaseManifest;
use verwalter_model::distribution::release_rules::{
    CANCEL_JOB_VARIABLE, CANCEL_VARIABLE, RESTART_VARIABLE, ROLLBACK_VARIABLE, STOPPED_VARIABLE,
};

use crate::distribution::process::routes::DistributionApiRejection;
use crate::distribution::process::{deploy_api, ImageDistributionProcess};

/// Handles the upload of a manifest. A client sends its manifest several times, so only the request that stores or
/// refuses the release is recorded.
pub fn handle_manifest_upload(
    process: &mut ImageDistributionProcess,
    source: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<HttpResponse, DistributionApiRejection> {
    let release = SignedReleaseManifest::parse(&String::from_utf8_lossy(&request.body)).ok();
    let new_release = release.filter(|release| process.store.releases.get(&release.name()).is_none());
    let response = deploy_api::handle_manifest_upload(process, request, now);
    let (Some(release), Ok(signer)) = (new_release, auth::authenticate(&process.rules, request, now.wall))
    else {
        return response;
    };
    if response.is_err() || process.store.releases.get(&release.name()).is_some() {
        record(
            process,
            signer,
            source,
            &describe(&release),
            response.as_ref().err(),
        );
    }
    response
}

pub fn record(
    process: &ImageDistributionProcess,
    signer: &AuthorizedSigner,
    source: &str,
    action: &str,
    refusal: Option<&DistributionApiRejection>,
) {
    let result = refusal.map_or("accepted".into(), |(_, reason)| format!("failed: {reason}"));
    AuditRecord::new(&signer.name, source, action, &result).append(&process.settings.storage);
}

pub fn describe(release: &SignedReleaseManifest) -> String {
    let manifest = &release.manifest;
    let verbs = [
        (CANCEL_VARIABLE, "cancel"),
        (CANCEL_JOB_VARIABLE, "cancel"),
        (ROLLBACK_VARIABLE, "rollback"),
        (STOPPED_VARIABLE, "stop or start"),
        (RESTART_VARIABLE, "restart"),
    ];
    let verb = verbs
        .iter()
        .find(|(variable, _)| manifest.variables.contains_key(*variable));
    let subject = if release.is_configuration() {
        "configuration"
    } else {
        &manifest.application
    };
    format!(
        "{} {subject} as {}",
        verb.map_or("deploy", |(_, verb)| verb),
        manifest.version
    )
}

//! Adds deployments to the audit history.

use cluster::ClockReading;
use cluster::http::{HttpRequest, HttpResponse};
use verwalter_model::audit::AuditRecord;
use verwalter_model::distribution::accept::AuthorizedSigner;
use verwalter_model::distribution::auth;
use verwalter_model::distribution::manifest::SignedReleaseManifest;
use verwalter_model::distribution::release::ReleaseKind;

use crate::distribution::process::routes::DistributionApiRejection;
use crate::distribution::process::{ImageDistributionProcess, deploy_api};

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
    let request = manifest.release();
    let verb = match request.kind {
        ReleaseKind::Deployment | ReleaseKind::Inherited(_) => "deploy",
        ReleaseKind::Rollback(_) => "rollback",
        ReleaseKind::Restart(_) if request.stopped_services.is_empty() => "restart",
        ReleaseKind::Restart(_) => "stop or start",
        ReleaseKind::Cancellation(_) | ReleaseKind::JobCancellation { .. } => "cancel",
    };
    let subject = if release.is_configuration() {
        "configuration"
    } else {
        &manifest.application
    };
    format!("{verb} {subject} as {}", manifest.version)
}

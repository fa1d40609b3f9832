//! Adds deployments to the audit history.

use cluster::ClockReading;
use cluster::http::HttpRequest;
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::audit::AuditRecord;
use verwalter_model::distribution::accept::AuthorizedSigner;
use verwalter_model::distribution::auth;
use verwalter_model::distribution::manifest::SignedReleaseManifest;
use verwalter_model::distribution::release::ReleaseKind;

use crate::distribution::process::report_api::describe_release;
use crate::distribution::process::routes::{DistributionApiRejection, DistributionApiResult};
use crate::distribution::process::{ImageDistributionProcess, deploy_api};

/// Handles the upload of a manifest. A client sends its manifest several times, so only the request that stores or
/// refuses the release is recorded.
pub fn handle_manifest_upload(
    process: &mut ImageDistributionProcess,
    source: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult {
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
            &describe(process, &release),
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

pub fn describe(process: &ImageDistributionProcess, release: &SignedReleaseManifest) -> String {
    let manifest = &release.manifest;
    let subject = if release.is_configuration() {
        "configuration"
    } else {
        &manifest.application
    };
    let action = match manifest.release().kind {
        ReleaseKind::Deployment | ReleaseKind::Inherited(_) => format!("deploy {subject}"),
        ReleaseKind::Rollback(_) => format!("rollback {subject}"),
        ReleaseKind::Restart(original) => {
            let report = |release| describe_release(process, release, &ApplicationStatus::default());
            let original = process.store.releases.get(&format!("{subject}/{original}"));
            let original = original.map(|original| report(original));
            match report(release).service_change(original.as_slice()) {
                Some(change) => format!("{} {subject} {}", change.action, change.services.join(", ")),
                None => format!("restart {subject}"),
            }
        }
        ReleaseKind::Cancellation(_) | ReleaseKind::JobCancellation { .. } => format!("cancel {subject}"),
    };
    format!("{} as {}", action.trim_end(), manifest.version)
}

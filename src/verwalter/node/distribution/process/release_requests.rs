//! Creates the release for a rollback, restart, stop, start or cancellation, whether a client or the web UI asks.
//!
//! The release is a marked copy of a stored one, so it is ordered and replicated like a deployment.

use cluster::ClockReading;
use cluster::http::{HttpRequest, HttpResponse};
use common::secrets::Ed25519PrivateKey;
use sys::random;
use verwalter_decisions::releases::repeat::{remaining_action, repeat};
use verwalter_model::distribution::accept::AuthorizedSigner;
use verwalter_model::distribution::manifest::{ReleaseManifest, SignedReleaseManifest};
use verwalter_model::distribution::release::Release;
use verwalter_model::distribution::release_request::{ReleaseRequest, ReleaseRequestResponse};
use verwalter_model::distribution::rollback_secrets::SecretDifferences;

use super::routes::{DistributionApiResult, parse_body};
use super::{ImageDistributionProcess, deploy_api, deploy_audit, release_secrets, running_release};
use crate::host::spare_space;

pub fn handle_request(
    process: &mut ImageDistributionProcess,
    application: &str,
    signer: &AuthorizedSigner,
    source: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult {
    let body: ReleaseRequest = parse_body(request)?;
    let mut response = ReleaseRequestResponse::default();
    if let Some(stored) = process
        .store
        .releases
        .get(&format!("{application}/{}", body.version))
    {
        // The client repeats its request after a lost response.
        if stored.manifest.release().kind.repeated_version().is_none() || stored.manifest.key != signer.name {
            return Err((
                409,
                format!("{} already exists; run the command again", stored.name()),
            ));
        }
        response.release = Some(stored.text.clone());
    } else if let Some((release, summary, secrets)) = build(process, application, &body, &signer.name, now)? {
        if !body.is_preview {
            spare_space::release_if_disk_is_full(&process.settings.storage);
            let stored = store(process, &release, signer.is_owner());
            deploy_audit::record(
                process,
                signer,
                source,
                &deploy_audit::describe(process, &release),
                stored.as_ref().err(),
            );
            stored?;
        }
        response = ReleaseRequestResponse {
            needs_owner_signature: needs_owner_signature(process, &release),
            release: Some(release.text),
            summary,
            secrets: Some(secrets),
        };
    }
    Ok(HttpResponse::json(&response))
}

/// Returns the release, a line that describes it and its differing secrets, or `None` if nothing would change.
pub fn build(
    process: &ImageDistributionProcess,
    application: &str,
    request: &ReleaseRequest,
    sender: &str,
    now: ClockReading,
) -> DistributionApiResult<Option<(SignedReleaseManifest, String, SecretDifferences)>> {
    let history = deploy_api::release_history(process, application);
    let Some(action) = remaining_action(&history, request.action.clone()) else {
        return Ok(None);
    };
    let (mut manifest, summary) =
        repeat(&history, application, &action, &request.version).map_err(|reason| (409, reason))?;
    let release = Release {
        downgrades_data_stores: request.downgrades_data_stores,
        ..manifest.release()
    };
    manifest.variables.extend(release.encode());
    let mut secrets = SecretDifferences::default();
    if release.kind.restored_version().is_some() {
        secrets = release_secrets::for_rollback(process, &history, &mut manifest, request.keeps_secrets)
            .map_err(|reason| (409, reason))?;
    }
    let manifest = ReleaseManifest {
        version: request.version.clone(),
        signed_at_secs: history.next_signing_time(now.wall.as_secs()),
        based_on: request.based_on.clone().or(manifest.based_on),
        detached_volumes: Some(request.detached_volumes.clone()),
        ..manifest
    };
    Ok(Some((sign(manifest, sender)?, summary, secrets)))
}

/// The manifest format requires a signature, so the node uses a temporary key and records the sender's name in place
/// of a fingerprint. The other nodes accept the release because of the cluster key, and give it only the permissions
/// of a deploy key.
pub fn sign(mut manifest: ReleaseManifest, sender: &str) -> DistributionApiResult<SignedReleaseManifest> {
    manifest.key = sender.into();
    let key = random::bytes()
        .ok()
        .and_then(|seed| Ed25519PrivateKey::from_seed(&seed));
    let release = key
        .and_then(|key| SignedReleaseManifest::new(manifest, &key))
        .ok_or((
            500,
            "cannot generate a key; check that no seccomp filter blocks getrandom(2)".to_string(),
        ))?;
    SignedReleaseManifest::parse(&release.text).map_err(|reason| (400, reason))
}

fn needs_owner_signature(process: &ImageDistributionProcess, release: &SignedReleaseManifest) -> bool {
    !release.restricted_variables().is_empty()
        || process.applications.get(&release.manifest.application).is_none()
}

/// Applies the checks of a deployment to a release from [`sign`], and stores it.
pub fn store(
    process: &mut ImageDistributionProcess,
    release: &SignedReleaseManifest,
    by_owner: bool,
) -> DistributionApiResult<()> {
    let application = &release.manifest.application;
    if needs_owner_signature(process, release) {
        let cause = match release.restricted_variables().first() {
            Some(name) => format!("only an owner's key may set its variable {name:?}"),
            None => format!("sandbox {application} has no valid key `application`"),
        };
        let next_step = format!("use `vagga --on {application}` with an owner's key");
        return Err((
            403,
            format!("cannot repeat this release, because {cause}; {next_step}"),
        ));
    }
    let sandbox = process
        .store
        .sandbox(&process.rules, application)
        .map_err(|reason| (403, reason))?;
    deploy_api::check_base(process, release)?;
    deploy_api::check_settings(process, release, &sandbox, by_owner).map_err(|reason| (403, reason))?;
    running_release::check_volumes(process, release, None)?;
    // The sandbox may have changed since the images arrived. Only a signature matters for a base image.
    let images = release.images().iter();
    for image in images.filter(|image| sandbox.has_image_keys() || !release.has_base_image(&image.name)) {
        if let Some(layout) = process.store.indexes.get(image) {
            sandbox
                .check_image(image, &layout, release)
                .map_err(|reason| (403, reason))?;
        }
    }
    process
        .store
        .releases
        .add(release.clone())
        .map_err(|reason| (507, reason))?;
    process.needs_reconcile = true;
    log::info!("created release {} for {}", release.name(), release.manifest.key);
    Ok(())
}

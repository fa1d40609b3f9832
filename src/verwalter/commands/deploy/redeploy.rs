//! Asks a node to roll an application back, to cancel a release, or to restart, stop or start services.

use std::io::IsTerminal;

use common::cli::output::{print_line, print_stderr};
use common::secrets::{Ed25519PrivateKey, openssh};
use verwalter_model::distribution::manifest::{
    ReleaseManifest, SignedReleaseManifest, generate_version_name,
};
use verwalter_model::distribution::messages::DeployPreflightResponse;
use verwalter_model::distribution::release::Release;
pub use verwalter_model::distribution::release_request::RedeployAction;
use verwalter_model::distribution::release_request::{ReleaseRequest, ReleaseRequestResponse};
use verwalter_model::distribution::rollback_secrets::join;
use verwalter_model::failure::CommandResult;

use crate::deploy::payload::{sign_manifest, signing_time_secs};
use crate::deploy::upload::{ReleaseUploadError, ReleaseUploader};
use crate::deploy::{DeployOptions, DeploySource, read_key};
use crate::prompt;

/// Performs `action`, and follows the rollout.
pub fn run(options: &DeployOptions, action: RedeployAction) -> CommandResult {
    options.deploy(
        &read_key(&options.key)?,
        DeploySource::Earlier(RepeatedRelease::Action(action)),
    )
}

/// Deploys a release whose images are already on the node, and follows the rollout.
pub fn send(
    options: &DeployOptions,
    key: &Ed25519PrivateKey,
    release: SignedReleaseManifest,
) -> CommandResult {
    options.deploy(
        key,
        DeploySource::Earlier(RepeatedRelease::Signed(Box::new(release))),
    )
}

/// A release that needs no upload of images. After a preview, it stays the same if the client continues on another node.
pub enum RepeatedRelease {
    Action(RedeployAction),
    Previewed(ReleaseRequest, Box<SignedReleaseManifest>),
    Signed(Box<SignedReleaseManifest>),
}

impl RepeatedRelease {
    /// Returns the release that the node would create, or `None` if there is nothing to change.
    pub fn prepare(
        &mut self,
        uploader: &mut ReleaseUploader,
        options: &DeployOptions,
        key: &Ed25519PrivateKey,
        preflight: &DeployPreflightResponse,
    ) -> Result<Option<SignedReleaseManifest>, ReleaseUploadError> {
        let action = match self {
            RepeatedRelease::Signed(release) | RepeatedRelease::Previewed(_, release) => {
                return Ok(Some(SignedReleaseManifest::clone(release)));
            }
            RepeatedRelease::Action(action) => action.clone(),
        };
        let mut request = ReleaseRequest {
            action,
            version: generate_version_name(signing_time_secs(preflight)),
            based_on: preflight.newest.as_ref().map(|newest| newest.version.clone()),
            detached_volumes: options.detached_volumes.clone(),
            downgrades_data_stores: Release::decode(&options.release.variables).downgrades_data_stores,
            keeps_secrets: false,
            is_preview: true,
        };
        let response = match request.action {
            RedeployAction::Rollback(_) => preview_rollback(uploader, options, &mut request)?,
            _ => send_request(uploader, &options.application, &request)?,
        };
        let Some(text) = response.release else {
            return Ok(None);
        };
        let mut release = SignedReleaseManifest::parse(&text)?;
        if response.needs_owner_signature {
            release = sign_preview(release.manifest, &request, options, key)?;
            *self = RepeatedRelease::Signed(Box::new(release.clone()));
        } else {
            request.is_preview = false;
            *self = RepeatedRelease::Previewed(request, Box::new(release.clone()));
        }
        if !options.is_dry_run && !options.is_quiet {
            print_line(&response.summary);
        }
        Ok(Some(release))
    }

    /// Makes the node store the release from [`Self::prepare`], and replaces `release` with the stored one.
    pub fn submit(
        &self,
        uploader: &mut ReleaseUploader,
        release: &mut SignedReleaseManifest,
    ) -> Result<(), ReleaseUploadError> {
        let RepeatedRelease::Previewed(request, _) = self else {
            return uploader.send(release, &[], None).map(drop);
        };
        let stored = send_request(uploader, &release.manifest.application, request)?.release;
        let stored =
            stored.ok_or("the services changed in the meantime; run the command again".to_string())?;
        *release = SignedReleaseManifest::parse(&stored)?;
        Ok(())
    }
}

/// Previews a rollback, and decides about the secrets that have been replaced since its target.
fn preview_rollback(
    uploader: &mut ReleaseUploader,
    options: &DeployOptions,
    request: &mut ReleaseRequest,
) -> Result<ReleaseRequestResponse, ReleaseUploadError> {
    let application = &options.application;
    let preview = send_request(uploader, application, request)?;
    let Some(differences) = preview.secrets.clone() else {
        request.keeps_secrets = !options.restores_secrets;
        common::report!(
            "warning: the node runs an older version, which does not compare the secrets in images"
        );
        return send_request(uploader, application, request);
    };
    let names = join(&differences.replaced);
    let can_ask = !options.is_dry_run && std::io::stdin().is_terminal();
    let reason = format!("A later release has replaced the secret {names}.\n");
    if options.restores_secrets
        || can_ask
            && !names.is_empty()
            && ask_for_earlier_secrets(&reason).map_err(ReleaseUploadError::Fatal)?
    {
        print_stderr(&differences.describe(true));
        return Ok(preview);
    }
    request.keeps_secrets = true;
    let preview = send_request(uploader, application, request)?;
    print_stderr(&preview.secrets.as_ref().unwrap_or(&differences).describe(false));
    Ok(preview)
}

pub fn ask_for_earlier_secrets(reason: &str) -> Result<bool, String> {
    prompt::ask(&format!("{reason}Also return to the earlier value?"), false)
}

fn send_request(
    uploader: &mut ReleaseUploader,
    application: &str,
    request: &ReleaseRequest,
) -> Result<ReleaseRequestResponse, ReleaseUploadError> {
    uploader.post(&format!("/v1/request/{application}"), request)
}

/// The preview may have arrived over an unauthenticated connection. The node verifies a release that claims to repeat
/// another one, so the client signs no other kind.
fn sign_preview(
    preview: ReleaseManifest,
    request: &ReleaseRequest,
    options: &DeployOptions,
    key: &Ed25519PrivateKey,
) -> Result<SignedReleaseManifest, String> {
    let manifest = ReleaseManifest {
        application: options.application.clone(),
        key: openssh::fingerprint(key.public()),
        detached_volumes: Some(request.detached_volumes.clone()),
        ..preview
    };
    let release = sign_manifest(manifest, key, &options.key)?;
    if release
        .processes()
        .and(release.manifest.release().kind.repeated_version())
        .is_none()
    {
        return Err(
            "the node's response is not a copy of an earlier release; check the network path to it".into(),
        );
    }
    Ok(release)
}

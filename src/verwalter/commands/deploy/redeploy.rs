//! Rolls an application back, cancels a release, or restarts, stops or starts services. Each request is an
//! earlier release that is signed under a new version name.

use common::cli::output::print_line;
use common::secrets::{openssh, Ed25519PrivateKey};
use verwalter_decisions::releases::repeat::{repeat, RedeployAction};
use verwalter_model::distribution::manifest::{
    generate_version_name, ReleaseManifest, SignedReleaseManifest,
};
use verwalter_model::distribution::messages::DeployPreflightResponse;
use verwalter_model::failure::CommandResult;

use crate::deploy::payload::{sign_manifest, signing_time_secs};
use crate::deploy::upload::{ReleaseUploadError, ReleaseUploader};
use crate::deploy::{read_key, DeployOptions, DeploySource};

/// Performs `action`, and follows the rollout.
pub fn run(options: &DeployOptions, action: RedeployAction) -> CommandResult {
    let source = DeploySource::Earlier(RepeatedRelease { action, signed: None });
    options.deploy(&read_key(&options.key)?, source)
}

/// Deploys a release whose images are already on the node, and follows the rollout.
pub fn send(
    options: &DeployOptions,
    key: &Ed25519PrivateKey,
    release: SignedReleaseManifest,
) -> CommandResult {
    let (action, signed) = (RedeployAction::Restart(None), Some(Box::new(release)));
    options.deploy(key, DeploySource::Earlier(RepeatedRelease { action, signed }))
}

pub struct RepeatedRelease<'a> {
    action: RedeployAction<'a>,
    /// The release stays the same if the client continues on another node.
    signed: Option<Box<SignedReleaseManifest>>,
}

impl RepeatedRelease<'_> {
    pub fn prepare(
        &mut self,
        uploader: &mut ReleaseUploader,
        options: &DeployOptions,
        key: &Ed25519PrivateKey,
        preflight: &DeployPreflightResponse,
    ) -> Result<SignedReleaseManifest, ReleaseUploadError> {
        if let Some(signed) = &self.signed {
            return Ok(SignedReleaseManifest::clone(signed));
        }
        let application = &options.application;
        if preflight.outdated_nodes.is_none() {
            let error = super::configuration::outdated_error(&preflight.node);
            return Err(ReleaseUploadError::RejectedByNode(error));
        }
        if matches!(self.action, RedeployAction::Stop(_) | RedeployAction::Cancel(_))
            || !options.variables.is_empty()
        {
            super::configuration::require_0_12(preflight).map_err(ReleaseUploadError::Fatal)?;
        }
        let history = uploader.get(&format!("/v1/history/{application}"))?;
        let signed_at_secs = signing_time_secs(preflight);
        let version = generate_version_name(signed_at_secs);
        let (mut manifest, summary) =
            repeat(&history, application, self.action, &version).map_err(ReleaseUploadError::Fatal)?;
        manifest.variables.extend(options.variables.clone());
        let manifest = ReleaseManifest {
            application: application.clone(),
            version,
            key: openssh::fingerprint(key.public()),
            signed_at_secs,
            detached_volumes: Some(options.detached_volumes.clone()),
            ..manifest
        };
        let signed = sign_manifest(manifest, key, &options.key).map_err(ReleaseUploadError::Fatal)?;
        if !options.is_dry_run {
            print_line(&summary);
        }
        self.signed = Some(Box::new(signed.clone()));
        Ok(signed)
    }
}

//! Rolls a copy back without a plan, questions or progress messages, as one step of a rehearsal.

use std::time::Duration;

use common::cli::phases;
use sys::time::MonotonicTime;
use verwalter_model::distribution::manifest::{SignedReleaseManifest, generate_version_name};
use verwalter_model::distribution::messages::{DeployPreflightResponse, ReleaseRolloutStatus};
use verwalter_model::distribution::release_request::{
    RedeployAction, ReleaseRequest, ReleaseRequestResponse,
};

use super::outcome::RolloutMonitor;
use super::payload::signing_time_secs;
use super::upload::{ReleaseUploadError, ReleaseUploader};
use super::{DeployOptions, STATUS_POLL_INTERVAL, read_key};

/// Returns the reason if `version` does not run within `timeout`. An error means that the result is unknown, or that the
/// node has refused the rollback.
pub fn run(
    options: &DeployOptions,
    version: &str,
    timeout: Duration,
) -> Result<Option<String>, ReleaseUploadError> {
    let application = &options.application;
    let key = read_key(&options.key)?;
    let mut connected = Err(ReleaseUploadError::Fatal("no node to deploy to".into()));
    for address in &options.addresses {
        let mut uploader = ReleaseUploader::new(&options.connection, *address, &key, None)?;
        let preflight = uploader.get::<DeployPreflightResponse>(&format!("/v1/terms/{application}"));
        connected = preflight.map(|preflight| (uploader, preflight));
        if connected.is_ok() {
            break;
        }
    }
    let (mut uploader, preflight) = connected?;
    let request = ReleaseRequest {
        action: RedeployAction::Rollback(Some(version.into())),
        version: generate_version_name(signing_time_secs(&preflight)),
        based_on: preflight.newest.map(|newest| newest.version),
        detached_volumes: Default::default(),
        downgrades_data_stores: false,
        keeps_secrets: false,
        is_preview: false,
    };
    let response: ReleaseRequestResponse = uploader.post(&format!("/v1/request/{application}"), &request)?;
    let release = SignedReleaseManifest::parse(&response.release.unwrap_or_default())?;
    let mut monitor = RolloutMonitor::new(&release.manifest, timeout, MonotonicTime::now());
    loop {
        let status: ReleaseRolloutStatus = uploader.get(&format!("/v1/follow/{}", release.name()))?;
        match monitor.step(&status, MonotonicTime::now()).1 {
            Some(0) => return Ok(None),
            Some(_) => {
                let verdict = super::failure_screen::verdict_of(&status, &request.version);
                let reason = verdict.map(|verdict| verdict.describe_cause(application));
                return Ok(Some(reason.unwrap_or("its services do not become ready".into())));
            }
            None => phases::tick(),
        }
        std::thread::sleep(STATUS_POLL_INTERVAL);
    }
}

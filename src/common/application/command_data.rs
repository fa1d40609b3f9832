//! The JSON that vagga and verwalter's commands exchange through files and pipes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sys::time::UnixTime;

use super::process::DeployedApplication;
use super::pulled_images::CheckoutFindings;
use crate::image::content_times::FixedBuildTimes;
use crate::lithos_config::ids::IdMappingConfig;
use crate::secrets::SecretFingerprints;

/// The output of `verwalter app describe`. It includes that of `fingerprint-key`, which saves a deployment one SSH
/// session.
#[derive(Serialize, Deserialize)]
pub struct ApplicationDescription {
    #[serde(flatten)]
    pub deployed: DeployedApplication,
    /// `None` if the key cannot be decrypted, which `fingerprint-key` then reports.
    pub fingerprints: Option<SecretFingerprints>,
}

/// The content of the file that `verwalter deploy --release` names.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReleaseFile {
    /// The path of each image, by the key that the processes use for it.
    pub images: BTreeMap<String, PathBuf>,
    /// The base image of an image, by the same key.
    pub base_images: BTreeMap<String, LocalBaseImage>,
    /// The variables that the scheduler receives.
    pub variables: Map<String, Value>,
    #[serde(rename = "plan")]
    pub findings: CheckoutFindings,
    /// The parent, if the application is a copy.
    pub copy_of: Option<String>,
    pub rehearsal_exceptions: Vec<String>,
    pub has_copy_values: bool,
}

/// An entry of `base_images` in a release file.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalBaseImage {
    pub path: PathBuf,
    /// The file that keeps the digests of the image's files between deployments.
    pub digest_cache: PathBuf,
    /// The file that keeps a `BaseImageSummary`. A program that changes the image must delete this file first.
    pub summary: PathBuf,
    /// Changed files of this image and of its top image get the time of the deployment, unless they are older
    /// than this Unix time. Without it, all files keep their times.
    pub generated_since: Option<i64>,
    /// Files with one of these times get a time that depends on their content.
    pub fixed_times: Option<FixedBuildTimes>,
}

/// The output of `verwalter app backups --json`. verwalter describes each backup in full, and vagga reads a
/// [`ListedBackup`].
#[derive(Serialize, Deserialize)]
pub struct BackupListing<Backup = ListedBackup> {
    /// The ID of the backup that a restore uses by default.
    pub latest: Option<String>,
    pub backups: Vec<Backup>,
    /// The destinations that could not be read.
    pub errors: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<ListedTime>,
}

/// The time to which PostgreSQL's log brings the backup.
#[derive(Serialize, Deserialize)]
pub struct ListedTime {
    pub time: UnixTime,
    pub description: String,
    pub release: String,
}

/// The properties of a backup that a restore to development volumes needs.
#[derive(Deserialize)]
pub struct ListedBackup {
    pub id: String,
    pub time: UnixTime,
    pub bytes: u64,
    pub architecture: String,
    pub volumes: Vec<String>,
    pub uid_map: Vec<IdMappingConfig>,
    pub gid_map: Vec<IdMappingConfig>,
}

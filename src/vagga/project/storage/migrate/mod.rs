//! The old formats of the storage, and the old spellings within stored keys.
//!
//! Volumes of every release open. Outdated layers are rebuilt, and outdated images and running groups are refused.
//! `bats/vagga/recordings.bats` opens a project of each release.

mod checkout_data;
mod storage_dir;
mod volumes;

use std::io;

use serde_derive::{Deserialize, Serialize};

pub(super) use self::checkout_data::{CheckoutData, GIT_MARKER};
pub(super) use self::storage_dir::{
    is_unrecorded_storage_dir, record_image_links, unrecorded_storage_dir, without_storage_link,
};
pub(super) use self::volumes::{InheritedVolumes, has_separate_volume, require_owner};
use crate::config::SetupStep;

/// The prefix of layer cache keys. It must not change, or every layer would be rebuilt. If the output of a build step
/// changes, increase that step's `revision` instead.
pub(crate) const LAYER_KEY_TAG: &str = "vagga layer 1, 0.9.0";

/// Returns the options of `step` for its layer cache key, with the defaults of the keys that 0.17 has deleted.
/// The text is empty if an option is not UTF-8.
pub(crate) fn step_key_text(step: &SetupStep) -> String {
    let json = serde_json::to_string(step).unwrap_or_default();
    match (step, json.strip_suffix("}}")) {
        (SetupStep::PipConfig(_), Some(open)) => [open, r#","get_pip_args":[]}}"#].concat(),
        (SetupStep::SubConfig(_), Some(open)) => {
            // Only a source in Git ends with two braces.
            open.replace(r#"}},"path":"#, r#","path":"/"}},"path":"#) + r#","cache":null}}"#
        }
        _ => json,
    }
}

/// Marks an image's or layer's metadata as complete. 0.10 ignored `VOLUME`, and wrote no marker. Up to 0.16, the
/// derived images have the value `true`. Neither can be parsed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "bool", into = "bool")]
pub struct CompleteMetadata;

impl TryFrom<bool> for CompleteMetadata {
    type Error = &'static str;

    fn try_from(predates_metadata: bool) -> Result<CompleteMetadata, &'static str> {
        (!predates_metadata)
            .then_some(CompleteMetadata)
            .ok_or("vagga 0.10 has built the base image")
    }
}

impl From<CompleteMetadata> for bool {
    fn from(_: CompleteMetadata) -> bool {
        false
    }
}

/// Returns an error of the kind `Unsupported` if the unreadable `record` describes a command that an older vagga runs.
pub fn unsupported_group(record: &[u8]) -> Option<io::Error> {
    let record: serde_json::Value = serde_json::from_slice(record).ok()?;
    let command = record.get("command")?.as_str()?;
    let process = record.get("process")?.as_u64()?;
    let text = format!(
        "a vagga before 0.17 is running {command:?} in this project; stop it with `kill {process}`, which keeps its \
         volumes, and run this command again"
    );
    Some(io::Error::new(io::ErrorKind::Unsupported, text))
}

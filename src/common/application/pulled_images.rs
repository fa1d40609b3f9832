//! The release variable `pulled_images`, which records the registry images that a release was built from.
//!
//! Nodes validate it as an ordinary variable. Its strings must therefore keep to the characters that
//! a deploy key may use.

use std::collections::{BTreeMap, BTreeSet};

use serde_derive::{Deserialize, Serialize};

use super::variable::ReleaseVariable;

pub const PULLED_IMAGES_VARIABLE: ReleaseVariable<PulledImages> = ReleaseVariable::new("pulled_images");
pub const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// The images by [`record_key`].
pub type PulledImages = BTreeMap<String, PulledImage>;

/// The image that a reference such as `postgres:16` stands for in one release.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PulledImage {
    /// `None` if the image came from a cache that has not recorded its digest, such as `image-cache-url`.
    #[serde(flatten)]
    pub resolved: Option<ResolvedImage>,
    /// The processes whose build reads the image.
    pub used_by: BTreeSet<String>,
    /// The processes that run on the image, as opposed to copying files from it.
    pub base_of: BTreeSet<String>,
}

/// The result of looking up a reference in its registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedImage {
    /// The digest of the index, or of the manifest if there is no index.
    pub digest: String,
    /// The Unix time at which the image was built, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<u64>,
    /// The Unix time of the day of the lookup. With a finer unit, every repeated pull would be a new release.
    pub pulled: u64,
}

/// Returns `reference` without the brackets of an IPv6 address, which a deploy key may not use.
pub fn record_key(reference: &str) -> String {
    reference.replace(['[', ']'], "~")
}

impl PulledImage {
    pub fn digest(&self) -> Option<&str> {
        self.resolved.as_ref().map(|resolved| resolved.digest.as_str())
    }
}

/// The facts for the plan of a release that only the deploying checkout has.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckoutFindings {
    /// The running commit, if the release does not contain it.
    pub reverted_commit: Option<RevertedCommit>,
    pub notes: Vec<String>,
    /// The services that run a registry image as it is, and for which no pull was requested.
    pub unpulled_services: BTreeSet<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RevertedCommit {
    pub id: String,
    /// The subject and the author.
    pub description: String,
}

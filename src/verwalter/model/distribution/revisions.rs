//! Records the revision in which each part of the configuration last changed, in order to detect an outdated
//! checkout.
//!
//! A *part* is a file in `keys/` or `sandboxes/`, or any other directory as a whole. A *revision* is the signing
//! time of a configuration deployment, which increases with each one. The record is part of the signed
//! manifest, so it also reaches nodes that join later.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use common::image::layout::block_digest;
use rustc_serialize::hex::ToHex;
use serde_derive::{Deserialize, Serialize};

use super::listing::ConfigDirListing;

/// Keeps the record within the size limit of a manifest.
const MAX_PARTS: usize = 400;
const DIGEST_BYTES: usize = 8;

/// The content of configuration directories, by name. `None` means that the directory does not exist.
pub type ConfigListings = BTreeMap<String, Option<ConfigDirListing>>;

/// The last change of each part, by its path.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ConfigRevisions(BTreeMap<String, PartRevision>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct PartRevision {
    revision: u64,
    /// `None` if the part was removed.
    digest: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ConfigChange {
    Add,
    Change,
    Remove,
}

/// Returns the entries that differ between two maps.
pub fn changes<T: PartialEq>(
    before: &BTreeMap<String, T>,
    after: &BTreeMap<String, T>,
) -> BTreeMap<String, ConfigChange> {
    let change = |name| match (before.get(name), after.get(name)) {
        (None, _) => Some(ConfigChange::Add),
        (_, None) => Some(ConfigChange::Remove),
        (old, new) => (old != new).then_some(ConfigChange::Change),
    };
    let names = before.keys().chain(after.keys());
    names
        .filter_map(|name| Some((name.clone(), change(name)?)))
        .collect()
}

/// Returns the digest of each part. Modes and empty directories are ignored, because they differ between checkouts.
pub fn part_digests(listings: &ConfigListings) -> BTreeMap<String, String> {
    let mut parts: BTreeMap<String, String> = BTreeMap::new();
    for (directory, listing) in listings {
        for (path, summary) in listing
            .iter()
            .flatten()
            .filter(|(path, _)| !path.starts_with('.'))
        {
            let Some((_, content)) = summary.split_once(' ') else {
                continue;
            };
            let part = match directory.as_str() {
                "keys" | "sandboxes" => format!("{directory}/{path}"),
                _ => format!("{directory}/"),
            };
            parts
                .entry(part)
                .or_default()
                .push_str(&format!("{path}\0{content}\0"));
        }
    }
    for text in parts.values_mut() {
        *text = block_digest(text.as_bytes())[..DIGEST_BYTES].to_hex();
    }
    parts
}

/// Returns whether deploying `listings` replaces the directory that contains `part`.
pub fn is_replaced_by(part: &str, listings: &ConfigListings) -> bool {
    let directory = part.split('/').next().unwrap_or_default();
    listings.get(directory).is_some_and(Option::is_some)
}

impl ConfigRevisions {
    pub fn latest(&self) -> u64 {
        self.0
            .values()
            .map(|part| part.revision)
            .max()
            .unwrap_or_default()
    }

    pub fn was_removed(&self, path: &str) -> bool {
        self.0.get(path).is_some_and(|part| part.digest.is_none())
    }

    /// Returns the changes with which a checkout of revision `base` would undo a later revision.
    pub fn conflicts(&self, checkout: &ConfigListings, base: u64) -> BTreeMap<String, ConfigChange> {
        let mut changes = self.changes_by(checkout);
        changes.retain(|path, _| self.0.get(path).is_some_and(|part| part.revision > base));
        changes
    }

    /// Records the deployment of `listings` as `revision`.
    pub fn record(&mut self, listings: &ConfigListings, revision: u64) {
        let mut digests = part_digests(listings);
        for path in self.changes_by(listings).into_keys() {
            let digest = digests.remove(&path);
            self.0.insert(path, PartRevision { revision, digest });
        }
        // Revoked keys are the last entries to be dropped.
        let mut parts = Vec::from_iter(std::mem::take(&mut self.0));
        parts.sort_by_key(|(path, part)| {
            Reverse((path.starts_with("keys/") && part.digest.is_none(), part.revision))
        });
        self.0.extend(parts.into_iter().take(MAX_PARTS));
    }

    fn changes_by(&self, listings: &ConfigListings) -> BTreeMap<String, ConfigChange> {
        let replaced = self.0.iter().filter(|(path, _)| is_replaced_by(path, listings));
        let before = replaced.filter_map(|(path, part)| Some((path.clone(), part.digest.clone()?)));
        changes(&before.collect(), &part_digests(listings))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(files: &[(&str, &str)]) -> ConfigListings {
        let listing = files
            .iter()
            .map(|(name, summary)| (name.to_string(), summary.to_string()));
        [("keys".into(), Some(listing.collect()))].into()
    }

    #[test]
    fn only_undoing_a_later_revision_is_a_conflict() {
        let old = keys(&[("a", "644 1"), ("b", "644 1"), ("c", "644 1")]);
        let mut revisions = ConfigRevisions::default();
        revisions.record(&old, 1);
        revisions.record(&keys(&[("b", "644 2"), ("c", "644 1"), ("d", "644 1")]), 2);
        let expected = [
            ("keys/a", ConfigChange::Add),
            ("keys/b", ConfigChange::Change),
            ("keys/d", ConfigChange::Remove),
        ];
        assert_eq!(
            revisions.conflicts(&old, 1),
            expected.map(|(path, change)| (path.to_string(), change)).into()
        );
        assert!(revisions.conflicts(&old, 2).is_empty());
        let merged = keys(&[
            ("b", "600 2"),
            ("c", "644 edited"),
            ("d", "644 1"),
            ("e", "644 1"),
        ]);
        assert!(revisions.conflicts(&merged, 1).is_empty());
        assert!(revisions.conflicts(&[("keys".into(), None)].into(), 0).is_empty());
    }

    #[test]
    fn a_revocation_outlasts_the_size_limit() {
        let old = keys(&[("ci", "644 1")]);
        let mut revisions = ConfigRevisions::default();
        revisions.record(&old, 1);
        revisions.record(&keys(&[]), 2);
        let many = (0..MAX_PARTS).map(|n| (n.to_string(), "644 1".into()));
        revisions.record(&[("sandboxes".into(), Some(many.collect()))].into(), 3);
        assert_eq!(
            (revisions.0.len(), revisions.conflicts(&old, 1).len()),
            (MAX_PARTS, 1)
        );
    }
}

//! Saves the builder's in-memory state together with the cached image layer of a build step, so that a later
//! build can resume after that step.
//!
//! When a container is based on another, finished container, the state is instead reconstructed by calling
//! `BuildStep::replay` for each of that container's steps. That is not sufficient for an unfinished build. It
//! would lose state that matters only until the end of the build, such as the list of build dependencies. It
//! would also repeat the deletions of `!Remove` steps.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};
use vagga_base::failure::VaggaError;

use super::builder::ImageBuilder;
use super::distro;
use super::mounts::{BuildMountSource, BuildTimeMount};
use super::state::AccumulatedBuildSettings;

/// The builder's in-memory state after a build step. It is stored with the step's cached image layer, so that
/// a later build can resume from that layer.
#[derive(Serialize, Deserialize)]
pub(super) struct BuildStateSnapshot<S = AccumulatedBuildSettings> {
    /// Environment variables that steps have set (`Some`) or removed (`None`).
    environ: BTreeMap<String, Option<String>>,
    mounted: Vec<BuildTimeMount>,
    #[serde(rename = "made")]
    created_mount_points: Vec<PathBuf>,
    distribution: Option<distro::DistroPackageManagerSnapshot>,
    #[serde(flatten)]
    settings: S,
}

/// Serializes the builder's state as JSON. Returns `None` if part of it cannot be saved, in which case no
/// build can resume from this step.
pub(super) fn take(b: &ImageBuilder) -> Option<serde_json::Value> {
    let snapshot = BuildStateSnapshot {
        environ: environ_diff(&b.initial_environ, &b.environ),
        mounted: b.mounted.iter().filter(|m| is_restorable(m)).cloned().collect(),
        created_mount_points: b.created_mount_points.clone(),
        distribution: match &b.state.distribution {
            Some(d) => Some(d.save()?),
            None => None,
        },
        settings: &b.state,
    };
    serde_json::to_value(snapshot).ok()
}

/// Parses a saved state. Returns `None` if its format is incompatible with this version of vagga.
pub(super) fn parse(value: &serde_json::Value) -> Option<BuildStateSnapshot> {
    serde_json::from_value(value.clone()).ok()
}

/// Restores the builder's state from `snapshot`. The root filesystem must consist of the image layers with
/// which the snapshot was saved, and must not have any mounts made by build steps.
pub(super) fn restore(b: &mut ImageBuilder, snapshot: BuildStateSnapshot) -> Result<(), VaggaError> {
    for (name, value) in snapshot.environ {
        match value {
            Some(value) => b.environ.insert(name, value),
            None => b.environ.remove(&name),
        };
    }
    b.state = snapshot.settings;
    b.created_mount_points = snapshot.created_mount_points;
    for mounted in snapshot.mounted.into_iter().filter(is_restorable) {
        b.add_mount(mounted)?;
    }
    if let Some(saved) = snapshot.distribution {
        b.state.distribution = Some(saved.restore(b)?);
    }
    Ok(())
}

/// Returns whether a mount may be restored when a build resumes from a cached image layer. Mounts of host
/// directories may not, and must be authorized again. The saved list of mounts cannot be trusted, because it
/// is stored in the project directory, which containers can write to.
pub(super) fn is_restorable(mounted: &BuildTimeMount) -> bool {
    !matches!(mounted.source, BuildMountSource::Host { .. })
}

/// Returns the variables that must be set (`Some`) or removed (`None`) to turn the environment `from` into
/// `to`.
pub(super) fn environ_diff(
    from: &BTreeMap<String, String>,
    to: &BTreeMap<String, String>,
) -> BTreeMap<String, Option<String>> {
    let set = to
        .iter()
        .filter(|(name, value)| from.get(*name) != Some(value))
        .map(|(name, value)| (name.clone(), Some(value.clone())));
    let removed = from.keys().filter(|name| !to.contains_key(*name));
    set.chain(removed.map(|name| (name.clone(), None))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environ_diff_records_set_and_removed_variables() {
        let map = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            pairs
                .iter()
                .map(|(k, v)| (k.to_string(), v.to_string()))
                .collect()
        };
        let from = map(&[("A", "1"), ("B", "2"), ("C", "3")]);
        let to = map(&[("A", "1"), ("B", "x"), ("D", "4")]);
        let diff = environ_diff(&from, &to);
        let expected = [("B", Some("x")), ("C", None), ("D", Some("4"))];
        let expected = expected.map(|(k, v)| (k.to_string(), v.map(String::from)));
        assert_eq!(diff, BTreeMap::from(expected));
    }
}

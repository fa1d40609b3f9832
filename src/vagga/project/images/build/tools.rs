//! Caches language toolchains (interpreter, compiler and headers) in separate image layers, called tools
//! layers.
//!
//! A language build step, such as `!Py3Install`, needs distribution packages. These go into a tools layer
//! below the step's own layer. The distribution packages are larger and slower to install than the step's own
//! packages, and the tools layer can be reused when the step changes.
//!
//! The cache key of a tools layer is derived from the layers below it and from the state of the
//! distribution's package manager. The layer also stores its changes to the builder's in-memory state. Only
//! the changes are stored, because other builds that reuse the layer have different settings.
//!
//! Packages that are needed only during the build get a separate layer, which is omitted from the final
//! image. Omitting a layer is much faster than uninstalling its packages, but is not possible if other
//! packages were installed on top.
//!
//! Installing a compiler takes longer than installing most language packages, which are prebuilt. A step that
//! may not need a compiler therefore only records the need with `announce`. The compiler is installed when a
//! package must be built from source. It is also installed before the next user-defined program runs, because
//! such a program may rely on the compiler.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::builder::ImageBuilder;
use super::distro::{DistroPackageManagerSnapshot, RequiredDistroTool};
use super::mounts::BuildTimeMount;
use super::snapshot;
use crate::images::layers::BuildLayerCacheKey;

/// The changes to the builder's state, other than files, that result from installing a layer of toolchain
/// packages.
#[derive(Debug, Serialize, Deserialize)]
struct ToolchainLayerSideEffects {
    distribution: DistroPackageManagerSnapshot,
    environ: BTreeMap<String, Option<String>>,
    mounted: Vec<BuildTimeMount>,
    made: Vec<PathBuf>,
    remove: BTreeSet<PathBuf>,
}

/// Installs the missing `features` (tools and libraries) of the base system. Must be called before the
/// current step makes any other change.
pub(super) fn provide(b: &mut ImageBuilder, features: &[RequiredDistroTool]) -> Result<(), VaggaError> {
    let (for_build, for_runtime): (Vec<_>, Vec<_>) =
        features.iter().partition(|feature| feature.is_build_only());
    for part in [for_runtime, for_build] {
        if !part.is_empty() {
            provide_as_layer(b, &part)?;
        }
    }
    b.state
        .features
        .extend(features.iter().map(|feature| (*feature, true)));
    Ok(())
}

/// Records the distribution `features` (tools and libraries) that the current build step may need. Their
/// installation is postponed until a program that could use them is about to run.
///
/// If a later step runs programs, the features are installed immediately instead. They then go into a layer
/// below the current step's layer, and remain cached when the current step changes.
pub(super) fn announce(b: &mut ImageBuilder, features: &[RequiredDistroTool]) -> Result<(), VaggaError> {
    for feature in features {
        b.state.features.entry(*feature).or_insert(false);
    }
    if b.later_steps_run_programs {
        provide_announced(b)
    } else {
        Ok(())
    }
}

/// Installs the base system features that [`announce`] recorded and that are still missing. Must be called
/// before the current step makes any other change.
pub(super) fn provide_announced(b: &mut ImageBuilder) -> Result<(), VaggaError> {
    let features = b.state.features.iter();
    let missing: Vec<RequiredDistroTool> = features
        .filter_map(|(feature, installed)| (!installed).then_some(*feature))
        .collect();
    provide(b, &missing)
}

fn provide_as_layer(b: &mut ImageBuilder, features: &[RequiredDistroTool]) -> Result<(), VaggaError> {
    let key = layer_key(b, features)?;
    if let Some(key) = key
        .as_ref()
        .filter(|_| features.iter().all(|f| f.is_build_only()))
    {
        b.state.tools.insert(key.to_string());
    }
    if let Some(key) = &key
        && let Some((provided, below)) = find_cached_layer(b, key)
    {
        b.switch_layers(below)?;
        return restore_layer_state(b, provided);
    }
    let before = (
        b.environ.clone(),
        b.mounted.clone(),
        b.created_mount_points.clone(),
        b.state.remove.clone(),
    );
    for feature in features {
        b.with_distribution(|d, b| d.ensure_feature(b, *feature))?;
    }
    let (Some(key), Some(distribution)) = (key, distribution_snapshot(b)) else {
        return Ok(());
    };
    let (environ, mounted, made, remove) = before;
    let provided = ToolchainLayerSideEffects {
        distribution,
        environ: snapshot::environ_diff(&environ, &b.environ),
        mounted: added_items(&mounted, &b.mounted)
            .filter(snapshot::is_restorable)
            .collect(),
        made: added_items(&made, &b.created_mount_points).collect(),
        remove: b.state.remove.difference(&remove).cloned().collect(),
    };
    match serde_json::to_value(provided) {
        Ok(state) => b.commit_tools_layer(&key, &format!("build tools for {features:?}"), state),
        Err(_) => Ok(()),
    }
}

/// Returns the cache key of the image layer that holds the toolchain packages for `features`. Returns `None`
/// if that layer cannot be cached at this point in the build.
fn layer_key(
    b: &ImageBuilder,
    features: &[RequiredDistroTool],
) -> Result<Option<BuildLayerCacheKey>, VaggaError> {
    let (Some(stack), Some(system)) = (&b.stack, distribution_snapshot(b)) else {
        return Ok(None);
    };
    if !stack.cacheable
        || !stack
            .is_untouched()
            .with_action("inspect the current build layer")?
    {
        return Ok(None);
    }
    let system_json = serde_json::to_vec(&system).unwrap_or_default();
    let features = serde_json::to_string(features).unwrap_or_default();
    Ok(Some(crate::images::layers::tools_key(
        &stack.ids(),
        &system_json,
        &features,
    )))
}

fn distribution_snapshot(b: &ImageBuilder) -> Option<DistroPackageManagerSnapshot> {
    b.state.distribution.as_ref()?.save()
}

fn find_cached_layer(
    b: &mut ImageBuilder,
    key: &BuildLayerCacheKey,
) -> Option<(ToolchainLayerSideEffects, super::stack::OverlayLowerLayerFds)> {
    let (state, below) = b.stack.as_mut()?.find_tools(key)?;
    Some((serde_json::from_value(state).ok()?, below))
}

/// Applies the build state saved with a cached layer of toolchain packages, as if this build had installed
/// the packages itself.
fn restore_layer_state(b: &mut ImageBuilder, provided: ToolchainLayerSideEffects) -> Result<(), VaggaError> {
    for (name, value) in provided.environ {
        match value {
            Some(value) => b.environ.insert(name, value),
            None => b.environ.remove(&name),
        };
    }
    b.created_mount_points.extend(provided.made);
    b.state.remove.extend(provided.remove);
    for mounted in provided.mounted.into_iter().filter(snapshot::is_restorable) {
        b.add_mount(mounted)?;
    }
    b.state.distribution = Some(provided.distribution.restore(b)?);
    Ok(())
}

fn added_items<'a, T: Clone + PartialEq>(before: &'a [T], after: &'a [T]) -> impl Iterator<Item = T> + 'a {
    after.iter().filter(|item| !before.contains(item)).cloned()
}

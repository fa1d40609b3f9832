//! Caches language toolchains (interpreter, compiler and headers) in separate layers.
//!
//! The distribution packages that a language step needs go into a tools layer below the step's own layer.
//! They are larger and slower to install than the step's packages, and the layer can be reused when the step
//! changes.
//!
//! The layer's key is derived from the layers below it and from the distribution's state. Build state other
//! than files is stored as a delta, because other builds that reuse the layer have different settings.
//!
//! Build-only packages get a separate layer, which is omitted from the final image. This is much faster than
//! uninstalling them, but it is not possible if other packages were installed on top.
//!
//! Installing a compiler takes longer than installing most language packages, which are prebuilt. A step that
//! may not need a compiler therefore only announces it. The compiler is then installed when a package must be
//! built from source, or before the next user-defined program runs, because such programs may rely on it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};

use super::builder::Builder;
use super::distro::{Feature, Saved};
use super::mounts::Mounted;
use super::snapshot;
use crate::vagga::failure::Failure;
use crate::vagga::layers::Key;

/// The changes that installing a tools layer made to the build state, apart from files.
#[derive(Debug, Serialize, Deserialize)]
struct Provided {
    distribution: Saved,
    environ: BTreeMap<String, Option<String>>,
    mounted: Vec<Mounted>,
    made: Vec<PathBuf>,
    remove: BTreeSet<PathBuf>,
}

/// Ensures that the base system has `features`. Must be called before the step makes any other change.
pub(super) fn provide(b: &mut Builder, features: &[Feature]) -> Result<(), Failure> {
    let (for_build, kept): (Vec<_>, Vec<_>) = features.iter().partition(|feature| feature.is_for_build());
    for part in [kept, for_build] {
        if !part.is_empty() {
            provide_part(b, &part)?;
        }
    }
    b.state
        .features
        .extend(features.iter().map(|feature| (*feature, true)));
    Ok(())
}

/// Records features that must be installed before a program can need them.
///
/// If a later step runs programs, the features are installed immediately. They then end up below this step's
/// layer and remain cached when this step changes.
pub(super) fn announce(b: &mut Builder, features: &[Feature]) -> Result<(), Failure> {
    for feature in features {
        b.state.features.entry(*feature).or_insert(false);
    }
    match b.programs_follow {
        true => provide_announced(b),
        false => Ok(()),
    }
}

/// Installs the announced features that are still missing. Like [`provide`], it must be called before the
/// step makes any other change.
pub(super) fn provide_announced(b: &mut Builder) -> Result<(), Failure> {
    let features = b.state.features.iter();
    let missing: Vec<Feature> = features
        .filter_map(|(feature, there)| (!there).then_some(*feature))
        .collect();
    provide(b, &missing)
}

fn provide_part(b: &mut Builder, features: &[Feature]) -> Result<(), Failure> {
    let key = key(b, features)?;
    if let Some(key) = key.as_ref().filter(|_| features.iter().all(|f| f.is_for_build())) {
        b.state.tools.insert(key.to_string());
    }
    if let Some(key) = &key {
        if let Some((provided, below)) = find(b, key) {
            b.lie_on(below)?;
            return take_over(b, provided);
        }
    }
    let before = (
        b.environ.clone(),
        b.mounted.clone(),
        b.made.clone(),
        b.state.remove.clone(),
    );
    for feature in features {
        b.with_distribution(|d, b| d.ensure_feature(b, *feature))?;
    }
    let (Some(key), Some(distribution)) = (key, saved(b)) else {
        return Ok(());
    };
    let (environ, mounted, made, remove) = before;
    let provided = Provided {
        distribution,
        environ: snapshot::changes(&environ, &b.environ),
        mounted: new(&mounted, &b.mounted).filter(snapshot::is_kept).collect(),
        made: new(&made, &b.made).collect(),
        remove: b.state.remove.difference(&remove).cloned().collect(),
    };
    match serde_json::to_value(provided) {
        Ok(state) => b.keep_tools(&key, &format!("build tools for {features:?}"), state),
        Err(_) => Ok(()),
    }
}

/// Returns the cache key of the tools layer, or `None` if the layer cannot be cached at this point in the
/// build.
fn key(b: &Builder, features: &[Feature]) -> Result<Option<Key>, Failure> {
    let (Some(stack), Some(system)) = (&b.stack, saved(b)) else {
        return Ok(None);
    };
    if !stack.keyed || !stack.is_untouched()? {
        return Ok(None);
    }
    let what = serde_json::to_vec(&system).unwrap_or_default();
    let features = format!("{features:?}");
    Ok(Some(crate::vagga::layers::tools(&stack.ids(), &what, &features)))
}

fn saved(b: &Builder) -> Option<Saved> {
    b.state.distribution.as_ref()?.save()
}

fn find(b: &Builder, key: &Key) -> Option<(Provided, super::stack::Below)> {
    let (state, below) = b.stack.as_ref()?.find_tools(key)?;
    Some((serde_json::from_value(state).ok()?, below))
}

/// Applies the state of a cached tools layer, as if this build had installed the packages itself.
fn take_over(b: &mut Builder, provided: Provided) -> Result<(), Failure> {
    for (name, value) in provided.environ {
        match value {
            Some(value) => b.environ.insert(name, value),
            None => b.environ.remove(&name),
        };
    }
    b.made.extend(provided.made);
    b.state.remove.extend(provided.remove);
    for mounted in provided.mounted.into_iter().filter(snapshot::is_kept) {
        b.mount_again(mounted)?;
    }
    b.state.distribution = Some(provided.distribution.restore(b)?);
    Ok(())
}

fn new<'a, T: Clone + PartialEq>(before: &'a [T], after: &'a [T]) -> impl Iterator<Item = T> + 'a {
    after.iter().filter(|item| !before.contains(item)).cloned()
}

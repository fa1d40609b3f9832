//! What steps of languages need from the base system (interpreter, compiler, headers) is a layer of its own,
//! below that of the step: it is larger than what the step installs and takes longer, and a step that has
//! changed finds it again.
//!
//! Its name says what lies below and what the base system knew. What came with it besides files is kept as a
//! difference, since other builds have other settings.
//!
//! What is for the build only has a layer apart. At the end of the build that is left out of the image, which is much
//! quicker than to remove the packages, unless packages were installed upon it.
//!
//! A compiler takes longer than most packages of a language, which come ready to use. Where a step can do without, it is
//! announced: it comes when a package has to be built, and before the next program that the project has chosen, for which
//! it has always been there.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};

use super::builder::Builder;
use super::distro::{Feature, Saved};
use super::mounts::Mounted;
use super::snapshot;
use crate::vagga::failure::Failure;
use crate::vagga::layers::Key;

/// What has changed in a build, besides the root.
#[derive(Debug, Serialize, Deserialize)]
struct Provided {
    distribution: Saved,
    environ: BTreeMap<String, Option<String>>,
    mounted: Vec<Mounted>,
    made: Vec<PathBuf>,
    remove: BTreeSet<PathBuf>,
}

/// Sees that the base system has these features. Nothing else of the step may have been done before.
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

/// Notes what is to be there before a program can need it. If a later step runs programs, it comes now: below the layer
/// of this step, where it stays when the step has changed.
pub(super) fn announce(b: &mut Builder, features: &[Feature]) -> Result<(), Failure> {
    for feature in features {
        b.state.features.entry(*feature).or_insert(false);
    }
    match b.programs_follow {
        true => provide_announced(b),
        false => Ok(()),
    }
}

/// Installs what was announced and is not there yet; the same rule as for [`provide`].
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

/// The layer's name, where there can be one.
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

/// Makes the build know what it would know had it installed the packages itself.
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

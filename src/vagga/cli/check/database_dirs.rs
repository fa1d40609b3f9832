//! Finds the data directories of databases that a Dockerfile would copy. A database makes its directory unreadable
//! for other users, so every build after its first start would fail.

use std::collections::BTreeSet;
use std::path::Path;

use sys::path::ConfinedRootDir;
use vagga_deploy::known_programs::data_stores::DATA_DIRS;
use vagga_project::config::{ProjectConfig, SetupStep, VaggaVolumeConfig};
use vagga_project::dockerfile::instruction::DockerfileOperation;
use vagga_project::dockerfile::sources::{DockerSourceFinder, normalize};

use super::paths::volumes;

pub fn notes(config: &ProjectConfig, root: &Path) -> BTreeSet<String> {
    let mut notes = BTreeSet::new();
    for (_, mounts) in volumes(config) {
        for (target, volume) in mounts {
            let VaggaVolumeConfig::BindRW(source) = volume else {
                continue;
            };
            let is_database = DATA_DIRS.iter().any(|dir| target.starts_with(dir));
            if let (true, Ok(dir)) = (is_database, source.strip_prefix("/work")) {
                let steps = config.containers.values().flat_map(|container| &container.setup);
                notes.extend(steps.filter_map(|step| note_if_copied(root, step, dir)));
            }
        }
    }
    notes
}

/// Returns a note if `step` copies the project directory `dir`, which need not exist.
fn note_if_copied(root: &Path, step: &SetupStep, dir: &Path) -> Option<String> {
    let SetupStep::Instruction(step) = step else {
        return None;
    };
    let DockerfileOperation::Copy(copy) = &step.op else {
        return None;
    };
    let root = ConfinedRootDir::open(root).ok()?;
    let finder = DockerSourceFinder {
        exclude: &copy.exclude,
        ..DockerSourceFinder::new(&root, Some(&step.context))
    };
    let patterns = copy.sources.iter().filter(|_| copy.from.is_none());
    let path = patterns
        .flat_map(|pattern| finder.find(pattern).unwrap_or_default())
        .find_map(|source| {
            let rest = dir.strip_prefix(normalize(&source.resolved_path)).ok()?;
            source
                .selection
                .decide(&rest.to_string_lossy(), true)
                .select
                .then(|| source.name.join(rest))
        })?;
    Some(format!(
        "{}: the build copies the database directory {dir:?}, which may become unreadable; {}",
        step.location,
        step.context.exclusion_hint(&path)
    ))
}

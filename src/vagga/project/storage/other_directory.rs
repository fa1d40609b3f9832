//! Keeps one Compose file from getting two sets of volumes.
//!
//! `-f sub/compose.yaml` has the current directory as its project, and `cd sub` has `sub`. Each has its own storage,
//! whereas Compose has one project for both.

use vagga_base::failure::VaggaError;

use super::record::StorageDir;
use super::stack::Stack;
use super::{ProjectStorage, VOLUMES_DIR, fail, root};
use crate::config::VaggaProject;

/// Fails if the stack of `project` has volumes only in the storage of another directory.
pub fn check(project: &VaggaProject) -> Result<(), VaggaError> {
    let Some(first) = project.compose.files.first() else {
        return Ok(());
    };
    let file = project.root.join(first);
    // Later steps report a storage that cannot be read.
    let root = root::locate(&project.settings, &|name| std::env::var(name).ok());
    let dirs = root.and_then(|root| StorageDir::list(&root)).unwrap_or_default();
    let may_contain_file = |dir: &&StorageDir| {
        let mut paths = dir.record.checkouts.iter().map(|checkout| &checkout.path);
        paths.any(|path| *path != project.root && file.starts_with(path))
    };
    for dir in dirs.iter().filter(may_contain_file) {
        let stack = Stack::open(project, dir.path.join(VOLUMES_DIR))?;
        let Some(recorded) = stack.recorded_file().filter(|_| stack.has_volumes()) else {
            continue;
        };
        let mut others = dir.existing_checkouts();
        let Some(other) = others.find(|path| *path != project.root && path.join(recorded) == file) else {
            continue;
        };
        if !ProjectStorage::open_existing(project)?.is_some_and(|own| own.stack.has_volumes()) {
            let name = &project.compose.name;
            return Err(fail(format!(
                "the project {name} was started in {other:?}, which has its volumes"
            ))
            .with_hint(format!("run `vagga -f {recorded} COMMAND` in that directory")));
        }
    }
    Ok(())
}

//! Checks who owns the project. Root may run vagga only if root owns the project directory and its
//! configuration files. Other users only get a warning if they do not own the project.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use sys::fs::read_small;
use sys::namespace::UserNamespaceIdMap;
use vagga_base::failure::{VaggaError, exit};

use super::VaggaProject;

/// Checks that the calling user owns the project directory. For root, also checks the configuration files.
///
/// Fails with exit code 122 if root runs vagga in another user's project, or with a configuration file that
/// another user has placed in a world-writable directory.
pub fn check(project: &VaggaProject) -> Result<(), VaggaError> {
    let root = &project.root;
    let metadata = fs::metadata(root).map_err(|e| {
        VaggaError::new(format!(
            "cannot check the owner of {}: {e}; check that you can access this directory and its parents",
            root.display()
        ))
        .with_exit(exit::CONFIG)
    })?;
    let caller = nix::unistd::getuid().as_raw();
    check_owner(root, metadata.uid(), caller)?;
    if caller != 0 {
        return Ok(());
    }
    let origins = &project.origins;
    let files = origins.commands.values().chain(origins.containers.values());
    for file in files.collect::<BTreeSet<_>>() {
        match non_root_owner(file) {
            Some(owner) if is_host_root() => check_owner(file, owner, caller)?,
            _ => {}
        }
    }
    Ok(())
}

/// Returns the UID that owns `file` or its symlink target, if that UID is not root. Returns `None` if the
/// file has been deleted since vagga read it.
fn non_root_owner(file: &Path) -> Option<u32> {
    let metadata = fs::symlink_metadata(file).ok()?;
    let owner = match metadata.uid() {
        0 if metadata.is_symlink() => fs::metadata(file).ok()?.uid(),
        owner => owner,
    };
    (owner != 0).then_some(owner)
}

/// Returns `true` if UID 0 maps to the host's root user, or if the UID map cannot be read.
///
/// Root in a user namespace has no more privileges than the namespace's creator, and cannot see the real
/// owners of other users' files.
fn is_host_root() -> bool {
    let map = read_small("/proc/self/uid_map")
        .and_then(|text| UserNamespaceIdMap::parse(&String::from_utf8_lossy(&text)));
    map.map_or(true, |map| map.to_inside(0) == Some(0))
}

fn check_owner(path: &Path, owner: u32, caller: u32) -> Result<(), VaggaError> {
    if owner == caller {
        return Ok(());
    }
    if caller == 0 {
        let message = format!(
            "refusing to run as root: {} belongs to user {owner}",
            path.display()
        );
        let hint = "run vagga as that user, or add --ignore-owner-check";
        return Err(VaggaError::new(message).with_exit(exit::USAGE).with_hint(hint));
    }
    log::warn!(
        "running as user {caller}, but {} belongs to user {owner}; the project's owner may be unable to \
         change or remove the files that vagga creates. To avoid this, run vagga as user {owner}",
        path.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_only_root_in_another_users_project() {
        let root = Path::new("/project");
        assert!(check_owner(root, 0, 0).is_ok());
        assert!(check_owner(root, 1000, 1000).is_ok());
        assert!(check_owner(root, 1000, 1001).is_ok());
        assert_eq!(check_owner(root, 1000, 0).map_err(|f| f.exit), Err(exit::USAGE));
    }
}

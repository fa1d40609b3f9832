//! Resolves the symlinks in a path that may not exist yet.

use std::io;
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;

use super::ConfinedRootDir;

/// The kernel's limit. See path_resolution(7).
const MAX_SYMLINKS: usize = 40;

impl ConfinedRootDir {
    /// Returns `path` as an absolute path in this root, without symlinks. Missing components are kept, as with
    /// `realpath -m`. The files can change afterwards, so the result must be opened through this root too.
    pub fn resolve_symlinks(&self, path: &Path) -> io::Result<PathBuf> {
        let (mut resolved, mut pending) = (PathBuf::from("/"), path.to_path_buf());
        'links: for _ in 0..=MAX_SYMLINKS {
            let mut components = pending.components();
            while let Some(component) = components.next() {
                match component {
                    Component::Normal(name) => match self.read_link(resolved.join(name)) {
                        Ok(target) => {
                            pending = target.join(components.as_path());
                            continue 'links;
                        }
                        Err(e) if matches!(e.raw_os_error(), Some(libc::EINVAL | libc::ENOENT)) => {
                            resolved.push(name)
                        }
                        Err(e) => return Err(e),
                    },
                    Component::ParentDir => {
                        resolved.pop();
                    }
                    Component::RootDir => resolved = "/".into(),
                    Component::CurDir | Component::Prefix(_) => {}
                }
                if resolved.as_os_str().len() >= super::PATH_MAX {
                    return Err(Errno::ENAMETOOLONG.into());
                }
            }
            return Ok(resolved);
        }
        Err(Errno::ELOOP.into())
    }
}

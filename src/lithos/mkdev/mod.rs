//! Implements `lithos_mkdev DIR`, which creates the directory that containers see as `/dev`. It creates
//! either all entries or none.

pub(super) mod flags;
mod nodes;

use std::io;
use std::path::{Path, PathBuf};

use common::cli::output::print;
use sys::fs::FileKind;
use sys::path::ConfinedRootDir;

use self::flags::{MkdevOptions, TOOL};

/// Runs `lithos_mkdev` and returns its exit code.
pub fn main() -> i32 {
    TOOL.main(|MkdevOptions { dir }| {
        let steps = create_dev_dir(&dir)?;
        print(&steps)
            .map(|()| 0)
            .map_err(|e| format!("cannot write to stdout: {e}"))
    })
}

/// Creates `dir`, its parents and its entries. Returns the equivalent shell commands, one per line.
///
/// On failure, removes everything that it created.
fn create_dev_dir(dir: &Path) -> Result<String, String> {
    let dir = std::path::absolute(dir).map_err(|e| format!("cannot resolve the path {dir:?}: {e}"))?;
    let created = create_missing_dirs(&dir)?;
    let undo = |e| {
        created.iter().rev().for_each(|path| {
            // Ignore failures, because another program may be using the directory by now.
            let _ = std::fs::remove_dir(path);
        });
        e
    };
    let mut steps: Vec<String> = created.iter().map(|p| format!("mkdir {}", p.display())).collect();
    steps.extend(create_entries(&dir).map_err(undo)?);
    Ok(steps.join("\n") + "\n")
}

/// Creates `dir` and its missing ancestors, outermost first, and returns the created paths.
fn create_missing_dirs(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|p| !p.exists()).collect();
    let mut created = Vec::new();
    for path in missing.into_iter().rev() {
        if let Err(e) = std::fs::create_dir(path) {
            created.iter().rev().for_each(|path: &PathBuf| {
                let _ = std::fs::remove_dir(path);
            });
            return Err(format!("cannot create directory {path:?}: {e}"));
        }
        created.push(path.to_path_buf());
    }
    Ok(created)
}

/// Creates all entries in `dir`, relative to its directory descriptor.
fn create_entries(dir: &Path) -> Result<Vec<String>, String> {
    let root = ConfinedRootDir::open(dir).map_err(|e| format!("cannot open {dir:?}: {e}"))?;
    let entries = nodes::entries();
    if let Some(name) = entries.iter().map(|n| n.name).find(|name| root.exists(name)) {
        return Err(format!(
            "{:?} already exists, so nothing was created; use an empty directory",
            dir.join(name)
        ));
    }
    let mut created: Vec<&nodes::ContainerDevNode> = Vec::new();
    for node in &entries {
        if let Err(e) = node.create(&root) {
            created.iter().rev().for_each(|node| node.remove(&root));
            return Err(format!(
                "cannot create {:?}: {e}{}",
                dir.join(node.name),
                hint(&e)
            ));
        }
        created.push(node);
    }
    Ok(created.iter().map(|node| node.describe(dir)).collect())
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => " (only root on the host can create device nodes)",
        _ => "",
    }
}

impl nodes::ContainerDevNode {
    fn create(&self, root: &ConfinedRootDir) -> io::Result<()> {
        let created = match self.kind {
            nodes::DevNodeKind::Device(major, minor) => {
                root.mknod(self.name, libc::S_IFCHR | 0o666, libc::makedev(major, minor))
            }
            nodes::DevNodeKind::Dir(mode) => root.mkdir(self.name, mode),
            nodes::DevNodeKind::Link(target) => return root.symlink(target, self.name),
        };
        // Restore the permission bits that the caller's umask cleared.
        let chmod = created.and_then(|()| root.chmod(self.name, self.mode()));
        chmod.inspect_err(|e| {
            if e.kind() != io::ErrorKind::AlreadyExists {
                self.remove(root);
            }
        })
    }

    fn remove(&self, root: &ConfinedRootDir) {
        // Ignore cleanup errors, so that the original error is reported.
        let _ = match root.lstat(self.name).map(|s| s.kind()) {
            Ok(FileKind::Dir) => root.rmdir(self.name),
            Ok(_) => root.unlink(self.name),
            Err(e) => Err(e),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_remains_after_an_error() {
        let top = std::env::temp_dir().join(format!("lithos-mkdev-{}", std::process::id()));
        std::fs::create_dir(&top).unwrap();
        std::fs::create_dir(top.join("there")).unwrap();
        std::fs::write(top.join("there/tty"), "").unwrap();
        let error = create_dev_dir(&top.join("there")).unwrap_err();
        assert!(error.contains("there/tty\" already exists"), "{error}");
        assert_eq!(std::fs::read_dir(top.join("there")).unwrap().count(), 1);
        assert!(create_dev_dir(&top.join("there/tty/x")).is_err());
        std::fs::write(top.join("file"), "").unwrap();
        assert!(create_dev_dir(&top.join("file")).is_err());
        std::fs::remove_dir_all(top).unwrap();
    }
}

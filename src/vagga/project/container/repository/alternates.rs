//! Mounts the Git alternates of a project: object directories borrowed from other repositories on the host
//! (`git clone --reference` or `--shared`, common on build servers). They are mounted read-only, with an
//! `info/alternates` file that lists the mount points.
//!
//! Containers can write to the project, so they could edit its alternates file to gain access to any of the
//! user's repositories on the next run. The file is therefore trusted only if it is older than `.vagga`,
//! which means that it predates the first container.

use std::fs;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use common::container::dev::GENERATED_FILES_DIR;
use common::container::{BindMountSource, MountOperation};
use nix::fcntl::OFlag;
use sys::path::ConfinedRootDir;

use super::{bind, dir, path, read};

/// Path of the alternates file within an object directory.
const ALTERNATES_FILE: &str = "info/alternates";
/// Maximum number of alternate object directories. Git itself follows alternates five levels deep.
const MAX_ALTERNATES: usize = 16;
/// Entries that every Git object directory contains.
const REQUIRED_ENTRIES: [&str; 2] = ["info", "pack"];

/// A Git object directory outside the project.
#[derive(Debug)]
struct GitAlternateObjectDir {
    /// A descriptor opened during validation, so that the mounted directory is the one that was validated.
    dir: OwnedFd,
    /// Whether the directory has its own alternates file.
    has_alternates: bool,
}

/// All object directories from which a Git repository borrows objects.
#[derive(Debug)]
pub(super) struct GitAlternates(Vec<GitAlternateObjectDir>);

impl GitAlternates {
    /// Finds the alternates (borrowed object directories) of the Git repository at the host path `git_dir`.
    /// Returns `None` if the repository has no alternates that can be trusted.
    pub fn detect(git_dir: &Path, project: &Path) -> Option<GitAlternates> {
        let objects = git_dir.join("objects");
        let list = fs::symlink_metadata(objects.join(ALTERNATES_FILE))
            .ok()
            .filter(|list| list.is_file())?;
        let vagga_created = fs::metadata(project.join(".vagga")).and_then(|dir| dir.created());
        let (seconds, nanoseconds) = (
            u64::try_from(list.ctime()).ok()?,
            u32::try_from(list.ctime_nsec()).ok()?,
        );
        if !vagga_created.is_ok_and(|created| UNIX_EPOCH + Duration::new(seconds, nanoseconds) <= created) {
            log::warn!(
                "git may fail in the container: the directories listed in {:?} are not mounted. vagga \
                 does not trust that file, because a container could have written it. To fix this, run \
                 `git repack -ad` on the host, which copies the Git objects from those directories, and \
                 only if that succeeds, remove the alternates file named above",
                objects.join(ALTERNATES_FILE)
            );
            return None;
        }
        let (mut visited, mut stores) = (vec![objects], Vec::new());
        let mut next = 0;
        while let Some(objects) = visited.get(next).cloned() {
            next += 1;
            for alternate in read_alternates(&objects) {
                if visited.len() <= MAX_ALTERNATES && !visited.contains(&alternate) {
                    stores.extend(GitAlternateObjectDir::open(&alternate));
                    visited.push(alternate);
                }
            }
        }
        (!stores.is_empty()).then_some(GitAlternates(stores))
    }

    /// Returns the operations that mount the borrowed object directories for the Git repository at the
    /// container path `git_dir`. `/dev` must already be mounted.
    pub fn ops(&self, git_dir: &Path) -> Vec<MountOperation> {
        let mount_root = Path::new(GENERATED_FILES_DIR).join("objects");
        let file = |name: &str, content: Vec<u8>| MountOperation::File {
            path: mount_root.join(name),
            mode: 0o644,
            content,
        };
        let (mut text, mut mounts) = (Vec::new(), Vec::new());
        for (n, store) in self.0.iter().enumerate() {
            let mount_point = mount_root.join(n.to_string());
            text.extend(mount_point.as_os_str().as_bytes());
            text.push(b'\n');
            let source = BindMountSource::Host(format!("/proc/self/fd/{}", store.dir.as_raw_fd()).into());
            mounts.extend([dir(&mount_point), bind(source, &mount_point, false)]);
            if store.has_alternates {
                mounts.push(bind(
                    BindMountSource::Root(mount_root.join("none")),
                    &mount_point.join(ALTERNATES_FILE),
                    false,
                ));
            }
        }
        let mut ops = vec![
            dir(GENERATED_FILES_DIR.as_ref()),
            dir(&mount_root),
            file("list", text),
            file("none", Vec::new()),
        ];
        ops.extend(mounts);
        let list = git_dir.join("objects").join(ALTERNATES_FILE);
        ops.push(bind(BindMountSource::Root(mount_root.join("list")), &list, false));
        ops
    }
}

impl GitAlternateObjectDir {
    /// Opens the object directory at `object_dir`. Returns `None` if it is not the object directory of a
    /// repository.
    fn open(object_dir: &Path) -> Option<GitAlternateObjectDir> {
        let root = ConfinedRootDir::open(object_dir).ok()?;
        let is_complete = REQUIRED_ENTRIES.iter().all(|name| root.stat(name).is_ok());
        let is_in_repository = object_dir.ends_with("objects") && object_dir.with_file_name("HEAD").exists();
        if !is_complete || !is_in_repository {
            return None;
        }
        Some(GitAlternateObjectDir {
            has_alternates: root.stat(ALTERNATES_FILE).is_ok(),
            dir: root.open_with(".", OFlag::O_PATH, 0).ok()?,
        })
    }
}

/// Returns the directories listed in an object directory's alternates file. See gitrepository-layout(5).
fn read_alternates(objects: &Path) -> Vec<PathBuf> {
    let text = fs::File::open(objects.join(ALTERNATES_FILE))
        .and_then(read)
        .unwrap_or_default();
    let lines = text
        .split(|&c| c == b'\n')
        .filter(|line| !line.is_empty() && !line.starts_with(b"#"));
    lines
        .filter_map(|line| fs::canonicalize(objects.join(path(line))).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn alternates_are_followed_unless_a_container_could_have_written_them() {
        let temp = TestTempDir::new();
        let top = fs::canonicalize(&temp.0).unwrap();
        for name in ["a", "b", "tree/.git", "home"] {
            for part in REQUIRED_ENTRIES {
                fs::create_dir_all(top.join(name).join("objects").join(part)).unwrap();
            }
        }
        for name in ["a/HEAD", "b/HEAD"] {
            fs::write(top.join(name), "").unwrap();
        }
        let tree = top.join("tree");
        let list = |name: &str, text: &str| {
            fs::write(top.join(name).join("objects").join(ALTERNATES_FILE), text).unwrap()
        };
        assert!(GitAlternates::detect(&tree.join(".git"), &tree).is_none());
        list(
            "tree/.git",
            &format!(
                "# by hand\n{}\n../../../home/objects\n",
                top.join("a/objects").display()
            ),
        );
        list("a", "../../b/objects\n");
        std::thread::sleep(Duration::from_millis(20));
        fs::create_dir(tree.join(".vagga")).unwrap();
        if fs::metadata(tree.join(".vagga")).unwrap().created().is_err() {
            return sys::testing::skip("the file system does not record creation times");
        }
        let alternates = GitAlternates::detect(&tree.join(".git"), &tree).unwrap();
        let has_list: Vec<bool> = alternates.0.iter().map(|store| store.has_alternates).collect();
        assert_eq!(has_list, [true, false]);
        let last = alternates
            .ops("/work/.git".as_ref())
            .pop()
            .map(|op| op.target().to_path_buf());
        assert_eq!(last, Some("/work/.git/objects/info/alternates".into()));
        std::thread::sleep(Duration::from_millis(20));
        list("tree/.git", "/elsewhere\n");
        assert!(GitAlternates::detect(&tree.join(".git"), &tree).is_none());
    }
}

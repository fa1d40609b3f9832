//! Mounts the Git alternates of a project: object directories borrowed from other repositories on the host
//! (`git clone --reference` or `--shared`, common on build servers). They are mounted read-only, with an
//! `info/alternates` file that lists the mount points.
//!
//! Containers can write to the project, so its alternates file is trusted only if it is older than `.vagga`,
//! and thus older than the first container. Otherwise a program in a container could gain access to any of
//! the user's repositories on the next run.

use std::fs;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use nix::fcntl::OFlag;

use super::{bind, dir, path, read};
use crate::container::dev::MADE;
use crate::container::{Op, Source};
use crate::sys::path::Root;

/// Path of the alternates file within an object directory.
const LIST: &str = "info/alternates";
/// Maximum number of alternate object directories. Git itself follows alternates five levels deep.
const MOST: usize = 16;
/// Entries that every Git object directory contains.
const PARTS: [&str; 2] = ["info", "pack"];

/// A Git object directory outside the project.
#[derive(Debug)]
struct Store {
    /// A descriptor opened during validation, so that the mounted directory is the one that was validated.
    dir: OwnedFd,
    /// Whether the directory has its own alternates file.
    has_list: bool,
}

/// All object directories from which a Git repository borrows objects.
#[derive(Debug)]
pub(super) struct Borrowed(Vec<Store>);

impl Borrowed {
    /// Finds the alternates of the repository at the host path `git_dir`. Returns `None` if it has none that
    /// can be trusted.
    pub fn of(own: &Path, project: &Path) -> Option<Borrowed> {
        let objects = own.join("objects");
        let list = fs::symlink_metadata(objects.join(LIST))
            .ok()
            .filter(|list| list.is_file())?;
        let first = fs::metadata(project.join(".vagga")).and_then(|dir| dir.created());
        let (seconds, rest) = (
            u64::try_from(list.ctime()).ok()?,
            u32::try_from(list.ctime_nsec()).ok()?,
        );
        if !first.is_ok_and(|first| UNIX_EPOCH + Duration::new(seconds, rest) <= first) {
            log::warn!(
                "not mounting the Git alternate object directories listed in {:?}: the file is newer than \
                 the project's first container, so a program in a container could have written it. To make \
                 the repository self-contained, run `git repack -ad` and then remove that file",
                objects.join(LIST)
            );
            return None;
        }
        let (mut found, mut stores) = (vec![objects], Vec::new());
        let mut next = 0;
        while let Some(objects) = found.get(next).cloned() {
            next += 1;
            for place in listed(&objects) {
                if found.len() <= MOST && !found.contains(&place) {
                    stores.extend(Store::of(&place));
                    found.push(place);
                }
            }
        }
        (!stores.is_empty()).then_some(Borrowed(stores))
    }

    /// Returns the operations that mount the alternates for the repository at the container path `git_dir`.
    /// `/dev` must already be mounted.
    pub fn ops(&self, own: &Path) -> Vec<Op> {
        let near = Path::new(MADE).join("objects");
        let file = |name: &str, content: Vec<u8>| Op::File {
            path: near.join(name),
            mode: 0o644,
            content,
        };
        let (mut text, mut mounts) = (Vec::new(), Vec::new());
        for (n, store) in self.0.iter().enumerate() {
            let place = near.join(n.to_string());
            text.extend(place.as_os_str().as_bytes());
            text.push(b'\n');
            let source = Source::Host(format!("/proc/self/fd/{}", store.dir.as_raw_fd()).into());
            mounts.extend([dir(&place), bind(source, &place, false)]);
            if store.has_list {
                mounts.push(bind(Source::Root(near.join("none")), &place.join(LIST), false));
            }
        }
        let mut ops = vec![
            dir(MADE.as_ref()),
            dir(&near),
            file("list", text),
            file("none", Vec::new()),
        ];
        ops.extend(mounts);
        let list = own.join("objects").join(LIST);
        ops.push(bind(Source::Root(near.join("list")), &list, false));
        ops
    }
}

impl Store {
    /// Opens the object directory at `object_dir`. Returns `None` if it is not the object directory of a
    /// repository.
    fn of(place: &Path) -> Option<Store> {
        let root = Root::open(place).ok()?;
        let is_whole = PARTS.iter().all(|name| root.stat(name).is_ok());
        let of_repository = place.ends_with("objects") && place.with_file_name("HEAD").exists();
        if !is_whole || !of_repository {
            return None;
        }
        Some(Store {
            has_list: root.stat(LIST).is_ok(),
            dir: root.open_with(".", OFlag::O_PATH, 0).ok()?,
        })
    }
}

/// Returns the directories listed in an object directory's alternates file. See gitrepository-layout(5).
fn listed(objects: &Path) -> Vec<PathBuf> {
    let text = fs::File::open(objects.join(LIST))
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
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn lists_are_followed_unless_a_container_could_have_written_them() {
        let temp = Temp::new();
        let top = fs::canonicalize(&temp.0).unwrap();
        for name in ["a", "b", "tree/.git", "home"] {
            for part in PARTS {
                fs::create_dir_all(top.join(name).join("objects").join(part)).unwrap();
            }
        }
        for name in ["a/HEAD", "b/HEAD"] {
            fs::write(top.join(name), "").unwrap();
        }
        let tree = top.join("tree");
        let list =
            |name: &str, text: &str| fs::write(top.join(name).join("objects").join(LIST), text).unwrap();
        assert!(Borrowed::of(&tree.join(".git"), &tree).is_none());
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
            return crate::skip::skip("the file system does not record creation times");
        }
        let found = Borrowed::of(&tree.join(".git"), &tree).unwrap();
        let has_list: Vec<bool> = found.0.iter().map(|store| store.has_list).collect();
        assert_eq!(has_list, [true, false]);
        let last = found
            .ops("/work/.git".as_ref())
            .pop()
            .map(|op| op.target().to_path_buf());
        assert_eq!(last, Some("/work/.git/objects/info/alternates".into()));
        std::thread::sleep(Duration::from_millis(20));
        list("tree/.git", "/elsewhere\n");
        assert!(Borrowed::of(&tree.join(".git"), &tree).is_none());
    }
}

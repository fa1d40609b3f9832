//! Hides or write-protects the directories that only vagga may modify: `.vagga`, and the storage and cache
//! directories if they are inside the project. A container that could write there could alter images,
//! downloads and the Git clones that are used on the host.
//!
//! Files and directories that users keep in `.vagga` count as part of the project and stay visible. vagga's
//! own entries there start with a dot or are symlinks to images.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use common::container::plan::FileOwnerOverride;
use common::container::{BindMountSource, MountOperation};

use crate::config::VaggaProject;
use crate::storage::{shared_cache, IGNORE_FILES};

/// Cache directories whose contents vagga trusts in later builds.
const TRUSTED_CACHES: [&str; 5] = ["debian", "downloads", "git", "git-config", "oci"];
/// Name prefix of the apt package list caches, whose contents vagga trusts in later builds. The name of the
/// distribution release follows the prefix.
const TRUSTED_APT_LISTS_PREFIX: &str = "apt-lists-";
/// Directory of the persistent volumes, which containers are allowed to write.
const VOLUMES_DIR: &str = ".volumes";

/// The directories of a project that are hidden from containers or mounted read-only.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MaskedProjectDirs {
    /// Path of `PROJECT/.vagga`, or `None` if no directory is hidden from containers.
    vagga_dir: Option<PathBuf>,
    /// Storage and cache directories inside the project. They contain no user files.
    storage_dirs: Vec<PathBuf>,
    /// Entries that the user keeps in `.vagga`.
    user_entries: Vec<VaggaDirUserFile>,
}

/// A file, directory or symlink that the user keeps in `.vagga`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct VaggaDirUserFile {
    name: PathBuf,
    is_dir: bool,
    link: Option<PathBuf>,
}

impl MaskedProjectDirs {
    /// Determines the directories to hide from containers, and scans `.vagga` for user files, which stay
    /// visible. Unreadable entries are hidden.
    pub fn for_project(project: &VaggaProject) -> MaskedProjectDirs {
        let vagga_dir = project.root.join(".vagga");
        let settings = &project.settings;
        let shared = shared_cache::user_cache_dir(settings, &|name| std::env::var(name).ok());
        let others = [&settings.storage_dir, &settings.cache_dir, &shared]
            .into_iter()
            .flatten();
        let others = others.filter_map(|dir| fs::canonicalize(dir).ok());
        let others = others.filter(|dir| dir.starts_with(&project.root) && !dir.starts_with(&vagga_dir));
        let is_image = |name: &OsStr| {
            let name = name.to_str();
            name.is_some_and(|name| project.config.containers.contains_key(name))
        };
        let entries = fs::read_dir(&vagga_dir).into_iter().flatten().flatten();
        let mut user_entries: Vec<VaggaDirUserFile> = entries
            .filter_map(|entry| user_entry(&entry, &is_image))
            .collect();
        // The ignore files for Git and search tools are needed only if `.vagga` also contains user files.
        if user_entries.iter().all(|entry| {
            IGNORE_FILES
                .iter()
                .any(|ignore_file| entry.name == Path::new(ignore_file))
        }) {
            user_entries.clear();
        }
        MaskedProjectDirs {
            storage_dirs: others.collect(),
            vagga_dir: Some(vagga_dir),
            user_entries,
        }
    }

    /// Returns the mount operations that hide vagga's own directories, such as `.vagga`, from a container.
    /// The operations must run after the host directory `source` has been mounted writable at `target`.
    ///
    /// If `readable` is set, images, layers and caches are read-only instead of hidden.
    pub fn mount_ops(&self, source: &Path, target: &Path, readable: bool) -> Vec<MountOperation> {
        let mut ops = Vec::new();
        let others = self.storage_dirs.iter().map(|dir| (dir, [].as_slice()));
        for (dir, user_entries) in others.chain(
            self.vagga_dir
                .iter()
                .map(|dir| (dir, self.user_entries.as_slice())),
        ) {
            let Ok(relative) = dir.strip_prefix(source) else {
                continue;
            };
            let mount_point = if relative.as_os_str().is_empty() {
                target.to_path_buf()
            } else {
                target.join(relative)
            };
            if readable {
                ops.push(bind(dir, "".as_ref(), &mount_point, false));
                let volumes = Path::new(VOLUMES_DIR);
                if dir.join(volumes).is_dir() {
                    ops.push(bind(dir, volumes, &mount_point.join(volumes), true));
                }
            } else {
                ops.extend(placeholder_dir_ops(&mount_point, user_entries))
            }
            let mounted = user_entries.iter().filter(|entry| entry.link.is_none());
            ops.extend(mounted.map(|entry| bind(dir, &entry.name, &mount_point.join(&entry.name), true)));
        }
        ops
    }

    /// Returns `true` if vagga allows containers to write to the host path `source`.
    pub fn allows_writes(&self, source: &Path) -> bool {
        let in_storage_dir = self.storage_dirs.iter().any(|dir| source.starts_with(dir));
        let is_writable = |relative: &Path| {
            let first = relative.components().next().map(Component::as_os_str);
            // Mounting all of `.vagga` is allowed, because vagga's own entries are then hidden inside that
            // mount.
            first.is_none_or(|first| {
                first == VOLUMES_DIR || self.user_entries.iter().any(|entry| entry.name == first)
            })
        };
        let relative = self
            .vagga_dir
            .as_ref()
            .and_then(|dir| source.strip_prefix(dir).ok());
        !in_storage_dir && relative.is_none_or(is_writable)
    }
}

/// Returns `true` if vagga trusts the contents of this cache directory in later builds.
pub fn is_trusted_cache(cache: &Path) -> bool {
    let first = cache.components().next().map(Component::as_os_str);
    let first = first.map(OsStr::to_string_lossy).unwrap_or_default();
    TRUSTED_CACHES.contains(&first.as_ref())
        || first.starts_with(TRUSTED_APT_LISTS_PREFIX)
        || first.starts_with(vagga_base::platform::CROSS_DIR_PREFIX)
}

/// Returns `true` if `text`, such as a command line, contains `.vagga`.
pub fn mentions_vagga_dir(text: &OsStr) -> bool {
    let name = b".vagga";
    text.as_bytes().windows(name.len()).any(|part| part == name)
}

fn user_entry(entry: &fs::DirEntry, is_image: &dyn Fn(&OsStr) -> bool) -> Option<VaggaDirUserFile> {
    let name = entry.file_name();
    if name.as_bytes().starts_with(b".") && !IGNORE_FILES.iter().any(|ignore_file| name == *ignore_file) {
        return None;
    }
    let kind = entry.file_type().ok()?;
    let link = match kind.is_symlink() {
        true if is_image(&name) => return None,
        true => Some(fs::read_link(entry.path()).ok()?),
        false => None,
    };
    let points_to_image = |link: &PathBuf| link.components().any(|c| c.as_os_str() == ".roots");
    if link.as_ref().is_some_and(points_to_image) {
        return None;
    }
    Some(VaggaDirUserFile {
        name: name.into(),
        is_dir: kind.is_dir(),
        link,
    })
}

/// Returns the operations that mount a placeholder directory over one of vagga's own directories, to hide its
/// contents. The placeholder contains only mount points and symlinks for the user's files in `user_entries`.
/// It is read-only, because files written to it would be lost.
fn placeholder_dir_ops(mount_point: &Path, user_entries: &[VaggaDirUserFile]) -> Vec<MountOperation> {
    let target = mount_point.to_path_buf();
    if user_entries.is_empty() {
        return vec![MountOperation::Empty { target, mode: 0o755 }];
    }
    let mut ops = vec![MountOperation::Tmpfs {
        target,
        size: Some(1 << 20),
        mode: 0o755,
        owner: FileOwnerOverride::default(),
    }];
    ops.extend(
        user_entries
            .iter()
            .map(|entry| placeholder_op(mount_point.join(&entry.name), entry)),
    );
    ops.push(MountOperation::Bind {
        source: BindMountSource::Root(mount_point.into()),
        target: mount_point.into(),
        write: false,
    });
    ops
}

fn placeholder_op(path: PathBuf, entry: &VaggaDirUserFile) -> MountOperation {
    match &entry.link {
        Some(to) => MountOperation::Symlink { path, to: to.clone() },
        None if entry.is_dir => MountOperation::Dir {
            path,
            mode: 0o755,
            owner: FileOwnerOverride::default(),
        },
        None => MountOperation::File {
            path,
            mode: 0o644,
            content: Vec::new(),
        },
    }
}

fn bind(dir: &Path, path: &Path, target: &Path, write: bool) -> MountOperation {
    MountOperation::Bind {
        source: BindMountSource::Beneath {
            dir: dir.into(),
            path: path.into(),
        },
        target: target.into(),
        write,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_mask() -> MaskedProjectDirs {
        MaskedProjectDirs {
            vagga_dir: Some("/p/.vagga".into()),
            storage_dirs: vec!["/p/store".into()],
            user_entries: vec![VaggaDirUserFile {
                name: "notes".into(),
                is_dir: false,
                link: None,
            }],
        }
    }

    fn lines(source: &str, target: &str, readable: bool) -> Vec<String> {
        let ops = sample_mask().mount_ops(source.as_ref(), target.as_ref(), readable);
        ops.iter().map(MountOperation::to_string).collect()
    }

    #[test]
    fn only_user_files_are_visible() {
        assert_eq!(
            lines("/p", "/work", false),
            [
                "empty /work/store",
                "tmpfs /work/.vagga size=1048576 mode=755",
                "file /work/.vagga/notes mode=644 bytes=0",
                "bind (root)/work/.vagga /work/.vagga ro",
                "bind /p/.vagga//notes /work/.vagga/notes rw",
            ]
        );
        assert_eq!(lines("/p/src", "/src", false), [""; 0]);
    }

    #[test]
    fn command_that_mentions_vagga_dir_can_read_it() {
        assert_eq!(
            lines("/p/.vagga", "/x", true),
            ["bind /p/.vagga// /x ro", "bind /p/.vagga//notes /x/notes rw"]
        );
        assert!(
            mentions_vagga_dir(OsStr::new("ls /work/.vagga/py")) && !mentions_vagga_dir(OsStr::new("vagga"))
        );
    }

    #[test]
    fn volumes_cannot_write_to_masked_dirs() {
        for path in [
            "/p/src",
            "/p/.vagga",
            "/p/.vagga/notes",
            "/p/.vagga/.volumes/db",
            "/q",
        ] {
            assert!(sample_mask().allows_writes(path.as_ref()), "{path}");
        }
        for path in ["/p/.vagga/.cache/git", "/p/.vagga/py", "/p/store/.roots"] {
            assert!(!sample_mask().allows_writes(path.as_ref()), "{path}");
            assert!(
                MaskedProjectDirs::default().allows_writes(path.as_ref()),
                "{path}"
            );
        }
        assert!(is_trusted_cache("git/x".as_ref()) && !is_trusted_cache("gitlab".as_ref()));
        assert!(is_trusted_cache("apt-lists-sid".as_ref()) && !is_trusted_cache("apt-cache".as_ref()));
    }
}

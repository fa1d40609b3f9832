//! Decides what containers see of `.vagga`, and of storage and cache directories inside the project. A container that
//! could write there could alter images, downloads and the Git clones that are used on the host.
//!
//! Files and directories that users keep in `.vagga` count as part of the project and stay visible. vagga's
//! own entries there start with a dot or are symlinks to images. These lead out of the project, so a container that
//! needs them gets mounts in their place.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use common::container::plan::FileOwnerOverride;
use common::container::{BindMountSource, MountOperation};

use super::links::{self, DIRECTORY_LINKS, IMAGES_LINK, STORAGE_LINK};
use super::marker_files::IGNORE_FILES;
use super::{ProjectStorage, VAGGA_DIR, VOLUMES_DIR, is_real_dir, shared_cache};
use crate::config::{VaggaProject, build_args};

/// Cache directories whose contents vagga trusts in later builds.
const TRUSTED_CACHES: [&str; 5] = ["debian", "downloads", "git", "git-config", "oci"];
/// Name prefix of the apt package list caches, whose contents vagga trusts in later builds. The name of the
/// distribution release follows the prefix.
const TRUSTED_APT_LISTS_PREFIX: &str = "apt-lists-";

/// The directories of a project that are hidden from containers or mounted read-only.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MaskedProjectDirs {
    /// Path of `PROJECT/.vagga`, or `None` if no directory is hidden from containers.
    vagga_dir: Option<PathBuf>,
    /// Storage and cache directories inside the project. They contain no user files.
    storage_dirs: Vec<PathBuf>,
    /// Entries that the user keeps in `.vagga`.
    user_entries: Vec<VaggaDirUserFile>,
    /// See [`ProjectStorage::base`].
    base: PathBuf,
    /// See [`ProjectStorage::images`].
    images: PathBuf,
    /// See [`ProjectStorage::links`].
    links: PathBuf,
    /// Whether the container runs a vagga of its own, which builds images and creates volumes.
    has_nested_vagga: bool,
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
    pub fn for_project(project: &VaggaProject, storage: &ProjectStorage) -> MaskedProjectDirs {
        let vagga_dir = project.root.join(VAGGA_DIR);
        let settings = &project.settings;
        let shared = shared_cache::user_cache_dir(settings, &|name| std::env::var(name).ok());
        let root = super::root::locate(settings, &|name| std::env::var(name).ok()).ok();
        let others = [&root, &settings.cache_dir, &shared].into_iter().flatten();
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
            base: storage.base.clone(),
            images: storage.images.clone(),
            links: storage.links.clone(),
            has_nested_vagga: false,
        }
    }

    /// Makes the storage writable, for a container that runs vagga.
    pub fn with_nested_vagga(mut self) -> MaskedProjectDirs {
        let file = Path::new(build_args::FILE).strip_prefix(VAGGA_DIR).ok();
        let existing = file.filter(|file| self.vagga_dir.iter().any(|dir| dir.join(file).is_file()));
        self.user_entries.extend(existing.map(|name| VaggaDirUserFile {
            name: name.into(),
            is_dir: false,
            link: None,
        }));
        self.storage_dirs.clear();
        self.has_nested_vagga = true;
        self
    }

    /// Returns the mount operations that hide vagga's own directories, such as `.vagga`, from a container.
    /// The operations must run after the host directory `source` has been mounted writable at `target`.
    ///
    /// If `readable` is set, images, layers and caches are read-only instead of hidden.
    pub fn mount_ops(&self, source: &Path, target: &Path, readable: bool) -> Vec<MountOperation> {
        let mount_point = |dir: &Path| {
            Some(PathBuf::from_iter(
                target.iter().chain(dir.strip_prefix(source).ok()?),
            ))
        };
        let mut ops = Vec::new();
        for dir in &self.storage_dirs {
            ops.extend(mount_point(dir).map(|target| match readable {
                true => bind(dir, "".as_ref(), &target, false),
                false => MountOperation::Empty { target, mode: 0o755 },
            }));
        }
        if let Some((dir, point)) = self
            .vagga_dir
            .as_ref()
            .and_then(|dir| Some((dir, mount_point(dir)?)))
        {
            ops.extend(self.vagga_dir_ops(dir, &point, readable));
        }
        ops
    }

    /// Returns the operations that show `.vagga` at `target` if that is the mounted host directory `source`.
    pub fn read_only_ops(&self, source: &Path, target: &Path) -> Vec<MountOperation> {
        let mut ops = Vec::new();
        if self.vagga_dir.as_deref() == Some(source) {
            ops = self.vagga_dir_ops(source, target, true);
        }
        for op in &mut ops {
            if let MountOperation::Bind { write, .. } = op {
                *write = false;
            }
        }
        ops
    }

    /// Returns the operations that mount a placeholder over `.vagga`. Unless a nested vagga writes its links there, the
    /// placeholder is read-only, because files written to it would be lost.
    fn vagga_dir_ops(&self, dir: &Path, point: &Path, readable: bool) -> Vec<MountOperation> {
        let entry = |name: &OsStr, link: Option<PathBuf>| VaggaDirUserFile {
            name: name.into(),
            is_dir: true,
            link,
        };
        let mut entries = self.user_entries.clone();
        let mounted = self.user_entries.iter().filter(|entry| entry.link.is_none());
        let mut mounts =
            Vec::from_iter(mounted.map(|entry| bind(dir, &entry.name, &point.join(&entry.name), true)));
        if self.has_nested_vagga {
            // Hard links between images and layers need one mount.
            for (name, source) in [(STORAGE_LINK, &self.base), (IMAGES_LINK, &self.images)] {
                entries.push(entry(name.as_ref(), None));
                mounts.push(bind(source, "".as_ref(), &point.join(name), true));
            }
            entries.extend(DIRECTORY_LINKS.map(|(name, target)| entry(name.as_ref(), Some(target.into()))));
        } else if readable {
            for (name, _) in DIRECTORY_LINKS {
                if is_real_dir(&self.parent_of(name).join(name)) {
                    entries.push(entry(name.as_ref(), None));
                    mounts.push(bind(
                        self.parent_of(name),
                        name.as_ref(),
                        &point.join(name),
                        name == VOLUMES_DIR,
                    ));
                }
            }
        }
        if readable || self.has_nested_vagga {
            let images = links::image_links(&self.links).unwrap_or_default();
            entries.extend(
                images
                    .iter()
                    .map(|(name, version)| entry(name, Some(links::image_target(version)))),
            );
        }
        let target = point.to_path_buf();
        if entries.is_empty() {
            return vec![MountOperation::Empty { target, mode: 0o755 }];
        }
        let mut ops = vec![MountOperation::Tmpfs {
            target,
            size: Some(1 << 20),
            mode: 0o755,
            owner: FileOwnerOverride::default(),
        }];
        ops.extend(
            entries
                .iter()
                .map(|entry| placeholder_op(point.join(&entry.name), entry)),
        );
        if !self.has_nested_vagga {
            ops.push(MountOperation::Bind {
                source: BindMountSource::Root(point.into()),
                target: point.into(),
                write: false,
            });
        }
        ops.extend(mounts);
        ops
    }

    fn parent_of(&self, directory_link: &str) -> &Path {
        if directory_link == VOLUMES_DIR {
            &self.base
        } else {
            &self.images
        }
    }

    /// Resolves a path in the project that leads through one of vagga's links. Returns a storage directory and a path
    /// beneath it.
    pub fn follow_link(&self, relative: &Path) -> Option<(&Path, PathBuf)> {
        self.vagga_dir.as_ref()?;
        let inside = relative.strip_prefix(VAGGA_DIR).ok()?;
        let first = inside.iter().next()?;
        if let Some((name, _)) = DIRECTORY_LINKS.iter().find(|(name, _)| first == *name) {
            return Some((self.parent_of(name), inside.into()));
        }
        let root = links::image_target(links::read_image_link(&self.links.join(first))?);
        Some((&self.images, root.iter().chain(inside.iter().skip(1)).collect()))
    }

    /// Returns `true` if vagga allows containers to write to the host path `source`.
    pub fn allows_writes(&self, source: &Path) -> bool {
        let Some(vagga_dir) = self.vagga_dir.as_ref().filter(|_| !self.has_nested_vagga) else {
            return true;
        };
        let canonical = |dir: &Path| fs::canonicalize(dir).unwrap_or(dir.into());
        if source.starts_with(canonical(&self.base).join(VOLUMES_DIR)) {
            return true;
        }
        if let Ok(relative) = source.strip_prefix(vagga_dir) {
            // Mounting all of `.vagga` is allowed, because vagga's own entries are then hidden inside that mount.
            let is_user_entry = |name| self.user_entries.iter().any(|entry| entry.name == name);
            return relative.iter().next().is_none_or(is_user_entry);
        }
        let mut storage = self.storage_dirs.iter().chain([&self.base, &self.images]);
        !storage.any(|dir| source.starts_with(canonical(dir)))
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
            base: "/s/app".into(),
            images: "/s/main".into(),
            ..MaskedProjectDirs::default()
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
    fn mention_of_vagga_dir_is_recognized() {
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
            "/s/app/.volumes/db",
            "/q",
        ] {
            assert!(sample_mask().allows_writes(path.as_ref()), "{path}");
        }
        for path in [
            "/s/main/.cache/git",
            "/s/main/.volumes/db",
            "/p/.vagga/py",
            "/p/store/.roots",
        ] {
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

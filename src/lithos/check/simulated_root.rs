//! Simulates a container's root file system without mounting anything.
//!
//! Paths are resolved against the image and the planned mounts. Symlinks are resolved inside the container's
//! root.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};

use sys::at;
use sys::fs::{FileKind, FileStatMetadata};
use sys::mount::MountFlags;
use sys::path::ConfinedRootDir;

use crate::knot::planning::spec::ContainerUidGidSettings;

/// Maximum number of symlinks followed while resolving a path. See path_resolution(7).
const MAX_SYMLINKS: usize = 40;
/// Limits the memory that one missing path of an untrusted container file can use.
const MAX_CREATED_COMPONENTS: usize = 64;

/// A problem that `lithos_check` found in a container's setup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerSetupProblem {
    /// The container would fail to start.
    Error(String),
    /// The check is inconclusive, because the caller has no permission to inspect the path.
    Inaccessible(String),
    /// The container would start, but the configuration is probably a mistake.
    Warning(String),
}

/// The contents of a simulated mount.
#[derive(Debug)]
pub enum SimulatedMountContents {
    /// A directory on the host.
    Directory(ConfinedRootDir),
    /// A host file of any type other than a directory.
    File(FileStatMetadata),
    /// A file that is created together with the container.
    NewFile,
    /// An empty directory that is created together with the container.
    EmptyDirectory,
    /// A kernel file system, or a source that cannot be inspected. Every path below it is assumed to exist.
    Unknown,
}

#[derive(Debug)]
struct SimulatedMount {
    /// The mount point, with symlinks resolved.
    point: PathBuf,
    contents: SimulatedMountContents,
    /// Description of the mount in error messages.
    name: String,
    flags: MountFlags,
}

/// A simulated root file system of a container, consisting of its image and its mounts.
#[derive(Debug)]
pub struct SimulatedRootfs<'a> {
    mounts: Vec<SimulatedMount>,
    /// The files and directories that `lithos_knot` would create, with symlinks resolved.
    created: BTreeSet<PathBuf>,
    ids: &'a ContainerUidGidSettings,
}

/// An existing path in a `SimulatedRootfs`.
#[derive(Debug)]
pub struct ResolvedContainerPath<'a> {
    /// The path inside the container, with symlinks resolved.
    pub path: PathBuf,
    /// File metadata. `None` if the path is assumed to exist but cannot be inspected.
    pub stat: Option<FileStatMetadata>,
    mounted: &'a SimulatedMount,
}

impl ResolvedContainerPath<'_> {
    /// Returns `true` if the path is a directory or its file type is unknown.
    pub fn is_directory(&self) -> bool {
        self.stat.as_ref().is_none_or(|stat| stat.kind() == FileKind::Dir)
    }

    /// Returns `true` if the mount that contains the path has `flag` set.
    pub fn has_mount_flag(&self, flag: MountFlags) -> bool {
        self.mounted.flags.bits() & flag.bits() != 0
    }

    /// Returns a description of the mount that contains the path, for error messages.
    pub fn mount_name(&self) -> &str {
        &self.mounted.name
    }

    fn path_in_mount(&self) -> &Path {
        self.path.strip_prefix(&self.mounted.point).unwrap_or(&self.path)
    }

    /// Returns `true` if the path is an empty directory on the host.
    pub fn is_empty(&self) -> bool {
        match &self.mounted.contents {
            SimulatedMountContents::Directory(root) => {
                let below = match self.path_in_mount() {
                    top if top.as_os_str().is_empty() => Path::new("."),
                    below => below,
                };
                root.read_dir(below).is_ok_and(|entries| entries.is_empty())
            }
            _ => false,
        }
    }

    /// Opens the file for reading. Returns `None` if it is not a readable regular file.
    pub fn open(&self) -> Option<File> {
        match &self.mounted.contents {
            SimulatedMountContents::Directory(root) => root.open_read(self.path_in_mount()).ok(),
            _ => None,
        }
    }

    /// Returns `true` if an ACL may grant permissions beyond the file mode. See acl(5).
    fn may_have_acl(&self) -> bool {
        match &self.mounted.contents {
            SimulatedMountContents::Directory(root) => {
                let list = root.get_xattr(self.path_in_mount(), "system.posix_acl_access".as_ref());
                matches!(list, Ok(Some(_)))
            }
            _ => true,
        }
    }
}

impl<'a> SimulatedRootfs<'a> {
    /// Creates a root file system that contains only `image`. Permission checks use the user and group in
    /// `ids`.
    pub fn new(image: ConfinedRootDir, name: &str, ids: &'a ContainerUidGidSettings) -> SimulatedRootfs<'a> {
        let image = SimulatedMount {
            point: "/".into(),
            contents: SimulatedMountContents::Directory(image),
            name: format!("image {name}"),
            flags: MountFlags::READ_ONLY,
        };
        SimulatedRootfs {
            mounts: vec![image],
            created: BTreeSet::new(),
            ids,
        }
    }

    /// Simulates `writable-root`.
    pub fn make_root_writable(&mut self) {
        if let Some(image) = self.mounts.first_mut() {
            image.flags = MountFlags::empty();
        }
    }

    /// Simulates the creation of `path` and its parents where they are missing in a writable mount.
    pub fn create_missing(&mut self, path: &Path) {
        let mut missing = Vec::new();
        if self.walk(path, false, Some(&mut missing)).is_ok() {
            self.created.extend(missing);
        }
    }

    /// Simulates mounting `contents` on `target`.
    pub fn mount(
        &mut self,
        target: &Path,
        contents: SimulatedMountContents,
        flags: MountFlags,
    ) -> Result<(), ContainerSetupProblem> {
        let resolved = self.resolve_as_root(target)?;
        let is_directory = !matches!(
            contents,
            SimulatedMountContents::File(_) | SimulatedMountContents::NewFile
        );
        let is_known = resolved.stat.is_some() && !matches!(contents, SimulatedMountContents::Unknown);
        if is_known && resolved.is_directory() != is_directory {
            let (source_kind, target_kind) = if is_directory {
                ("a directory", "a file")
            } else {
                ("a file", "a directory")
            };
            let text = format!(
                "volume {}: the source is {source_kind}, but the mount point in {} is {target_kind}",
                target.display(),
                resolved.mount_name()
            );
            return Err(ContainerSetupProblem::Error(text));
        }
        let point = resolved.path;
        self.created.retain(|path| !path.starts_with(&point));
        self.mounts.push(SimulatedMount {
            point,
            contents,
            name: format!("the volume {}", target.display()),
            flags,
        });
        Ok(())
    }

    /// Resolves `path` without checking permissions.
    pub fn resolve_as_root(&self, path: &Path) -> Result<ResolvedContainerPath<'_>, ContainerSetupProblem> {
        self.walk(path, false, None)
    }

    /// Resolves `path` as the container's user, who needs search permission on every directory in the path.
    pub fn resolve_as_user(&self, path: &Path) -> Result<ResolvedContainerPath<'_>, ContainerSetupProblem> {
        self.walk(path, true, None)
    }

    /// Resolves `path`. If `missing` is given, components that can be created are appended to it instead of failing.
    fn walk(
        &self,
        path: &Path,
        as_user: bool,
        mut missing: Option<&mut Vec<PathBuf>>,
    ) -> Result<ResolvedContainerPath<'_>, ContainerSetupProblem> {
        let mut rest = reversed_components(path);
        let mut resolved = self.lookup("/".into(), path)?;
        let mut links = 0;
        while let Some(part) = rest.pop() {
            if !resolved.is_directory() {
                return Err(ContainerSetupProblem::Error(format!(
                    "cannot resolve {}: {} is not a directory",
                    path.display(),
                    resolved.path.display()
                )));
            }
            if as_user && !self.may_execute(&resolved) {
                return Err(ContainerSetupProblem::Error(
                    self.permission_denied_message(&resolved),
                ));
            }
            let can_create = missing.is_some() && self.root_may_create_in(&resolved);
            let (current_dir, mounted) = (resolved.path, resolved.mounted);
            if part == ".." {
                resolved = self.lookup(current_dir.parent().unwrap_or(&current_dir).to_path_buf(), path)?;
                continue;
            }
            let next = current_dir.join(part);
            resolved = match (self.lookup(next.clone(), path), &mut missing) {
                (Err(ContainerSetupProblem::Error(_)), Some(missing))
                    if can_create && missing.len() < MAX_CREATED_COMPONENTS =>
                {
                    missing.push(next.clone());
                    ResolvedContainerPath {
                        path: next,
                        stat: None,
                        mounted,
                    }
                }
                (found, _) => found?,
            };
            if resolved
                .stat
                .as_ref()
                .is_some_and(|stat| stat.kind() == FileKind::Symlink)
            {
                links += 1;
                if links > MAX_SYMLINKS {
                    return Err(ContainerSetupProblem::Error(format!(
                        "{}: too many levels of symbolic links; check for a link that points to itself",
                        path.display()
                    )));
                }
                let link_target = match &resolved.mounted.contents {
                    SimulatedMountContents::Directory(root) => root
                        .read_link(resolved.path_in_mount())
                        .map_err(|e| lookup_problem(&resolved.path, resolved.mount_name(), &e)),
                    _ => Ok(PathBuf::new()),
                }?;
                rest.extend(reversed_components(&link_target));
                resolved = self.lookup(
                    if link_target.is_absolute() {
                        "/".into()
                    } else {
                        current_dir
                    },
                    path,
                )?;
            }
        }
        Ok(resolved)
    }

    /// Looks up `path`, in which only the last component may be a symlink. `requested` is the original path,
    /// for error messages.
    fn lookup(
        &self,
        path: PathBuf,
        requested: &Path,
    ) -> Result<ResolvedContainerPath<'_>, ContainerSetupProblem> {
        let enclosing = self.mounts.iter().filter(|mount| path.starts_with(&mount.point));
        // The deepest mount wins. Among mounts on the same mount point, the last one wins.
        let Some(mounted) = enclosing.max_by_key(|mount| mount.point.as_os_str().len()) else {
            return Err(ContainerSetupProblem::Error(format!(
                "{} is not an absolute path",
                path.display()
            )));
        };
        let below = path.strip_prefix(&mounted.point).unwrap_or(&path);
        let is_top = below.as_os_str().is_empty();
        let stat = match &mounted.contents {
            SimulatedMountContents::Directory(root) if is_top => at::fstat(root.as_fd()).map(Some),
            SimulatedMountContents::Directory(root) => root.lstat(below).map(Some),
            SimulatedMountContents::File(stat) if is_top => Ok(Some(*stat)),
            SimulatedMountContents::EmptyDirectory if !is_top => Err(io::ErrorKind::NotFound.into()),
            SimulatedMountContents::NewFile if is_top => Ok(None),
            SimulatedMountContents::File(_) | SimulatedMountContents::NewFile => {
                Err(io::ErrorKind::NotADirectory.into())
            }
            SimulatedMountContents::EmptyDirectory | SimulatedMountContents::Unknown => Ok(None),
        };
        match stat {
            Ok(stat) => Ok(ResolvedContainerPath { path, stat, mounted }),
            Err(_) if self.created.contains(&path) => Ok(ResolvedContainerPath {
                path,
                stat: None,
                mounted,
            }),
            Err(e) if e.kind() == io::ErrorKind::NotFound && !requested.starts_with(&path) => {
                let (requested, path) = (requested.display(), path.display());
                let text = format!(
                    "{requested} resolves to {path}, which is missing in {}",
                    mounted.name
                );
                Err(ContainerSetupProblem::Error(text))
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                Err(lookup_problem(requested, &mounted.name, &e))
            }
            Err(e) => Err(lookup_problem(&path, &mounted.name, &e)),
        }
    }

    /// Returns `true` if the container's user may execute the file or enter the directory.
    pub fn may_execute(&self, resolved: &ResolvedContainerPath<'_>) -> bool {
        self.has_permission(resolved, 0o1)
    }

    /// Returns `true` if the container's user may write to the file or directory.
    pub fn may_write(&self, resolved: &ResolvedContainerPath<'_>) -> bool {
        self.has_permission(resolved, 0o2)
    }

    /// Returns `true` if the container has a user namespace, whose capabilities give access to the directory `path`.
    pub fn mapped_root_may_enter(&self, path: &Path) -> bool {
        let may_enter = |dir: ResolvedContainerPath<'_>| {
            dir.is_directory()
                && (self.may_execute(&dir) || dir.stat.iter().all(|stat| self.is_owner_mapped(stat)))
        };
        self.ids.is_mapped()
            && path
                .ancestors()
                .all(|dir| self.resolve_as_root(dir).is_ok_and(may_enter))
    }

    /// Returns `true` if the container's root user can create entries in `dir`.
    fn root_may_create_in(&self, dir: &ResolvedContainerPath<'_>) -> bool {
        let is_permitted = |stat: &FileStatMetadata| self.is_owner_mapped(stat) || self.may_write(dir);
        !dir.has_mount_flag(MountFlags::READ_ONLY) && dir.stat.as_ref().is_none_or(is_permitted)
    }

    /// `CAP_DAC_OVERRIDE` applies only to files whose owner and group are mapped in the user namespace.
    fn is_owner_mapped(&self, stat: &FileStatMetadata) -> bool {
        !self.ids.is_mapped()
            || self.ids.uid_map.to_inside(stat.uid).is_some()
                && self.ids.gid_map.to_inside(stat.gid).is_some()
    }

    /// Checks the permission `bit` against the file's mode and owner, as described in path_resolution(7).
    fn has_permission(&self, resolved: &ResolvedContainerPath<'_>, bit: u32) -> bool {
        let Some(stat) = &resolved.stat else { return true };
        let uid = self.ids.outside_uid(self.ids.uid);
        let is_member = self
            .ids
            .groups
            .iter()
            .chain([&self.ids.gid])
            .any(|gid| self.ids.outside_gid(*gid) == Some(stat.gid));
        let mode = stat.permissions();
        let effective_bits = match (uid == Some(stat.uid), is_member) {
            (true, _) => mode >> 6,
            (false, true) => mode >> 3,
            (false, false) => mode,
        };
        let can_override = bit != 0o1 || mode & 0o111 != 0 || stat.kind() == FileKind::Dir;
        effective_bits & bit != 0
            || self.ids.uid == 0 && self.is_owner_mapped(stat) && can_override
            || resolved.may_have_acl()
    }

    /// Returns the error message for a directory or file that the container's user may not enter or execute.
    pub fn permission_denied_message(&self, resolved: &ResolvedContainerPath<'_>) -> String {
        let mode = resolved.stat.as_ref().map_or(0, FileStatMetadata::permissions);
        let (path, uid) = (resolved.path.display(), self.ids.uid);
        if resolved.is_directory() {
            format!(
                "user {uid} has no permission to enter {path} in {} (mode {mode:o})",
                resolved.mount_name()
            )
        } else {
            format!(
                "{path} in {} is not executable for user {uid} (mode {mode:o}); add the execute \
                 permission",
                resolved.mount_name()
            )
        }
    }
}

/// Converts an I/O error for `path` into a problem that names the containing mount.
fn lookup_problem(path: &Path, mount_name: &str, error: &io::Error) -> ContainerSetupProblem {
    let path = path.display();
    match error.kind() {
        io::ErrorKind::NotFound => ContainerSetupProblem::Error(format!(
            "{path} is missing in {mount_name}; add it there, or correct the path in the container file"
        )),
        io::ErrorKind::PermissionDenied => {
            ContainerSetupProblem::Inaccessible(format!("{path} in {mount_name}: {error}"))
        }
        _ => ContainerSetupProblem::Error(format!("{path} in {mount_name}: {error}")),
    }
}

/// Returns the components of `path` in reverse order.
fn reversed_components(path: &Path) -> Vec<OsString> {
    let parts = path.components().rev().filter_map(|part| match part {
        Component::Normal(name) => Some(name.to_os_string()),
        Component::ParentDir => Some("..".into()),
        _ => None,
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn resolves_symlinks_through_volumes_within_root() {
        let t = sys::testing::TestTempDir::new();
        for dir in [
            "image/usr",
            "image/data",
            "image/app",
            "image/file",
            "host/bin",
            "host/private",
        ] {
            fs::create_dir_all(t.0.join(dir)).unwrap();
        }
        let set =
            |path: &str, mode| fs::set_permissions(t.0.join(path), fs::Permissions::from_mode(mode)).unwrap();
        for dir in ["image", "image/usr", "image/app", "host", "host/bin"] {
            set(dir, 0o755);
        }
        fs::write(t.0.join("host/bin/sh"), "").unwrap();
        set("host/bin/sh", 0o755);
        set("host/private", 0o700);
        symlink("usr/bin", t.0.join("image/bin")).unwrap();
        symlink("/../../../bin/sh", t.0.join("image/app/run")).unwrap();
        symlink("round", t.0.join("image/round")).unwrap();
        let ids = ContainerUidGidSettings {
            uid: 12_345,
            gid: 12_345,
            groups: Vec::new(),
            uid_map: Default::default(),
            gid_map: Default::default(),
        };
        let root = |name: &str| ConfinedRootDir::open(t.0.join(name)).unwrap();
        let mut view = SimulatedRootfs::new(root("image"), "i", &ids);
        let error_message =
            |resolved: Result<ResolvedContainerPath<'_>, ContainerSetupProblem>| match resolved {
                Err(ContainerSetupProblem::Error(reason)) => reason,
                other => panic!("{other:?}"),
            };
        assert_eq!(
            error_message(view.resolve_as_user("/bin/sh".as_ref())),
            "/bin/sh resolves to /usr/bin, which is missing in image i"
        );
        view.mount(
            "/usr".as_ref(),
            SimulatedMountContents::Directory(root("host")),
            MountFlags::NOEXEC,
        )
        .unwrap();
        let resolved = view.resolve_as_user("/app/run".as_ref()).unwrap();
        assert_eq!(
            (resolved.path.to_str(), resolved.mount_name()),
            (Some("/usr/bin/sh"), "the volume /usr")
        );
        assert!(resolved.has_mount_flag(MountFlags::NOEXEC) && view.may_execute(&resolved));
        let reason = error_message(view.resolve_as_user("/usr/private/x".as_ref()));
        assert_eq!(
            reason,
            "user 12345 has no permission to enter /usr/private in the volume /usr (mode 700)"
        );
        assert!(
            error_message(view.resolve_as_root("/round".as_ref()))
                .contains("too many levels of symbolic links")
        );
        view.mount(
            "/data".as_ref(),
            SimulatedMountContents::EmptyDirectory,
            MountFlags::empty(),
        )
        .unwrap();
        assert_eq!(
            error_message(view.resolve_as_root("/data/x".as_ref())),
            "/data/x is missing in the volume /data; add it there, or correct the path in the container file"
        );
        let file = SimulatedMountContents::File(
            view.resolve_as_root("/usr/bin/sh".as_ref())
                .unwrap()
                .stat
                .unwrap(),
        );
        assert!(view.mount("/file".as_ref(), file, MountFlags::empty()).is_err());
    }
}

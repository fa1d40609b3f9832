//! Simulates a container's root file system without mounting anything.
//!
//! Paths are resolved against the image and the planned mounts. Symlinks are resolved inside the container's
//! root.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};

use crate::lithos::knot::decide::design::Ids;
use crate::sys::at;
use crate::sys::fs::{Kind, Stat};
use crate::sys::mount::Flags;
use crate::sys::path::Root;

/// Maximum number of symlinks followed while resolving a path. See path_resolution(7).
const MOST_LINKS: usize = 40;

/// A problem that `lithos_check` found in a container's setup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// The container would fail to start.
    Wrong(String),
    /// The check is inconclusive, because the caller has no permission to inspect the path.
    Hidden(String),
    /// The container would start, but the configuration is probably a mistake.
    Odd(String),
}

/// The contents of a simulated mount.
#[derive(Debug)]
pub enum Ground {
    /// A directory on the host.
    Directory(Root),
    /// A host file of any type other than a directory.
    File(Stat),
    /// An empty directory that is created together with the container.
    New,
    /// A kernel file system, or a source that cannot be inspected. Every path below it is assumed to exist.
    Unknown,
}

#[derive(Debug)]
struct Mounted {
    /// The mount point, with symlinks resolved.
    point: PathBuf,
    what: Ground,
    /// Description of the mount in error messages.
    name: String,
    flags: Flags,
}

/// A simulated root file system of a container, consisting of its image and its mounts.
#[derive(Debug)]
pub struct View<'a> {
    mounted: Vec<Mounted>,
    ids: &'a Ids,
}

/// An existing path in a `SimulatedRootfs`.
#[derive(Debug)]
pub struct Found<'a> {
    /// The path inside the container, with symlinks resolved.
    pub path: PathBuf,
    /// File metadata. `None` if the path is assumed to exist but cannot be inspected.
    pub stat: Option<Stat>,
    mounted: &'a Mounted,
}

impl Found<'_> {
    /// Returns `true` if the path is a directory or its file type is unknown.
    pub fn is_directory(&self) -> bool {
        self.stat.as_ref().is_none_or(|stat| stat.kind() == Kind::Dir)
    }

    /// Returns `true` if the mount that contains the path has `flag` set.
    pub fn is_mounted(&self, flag: Flags) -> bool {
        self.mounted.flags.bits() & flag.bits() != 0
    }

    /// Returns a description of the mount that contains the path, for error messages.
    pub fn place(&self) -> &str {
        &self.mounted.name
    }

    fn below(&self) -> &Path {
        self.path.strip_prefix(&self.mounted.point).unwrap_or(&self.path)
    }

    /// Returns `true` if the path is an empty directory on the host.
    pub fn is_empty(&self) -> bool {
        match &self.mounted.what {
            Ground::Directory(root) => {
                let below = match self.below() {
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
        match &self.mounted.what {
            Ground::Directory(root) => root.open_read(self.below()).ok(),
            _ => None,
        }
    }

    /// Returns `true` if an ACL may grant permissions beyond the file mode. See acl(5).
    fn has_list(&self) -> bool {
        match &self.mounted.what {
            Ground::Directory(root) => {
                let list = root.get_xattr(self.below(), "system.posix_acl_access".as_ref());
                matches!(list, Ok(Some(_)))
            }
            _ => true,
        }
    }
}

impl<'a> View<'a> {
    /// Creates a root file system that contains only `image`. Permission checks use the user and group in
    /// `ids`.
    pub fn new(image: Root, name: &str, ids: &'a Ids) -> View<'a> {
        let image = Mounted {
            point: "/".into(),
            what: Ground::Directory(image),
            name: format!("image {name}"),
            flags: Flags::READ_ONLY,
        };
        View {
            mounted: vec![image],
            ids,
        }
    }

    /// Simulates mounting `contents` on `target`.
    pub fn mount(&mut self, target: &Path, what: Ground, flags: Flags) -> Result<(), Fault> {
        let found = self.find(target)?;
        let is_directory = !matches!(what, Ground::File(_));
        if found.stat.is_some() && found.is_directory() != is_directory {
            let (is, has) = match is_directory {
                true => ("a directory", "a file"),
                false => ("a file", "a directory"),
            };
            let text = format!(
                "volume {}: the source is {is}, but the mount point in {} is {has}",
                target.display(),
                found.place()
            );
            return Err(Fault::Wrong(text));
        }
        let point = found.path;
        self.mounted.push(Mounted {
            point,
            what,
            name: format!("the volume {}", target.display()),
            flags,
        });
        Ok(())
    }

    /// Resolves `path` without checking permissions.
    pub fn find(&self, path: &Path) -> Result<Found<'_>, Fault> {
        self.walk(path, false)
    }

    /// Resolves `path` as the container's user, who needs search permission on every directory in the path.
    pub fn reach(&self, path: &Path) -> Result<Found<'_>, Fault> {
        self.walk(path, true)
    }

    fn walk(&self, path: &Path, as_user: bool) -> Result<Found<'_>, Fault> {
        let mut rest = parts(path);
        let mut found = self.at("/".into(), path)?;
        let mut links = 0;
        while let Some(part) = rest.pop() {
            if !found.is_directory() {
                return Err(Fault::Wrong(format!(
                    "cannot resolve {}: {} is not a directory",
                    path.display(),
                    found.path.display()
                )));
            }
            if as_user && !self.may_execute(&found) {
                return Err(Fault::Wrong(self.closed(&found)));
            }
            let here = found.path;
            if part == ".." {
                found = self.at(here.parent().unwrap_or(&here).to_path_buf(), path)?;
                continue;
            }
            found = self.at(here.join(part), path)?;
            if found
                .stat
                .as_ref()
                .is_some_and(|stat| stat.kind() == Kind::Symlink)
            {
                links += 1;
                if links > MOST_LINKS {
                    return Err(Fault::Wrong(format!(
                        "{}: too many levels of symbolic links; check for a link that points to itself",
                        path.display()
                    )));
                }
                let to = match &found.mounted.what {
                    Ground::Directory(root) => root
                        .read_link(found.below())
                        .map_err(|e| fault(&found.path, found.place(), &e)),
                    _ => Ok(PathBuf::new()),
                }?;
                rest.extend(parts(&to));
                found = self.at(if to.is_absolute() { "/".into() } else { here }, path)?;
            }
        }
        Ok(found)
    }

    /// Looks up `path`, in which only the last component may be a symlink. `requested` is the original path,
    /// for error messages.
    fn at(&self, path: PathBuf, asked: &Path) -> Result<Found<'_>, Fault> {
        let above = self.mounted.iter().filter(|one| path.starts_with(&one.point));
        // The deepest mount wins. Among mounts on the same mount point, the last one wins.
        let Some(mounted) = above.max_by_key(|one| one.point.as_os_str().len()) else {
            return Err(Fault::Wrong(format!(
                "{} is not an absolute path",
                path.display()
            )));
        };
        let below = path.strip_prefix(&mounted.point).unwrap_or(&path);
        let is_top = below.as_os_str().is_empty();
        let stat = match &mounted.what {
            Ground::Directory(root) if is_top => at::fstat(root.as_fd()).map(Some),
            Ground::Directory(root) => root.lstat(below).map(Some),
            Ground::File(stat) if is_top => Ok(Some(*stat)),
            Ground::New if !is_top => Err(io::ErrorKind::NotFound.into()),
            Ground::File(_) => Err(io::ErrorKind::NotADirectory.into()),
            Ground::New | Ground::Unknown => Ok(None),
        };
        match stat {
            Ok(stat) => Ok(Found { path, stat, mounted }),
            Err(e) if e.kind() == io::ErrorKind::NotFound && !asked.starts_with(&path) => {
                let (asked, path) = (asked.display(), path.display());
                let text = format!("{asked} resolves to {path}, which is missing in {}", mounted.name);
                Err(Fault::Wrong(text))
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => Err(fault(asked, &mounted.name, &e)),
            Err(e) => Err(fault(&path, &mounted.name, &e)),
        }
    }

    /// Returns `true` if the container's user may execute the file or enter the directory.
    pub fn may_execute(&self, found: &Found<'_>) -> bool {
        self.may(found, 0o1)
    }

    /// Returns `true` if the container's user may write to the file or directory.
    pub fn may_write(&self, found: &Found<'_>) -> bool {
        self.may(found, 0o2)
    }

    /// Checks the permission `bit` against the file's mode and owner, as described in path_resolution(7).
    fn may(&self, found: &Found<'_>, bit: u32) -> bool {
        let Some(stat) = &found.stat else { return true };
        let (uid, gid) = (
            self.ids.outside_uid(self.ids.uid),
            self.ids.outside_gid(self.ids.gid),
        );
        let mode = stat.permissions();
        let own = match (uid == Some(stat.uid), gid == Some(stat.gid)) {
            (true, _) => mode >> 6,
            (false, true) => mode >> 3,
            (false, false) => mode,
        };
        // `CAP_DAC_OVERRIDE` applies only to files whose owner and group are mapped in the user namespace.
        let is_known = !self.ids.is_mapped()
            || self.ids.uid_map.to_inside(stat.uid).is_some()
                && self.ids.gid_map.to_inside(stat.gid).is_some();
        let is_program = bit != 0o1 || mode & 0o111 != 0 || stat.kind() == Kind::Dir;
        own & bit != 0 || self.ids.uid == 0 && is_known && is_program || found.has_list()
    }

    /// Returns the error message for a directory or file that the container's user may not enter or execute.
    pub fn closed(&self, found: &Found<'_>) -> String {
        let mode = found.stat.as_ref().map_or(0, Stat::permissions);
        let (path, uid) = (found.path.display(), self.ids.uid);
        match found.is_directory() {
            true => format!(
                "user {uid} has no permission to enter {path} in {} (mode {mode:o})",
                found.place()
            ),
            false => format!(
                "{path} in {} is not executable for user {uid} (mode {mode:o})",
                found.place()
            ),
        }
    }
}

/// Converts an I/O error for `path` into a problem that names the containing mount.
fn fault(path: &Path, place: &str, error: &io::Error) -> Fault {
    let path = path.display();
    match error.kind() {
        io::ErrorKind::NotFound => Fault::Wrong(format!("{path} is missing in {place}")),
        io::ErrorKind::PermissionDenied => Fault::Hidden(format!("{path} in {place}: {error}")),
        _ => Fault::Wrong(format!("{path} in {place}: {error}")),
    }
}

/// Returns the components of `path` in reverse order.
fn parts(path: &Path) -> Vec<OsString> {
    let parts = path.components().rev().filter_map(|part| match part {
        Component::Normal(name) => Some(name.to_os_string()),
        Component::ParentDir => Some("..".into()),
        _ => None,
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::{symlink, PermissionsExt};

    #[test]
    fn links_lead_through_volumes_and_never_out() {
        let t = crate::sys::fs::tests::Temp::new();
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
        let ids = Ids {
            uid: 12_345,
            gid: 12_345,
            uid_map: Default::default(),
            gid_map: Default::default(),
        };
        let root = |name: &str| Root::open(t.0.join(name)).unwrap();
        let mut view = View::new(root("image"), "i", &ids);
        let wrong = |found: Result<Found<'_>, Fault>| match found {
            Err(Fault::Wrong(why)) => why,
            other => panic!("{other:?}"),
        };
        assert_eq!(
            wrong(view.reach("/bin/sh".as_ref())),
            "/bin/sh resolves to /usr/bin, which is missing in image i"
        );
        view.mount("/usr".as_ref(), Ground::Directory(root("host")), Flags::NOEXEC)
            .unwrap();
        let found = view.reach("/app/run".as_ref()).unwrap();
        assert_eq!(
            (found.path.to_str(), found.place()),
            (Some("/usr/bin/sh"), "the volume /usr")
        );
        assert!(found.is_mounted(Flags::NOEXEC) && view.may_execute(&found));
        let why = wrong(view.reach("/usr/private/x".as_ref()));
        assert_eq!(
            why,
            "user 12345 has no permission to enter /usr/private in the volume /usr (mode 700)"
        );
        assert!(wrong(view.find("/round".as_ref())).contains("too many levels of symbolic links"));
        view.mount("/data".as_ref(), Ground::New, Flags::empty()).unwrap();
        assert_eq!(
            wrong(view.find("/data/x".as_ref())),
            "/data/x is missing in the volume /data"
        );
        let file = Ground::File(view.find("/usr/bin/sh".as_ref()).unwrap().stat.unwrap());
        assert!(view.mount("/file".as_ref(), file, Flags::empty()).is_err());
    }
}

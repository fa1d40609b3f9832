//! Masks the directories that only vagga may modify: `.vagga`, and the storage and cache directories if they
//! are inside the project. A container that could write there could alter images, downloads and the Git
//! clones that are used on the host.
//!
//! Files and directories that users keep in `.vagga` count as part of the project and stay visible. Every
//! other entry there starts with a dot or is a symlink to an image.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use super::config::Project;
use super::storage::{shared, IGNORE_FILES};
use crate::container::plan::Owner;
use crate::container::{Op, Source};

/// Cache directories whose contents vagga trusts in later builds.
const BELIEVED: [&str; 5] = ["debian", "downloads", "git", "git-config", "oci"];
/// Name prefix of the trusted apt list caches. The release name follows it.
const BELIEVED_LISTS: &str = "apt-lists-";
/// Directory of the persistent volumes, which containers are allowed to write.
const VOLUMES: &str = ".volumes";

/// The directories of a project that are hidden from containers or mounted read-only.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cover {
    /// Path of `PROJECT/.vagga`, or `None` if nothing is masked.
    vagga_dir: Option<PathBuf>,
    /// Storage and cache directories inside the project. They contain no user files.
    others: Vec<PathBuf>,
    /// Entries that the user keeps in `.vagga`.
    own: Vec<Own>,
}

/// A file, directory or symlink that the user keeps in `.vagga`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Own {
    name: PathBuf,
    is_dir: bool,
    link: Option<PathBuf>,
}

impl Cover {
    /// Determines the directories to mask and scans `.vagga` for user files. Unreadable entries are masked.
    pub fn of(project: &Project) -> Cover {
        let vagga_dir = project.root.join(".vagga");
        let settings = &project.settings;
        let shared = shared::of_user(settings, &|name| std::env::var(name).ok());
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
        let mut own: Vec<Own> = entries.filter_map(|entry| own(&entry, &is_image)).collect();
        // The ignore files for Git and search tools are needed only if `.vagga` also contains user files.
        if own
            .iter()
            .all(|own| IGNORE_FILES.iter().any(|sign| own.name == Path::new(sign)))
        {
            own.clear();
        }
        Cover {
            others: others.collect(),
            vagga_dir: Some(vagga_dir),
            own,
        }
    }

    /// Returns the mount operations that mask vagga's directories after the host directory `source` has been
    /// mounted writable at `target`.
    ///
    /// If `readable` is set, images, layers and caches are read-only instead of hidden.
    pub fn ops(&self, source: &Path, target: &Path, read: bool) -> Vec<Op> {
        let mut ops = Vec::new();
        let others = self.others.iter().map(|dir| (dir, [].as_slice()));
        for (dir, own) in others.chain(self.vagga_dir.iter().map(|dir| (dir, self.own.as_slice()))) {
            let Ok(below) = dir.strip_prefix(source) else {
                continue;
            };
            let at = match below.as_os_str().is_empty() {
                true => target.to_path_buf(),
                false => target.join(below),
            };
            match read {
                true => {
                    ops.push(bind(dir, "".as_ref(), &at, false));
                    let volumes = Path::new(VOLUMES);
                    if dir.join(volumes).is_dir() {
                        ops.push(bind(dir, volumes, &at.join(volumes), true));
                    }
                }
                false => ops.extend(empty(&at, own)),
            }
            let mounted = own.iter().filter(|own| own.link.is_none());
            ops.extend(mounted.map(|own| bind(dir, &own.name, &at.join(&own.name), true)));
        }
        ops
    }

    /// Returns `true` if vagga allows containers to write to the host path `source`.
    pub fn allows(&self, source: &Path) -> bool {
        let others = self.others.iter().any(|dir| source.starts_with(dir));
        let own = |below: &Path| {
            let first = below.components().next().map(Component::as_os_str);
            // Mounting all of `.vagga` is allowed, because the mask is applied to that mount.
            first.is_none_or(|first| first == VOLUMES || self.own.iter().any(|own| own.name == first))
        };
        let below = self
            .vagga_dir
            .as_ref()
            .and_then(|dir| source.strip_prefix(dir).ok());
        !others && below.is_none_or(own)
    }
}

/// Returns `true` if vagga trusts the contents of this cache directory in later builds.
pub fn is_believed(cache: &Path) -> bool {
    let first = cache.components().next().map(Component::as_os_str);
    let first = first.map(OsStr::to_string_lossy).unwrap_or_default();
    BELIEVED.contains(&first.as_ref()) || first.starts_with(BELIEVED_LISTS)
}

/// Returns `true` if `text`, such as a command line, contains `.vagga`.
pub fn is_named(text: &OsStr) -> bool {
    let name = b".vagga";
    text.as_bytes().windows(name.len()).any(|part| part == name)
}

fn own(entry: &fs::DirEntry, is_image: &dyn Fn(&OsStr) -> bool) -> Option<Own> {
    let name = entry.file_name();
    if name.as_bytes().starts_with(b".") && !IGNORE_FILES.iter().any(|sign| name == *sign) {
        return None;
    }
    let kind = entry.file_type().ok()?;
    let link = match kind.is_symlink() {
        true if is_image(&name) => return None,
        true => Some(fs::read_link(entry.path()).ok()?),
        false => None,
    };
    let leads_to_image = |link: &PathBuf| link.components().any(|c| c.as_os_str() == ".roots");
    if link.as_ref().is_some_and(leads_to_image) {
        return None;
    }
    Some(Own {
        name: name.into(),
        is_dir: kind.is_dir(),
        link,
    })
}

/// Returns the mount operations for a directory that contains only mount points and symlinks for
/// `user_entries`. The directory is read-only, because files written to it would be lost.
fn empty(at: &Path, own: &[Own]) -> Vec<Op> {
    let target = at.to_path_buf();
    if own.is_empty() {
        return vec![Op::Empty { target, mode: 0o755 }];
    }
    let mut ops = vec![Op::Tmpfs {
        target,
        size: Some(1 << 20),
        mode: 0o755,
        owner: Owner::default(),
    }];
    ops.extend(own.iter().map(|own| place(at.join(&own.name), own)));
    ops.push(Op::Bind {
        source: Source::Root(at.into()),
        target: at.into(),
        write: false,
    });
    ops
}

fn place(path: PathBuf, own: &Own) -> Op {
    match &own.link {
        Some(to) => Op::Symlink { path, to: to.clone() },
        None if own.is_dir => Op::Dir {
            path,
            mode: 0o755,
            owner: Owner::default(),
        },
        None => Op::File {
            path,
            mode: 0o644,
            content: Vec::new(),
        },
    }
}

fn bind(dir: &Path, path: &Path, target: &Path, write: bool) -> Op {
    Op::Bind {
        source: Source::Beneath {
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

    fn cover() -> Cover {
        Cover {
            vagga_dir: Some("/p/.vagga".into()),
            others: vec!["/p/store".into()],
            own: vec![Own {
                name: "notes".into(),
                is_dir: false,
                link: None,
            }],
        }
    }

    fn lines(source: &str, target: &str, read: bool) -> Vec<String> {
        let ops = cover().ops(source.as_ref(), target.as_ref(), read);
        ops.iter().map(Op::to_string).collect()
    }

    #[test]
    fn what_people_keep_is_seen_and_nothing_else() {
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
    fn who_names_it_can_read() {
        assert_eq!(
            lines("/p/.vagga", "/x", true),
            ["bind /p/.vagga// /x ro", "bind /p/.vagga//notes /x/notes rw"]
        );
        assert!(is_named(OsStr::new("ls /work/.vagga/py")) && !is_named(OsStr::new("vagga")));
    }

    #[test]
    fn volumes_cannot_write_there_either() {
        for path in [
            "/p/src",
            "/p/.vagga",
            "/p/.vagga/notes",
            "/p/.vagga/.volumes/db",
            "/q",
        ] {
            assert!(cover().allows(path.as_ref()), "{path}");
        }
        for path in ["/p/.vagga/.cache/git", "/p/.vagga/py", "/p/store/.roots"] {
            assert!(!cover().allows(path.as_ref()), "{path}");
            assert!(Cover::default().allows(path.as_ref()), "{path}");
        }
        assert!(is_believed("git/x".as_ref()) && !is_believed("gitlab".as_ref()));
        assert!(is_believed("apt-lists-sid".as_ref()) && !is_believed("apt-cache".as_ref()));
    }
}

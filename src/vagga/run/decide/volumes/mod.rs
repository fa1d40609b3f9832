//! Translates the configuration into mount operations: standard mounts, default volumes, the `volumes`
//! setting and files shared with the host.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};

use crate::container::dev::MADE;
use crate::container::plan::Owner;
use crate::container::{dev, Op, Source};
use crate::sys::mount::Flags;
use crate::sys::path::Root;
use crate::vagga::config::volume::{Persistent, Snapshot, Tmpfs};
use crate::vagga::config::{CommandInfo, Config, Container, Volume};
use crate::vagga::cover::{self, Cover};
use crate::vagga::failure::{exit, Failure};

use super::home;

/// Mount point of the project inside the container.
pub const WORK: &str = "/work";

/// The source of a container's `/etc/hosts` or `/etc/resolv.conf`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostFile<'a> {
    /// The host's file at this path.
    Host(&'a Path),
    /// A generated file with these contents.
    Text(&'a [u8]),
}

/// The host paths and settings needed to build a container's mount operations.
pub struct Sources<'a> {
    /// The project directory, which is mounted at `/work`.
    pub project: &'a Path,
    /// The cache directory, for `!CacheDir`.
    pub cache: &'a Path,
    /// External volumes from the settings. Maps each name under `/volumes` to a host path.
    pub external: &'a BTreeMap<PathBuf, PathBuf>,
    /// Directory of the vagga binary.
    pub binary_dir: &'a Path,
    /// The source of `/etc/resolv.conf`, or `None` if the host has no such file.
    pub resolv_conf: Option<HostFile<'a>>,
    /// The source of `/etc/hosts`, or `None` if the host has no such file.
    pub hosts: Option<HostFile<'a>>,
    /// Returns the root of the current image of the named container.
    pub image: &'a dyn Fn(&str) -> Result<Source, Failure>,
    /// Returns the directory to mount for a persistent volume, given its mount point.
    pub persistent: &'a dyn Fn(&Path, &Persistent) -> Result<Source, Failure>,
    /// The image's `VOLUME`s by mount point, see [`super::image_volumes`].
    pub image_volumes: &'a BTreeMap<PathBuf, Persistent>,
    /// The directory to mount at `~/.cache` when the command uses the fallback home directory.
    pub home_cache: Option<Source>,
    /// The storage directories that are hidden or protected inside the project mount.
    pub cover: &'a Cover,
    /// Whether the command gets read access to the hidden storage directories.
    pub reads_storage: bool,
    /// Whether root in the container is the host's root. If so, the parts of `/proc` that could modify the
    /// host are protected.
    pub guard: bool,
    /// Selects the default mounts that the command expects.
    pub manner: Manner,
}

/// Selects whether the default mounts follow vagga's or Docker's conventions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Manner {
    /// vagga's defaults: `/tmp` and `/run` are fresh tmpfs mounts.
    Usual,
    /// Docker's defaults, used for `run: !Image`. `/run` has the image's contents, and the image's own `/tmp`
    /// is used if the root is writable.
    OfImage {
        /// Whether the root file system is writable.
        writable: bool,
    },
}

/// Returns all mount operations for a process in `container` whose command defines `command_volumes`.
///
/// Fails with exit code 124 for an invalid volume, or 121 if a volume refers to a container that is not
/// built.
pub fn operations(
    container: &Container,
    own: &BTreeMap<PathBuf, Volume>,
    s: &Sources<'_>,
) -> Result<Vec<Op>, Failure> {
    let mut volumes = match s.manner {
        Manner::Usual => defaults(),
        Manner::OfImage { writable } => of_image(writable),
    };
    for (path, volume) in s.image_volumes {
        volumes.insert(path.clone(), Volume::Persistent(volume.clone()));
    }
    for (path, volume) in container.volumes.iter().chain(own) {
        volumes.insert(path.clone(), volume.clone());
    }
    let mut ops = standard(s);
    let in_storage = |path: &PathBuf| path.starts_with("/work/.vagga");
    let read = s.reads_storage || volumes.keys().any(in_storage);
    ops.extend(s.cover.ops(s.project, Path::new(WORK), read));
    let mut ordered: Vec<_> = volumes.iter().collect();
    if !s.image_volumes.is_empty() {
        // Configured volumes go on top, because a `VOLUME` may name the same directory through a symbolic link.
        ordered.sort_by_key(|(path, _)| own.contains_key(*path) || container.volumes.contains_key(*path));
    }
    for (path, volume) in ordered {
        check_target(path)?;
        let mounts = mount(path, volume, s)?;
        match s.manner {
            Manner::Usual => ops.extend(mounts),
            Manner::OfImage { .. } => ops.extend(mounts.into_iter().map(filled)),
        }
        ops.extend(home_cache(path, &volumes, s));
    }
    let files = [
        (&container.resolv_conf_path, s.resolv_conf),
        (&container.hosts_file_path, s.hosts),
    ];
    if files
        .iter()
        .any(|(_, file)| matches!(file, Some(HostFile::Text(_))))
    {
        ops.push(Op::Dir {
            path: MADE.into(),
            mode: 0o755,
            owner: Owner::default(),
        });
    }
    for (target, file) in files {
        if let (Some(target), Some(file)) = (target, file) {
            if !volumes.contains_key(target) {
                ops.extend(host_file(target, file));
            }
        }
    }
    Ok(ops)
}

/// Returns the operations that mount `~/.cache` if `path` is the tmpfs of the fallback home directory.
/// Returns none if the configuration already puts something at that location.
fn home_cache(path: &Path, volumes: &BTreeMap<PathBuf, Volume>, s: &Sources<'_>) -> Vec<Op> {
    let cache = Path::new(home::CACHE);
    let (Some(source), Some(Volume::Tmpfs(memory))) = (&s.home_cache, volumes.get(path)) else {
        return Vec::new();
    };
    let mut own = memory.subdirs.keys().chain(memory.files.keys());
    let is_taken = own.any(|own| path.join(own).starts_with(cache));
    if path != Path::new(home::OTHERWISE) || is_taken || volumes.keys().any(|own| own.starts_with(cache)) {
        return Vec::new();
    }
    let place = Op::Dir {
        path: cache.into(),
        mode: 0o755,
        owner: Owner::default(),
    };
    let mounted = Op::Volume {
        source: source.clone(),
        target: cache.into(),
        flags: Flags::empty(),
    };
    vec![place, mounted]
}

/// Returns the names of the `!Persistent` volumes that a command mounts.
pub fn persistent(config: &Config, info: &CommandInfo) -> BTreeSet<String> {
    let container = config.containers.get(&info.container);
    let mut all: BTreeMap<&PathBuf, &Volume> = container.iter().flat_map(|c| &c.volumes).collect();
    all.extend(&info.volumes);
    let name = |volume: &Volume| match volume {
        Volume::Persistent(persistent) => Some(persistent.name.clone()),
        _ => None,
    };
    all.into_values().filter_map(name).collect()
}

/// Returns whether `/dev/shm` is private to the container. That is the default, but a volume can replace it.
pub fn has_own_memory(container: &Container, own: &BTreeMap<PathBuf, Volume>) -> bool {
    let shm = Path::new("/dev/shm");
    let volume = own.get(shm).or_else(|| container.volumes.get(shm));
    volume.is_none_or(|volume| matches!(volume, Volume::Tmpfs(_)))
}

/// Returns the operations that bind-mount a host file or a generated file read-only.
fn host_file(target: &Path, file: HostFile<'_>) -> Vec<Op> {
    let mut ops = Vec::new();
    let source = match file {
        HostFile::Host(path) => Source::Host(path.into()),
        HostFile::Text(content) => {
            let path = Path::new(MADE).join(target.file_name().unwrap_or_default());
            ops.push(Op::File {
                path: path.clone(),
                mode: 0o644,
                content: content.into(),
            });
            Source::Root(path)
        }
    };
    ops.push(Op::Bind {
        source,
        target: target.into(),
        write: false,
    });
    ops
}

/// Returns the operations that mount `/dev`, `/proc`, `/sys` and `/work`.
fn standard(s: &Sources<'_>) -> Vec<Op> {
    let mut ops = dev::minimal();
    ops.extend([
        Op::Proc {
            target: "/proc".into(),
            guard: s.guard,
        },
        Op::read_only("/sys", "/sys"),
        Op::writable(s.project, WORK),
    ]);
    ops
}

/// Replaces a snapshot with an empty tmpfs if its directory does not exist in the image.
fn filled(op: Op) -> Op {
    match op {
        Op::Snapshot {
            from: Some(image),
            size,
            target,
            ..
        } if lacks(&image, &target) => Op::Tmpfs {
            target,
            size: Some(size),
            mode: 0o755,
            owner: Owner::default(),
        },
        op => op,
    }
}

/// Returns whether `path` is missing from `image`.
fn lacks(image: &Source, path: &Path) -> bool {
    let root = match image {
        Source::Host(root) => root.clone(),
        Source::Beneath { dir, path } => dir.join(path.strip_prefix("/").unwrap_or(path)),
        Source::Root(_) | Source::Detached(_) => return false,
    };
    let missing = Root::open(root).and_then(|root| root.stat(path));
    missing.is_err_and(|e| e.kind() == io::ErrorKind::NotFound)
}

/// Returns the default volumes for [`MountConvention::Docker`].
fn of_image(writable: bool) -> BTreeMap<PathBuf, Volume> {
    let mut all = defaults();
    let run = Snapshot {
        container: None,
        size: 100 << 20,
        owner_uid: None,
        owner_gid: None,
    };
    all.insert("/run".into(), Volume::Snapshot(run));
    if writable {
        all.remove(Path::new("/tmp"));
    }
    all
}

/// Returns the default volumes for `/tmp` and `/run`, which the configuration can override.
fn defaults() -> BTreeMap<PathBuf, Volume> {
    let tmpfs = |mode| Tmpfs {
        size: None,
        mode,
        subdirs: BTreeMap::new(),
        files: BTreeMap::new(),
    };
    let mut run = tmpfs(0o755);
    let shm = crate::vagga::config::volume::Subdir { mode: 0o1777 };
    run.subdirs.insert("shm".into(), shm);
    BTreeMap::from([
        ("/tmp".into(), Volume::Tmpfs(tmpfs(0o1777))),
        ("/run".into(), Volume::Tmpfs(run)),
    ])
}

/// Rejects mount points that would hide the root or the project.
fn check_target(path: &Path) -> Result<(), Failure> {
    if path == Path::new("/") || path == Path::new(WORK) {
        return Err(fail(format!(
            "cannot mount a volume at {path:?}; use a directory below {path:?} instead"
        )));
    }
    Ok(())
}

/// Returns the operations that mount one volume.
fn mount(target: &Path, volume: &Volume, s: &Sources<'_>) -> Result<Vec<Op>, Failure> {
    let bind = |source, write| {
        vec![Op::Bind {
            source,
            target: target.into(),
            write,
        }]
    };
    Ok(match volume {
        Volume::Tmpfs(options) => tmpfs(target, options),
        Volume::BindRW(path) => writable(target, bind_source(path, s)?, s),
        Volume::BindRO(path) => bind(bind_source(path, s)?, false),
        Volume::CacheDir(path) => bind(cache_dir(path, s)?, !cover::is_believed(path)),
        Volume::VaggaBin => bind(Source::Host(s.binary_dir.into()), false),
        Volume::Empty => vec![Op::Empty {
            target: target.into(),
            mode: 0,
        }],
        Volume::Snapshot(options) => vec![Op::Snapshot {
            target: target.into(),
            from: options.container.as_deref().map(s.image).transpose()?,
            size: options.size,
            owner: Owner {
                uid: options.owner_uid,
                gid: options.owner_gid,
            },
        }],
        Volume::Container(name) => bind((s.image)(name)?, false),
        Volume::Persistent(options) => bind((s.persistent)(target, options)?, true),
    })
}

/// Returns the operations that bind-mount a host directory writable, except for any protected storage
/// directories in it.
fn writable(target: &Path, source: Source, s: &Sources<'_>) -> Vec<Op> {
    let host = match &source {
        Source::Beneath { dir, path } => Some(dir.join(path)),
        Source::Host(path) => Some(path.clone()),
        Source::Root(_) | Source::Detached(_) => None,
    };
    // Resolve symlinks, because they can also lead into a protected directory.
    let host = host.map(|path| std::fs::canonicalize(&path).unwrap_or(path));
    let bind = Op::Bind {
        source,
        target: target.into(),
        write: host.as_ref().is_none_or(|host| s.cover.allows(host)),
    };
    let cover = host.map(|host| s.cover.ops(&host, target, true));
    std::iter::once(bind).chain(cover.into_iter().flatten()).collect()
}

fn tmpfs(target: &Path, options: &Tmpfs) -> Vec<Op> {
    let mut ops = vec![Op::Tmpfs {
        target: target.into(),
        size: options.size,
        mode: options.mode,
        owner: Owner::default(),
    }];
    ops.extend(options.subdirs.iter().map(|(path, dir)| Op::Dir {
        path: target.join(path),
        mode: dir.mode,
        owner: Owner::default(),
    }));
    ops.extend(options.files.iter().map(|(path, text)| Op::File {
        path: target.join(path),
        mode: 0o644,
        content: text.clone().unwrap_or_default().into_bytes(),
    }));
    ops
}

/// Resolves a bind mount source under `/work`, `/volumes/NAME` or `/vagga/root`. Symlinks cannot escape from
/// these directories.
fn bind_source(path: &Path, s: &Sources<'_>) -> Result<Source, Failure> {
    let beneath = |dir: &Path, path: &Path| Source::Beneath {
        dir: dir.into(),
        path: path.into(),
    };
    // Resolve `/vagga/root/work` to the project too. Binding it through the root would leave out the mounts
    // inside it.
    let in_project = [WORK, "/vagga/root/work"].map(|dir| path.strip_prefix(dir));
    if let Some(rest) = in_project.into_iter().find_map(Result::ok) {
        return Ok(beneath(s.project, rest));
    }
    if let Ok(rest) = path.strip_prefix("/vagga/root") {
        return Ok(Source::Root(Path::new("/").join(rest)));
    }
    let Ok(name) = path.strip_prefix("/volumes") else {
        return Err(fail(format!(
            "mount source {path:?} must start with /work, /volumes/NAME or /vagga/root"
        )));
    };
    for (volume, host) in s.external {
        match name.strip_prefix(volume) {
            Ok(rest) if rest.as_os_str().is_empty() => return Ok(Source::Host(host.clone())),
            Ok(rest) => return Ok(beneath(host, rest)),
            Err(_) => {}
        }
    }
    Err(
        fail(format!("mount source {path:?}: no such external volume")).with_hint(format!(
            "set `external-volumes: {{ {}: /some/directory }}` in ~/.vagga.yaml",
            name.display()
        )),
    )
}

fn cache_dir(path: &Path, s: &Sources<'_>) -> Result<Source, Failure> {
    if path.as_os_str().is_empty() {
        return Err(fail("cannot mount !CacheDir: the path must not be empty"));
    }
    if path.is_absolute() {
        return Err(fail(format!(
            "cannot mount !CacheDir {path:?}: the path must be relative"
        )));
    }
    if !path.components().all(|c| matches!(c, Component::Normal(_))) {
        return Err(fail(format!(
            "cannot mount !CacheDir {path:?}: the path must not contain `..` or start with `./`"
        )));
    }
    Ok(Source::Beneath {
        dir: s.cache.into(),
        path: path.into(),
    })
}

fn fail(message: impl Into<String>) -> Failure {
    Failure::new(message).with_exit(exit::SETUP)
}

#[cfg(test)]
mod tests;

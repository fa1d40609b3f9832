//! From configuration to a [`Plan`](crate::container::plan::Plan)'s operations: standard mounts, default
//! volumes, `volumes:`, host files.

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

/// Where the project is, inside.
pub const WORK: &str = "/work";

/// A file that containers share with the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostFile<'a> {
    /// The host's own.
    Host(&'a Path),
    /// With this content instead.
    Text(&'a [u8]),
}

/// Where things come from on the host.
pub struct Sources<'a> {
    /// The project, mounted at `/work`.
    pub project: &'a Path,
    /// The cache directory, for `!CacheDir`.
    pub cache: &'a Path,
    /// External volumes of the settings: name below `/volumes` → host path.
    pub external: &'a BTreeMap<PathBuf, PathBuf>,
    /// Directory of the vagga binary.
    pub binary_dir: &'a Path,
    /// The host's `resolv.conf`, if it has one.
    pub resolv_conf: Option<HostFile<'a>>,
    /// The host's `hosts`, if it has one.
    pub hosts: Option<HostFile<'a>>,
    /// Root of the current image of a container.
    pub image: &'a dyn Fn(&str) -> Result<Source, Failure>,
    /// Directory of a persistent volume for this run, by where it is mounted.
    pub persistent: &'a dyn Fn(&Path, &Persistent) -> Result<Source, Failure>,
    /// The image's `VOLUME`s by mount point, see [`super::image_volumes`].
    pub image_volumes: &'a BTreeMap<PathBuf, Persistent>,
    /// What the home directory of commands has in `.cache`, where it is in [`home::OTHERWISE`].
    pub home_cache: Option<Source>,
    /// What is covered in the project.
    pub cover: &'a Cover,
    /// The command is about what is covered, and can read it.
    pub reads_storage: bool,
    /// The root of the host is the root of the container: protect what it could change.
    pub guard: bool,
    /// What the command expects.
    pub manner: Manner,
}

/// Whose habits hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Manner {
    /// Those of vagga.
    Usual,
    /// Those of Docker, for what an image runs: what it has in `/run` is there, `/tmp` is its own where it can be
    /// written to.
    OfImage {
        /// The root can be written to.
        writable: bool,
    },
}

/// All operations for a process in `container` whose command has the volumes `own`.
///
/// Errors: exit 124 for volumes that cannot be mounted, 121 for containers without an image.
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

/// `~/.cache`, in a home directory that is a fresh `/tmp`, unless the configuration has something there.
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

/// Names of the `!Persistent` volumes that a process sees.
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

/// Whether nobody else sees what is in `/dev/shm`: [`dev`] makes it, and a volume may take its place.
pub fn has_own_memory(container: &Container, own: &BTreeMap<PathBuf, Volume>) -> bool {
    let shm = Path::new("/dev/shm");
    let volume = own.get(shm).or_else(|| container.volumes.get(shm));
    volume.is_none_or(|volume| matches!(volume, Volume::Tmpfs(_)))
}

/// A file of the host, or one with other content, bound read-only.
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

/// `/dev`, `/proc`, `/sys`, `/work`.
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

/// What an image has nothing of is an empty directory.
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

/// Whether nothing is there in an image.
fn lacks(image: &Source, path: &Path) -> bool {
    let root = match image {
        Source::Host(root) => root.clone(),
        Source::Beneath { dir, path } => dir.join(path.strip_prefix("/").unwrap_or(path)),
        Source::Root(_) | Source::Detached(_) => return false,
    };
    let missing = Root::open(root).and_then(|root| root.stat(path));
    missing.is_err_and(|e| e.kind() == io::ErrorKind::NotFound)
}

/// See [`Manner::OfImage`].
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

/// What `/tmp` and `/run` are unless the configuration says otherwise.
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

/// The root and the project cannot be hidden.
fn check_target(path: &Path) -> Result<(), Failure> {
    if path == Path::new("/") || path == Path::new(WORK) {
        return Err(fail(format!(
            "cannot mount a volume at {path:?}; use a directory below {path:?} instead"
        )));
    }
    Ok(())
}

/// The operations of one volume.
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

/// A directory of the host that can be changed, but for what is covered in it.
fn writable(target: &Path, source: Source, s: &Sources<'_>) -> Vec<Op> {
    let host = match &source {
        Source::Beneath { dir, path } => Some(dir.join(path)),
        Source::Host(path) => Some(path.clone()),
        Source::Root(_) | Source::Detached(_) => None,
    };
    // Links lead there, too.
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

/// `/work/…`, `/volumes/NAME…` and `/vagga/root/…`; links below them cannot lead out of them.
fn bind_source(path: &Path, s: &Sources<'_>) -> Result<Source, Failure> {
    let beneath = |dir: &Path, path: &Path| Source::Beneath {
        dir: dir.into(),
        path: path.into(),
    };
    // By way of the root it would come without what is mounted in it.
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

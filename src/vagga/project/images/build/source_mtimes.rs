//! Makes incremental build tools work with persistent caches (`!CacheDirs` and `RUN --mount=type=cache`).
//!
//! Tools such as make, cargo and ninja rebuild a file only if one of its sources is newer. Files copied from
//! the project have a fixed modification time in the past, and files checked out from a repository also
//! have old times. Cached outputs would therefore always look up to date, and the image would contain stale
//! results.
//!
//! To prevent this, all source files get the current time while a command runs with a persistent cache. Their
//! original times are restored afterwards.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use common::image::is_python_module;
use sys::fs::{DirWalkEvent, FileKind, FileTimestamp, walk};
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::builder::ImageBuilder;
use super::command::InContainerBuildCommand;
use super::mounts::{BuildMountSource, BuildTimeMount};
use super::reproducibility::{self, DOCKERFILE_COPY_TIME};
use super::step::files::copy::FIXED_TIME;

/// Top-level directories of the build's root filesystem that are mounts and not part of the image. The
/// timestamps of their files must not be changed.
const HOST_MOUNT_DIRS: [&str; 2] = ["work", "run"];

/// Names of the caches that hold package manager downloads, which do not depend on the image's files.
const PACKAGE_CACHE_NAMES: [&str; 6] = [
    "alpine-cache",
    "apt-cache",
    "composer-cache",
    "gems-cache",
    "npm-cache",
    "yarn-cache",
];

/// The ends of the default paths of such caches. uv also keeps the wheels of local projects there, but compares the
/// change times of their files, which no build resets.
const PACKAGE_CACHE_DIRS: [&str; 7] = [
    ".cache/pip",
    ".cache/uv",
    ".npm",
    "/var/cache/apk",
    "/var/cache/apt",
    "/var/lib/apt",
    "/var/lib/apt/lists",
];

/// Returns whether a cache at `mount_point` belongs to a package manager that ignores the times of source files.
///
/// Fresh times are expensive: they need a walk of the whole image, and copy each source file into the step's layer.
pub fn is_package_cache_dir(mount_point: &Path) -> bool {
    PACKAGE_CACHE_DIRS.iter().any(|dir| mount_point.ends_with(dir))
}

/// Runs a build command from the project's configuration. If a persistent cache that may hold compiler output
/// is mounted, source files get the current modification time while the command runs. Tools such as make then
/// do not mistake the cached output for up to date.
pub fn run(b: &mut ImageBuilder, command: &InContainerBuildCommand) -> Result<(), VaggaError> {
    if b.mounted.iter().any(is_build_output_cache) {
        with_fresh_source_mtimes(b, |b| b.run(command))
    } else {
        b.run(command)
    }
}

/// Runs a command like `run`. For this command only, the files in the directory `sources` also count as
/// source files and get the current modification time.
pub fn run_with_sources(
    b: &mut ImageBuilder,
    sources: &Path,
    command: &InContainerBuildCommand,
) -> Result<(), VaggaError> {
    b.state.sources.insert(sources.to_path_buf());
    let result = run(b, command);
    b.state.sources.remove(sources);
    result
}

/// Runs `call` while all source files in the root filesystem have the current modification time.
pub fn with_fresh_source_mtimes(
    b: &mut ImageBuilder,
    call: impl FnOnce(&mut ImageBuilder) -> Result<(), VaggaError>,
) -> Result<(), VaggaError> {
    let now = now();
    // Each fixed time needs its own replacement, so that it can be restored.
    let also_now = FileTimestamp {
        nsec: now.nsec ^ 1,
        ..now
    };
    let changes = [(FIXED_TIME, now), (DOCKERFILE_COPY_TIME, also_now)];
    let old = replace_mtime(&b.root, &changes)
        .and_then(|()| touch_sources(&b.root, &b.state.sources, now))
        .with_path("set timestamps in", "/")?;
    let result = call(b);
    // All refreshed files of the image are now in the top layer, which is much smaller than the root with its caches.
    let restored = restore(&b.root, &old, now)
        .and_then(|()| {
            b.stack
                .as_ref()
                .map_or_else(|| b.root.try_clone(), |stack| stack.changes())
        })
        .and_then(|top| replace_mtime(&top, &changes.map(|(from, to)| (to, from))));
    result.and(restored.with_path("set timestamps in", "/"))
}

/// Sets the modification time of the files under `sources` to `now`, and returns their previous times. Python
/// files are skipped, because Python invalidates its bytecode on any change of the timestamp.
fn touch_sources(
    root: &ConfinedRootDir,
    sources: &BTreeSet<PathBuf>,
    now: FileTimestamp,
) -> io::Result<Vec<(PathBuf, FileTimestamp)>> {
    let mut old = Vec::new();
    for top in sources.iter().filter(|path| path.parent().is_some()) {
        match root.lstat(top).map(|stat| (stat.kind(), stat.mtime)) {
            Ok((FileKind::File, time)) => old.push((top.clone(), time)),
            Ok((FileKind::Dir, _)) => walk(&root.subroot(top)?, &mut |visit| {
                let python = is_python_module(visit.path);
                if visit.event == DirWalkEvent::Leaf && visit.stat.kind() == FileKind::File && !python {
                    old.push((top.join(visit.path), visit.stat.mtime));
                }
                Ok(())
            })?,
            _ => {}
        }
    }
    old.retain(|(_, time)| *time != now);
    old.iter()
        .try_for_each(|(path, _)| root.set_times(path, now, now))?;
    Ok(old)
}

/// Restores the times saved by `touch_sources`, except on files that were modified in the meantime.
fn restore(root: &ConfinedRootDir, old: &[(PathBuf, FileTimestamp)], now: FileTimestamp) -> io::Result<()> {
    for (path, time) in old {
        if root.lstat(path).is_ok_and(|stat| stat.mtime == now) {
            root.set_times(path, *time, *time)?;
        }
    }
    Ok(())
}

/// Returns whether `mounted` is a project-defined cache, which may hold build outputs, and not a package
/// manager cache.
fn is_build_output_cache(mounted: &BuildTimeMount) -> bool {
    let BuildMountSource::Cache(name) = &mounted.source else {
        return false;
    };
    let name = name.to_string_lossy();
    !PACKAGE_CACHE_NAMES.contains(&name.as_ref()) && !name.starts_with("pip-cache-")
}

/// Changes the modification times of the files in `root`. `changes` has pairs of an old and a new time.
fn replace_mtime(root: &ConfinedRootDir, changes: &[(FileTimestamp, FileTimestamp)]) -> io::Result<()> {
    let new = |time: FileTimestamp| {
        changes
            .iter()
            .find_map(|&(from, to)| (time == from).then_some(to))
    };
    for entry in root.read_dir("/")? {
        let name = &entry.name;
        if HOST_MOUNT_DIRS
            .iter()
            .any(|host_dir| name == OsStr::new(host_dir))
        {
            continue;
        }
        let stat = root.lstat(name)?;
        match (stat.kind(), new(stat.mtime)) {
            (FileKind::Dir, _) => {
                reproducibility::change_times(&root.subroot(name)?, &|_, time| Ok(new(time)))?
            }
            (_, Some(time)) => root.set_times(name, time, time)?,
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn now() -> FileTimestamp {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    FileTimestamp {
        sec: i64::try_from(now.as_secs()).unwrap_or(i64::MAX),
        nsec: now.subsec_nanos(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn package_caches_are_not_build_output_caches() {
        let mount = |name: &str| BuildTimeMount {
            mount_point: "/c".into(),
            source: BuildMountSource::Cache(name.into()),
        };
        for (name, expected) in [
            ("target", true),
            ("my-apt-cache", true),
            ("apt-cache", false),
            ("pip-cache-http", false),
        ] {
            assert_eq!(is_build_output_cache(&mount(name)), expected, "{name}");
        }
    }

    #[test]
    fn refreshes_and_restores_source_mtimes() {
        let t = TestTempDir::new();
        let root = ConfinedRootDir::open(&t.0).unwrap();
        let other = FileTimestamp { sec: 5, nsec: 0 };
        for (path, time) in [
            ("top", FIXED_TIME),
            ("src/copy", FIXED_TIME),
            ("src/other", other),
            ("work/own", FIXED_TIME),
        ] {
            fs::create_dir_all(t.0.join(path).parent().unwrap()).unwrap();
            fs::write(t.0.join(path), "").unwrap();
            root.set_times(path, time, time).unwrap();
        }
        let times =
            || ["top", "src/copy", "src/other", "work/own"].map(|p| root.lstat(Path::new(p)).unwrap().mtime);
        let now = now();
        replace_mtime(&root, &[(FIXED_TIME, now)]).unwrap();
        assert_eq!(times(), [now, now, other, FIXED_TIME]);
        let sources = ["/src", "/gone"].map(PathBuf::from).into();
        let old = touch_sources(&root, &sources, now).unwrap();
        assert_eq!(times(), [now, now, now, FIXED_TIME]);
        restore(&root, &old, now).unwrap();
        replace_mtime(&root, &[(now, FIXED_TIME)]).unwrap();
        assert_eq!(times(), [FIXED_TIME, FIXED_TIME, other, FIXED_TIME]);
    }
}

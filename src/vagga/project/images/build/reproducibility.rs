//! Makes builds reproducible by capping file timestamps at a fixed time and removing files with random or
//! time-dependent content.
//!
//! Timestamps follow the `SOURCE_DATE_EPOCH` specification (reproducible-builds.org). The variable is set for
//! every build command outside Dockerfiles, and later modification times are clamped to it. Earlier times are
//! preserved.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use blake2::{Blake2b512, Digest as _};
use nix::fcntl::OFlag;
use sys::at;
use sys::fs::{DirWalkEntry, DirWalkEvent, FileKind, FileTimestamp, walk};
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::digest::hex;

use super::step::files::copy::FIXED_TIME;

/// Files with host-specific or time-dependent content that programs recreate when needed: apk's log,
/// ldconfig's auxiliary cache (which contains inode numbers) and random seeds.
const VOLATILE_FILES: [&str; 4] = [
    "/var/log/apk.log",
    "/var/cache/ldconfig/aux-cache",
    "/var/lib/systemd/random-seed",
    "/var/lib/urandom/random-seed",
];

/// Paths of the machine ID files. See machine-id(5).
const MACHINE_ID_PATHS: [&str; 2] = ["/etc/machine-id", "/var/lib/dbus/machine-id"];
/// Size of a machine ID file: 32 hex digits and a newline.
const MACHINE_ID_FILE_BYTES: usize = 33;

/// The modification time of the project files that a Dockerfile copies: 1980-01-02T00:00:02Z. ZIP archives cannot
/// store a local time before 1980.
pub const DOCKERFILE_COPY_TIME: FileTimestamp = FileTimestamp {
    sec: 315_619_202,
    nsec: 0,
};

/// Returns whether `time` is one of the fixed times of copied project files.
pub fn is_copy_time(time: FileTimestamp) -> bool {
    time == FIXED_TIME || time == DOCKERFILE_COPY_TIME
}

/// Removes non-reproducible files from `root`. If a package generated a machine ID, replaces it with an ID
/// derived from the container name.
pub fn remove_volatile_data(root: &ConfinedRootDir, container: &str) -> Result<(), VaggaError> {
    for path in VOLATILE_FILES {
        root.remove_all(path).with_path("remove", path)?;
    }
    for path in MACHINE_ID_PATHS {
        let has_machine_id = root
            .lstat(path)
            .is_ok_and(|s| s.kind() == FileKind::File && s.size == MACHINE_ID_FILE_BYTES as u64);
        if has_machine_id {
            let id = machine_id(container);
            let written = root
                .create(path, 0o444)
                .and_then(|file| file.write_all_at(id.as_bytes(), 0));
            written.with_path("write", path)?;
        }
    }
    Ok(())
}

fn machine_id(container: &str) -> String {
    let digest = Blake2b512::digest(format!("vagga container {container}"));
    let mut digits = hex(&digest);
    digits.truncate(MACHINE_ID_FILE_BYTES - 1);
    digits + "\n"
}

/// Sets every modification time in `root` that is later than `epoch` (Unix seconds) to `epoch`. This includes
/// the directory `root` itself.
pub fn clamp(root: &ConfinedRootDir, epoch: i64) -> io::Result<()> {
    clamp_after(root, epoch, 0)
}

/// Sets the modification times in `root` that are later than `epoch` to `epoch`, but leaves times up to
/// `newest_preserved` unchanged (both in Unix seconds). The exception keeps the times of files that `!Copy`
/// copied with `preserve-times`. Files written by the build are newer than those, so they are still changed.
pub fn clamp_after(root: &ConfinedRootDir, epoch: i64, newest_preserved: i64) -> io::Result<()> {
    let limit = FileTimestamp { sec: epoch, nsec: 0 };
    let is_preserved = |time: FileTimestamp| newest_preserved > epoch && time.sec <= newest_preserved;
    change_times(root, &|_, time| {
        Ok((time > limit && !is_preserved(time)).then_some(limit))
    })
}

/// A callback that maps a file and its current modification time to a new time, or to `None` to keep the
/// current one.
pub type MtimeRewriteFn<'a> =
    &'a dyn Fn(&DirWalkEntry<'_>, FileTimestamp) -> io::Result<Option<FileTimestamp>>;

/// Updates the modification time of every file in `root`, including the directory itself. Files on read-only
/// mounts are skipped.
pub fn change_times(root: &ConfinedRootDir, new_time: MtimeRewriteFn<'_>) -> io::Result<()> {
    let mut sources = HashMap::new();
    // uv hard-links modules from its cache. Their time has already changed when the walk reaches the second link.
    let mut linked_sources = HashMap::new();
    walk(root, &mut |visit| {
        let mut time = match visit.event {
            DirWalkEvent::EnterDir => None,
            DirWalkEvent::Leaf => new_time(visit, visit.stat.mtime)?,
            // Read the directory's modification time again, because it may have changed while the directory's
            // contents were processed.
            DirWalkEvent::LeaveDir => new_time(visit, at::stat(visit.dir, visit.name)?.mtime)?,
        };
        if visit.event == DirWalkEvent::Leaf {
            match (visit.path.extension().map(OsStr::as_bytes), time) {
                (Some(b"py"), Some(time)) => {
                    let times = (visit.stat.mtime.sec, time.sec);
                    sources.insert(visit.path.to_path_buf(), times);
                    if visit.stat.nlink > 1 {
                        linked_sources.insert((visit.stat.dev, visit.stat.ino), times);
                    }
                }
                (Some(b"py"), None) => {
                    let times = linked_sources.get(&(visit.stat.dev, visit.stat.ino));
                    sources.extend(times.map(|times| (visit.path.to_path_buf(), *times)));
                }
                (Some(b"pyc"), _) if update_pyc_timestamp(visit, &sources)? => {
                    time = time.or(Some(visit.stat.mtime));
                }
                _ => {}
            }
        }
        let Some(time) = time else {
            return Ok(());
        };
        match at::set_times(visit.dir, visit.name, time, time) {
            Err(e) if e.kind() != io::ErrorKind::ReadOnlyFilesystem => {
                let text = format!("cannot set the timestamp of {:?} in the image: {e}", visit.path);
                Err(io::Error::new(e.kind(), text))
            }
            _ => Ok(()),
        }
    })
}

/// Updates the timestamp in the header of a Python `.pyc` file to the new modification time of its source
/// file. Does nothing unless the timestamp matched the old time. `sources` maps each source file to its old
/// and new times. Returns whether the `.pyc` file was modified.
///
/// Python discards bytecode whose recorded timestamp differs from the source's. The header has four
/// little-endian 32-bit fields: magic number, flags, time and size (PEP 3147, PEP 552).
fn update_pyc_timestamp(
    visit: &DirWalkEntry<'_>,
    sources: &HashMap<PathBuf, (i64, i64)>,
) -> io::Result<bool> {
    // Skip hard-linked files, because the change would also affect their other paths.
    if visit.stat.kind() != FileKind::File || visit.stat.nlink != 1 {
        return Ok(false);
    }
    let Some((old, new)) = pyc_source_path(visit.path).and_then(|source| sources.get(&source)) else {
        return Ok(false);
    };
    let flags = OFlag::O_RDWR | OFlag::O_NONBLOCK;
    let file = match at::open(visit.dir, visit.name, flags, 0) {
        Err(e) if e.kind() == io::ErrorKind::ReadOnlyFilesystem => return Ok(false),
        file => File::from(file?),
    };
    let mut header = [0; 12];
    match file.read_exact_at(&mut header, 0) {
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
        read => read?,
    }
    let was_valid = pyc_source_time(header) == Some(*old as u32);
    if was_valid {
        file.write_all_at(&(*new as u32).to_le_bytes(), 8)?;
    }
    Ok(was_valid)
}

/// Returns the low 32 bits of the source's time from the header of a `.pyc` file, unless the file is hash-based.
pub fn pyc_source_time(header: [u8; 12]) -> Option<u32> {
    let [.., f0, f1, f2, f3, t0, t1, t2, t3] = header;
    ([f0, f1, f2, f3] == [0; 4]).then_some(u32::from_le_bytes([t0, t1, t2, t3]))
}

/// Returns the source path of a bytecode file, for example `d/m.py` for `d/__pycache__/m.cpython-313.pyc`.
pub fn pyc_source_path(path: &Path) -> Option<PathBuf> {
    let cache = path.parent()?;
    let module = path.file_name()?.as_bytes().split(|b| *b == b'.').next()?;
    let name = [module, b".py"].concat();
    let in_pycache = cache.file_name()? == "__pycache__";
    in_pycache.then(|| cache.with_file_name(OsStr::from_bytes(&name)))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;
    use std::time::{Duration, SystemTime};

    use sys::testing::TestTempDir;

    use super::*;

    const EPOCH: i64 = 1_000_000_000;

    fn set_time(path: &Path, sec: u64) {
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(sec);
        File::open(path).unwrap().set_modified(time).unwrap();
    }

    fn time(path: &Path) -> i64 {
        fs::symlink_metadata(path).unwrap().mtime()
    }

    #[test]
    fn clamps_only_times_after_epoch() {
        let t = TestTempDir::new();
        let p = |name: &str| t.0.join(name);
        fs::create_dir_all(p("d/old")).unwrap();
        fs::write(p("d/old/f"), "").unwrap();
        std::os::unix::fs::symlink("/nowhere", p("d/link")).unwrap();
        set_time(&p("d/old/f"), 5);
        set_time(&p("d/old"), 6);
        clamp(&ConfinedRootDir::open(&t.0).unwrap(), EPOCH).unwrap();
        for (name, expected) in [
            ("d/old/f", 5),
            ("d/old", 6),
            ("d/link", EPOCH),
            ("d", EPOCH),
            ("", EPOCH),
        ] {
            assert_eq!(time(&p(name)), expected, "{name}");
        }
    }

    #[test]
    fn updates_only_valid_pyc_timestamps() {
        let t = TestTempDir::new();
        let p = |name: &str| t.0.join(name);
        fs::create_dir_all(p("__pycache__")).unwrap();
        let header = |flags: u32, time: u32| -> Vec<u8> {
            let fields = [0x0a0d_0df3, flags, time, 1].map(u32::to_le_bytes);
            fields.concat()
        };
        for (name, flags, recorded_time) in [
            ("a", 0, 2_000_000_000),
            ("b", 0, 1_999_999_999),
            ("c", 1, 2_000_000_000),
        ] {
            fs::write(p(&format!("{name}.py")), "1").unwrap();
            set_time(&p(&format!("{name}.py")), 2_000_000_000);
            fs::write(
                p(&format!("__pycache__/{name}.x.pyc")),
                header(flags, recorded_time),
            )
            .unwrap();
        }
        clamp(&ConfinedRootDir::open(&t.0).unwrap(), EPOCH).unwrap();
        let read_pyc = |name: &str| fs::read(p(&format!("__pycache__/{name}.x.pyc"))).unwrap();
        assert_eq!(read_pyc("a"), header(0, EPOCH as u32));
        assert_eq!(
            read_pyc("b"),
            header(0, 1_999_999_999),
            "outdated before, outdated now"
        );
        assert_eq!(read_pyc("c"), header(1, 2_000_000_000), "not by time");
    }

    #[test]
    fn replaces_machine_id_with_container_specific_id() {
        let t = TestTempDir::new();
        fs::create_dir_all(t.0.join("etc")).unwrap();
        let root = ConfinedRootDir::open(&t.0).unwrap();
        remove_volatile_data(&root, "c").unwrap();
        assert!(!t.0.join("etc/machine-id").exists());
        fs::write(t.0.join("etc/machine-id"), format!("{}\n", "0".repeat(32))).unwrap();
        remove_volatile_data(&root, "c").unwrap();
        let text = fs::read_to_string(t.0.join("etc/machine-id")).unwrap();
        assert_eq!(text, machine_id("c"));
        assert!(text.len() == MACHINE_ID_FILE_BYTES && text != machine_id("d"));
    }
}

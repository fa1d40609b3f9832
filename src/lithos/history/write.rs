//! Appends lines to the deployment history and rotates full files.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::path::Path;

use nix::fcntl::OFlag;
use sys::at;
use sys::path::ConfinedRootDir;

use super::{MAX_FILE_BYTES, MAX_ROTATED_FILES};

/// Appends `line`, which includes its newline, to the history of `sandbox` in `dir` with a single write.
///
/// A file larger than `MAX_FILE_BYTES` is rotated first: it becomes `.1`, `.1` becomes `.2`, and so on. The
/// previous `.100` is discarded.
///
/// A full disk may leave a partial line. The next call terminates that line with a newline.
pub fn append(dir: &Path, sandbox: &str, line: &str) -> io::Result<()> {
    let dir = ConfinedRootDir::open(dir)?.open_with(".", OFlag::O_RDONLY | OFlag::O_DIRECTORY, 0)?;
    let name = file_name(sandbox, 0);
    let mut file = open(&dir, &name)?;
    let names = (0..=MAX_ROTATED_FILES).map(|number| file_name(sandbox, number));
    // Ignore errors, because some file systems do not support permission bits.
    let _ = crate::migrate::close_history_to_other_users(&dir, &file, names);
    if file.metadata()?.len() > MAX_FILE_BYTES {
        rotate(&dir, sandbox)?;
        file = open(&dir, &name)?;
    }
    if ends_with_newline(&mut file)? {
        file.write_all(line.as_bytes())
    } else {
        file.write_all(["\n", line].concat().as_bytes())
    }
}

/// Returns the name of the history file with rotation number `number`. Number 0 is the current file.
fn file_name(sandbox: &str, number: u32) -> OsString {
    match number {
        0 => format!("{sandbox}.log").into(),
        n => format!("{sandbox}.log.{n}").into(),
    }
}

fn open(dir: &impl AsFd, name: &OsString) -> io::Result<File> {
    let flags = OFlag::O_RDWR | OFlag::O_APPEND | OFlag::O_CREAT | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    Ok(File::from(at::open(dir.as_fd(), name, flags, 0o600)?))
}

fn ends_with_newline(file: &mut File) -> io::Result<bool> {
    let length = file.metadata()?.len();
    let mut last = *b"\n";
    if length > 0 {
        file.seek(SeekFrom::Start(length - 1))?;
        file.read_exact(&mut last)?;
    }
    Ok(last == *b"\n")
}

fn rotate(dir: &impl AsFd, sandbox: &str) -> io::Result<()> {
    let dir = dir.as_fd();
    let name = |n| file_name(sandbox, n);
    for n in (0..MAX_ROTATED_FILES).rev() {
        match at::rename(dir, &name(n), dir, &name(n + 1)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;
    use std::path::PathBuf;

    use super::*;

    fn dir(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("lithos-history-{name}-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        dir
    }

    #[test]
    fn appends_lines_and_terminates_partial_line() {
        let dir = dir("append");
        append(&dir, "app", "one\n").unwrap();
        fs::OpenOptions::new()
            .append(true)
            .open(dir.join("app.log"))
            .unwrap()
            .write_all(b"tw")
            .unwrap();
        append(&dir, "app", "three\n").unwrap();
        assert_eq!(
            fs::read_to_string(dir.join("app.log")).unwrap(),
            "one\ntw\nthree\n"
        );
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn rotates_full_file_and_keeps_100() {
        let dir = dir("shift");
        for n in [1, 2, 99, 100] {
            fs::write(dir.join(format!("app.log.{n}")), n.to_string()).unwrap();
        }
        let full = fs::File::create(dir.join("app.log")).unwrap();
        full.set_len(MAX_FILE_BYTES).unwrap();
        append(&dir, "app", "x\n").unwrap();
        let mode = |name: &str| fs::metadata(dir.join(name)).unwrap().mode() & 0o7;
        assert_eq!(
            (mode("app.log"), mode("app.log.2")),
            (0, 0),
            "they were open to all"
        );
        assert!(!dir.join("app.log.3").exists(), "not full yet");
        append(&dir, "app", "y\n").unwrap();
        assert_eq!(fs::read_to_string(dir.join("app.log")).unwrap(), "y\n");
        assert_eq!(fs::read_to_string(dir.join("app.log.3")).unwrap(), "2");
        assert_eq!(fs::read_to_string(dir.join("app.log.100")).unwrap(), "99");
        assert!(fs::metadata(dir.join("app.log.1")).unwrap().len() > MAX_FILE_BYTES);
        assert!(!dir.join("app.log.101").exists());
        fs::remove_dir_all(dir).unwrap();
    }
}

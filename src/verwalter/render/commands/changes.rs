//! Digests of files and directory trees, used to detect changes.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use sha1::{Digest, Sha1};

/// The maximum directory nesting below the directory that is hashed.
const MAX_DEPTH: usize = 50;

/// Returns a digest of the directory tree at `path`, or `None` if the directory does not exist.
///
/// The digest covers names, file types (including the executable bit) and contents, but not owners or
/// timestamps. Fails if an entry cannot be read.
pub fn folder(path: &Path) -> io::Result<Option<String>> {
    let mut sum = Sha1::new();
    match add(path, &mut sum, 0) {
        Ok(()) => Ok(Some(format!("{:x}", sum.finalize()))),
        Err(e) if e.kind() == io::ErrorKind::NotFound && !path.exists() => Ok(None),
        Err(e) => Err(e),
    }
}

fn add(folder: &Path, sum: &mut Sha1, depth: usize) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!(
            "directories are nested deeper than {MAX_DEPTH} levels; choose a directory with fewer \
             levels"
        )));
    }
    let mut entries = fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let (name, path, metadata) = (entry.file_name(), entry.path(), entry.metadata()?);
        let mut head = |kind: &[u8], size: u64| {
            sum.update((name.len() as u64).to_le_bytes());
            sum.update(name.as_bytes());
            sum.update(kind);
            sum.update(size.to_le_bytes());
        };
        if metadata.is_dir() {
            head(b"d", 0);
            add(&path, sum, depth + 1)?;
            sum.update(b"end");
        } else if metadata.is_symlink() {
            let target = fs::read_link(&path)?;
            head(b"l", target.as_os_str().len() as u64);
            sum.update(target.as_os_str().as_bytes());
        } else if metadata.is_file() {
            let kind: &[u8] = if metadata.permissions().mode() & 0o111 == 0 {
                b"f"
            } else {
                b"x"
            };
            head(kind, metadata.len());
            content(&path, sum)?;
        } else {
            head(b"o", 0);
        }
    }
    Ok(())
}

/// Returns a digest of the contents of a file.
pub fn file(path: &Path) -> io::Result<String> {
    let mut sum = Sha1::new();
    content(path, &mut sum)?;
    Ok(format!("{:x}", sum.finalize()))
}

fn content(path: &Path, sum: &mut Sha1) -> io::Result<()> {
    let mut file = File::open(path)?;
    let mut buffer = [0; 16 << 10];
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => sum.update(buffer.get(..count).unwrap_or_default()),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn what_programs_can_see_counts_and_times_do_not() {
        let t = Temp::new();
        let dir = t.0.join("d");
        let now = || folder(&dir).unwrap();
        assert_eq!(now(), None);
        fs::create_dir_all(dir.join("sub")).unwrap();
        let mut seen = vec![now()];
        let mut differs = |what: &str| {
            assert!(!seen.contains(&now()), "{what}");
            seen.push(now());
        };
        fs::write(dir.join("sub/a"), "1").unwrap();
        differs("a new file");
        fs::write(dir.join("sub/a"), "2").unwrap();
        differs("another content");
        fs::set_permissions(dir.join("sub/a"), fs::Permissions::from_mode(0o755)).unwrap();
        differs("an executable");
        fs::rename(dir.join("sub/a"), dir.join("a")).unwrap();
        differs("another folder");
        std::os::unix::fs::symlink("x", dir.join("l")).unwrap();
        differs("a link");
        let before = now();
        fs::write(dir.join("a"), "2").unwrap();
        assert_eq!(now(), before);
    }
}

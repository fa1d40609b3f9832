//! Digests of files and directory trees, used to detect changes.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustc_serialize::hex::ToHex;
use sha1::{Digest, Sha1};

/// The maximum directory nesting below the directory that is hashed.
const MAX_DEPTH: usize = 50;

/// Returns a digest of the directory tree at `path`, or `None` if the directory does not exist.
///
/// The digest covers names, file types (including the executable bit) and contents, but not owners or
/// timestamps. Fails if an entry cannot be read.
pub fn dir_digest(path: &Path) -> io::Result<Option<String>> {
    let mut hasher = Sha1::new();
    match hash_dir(path, &mut hasher, 0) {
        Ok(()) => Ok(Some(hasher.finalize().to_hex())),
        Err(e) if e.kind() == io::ErrorKind::NotFound && !path.exists() => Ok(None),
        Err(e) => Err(e),
    }
}

fn hash_dir(dir: &Path, hasher: &mut Sha1, depth: usize) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!(
            "directories are nested deeper than {MAX_DEPTH} levels; choose a directory with fewer \
             levels"
        )));
    }
    let mut entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let (name, path, metadata) = (entry.file_name(), entry.path(), entry.metadata()?);
        let mut hash_header = |kind: &[u8], size: u64| {
            hasher.update((name.len() as u64).to_le_bytes());
            hasher.update(name.as_bytes());
            hasher.update(kind);
            hasher.update(size.to_le_bytes());
        };
        if metadata.is_dir() {
            hash_header(b"d", 0);
            hash_dir(&path, hasher, depth + 1)?;
            hasher.update(b"end");
        } else if metadata.is_symlink() {
            let target = fs::read_link(&path)?;
            hash_header(b"l", target.as_os_str().len() as u64);
            hasher.update(target.as_os_str().as_bytes());
        } else if metadata.is_file() {
            let kind: &[u8] = if metadata.permissions().mode() & 0o111 == 0 {
                b"f"
            } else {
                b"x"
            };
            hash_header(kind, metadata.len());
            hash_file_contents(&path, hasher)?;
        } else {
            hash_header(b"o", 0);
        }
    }
    Ok(())
}

/// Returns a digest of the contents of a file.
pub fn file_digest(path: &Path) -> io::Result<String> {
    let mut hasher = Sha1::new();
    hash_file_contents(path, &mut hasher)?;
    Ok(hasher.finalize().to_hex())
}

fn hash_file_contents(path: &Path, hasher: &mut Sha1) -> io::Result<()> {
    let mut file = File::open(path)?;
    let mut buffer = [0; 16 << 10];
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => hasher.update(buffer.get(..count).unwrap_or_default()),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn digest_covers_names_types_and_contents_but_not_timestamps() {
        let t = TestTempDir::new();
        let dir = t.0.join("d");
        let current_digest = || dir_digest(&dir).unwrap();
        assert_eq!(current_digest(), None);
        fs::create_dir_all(dir.join("sub")).unwrap();
        let mut seen = vec![current_digest()];
        let mut assert_changed = |change: &str| {
            assert!(!seen.contains(&current_digest()), "{change}");
            seen.push(current_digest());
        };
        fs::write(dir.join("sub/a"), "1").unwrap();
        assert_changed("a new file");
        fs::write(dir.join("sub/a"), "2").unwrap();
        assert_changed("another content");
        fs::set_permissions(dir.join("sub/a"), fs::Permissions::from_mode(0o755)).unwrap();
        assert_changed("an executable");
        fs::rename(dir.join("sub/a"), dir.join("a")).unwrap();
        assert_changed("another folder");
        std::os::unix::fs::symlink("x", dir.join("l")).unwrap();
        assert_changed("a link");
        let before = current_digest();
        fs::write(dir.join("a"), "2").unwrap();
        assert_eq!(current_digest(), before);
    }
}

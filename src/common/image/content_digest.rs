//! The content digest of an image, which is the value that image signatures cover. The digest is the same on
//! every host.
//!
//! For a single-file image, it is the SHA-256 of `lithos-image-v1 file`, a newline, and the file's contents.
//!
//! For a directory, it is the SHA-256 of `lithos-image-v1 tree`, a newline, and one record per entry. The
//! root comes first and has an empty path. Within each directory, non-directories come first, then each
//! subdirectory followed by its contents. Both groups are sorted bytewise by name.
//!
//! ```text
//! PATH NUL KIND MODE UID GID CONTENT( NAME=VALUE)… LF
//! KIND     dir, file, link, char, block, fifo or socket
//! MODE     the 12 permission bits in octal; 777 for symlinks
//! CONTENT  the SHA-256 of a file's contents or a symlink's target; MAJOR:MINOR for a device; otherwise -
//! NAME     one pair per user.* or security.capability extended attribute of a file or directory, sorted;
//!          name and value in hex
//! ```
//!
//! Timestamps and hard links do not affect the digest. Files are read in chunks, and symlinks are never
//! followed.

use std::fmt::Write;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;

use rustc_serialize::hex::ToHex;
use sha2::{Digest, Sha256};
use sys::at;
use sys::fs::{DirWalkEntry, DirWalkEvent, FileKind, walk, xattr};
use sys::path::ConfinedRootDir;

use super::digest::ContentHasher;

pub const READ_BUFFER_BYTES: usize = 128 << 10;
/// The prefix that is hashed before the contents of an image that is stored as a single file (squashfs or
/// erofs).
pub const FILE_DIGEST_PREFIX: &str = "lithos-image-v1 file\n";

/// Returns the content digest of a directory tree as 64 hex digits. An error includes the affected path.
pub fn digest_tree(root: &ConfinedRootDir) -> io::Result<String> {
    let mut hasher = Sha256::new_with_prefix("lithos-image-v1 tree\n");
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    walk(root, &mut |visit| {
        if visit.event == DirWalkEvent::LeaveDir {
            return Ok(());
        }
        let record = entry_record(visit, &mut buffer)
            .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", visit.path.display())))?;
        hasher.update(visit.path.as_os_str().as_bytes());
        hasher.update(record);
        Ok(())
    })?;
    Ok(hasher.finalize().to_hex())
}

/// Returns the content digest of an image that is stored as a single file (squashfs or erofs), as 64 hex
/// digits.
pub fn digest_file(file: &File) -> io::Result<String> {
    let hasher = ContentHasher::with_prefix(FILE_DIGEST_PREFIX);
    Ok(hash_contents(hasher, file, &mut vec![0; READ_BUFFER_BYTES])?.to_hex())
}

/// Formats the metadata and content hash of one file system entry for the image digest: `KIND MODE UID GID
/// CONTENT` and any extended attributes. The entry's path is not included.
fn entry_record(visit: &DirWalkEntry<'_>, buffer: &mut [u8]) -> io::Result<String> {
    let stat = &visit.stat;
    let mut attributes = Vec::new();
    let device = || format!("{}:{}", libc::major(stat.rdev), libc::minor(stat.rdev));
    let (kind, content) = match stat.kind() {
        FileKind::Dir => {
            attributes = xattr::portable(visit.open()?.as_fd())?;
            ("dir", "-".into())
        }
        FileKind::File => {
            let file = File::from(visit.open()?);
            attributes = xattr::portable(file.as_fd())?;
            (
                "file",
                hash_contents(ContentHasher::default(), &file, buffer)?.to_hex(),
            )
        }
        FileKind::Symlink => {
            let text = at::read_link(visit.dir, visit.name)?;
            ("link", Sha256::digest(text.as_bytes()).to_hex())
        }
        FileKind::CharDevice => ("char", device()),
        FileKind::BlockDevice => ("block", device()),
        FileKind::Fifo => ("fifo", "-".into()),
        FileKind::Socket => ("socket", "-".into()),
        FileKind::Unknown => return Err(io::Error::other("unknown file type")),
    };
    let mode = match kind {
        "link" => 0o777,
        _ => stat.permissions(),
    };
    let mut record = format!("\0{kind} {mode:o} {} {} {content}", stat.uid, stat.gid);
    for (name, value) in attributes {
        // Writing to a `String` cannot fail.
        let _ = write!(record, " {}={}", name.to_hex(), value.to_hex());
    }
    record.push('\n');
    Ok(record)
}

/// Feeds the rest of `file` into `hasher`, and returns the digest.
fn hash_contents(mut hasher: ContentHasher, mut file: &File, buffer: &mut [u8]) -> io::Result<[u8; 32]> {
    loop {
        match file.read(buffer) {
            Ok(0) => return Ok(hasher.finish()),
            Ok(n) => hasher.update(buffer.get(..n).unwrap_or_default()),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use sys::testing::TestTempDir;

    use super::*;

    fn tree_digest(t: &TestTempDir) -> String {
        digest_tree(&ConfinedRootDir::open(&t.0).unwrap()).unwrap()
    }

    /// Creates a tree with a directory, a file and a symlink. Their modes do not depend on the umask.
    fn sample() -> TestTempDir {
        let t = TestTempDir::new();
        fs::create_dir(t.0.join("bin")).unwrap();
        fs::write(t.0.join("bin/x"), "abc").unwrap();
        symlink("bin/x", t.0.join("a link")).unwrap();
        for (path, mode) in [("", 0o755), ("bin", 0o750), ("bin/x", 0o640)] {
            fs::set_permissions(t.0.join(path), Permissions::from_mode(mode)).unwrap();
        }
        t
    }

    #[test]
    fn digest_matches_documented_format() {
        let t = sample();
        let root_metadata = fs::metadata(&t.0).unwrap();
        let (uid, gid) = (root_metadata.uid(), root_metadata.gid());
        let hash = |text: &str| Sha256::digest(text).to_hex();
        let expected = format!(
            "lithos-image-v1 tree\n\0dir 755 {uid} {gid} -\na link\0link 777 {uid} {gid} {}\nbin\0dir 750 {uid} {gid} -\n\
             bin/x\0file 640 {uid} {gid} {}\n",
            hash("bin/x"),
            hash("abc")
        );
        assert_eq!(tree_digest(&t), hash(&expected));
        let file = File::open(t.0.join("bin/x")).unwrap();
        assert_eq!(digest_file(&file).unwrap(), hash("lithos-image-v1 file\nabc"));
    }

    #[test]
    fn digest_covers_contents_and_metadata_but_not_timestamps() {
        let t = sample();
        let before = tree_digest(&t);
        assert_eq!(tree_digest(&sample()), before);
        fs::write(t.0.join("bin/x"), "abd").unwrap();
        assert_ne!(tree_digest(&t), before);
        fs::write(t.0.join("bin/x"), "abc").unwrap();
        assert_eq!(tree_digest(&t), before);
        let mut seen = vec![before];
        let mut changed = |change: &str| {
            let digest = tree_digest(&t);
            assert!(!seen.contains(&digest), "{change}");
            seen.push(digest);
        };
        fs::set_permissions(t.0.join("bin/x"), Permissions::from_mode(0o4640)).unwrap();
        changed("mode");
        fs::remove_file(t.0.join("a link")).unwrap();
        symlink("/bin/x", t.0.join("a link")).unwrap();
        changed("link");
        fs::create_dir(t.0.join("empty")).unwrap();
        changed("directory");
        fs::rename(t.0.join("bin/x"), t.0.join("empty/x")).unwrap();
        changed("place");
        let root = ConfinedRootDir::open(&t.0).unwrap();
        if root.set_xattr("bin", "user.x".as_ref(), b"1").is_ok() {
            changed("attribute");
        }
    }
}

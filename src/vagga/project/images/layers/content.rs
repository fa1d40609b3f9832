//! Fingerprints the files of a layer by name, type, size, modification time, mode and owner. Contents are not
//! read, because only ordinary edits need to be detected, and they change the modification time.

use std::io;
use std::os::unix::ffi::OsStrExt;

use blake2::{Blake2b512, Digest as _};
use rustc_serialize::hex::ToHex;
use serde_derive::{Deserialize, Serialize};
use sys::fs::{FileKind, FileStatMetadata, for_each_entry};
use sys::path::ConfinedRootDir;

/// The fingerprint and total size of a layer's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildLayerFingerprint {
    /// Number of files, directories, links and whiteouts.
    pub entries: u64,
    /// Total size of the regular files, in bytes.
    pub bytes: u64,
    /// Digest of the file metadata, as 32 hex digits.
    pub digest: String,
}

impl BuildLayerFingerprint {
    /// Computes the fingerprint of the directory `root` and of every entry below it.
    pub fn compute(root: &ConfinedRootDir) -> io::Result<BuildLayerFingerprint> {
        let mut hasher = Blake2b512::new();
        let (mut entries, mut bytes) = (0, 0);
        hash_entry(&mut hasher, b"", &root.stat("/")?);
        for_each_entry(root, &mut |path, stat| {
            hash_entry(&mut hasher, path.as_os_str().as_bytes(), stat);
            entries += 1;
            if stat.kind() == FileKind::File {
                bytes += stat.size;
            }
            Ok(())
        })?;
        let mut digest = hasher.finalize().as_slice().to_hex();
        digest.truncate(32);
        Ok(BuildLayerFingerprint {
            entries,
            bytes,
            digest,
        })
    }
}

fn hash_entry(hasher: &mut Blake2b512, path: &[u8], stat: &FileStatMetadata) {
    let size = (path.len() as u64).to_le_bytes();
    hasher.update(size);
    hasher.update(path);
    for n in [stat.mode, stat.uid, stat.gid] {
        hasher.update(n.to_le_bytes());
    }
    // A directory's mtime is not hashed, because it only changes when the names in the directory change.
    if stat.kind() != FileKind::Dir {
        hasher.update(stat.size.to_le_bytes());
        hasher.update(stat.mtime.sec.to_le_bytes());
        hasher.update(stat.mtime.nsec.to_le_bytes());
        hasher.update(stat.rdev.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn detects_edits_but_ignores_new_hard_links() {
        let t = TestTempDir::new();
        let dir = t.0.join("diff");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("f"), "one").unwrap();
        let fingerprint = || BuildLayerFingerprint::compute(&ConfinedRootDir::open(&dir).unwrap()).unwrap();
        let before = fingerprint();
        assert_eq!((before.entries, before.bytes), (1, 3));
        fs::hard_link(dir.join("f"), t.0.join("elsewhere")).unwrap();
        assert_eq!(fingerprint(), before);
        fs::write(t.0.join("elsewhere"), "two").unwrap();
        assert_ne!(fingerprint(), before);
    }
}

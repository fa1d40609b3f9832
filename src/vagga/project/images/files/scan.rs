//! Builds the index of an image, which lists its files and their digests. The scan is read-only and does not
//! follow symlinks.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;

use blake2::digest::consts::U32;
use blake2::{Blake2b, Digest as _};
use sys::at;
use sys::fs::{DirWalkEntry, DirWalkEvent, FileKind, walk, xattr};
use sys::path::ConfinedRootDir;
use vagga_base::fetch::digest::hex;

use super::digest;
use super::index::ImageIndexWriter;

/// Returns the serialized index of everything under `root`.
///
/// Devices, FIFOs and sockets are not listed. Errors name the affected path.
pub fn scan(root: &ConfinedRootDir, block_size: u64) -> io::Result<String> {
    let mut scan = ImageIndexScanner {
        index: ImageIndexWriter::new(block_size),
        attributes: Blake2b::new(),
        block: vec![0; usize::try_from(block_size).map_err(io::Error::other)?],
    };
    walk(root, &mut |visit| {
        let result = match visit.event {
            DirWalkEvent::LeaveDir => Ok(()),
            _ => scan.visit(visit),
        };
        result.map_err(|e| io::Error::new(e.kind(), format!("{:?}: {e}", visit.path)))
    })?;
    Ok(scan.index.finish(Some(&hex(&scan.attributes.finalize()))))
}

struct ImageIndexScanner {
    index: ImageIndexWriter,
    attributes: Blake2b<U32>,
    block: Vec<u8>,
}

impl ImageIndexScanner {
    fn visit(&mut self, visit: &DirWalkEntry<'_>) -> io::Result<()> {
        let stat = &visit.stat;
        let mut xattrs = Vec::new();
        match stat.kind() {
            FileKind::Dir => {
                xattrs = xattr::portable(visit.open()?.as_fd())?;
                self.index.dir(visit.path);
            }
            FileKind::File => {
                let mut file = File::from(visit.open()?);
                xattrs = xattr::portable(file.as_fd())?;
                let digests = digest::hash_file_blocks(&mut file, stat.size, &mut self.block, &mut |_| ())?;
                self.index
                    .file(visit.name, stat.mode & 0o100 != 0, stat.size, &digests);
            }
            FileKind::Symlink => {
                let target = at::read_link(visit.dir, visit.name)?;
                self.index.link(visit.name, OsStr::new(&target));
            }
            FileKind::Socket => return Ok(()),
            kind => log::warn!(
                "cannot index {:?}: unsupported file type {kind:?}; the file stays in the image, \
                 but `vagga verify` does not check it",
                visit.path
            ),
        }
        self.hash_attributes(visit, &xattrs);
        Ok(())
    }

    /// Hashes the file metadata that the image index does not list: type, mode, owner, modification time in
    /// seconds, device number and extended attributes.
    fn hash_attributes(&mut self, visit: &DirWalkEntry<'_>, xattrs: &[(Vec<u8>, Vec<u8>)]) {
        let s = &visit.stat;
        self.attributes.update(visit.path.as_os_str().as_bytes());
        // Symlink permissions are meaningless, so use a fixed mode.
        let mode = if s.kind() == FileKind::Symlink {
            0o120777
        } else {
            s.mode
        };
        let line = format!("\0{mode:o} {} {} {} {}\0", s.uid, s.gid, s.mtime.sec, s.rdev);
        self.attributes.update(line);
        for (name, value) in xattrs {
            self.attributes.update(name);
            self.attributes.update(format!("={} ", hex(value)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use sys::testing::TestTempDir;

    use super::super::index::{BLOCK_SIZE_BYTES, ImageIndex};
    use super::*;

    /// Creates the example directory tree from the documentation of the image index format.
    fn example(t: &TestTempDir) -> ConfinedRootDir {
        for dir in ["bin", "data", "data/empty dir"] {
            fs::create_dir(t.0.join(dir)).unwrap();
        }
        let big = [vec![0; 32768], b"x".to_vec()].concat();
        fs::write(t.0.join("notes.txt"), "hello world\n").unwrap();
        fs::write(t.0.join("zero"), "").unwrap();
        fs::write(t.0.join("bin/run"), "#!/bin/sh\n").unwrap();
        fs::write(t.0.join("data/big"), big).unwrap();
        fs::set_permissions(t.0.join("bin/run"), fs::Permissions::from_mode(0o755)).unwrap();
        symlink("../notes.txt", t.0.join("bin/my link")).unwrap();
        ConfinedRootDir::open(&t.0).unwrap()
    }

    #[test]
    fn example_tree_has_expected_footer() {
        let t = TestTempDir::new();
        let root = example(&t);
        let index = ImageIndex::parse(&scan(&root, BLOCK_SIZE_BYTES).unwrap()).unwrap();
        assert_eq!(
            index.footer,
            "cd5b7df16fbac662dd728568951a652fc646b3a1e843544855f89ebc2ac8c070"
        );
    }

    #[test]
    fn mode_change_affects_only_attributes_digest() {
        let t = TestTempDir::new();
        let root = example(&t);
        let index = || ImageIndex::parse(&scan(&root, BLOCK_SIZE_BYTES).unwrap()).unwrap();
        let before = index();
        fs::set_permissions(t.0.join("zero"), fs::Permissions::from_mode(0o600)).unwrap();
        let after = index();
        assert_eq!(before.footer, after.footer);
        assert_ne!(before.attributes, after.attributes);
        fs::set_permissions(t.0.join("zero"), fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(index(), before);
    }
}

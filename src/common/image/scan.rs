//! Scans the files of an image to build its `ImageIndexAndAttributes`. Each file is read once, block by block.
//! Symlinks are not followed.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use sys::at;
use sys::fs::{DirWalkEntry, DirWalkEvent, FileKind, walk, xattr};
use sys::path::ConfinedRootDir;

use super::description::{ImageFileExtraAttributes, ImageIndexAndAttributes, ImageMetadataWriter};
use super::digest_cache::{FileDigestCache, ScannedFileDigests};
use super::index::BLOCK_SIZE_BYTES;
use crate::cli::progress::FileProgress;

const ACTIVITY: &str = "indexing the image";

/// Builds the image description (file list, checksums and metadata) of everything below `root`, except
/// sockets, pipes and devices. An error includes the affected path.
///
/// `map_owner` translates the UID and GID of each file, because IDs inside a user namespace differ from the
/// IDs on the host.
pub fn describe(
    root: &ConfinedRootDir,
    map_owner: &dyn Fn(u32, u32) -> (u32, u32),
) -> io::Result<ImageIndexAndAttributes> {
    describe_filtered(root, map_owner, &|_| true, &mut FileDigestCache::default())
}

/// Builds the image description (file list, checksums and metadata) of the paths below `root` for which
/// `is_included` returns true. `is_included` must also return true for the parent directories of those paths.
/// Files whose digests are in `cache` are not opened.
pub fn describe_filtered(
    root: &ConfinedRootDir,
    map_owner: &dyn Fn(u32, u32) -> (u32, u32),
    is_included: &dyn Fn(&DirWalkEntry<'_>) -> bool,
    cache: &mut FileDigestCache,
) -> io::Result<ImageIndexAndAttributes> {
    let mut writer = ImageMetadataWriter::default();
    let mut block = vec![0; BLOCK_SIZE_BYTES as usize];
    let progress = FileProgress::start(ACTIVITY);
    walk(root, &mut |visit| {
        if visit.event == DirWalkEvent::LeaveDir || !is_included(visit) {
            return Ok(());
        }
        add_entry(&mut writer, visit, map_owner, cache, &mut block, &progress)
            .map_err(|e| io::Error::new(e.kind(), format!("{:?}: {e}", visit.path)))
    })?;
    Ok(writer.finish())
}

/// Builds the description of an image that is stored as a single file (squashfs or erofs). The file is read
/// from its current position to its end.
pub fn describe_file(file: &File) -> io::Result<ImageIndexAndAttributes> {
    use super::digest::{self, ContentHasher};
    use super::layout::{SINGLE_FILE_BLOCK_SIZES, SINGLE_FILE_ENTRY_NAME};
    /// The number of block digests that nodes of every version accept. Another number would change image IDs.
    const MAX_BLOCKS: u64 = 500_000;
    let size = file.metadata()?.len();
    let fits = SINGLE_FILE_BLOCK_SIZES
        .into_iter()
        .find(|block| size / block < MAX_BLOCKS);
    let block_size = fits.ok_or_else(|| {
        io::Error::other(
            "the image file is larger than 500 GB, which is the limit; move data out of the image",
        )
    })?;
    let mut content_hasher = ContentHasher::with_prefix(super::content_digest::FILE_DIGEST_PREFIX);
    let (mut file, mut block) = (file.try_clone()?, vec![0; block_size as usize]);
    let progress = FileProgress::start(ACTIVITY);
    progress.add(1, 0);
    let blocks = digest::hash_file_blocks(&mut file, size, &mut block, &mut |part| {
        content_hasher.update(part);
        progress.add(0, part.len() as u64);
    })?;
    let with_mode = |mode| ImageFileExtraAttributes {
        mode,
        ..ImageFileExtraAttributes::default()
    };
    let mut writer = ImageMetadataWriter::new(block_size);
    writer.dir("".as_ref(), &with_mode(0o755));
    writer.file(
        SINGLE_FILE_ENTRY_NAME.as_ref(),
        size,
        &blocks,
        &content_hasher.finish(),
        &with_mode(0o644),
    );
    Ok(writer.finish())
}

fn add_entry(
    writer: &mut ImageMetadataWriter,
    visit: &DirWalkEntry<'_>,
    map_owner: &dyn Fn(u32, u32) -> (u32, u32),
    cache: &mut FileDigestCache,
    block: &mut [u8],
    progress: &FileProgress,
) -> io::Result<()> {
    let stat = &visit.stat;
    let (uid, gid) = map_owner(stat.uid, stat.gid);
    let mut attributes = ImageFileExtraAttributes {
        mode: stat.permissions(),
        uid,
        gid,
        mtime: stat.mtime.sec,
        xattrs: Vec::new(),
    };
    match stat.kind() {
        FileKind::Dir => {
            attributes.xattrs = xattr::portable(visit.open()?.as_fd())?;
            writer.dir(visit.path, &attributes);
        }
        FileKind::File => {
            progress.add(1, 0);
            let digests = match cache.get(stat) {
                Some(digests) => digests,
                None => {
                    let mut file = File::from(visit.open()?);
                    attributes.xattrs = xattr::portable(file.as_fd())?;
                    ScannedFileDigests::compute(&mut file, stat.size, block, progress)?
                }
            };
            writer.file(
                visit.path,
                stat.size,
                &digests.blocks,
                &digests.content,
                &attributes,
            );
            if attributes.xattrs.is_empty() {
                cache.insert(stat, digests);
            }
        }
        FileKind::Symlink => {
            let target = at::read_link(visit.dir, visit.name)?;
            writer.link(visit.path, target.as_ref(), &attributes);
        }
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use rustc_serialize::hex::ToHex;
    use sha2::{Digest as _, Sha256};
    use sys::testing::TestTempDir;

    use super::*;
    use crate::image::index::ImageIndex;

    #[test]
    fn describes_files_and_maps_owners() {
        let t = TestTempDir::new();
        fs::create_dir(t.0.join("bin")).unwrap();
        fs::write(t.0.join("bin/x"), vec![7; 40_000]).unwrap();
        symlink("bin/x", t.0.join("link")).unwrap();
        let root = ConfinedRootDir::open(&t.0).unwrap();
        let description = describe(&root, &|_, _| (5, 6)).unwrap();
        let index = ImageIndex::parse(&description.index).unwrap();
        assert_eq!(index.nodes.len(), 4);
        let lines: Vec<&str> = description.attributes.lines().collect();
        assert_eq!(lines.len(), 5);
        assert!(lines[2].starts_with("777 5 6 ") && lines[2].ends_with(" -"));
        assert!(lines[4].ends_with(&Sha256::digest(vec![7; 40_000]).to_hex()));
        assert_eq!(describe(&root, &|_, _| (5, 6)).unwrap(), description);
        assert_ne!(describe(&root, &|_, _| (5, 7)).unwrap().id(), description.id());
    }
}

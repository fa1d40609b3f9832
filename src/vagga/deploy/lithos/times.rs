//! Derives file modification times from file contents, so that a changed file has a different mtime in each
//! release.
//!
//! In a vagga image, every copied or generated file has a fixed modification time. Web servers and
//! browsers treat a file with the same size and mtime as unchanged (RFC 9110, validators), so they would keep
//! showing an old page. rsync would also skip such a file, for example when a password is replaced by another
//! of the same length.

use std::fs::File;
use std::io;
use std::path::Path;

use common::cli::progress::FileProgress;
use common::image::digest::{self, IndexHashAlgorithm};
use common::image::index::BLOCK_SIZE_BYTES;
use sys::fs::{DirWalkEntry, DirWalkEvent, FileKind, FileTimestamp};
use sys::path::ConfinedRootDir;
use vagga_project::images::build::reproducibility::{self, is_copy_time, DOCKERFILE_COPY_TIME};
use vagga_project::images::build::step::files::copy::FIXED_TIME;

/// Replaces the fixed modification times that vagga gives to the files of an image. Each new time is derived
/// from a hash of the file's content. It lies between `epoch` and about six months before `epoch`. Times after
/// `epoch` are replaced too.
pub fn set_content_based_times(root: &ConfinedRootDir, epoch: i64) -> io::Result<()> {
    reproducibility::clamp(root, epoch)?;
    let build_time = FileTimestamp { sec: epoch, nsec: 0 };
    let progress = FileProgress::start("choosing file times");
    reproducibility::change_times(root, &|visit, time| {
        let is_file = visit.event == DirWalkEvent::Leaf && visit.stat.kind() == FileKind::File;
        progress.add(is_file.into(), 0);
        if is_file && (is_copy_time(time) || time == build_time) {
            content_based_time(visit, epoch, &progress).map(Some)
        } else {
            // Layers from before vagga 0.12 must give the same image as new ones.
            Ok((time == FIXED_TIME).then_some(DOCKERFILE_COPY_TIME))
        }
    })
}

/// Returns the lower bound of the times that are derived from file contents.
pub fn earliest_content_based_time(epoch: i64) -> i64 {
    epoch - (1 << 24)
}

/// Returns whether an export may change the modification time or the content of the image's file `path`.
/// Python bytecode contains the modification time of its source file.
pub fn may_change(path: &Path, mtime: FileTimestamp, epoch: i64) -> bool {
    is_copy_time(mtime) || mtime.sec >= epoch || path.extension().is_some_and(|end| end == "pyc")
}

fn content_based_time(
    visit: &DirWalkEntry<'_>,
    epoch: i64,
    progress: &FileProgress,
) -> io::Result<FileTimestamp> {
    let mut file = File::from(visit.open()?);
    let mut block = vec![0; BLOCK_SIZE_BYTES as usize];
    let blocks = digest::hash_file_blocks(
        &mut file,
        visit.stat.size,
        IndexHashAlgorithm::Blake2b,
        &mut block,
        &mut |part| progress.add(0, part.len() as u64),
    )?;
    let [a, b, c, ..] = IndexHashAlgorithm::Blake2b.digest(&blocks.concat());
    let offset = i64::from(u32::from_le_bytes([a, b, c, 0]));
    Ok(FileTimestamp {
        sec: epoch - offset,
        nsec: 0,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn changed_file_of_the_same_size_gets_a_different_mtime() {
        let t = TestTempDir::new();
        let root = ConfinedRootDir::open(&t.0).unwrap();
        let (epoch, packaged) = (1_000_000_000, FileTimestamp { sec: 5, nsec: 0 });
        let time = |text: &str, time: FileTimestamp| {
            fs::write(t.0.join("page"), text).unwrap();
            root.set_times("page", time, time).unwrap();
            set_content_based_times(&root, epoch).unwrap();
            root.lstat("page").unwrap().mtime
        };
        let first = time("one", FIXED_TIME);
        assert_eq!(time("one", FileTimestamp { sec: epoch, nsec: 0 }), first);
        assert_eq!(time("one", DOCKERFILE_COPY_TIME), first);
        assert_ne!(time("two", FIXED_TIME), first);
        assert!(first.sec <= epoch && first.sec > epoch - (1 << 24));
        assert_eq!(time("one", packaged), packaged);
    }
}

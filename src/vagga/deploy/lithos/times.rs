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
use common::image::content_times::{self, FixedBuildTimes};
use common::image::digest;
use common::image::index::BLOCK_SIZE_BYTES;
use common::image::is_python_module;
use sys::fs::{DirWalkEntry, DirWalkEvent, FileKind, FileStatMetadata, FileTimestamp};
use sys::path::ConfinedRootDir;
use vagga_project::images::build::reproducibility::{self, DOCKERFILE_COPY_TIME, is_copy_time};
use vagga_project::images::build::step::files::copy::FIXED_TIME;

/// Replaces the fixed modification times that vagga gives to the files of an image. Each new time is derived
/// from a hash of the file's content. It lies between `epoch` and about six months before `epoch`. Times after
/// `epoch` are replaced too.
pub fn set_content_based_times(root: &ConfinedRootDir, epoch: i64) -> io::Result<()> {
    set_selected_times(root, epoch, |_| true)
}

/// Like [`set_content_based_times`], but skips the files that are hard links to layers. `verwalter deploy` replaces their
/// [`fixed_times`] in the image's index, which saves a copy and a read of each file.
pub fn set_times_of_copies(root: &ConfinedRootDir, epoch: i64) -> io::Result<()> {
    set_selected_times(root, epoch, |visit| needs_copy(visit.path, &visit.stat, epoch))
}

pub fn fixed_times(epoch: i64) -> FixedBuildTimes {
    FixedBuildTimes {
        epoch,
        copied: vec![FIXED_TIME.sec, DOCKERFILE_COPY_TIME.sec],
    }
}

/// Returns whether the export of a base image may change this entry. Python bytecode contains the modification time of its
/// source file, so the times of Python files must be final before the image is indexed.
pub fn needs_copy(path: &Path, stat: &FileStatMetadata, epoch: i64) -> bool {
    let has_fixed_time = is_copy_time(stat.mtime) || stat.mtime.sec >= epoch;
    stat.kind() != FileKind::File
        || is_python_module(path) && (has_fixed_time || path.extension().is_some_and(|end| end == "pyc"))
}

fn set_selected_times(
    root: &ConfinedRootDir,
    epoch: i64,
    is_selected: impl Fn(&DirWalkEntry<'_>) -> bool,
) -> io::Result<()> {
    let build_time = FileTimestamp { sec: epoch, nsec: 0 };
    reproducibility::change_times(root, &|visit, time| {
        Ok((time > build_time && is_selected(visit)).then_some(build_time))
    })?;
    let progress = FileProgress::start("choosing file times");
    reproducibility::change_times(root, &|visit, time| {
        let is_file = visit.event == DirWalkEvent::Leaf && visit.stat.kind() == FileKind::File;
        progress.add(is_file.into(), 0);
        if !is_selected(visit) {
            Ok(None)
        } else if is_file && (is_copy_time(time) || time == build_time) {
            content_based_time(visit, epoch, &progress).map(Some)
        } else {
            // Either fixed time must give the same image.
            Ok((time == FIXED_TIME).then_some(DOCKERFILE_COPY_TIME))
        }
    })
}

fn content_based_time(
    visit: &DirWalkEntry<'_>,
    epoch: i64,
    progress: &FileProgress,
) -> io::Result<FileTimestamp> {
    let mut file = File::from(visit.open()?);
    let mut block = vec![0; BLOCK_SIZE_BYTES as usize];
    let blocks = digest::hash_file_blocks(&mut file, visit.stat.size, &mut block, &mut |part| {
        progress.add(0, part.len() as u64)
    })?;
    Ok(FileTimestamp {
        sec: content_times::derive(&blocks, epoch),
        nsec: 0,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use common::image::layout::ImageBlockLayout;
    use sys::testing::TestTempDir;

    use super::*;

    /// Another image ID would restart an unchanged database.
    #[test]
    fn times_in_the_index_give_the_same_image_as_times_on_disk() {
        let t = TestTempDir::new();
        let root = ConfinedRootDir::open(&t.0).unwrap();
        let epoch = 1_000_000_000;
        for sec in [FIXED_TIME.sec, 5, DOCKERFILE_COPY_TIME.sec, epoch, epoch + 1] {
            for (extension, size) in [("js", 100_000), ("empty", 0), ("py", 10)] {
                let (name, time) = (format!("{sec}.{extension}"), FileTimestamp { sec, nsec: 0 });
                fs::write(t.0.join(&name), vec![sec as u8; size]).unwrap();
                root.set_times(&name, time, time).unwrap();
            }
        }
        let scan = || {
            let description = common::image::scan::describe(&root, &|_, _| (0, 0)).unwrap();
            ImageBlockLayout::parse(&(description.index + &description.attributes)).unwrap()
        };
        set_times_of_copies(&root, epoch).unwrap();
        assert_eq!(root.lstat("1.js").unwrap().mtime, FIXED_TIME);
        assert_eq!(root.lstat("1000000001.js").unwrap().mtime.sec, epoch + 1);
        assert_ne!(root.lstat("1.py").unwrap().mtime, FIXED_TIME);
        let mut indexed = scan();
        fixed_times(epoch).replace_in(&mut indexed);
        set_content_based_times(&root, epoch).unwrap();
        assert_eq!(indexed.with_attributes(|_| ()), scan());
    }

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

//! The sizes of a backup's volumes and its large sparse files, which determine the space that a restore needs.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use serde_derive::{Deserialize, Serialize};
use sys::fs::{DirWalkEntry, DirWalkEvent, FileKind, walk, xattr};
use sys::path::ConfinedRootDir;

use crate::host::data_directory;

/// Each listed file costs a restore one more restic process. The limit excludes PostgreSQL's empty WAL segments.
const MIN_HOLE_BYTES: u64 = 17 << 20;
const MAX_SPARSE_FILES: usize = 16;
const MAX_PATH_BYTES: usize = 255;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupLayout {
    pub volumes: BTreeMap<String, VolumeSize>,
    /// The files that a restore writes itself, because restic would fill their holes.
    pub sparse_files: Vec<SparseFile>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeSize {
    /// The allocated space.
    pub bytes: u64,
    /// Also includes the holes that restic fills until the end of a restore.
    pub restore_bytes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SparseFile {
    /// Starts with the name of the volume.
    pub path: String,
    pub size: u64,
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub mtime_secs: i64,
    pub mtime_nanos: u32,
}

impl BackupLayout {
    /// `dir` has one entry per volume, and must not change meanwhile.
    pub fn measure(dir: &Path) -> io::Result<BackupLayout> {
        let names = data_directory::volumes(dir).into_iter();
        let mut volumes = BTreeMap::from_iter(names.map(|name| (name, VolumeSize::default())));
        let (mut linked, mut candidates) = (HashSet::new(), Vec::new());
        walk(&ConfinedRootDir::open(dir)?, &mut |entry| {
            let stat = &entry.stat;
            let name = entry.path.iter().next().and_then(|name| name.to_str());
            let Some(size) = name.and_then(|name| volumes.get_mut(name)) else {
                return Ok(());
            };
            let is_file = stat.kind() == FileKind::File;
            if entry.event == DirWalkEvent::LeaveDir || is_file && stat.nlink > 1 && !linked.insert(stat.ino)
            {
                return Ok(());
            }
            let allocated = stat.blocks.saturating_mul(512);
            let holes = if is_file {
                stat.size.saturating_sub(allocated)
            } else {
                0
            };
            size.bytes = size.bytes.saturating_add(allocated);
            size.restore_bytes = size.restore_bytes.saturating_add(allocated + holes);
            if holes >= MIN_HOLE_BYTES {
                candidates.extend(SparseFile::describe(entry)?.map(|file| (holes, file)));
            }
            Ok(())
        })?;
        candidates.sort_by_key(|(holes, _)| std::cmp::Reverse(*holes));
        candidates.truncate(MAX_SPARSE_FILES);
        for (holes, file) in &candidates {
            if let Some(size) = volumes.get_mut(file.volume()) {
                size.restore_bytes = size.restore_bytes.saturating_sub(*holes);
            }
        }
        Ok(BackupLayout {
            volumes,
            sparse_files: candidates.into_iter().map(|(_, file)| file).collect(),
        })
    }

    /// Adds up the selected volumes.
    pub fn total(&self, is_selected: impl Fn(&String) -> bool) -> VolumeSize {
        let sizes = self.volumes.iter().filter(|(name, _)| is_selected(name));
        sizes.fold(VolumeSize::default(), |sum, (_, size)| VolumeSize {
            bytes: sum.bytes.saturating_add(size.bytes),
            restore_bytes: sum.restore_bytes.saturating_add(size.restore_bytes),
        })
    }

    pub fn tags(&self) -> Vec<String> {
        let volumes = self.volumes.iter();
        let sizes =
            volumes.map(|(name, size)| format!("volume-bytes={}:{}:{name}", size.bytes, size.restore_bytes));
        let files = self.sparse_files.iter().map(|file| {
            let SparseFile {
                path,
                size,
                uid,
                gid,
                mode,
                mtime_secs,
                mtime_nanos,
            } = file;
            format!("sparse={size}:{uid}:{gid}:{mode:o}:{mtime_secs}:{mtime_nanos}:{path}")
        });
        sizes.chain(files).collect()
    }

    pub fn from_tags(tags: &[String]) -> BackupLayout {
        let size = |tag: &String| {
            let mut fields = tag.strip_prefix("volume-bytes=")?.splitn(3, ':');
            let size = VolumeSize {
                bytes: fields.next()?.parse().ok()?,
                restore_bytes: fields.next()?.parse().ok()?,
            };
            Some((fields.next()?.to_string(), size))
        };
        let file = |tag: &String| {
            let mut fields = tag.strip_prefix("sparse=")?.splitn(7, ':');
            Some(SparseFile {
                size: fields.next()?.parse().ok()?,
                uid: fields.next()?.parse().ok()?,
                gid: fields.next()?.parse().ok()?,
                mode: u32::from_str_radix(fields.next()?, 8).ok()?,
                mtime_secs: fields.next()?.parse().ok()?,
                mtime_nanos: fields.next()?.parse().ok()?,
                path: fields.next()?.into(),
            })
        };
        BackupLayout {
            volumes: tags.iter().filter_map(size).collect(),
            sparse_files: tags.iter().filter_map(file).collect(),
        }
    }
}

impl SparseFile {
    /// Returns `None` unless a tag can describe the file completely.
    fn describe(entry: &DirWalkEntry<'_>) -> io::Result<Option<SparseFile>> {
        let fits_tag = |path: &&str| {
            path.len() <= MAX_PATH_BYTES
                && path.trim() == *path
                && !path.contains(|c: char| c == ',' || c.is_control())
        };
        let stat = &entry.stat;
        let Some(path) = entry.path.to_str().filter(fits_tag).filter(|_| stat.nlink == 1) else {
            return Ok(None);
        };
        if !xattr::list(entry.open()?.as_fd())?.is_empty() {
            return Ok(None);
        }
        Ok(Some(SparseFile {
            path: path.into(),
            size: stat.size,
            uid: stat.uid,
            gid: stat.gid,
            mode: stat.permissions(),
            mtime_secs: stat.mtime.sec,
            mtime_nanos: stat.mtime.nsec,
        }))
    }

    pub fn volume(&self) -> &str {
        self.path.split('/').next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn only_the_holes_of_unlisted_files_need_space_in_a_restore() {
        let dir = TestTempDir::new();
        fs::create_dir(dir.0.join("db")).unwrap();
        fs::write(dir.0.join(".generation"), "1").unwrap();
        for (name, mebibytes) in [("disk: 1.img", 200), ("small", 3), ("linked", 20), ("a,b", 30)] {
            let file = File::create(dir.0.join("db").join(name)).unwrap();
            file.set_len(mebibytes << 20).unwrap();
        }
        fs::hard_link(dir.0.join("db/linked"), dir.0.join("db/link")).unwrap();
        let layout = BackupLayout::measure(&dir.0).unwrap();
        assert_eq!(Vec::from_iter(layout.volumes.keys()), ["db"]);
        let size = layout.total(|_| true);
        assert_eq!((size.bytes >> 20, size.restore_bytes >> 20), (0, 53));
        assert_eq!(
            Vec::from_iter(layout.sparse_files.iter().map(|file| &file.path)),
            ["db/disk: 1.img"]
        );
        assert_eq!(BackupLayout::from_tags(&layout.tags()), layout);
    }
}

//! Records which files were identical to their copies, so that later passes need not read them.
//!
//! An entry describes both the source file and the copy. It therefore stops matching if an interrupted run or another
//! program modifies the copy. The index is valid for one boot only, because a power failure can keep a file's new
//! contents together with its old ctime.
//!
//! The file consists of a header line and of records with eight little-endian 64-bit words: the device, inode, size
//! and ctime (in nanoseconds) of the source file, and the same for the copy.

use std::collections::HashMap;

use sys::fs::FileStatMetadata;
use sys::proc::boot_id;

const RECORD_BYTES: usize = 64;

type FileVersion = [u64; 4];

fn version_of(stat: &FileStatMetadata) -> FileVersion {
    let ctime = (stat.ctime.sec as u64)
        .wrapping_mul(1_000_000_000)
        .wrapping_add(stat.ctime.nsec.into());
    [stat.dev, stat.ino, stat.size, ctime]
}

struct MirrorIndexEntry {
    copy: FileVersion,
    /// The number of the last pass that confirmed the entry.
    pass: u32,
}

#[derive(Default)]
pub struct MirrorIndex {
    entries: HashMap<FileVersion, MirrorIndexEntry>,
    pass: u32,
}

impl MirrorIndex {
    /// Returns `None` for the index of another boot or format. A damaged record matches no file.
    pub fn decode(bytes: &[u8]) -> Option<MirrorIndex> {
        let version = |bytes: &[u8]| -> FileVersion {
            std::array::from_fn(|word| {
                bytes[word * 8..]
                    .first_chunk()
                    .map_or(0, |word| u64::from_le_bytes(*word))
            })
        };
        let (records, _) = bytes
            .strip_prefix(header().as_bytes())?
            .as_chunks::<RECORD_BYTES>();
        let entries = records.iter().map(|record| {
            let (source, copy) = record.split_at(RECORD_BYTES / 2);
            (
                version(source),
                MirrorIndexEntry {
                    copy: version(copy),
                    pass: 0,
                },
            )
        });
        Some(MirrorIndex {
            entries: entries.collect(),
            pass: 0,
        })
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = header().into_bytes();
        for (source, entry) in &self.entries {
            for word in source.iter().chain(&entry.copy) {
                bytes.extend_from_slice(&word.to_le_bytes());
            }
        }
        bytes
    }

    pub fn begin_pass(&mut self) {
        self.pass += 1;
    }

    /// Drops the entries that the pass has not confirmed.
    pub fn finish_pass(&mut self) {
        self.entries.retain(|_, entry| entry.pass == self.pass);
    }

    /// Returns whether `source` is unchanged since it was recorded. If `copy` is given, it must be unchanged too.
    pub fn confirm(&mut self, source: &FileStatMetadata, copy: Option<&FileStatMetadata>) -> bool {
        let key = version_of(source);
        let Some(entry) = self.entries.get_mut(&key) else {
            return false;
        };
        if copy.is_some_and(|copy| version_of(copy) != entry.copy) {
            self.entries.remove(&key);
            return false;
        }
        entry.pass = self.pass;
        true
    }

    pub fn record(&mut self, source: &FileStatMetadata, copy: &FileStatMetadata) {
        let entry = MirrorIndexEntry {
            copy: version_of(copy),
            pass: self.pass,
        };
        self.entries.insert(version_of(source), entry);
    }
}

fn header() -> String {
    format!("lithos mirror index 1 {}\n", boot_id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_entry_matches_only_the_same_files_in_the_same_boot() {
        let source = FileStatMetadata::from(nix::sys::stat::stat("/").unwrap());
        let copy = FileStatMetadata {
            ino: source.ino + 1,
            ..source
        };
        let touched = |mut stat: FileStatMetadata| {
            stat.ctime.nsec ^= 1;
            stat
        };
        let mut index = MirrorIndex::default();
        index.record(&source, &copy);
        let mut bytes = index.encode();
        let mut index = MirrorIndex::decode(&bytes).unwrap();
        assert!(index.confirm(&source, Some(&copy)));
        assert!(!index.confirm(&touched(source), Some(&copy)));
        assert!(!index.confirm(&source, Some(&touched(copy))));
        bytes[header().len() - 2] ^= 1;
        assert!(MirrorIndex::decode(&bytes).is_none());
    }
}

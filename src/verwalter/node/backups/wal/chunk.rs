//! The format of a chunk, and the check that chunks continue a base. This module performs no I/O.
//!
//! A chunk has a [`ChunkHeader`] as one line of JSON, and then the bytes of each section. These bytes are whole
//! records as in `pg_wal`, with their page headers, but without the unused rest of a switched segment.

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use super::catalog::LogBatch;
use super::format::{MINIMAL_LEVEL, RecordKind, WalCursor, read_record};

#[derive(Serialize, Deserialize)]
pub struct ChunkHeader {
    /// The batch up to and including this chunk.
    pub batch: LogBatch,
    /// One for each database of the chain.
    pub sections: Vec<ChunkSection>,
}

#[derive(Serialize, Deserialize)]
pub struct ChunkSection {
    pub database: String,
    pub start: WalCursor,
    pub bytes: usize,
}

impl ChunkHeader {
    /// Also returns the bytes of the sections.
    pub fn parse(chunk: &[u8]) -> Option<(ChunkHeader, &[u8])> {
        let end = chunk.iter().position(|byte| *byte == b'\n')?;
        Some((serde_json::from_slice(&chunk[..end]).ok()?, &chunk[end + 1..]))
    }
}

/// Selects the records of one database that lie between the end of a base and a time.
pub struct LogSelection {
    base_end: WalCursor,
    time: UnixTime,
    segment_bytes: u64,
    /// The end of the previous section.
    cursor: Option<WalCursor>,
    has_joined_base: bool,
    has_passed_time: bool,
    /// The end of the last commit. Later records must go, because some take effect without one, as in DROP DATABASE.
    end: u64,
}

impl LogSelection {
    pub fn new(base_end: WalCursor, time: UnixTime, segment_bytes: u64) -> LogSelection {
        LogSelection {
            base_end,
            time,
            segment_bytes,
            cursor: None,
            has_joined_base: false,
            has_passed_time: false,
            end: base_end.position,
        }
    }

    /// Checks the next section. Returns the parts that follow the base, each with its position.
    pub fn add<'a>(
        &mut self,
        start: WalCursor,
        bytes: &'a [u8],
    ) -> Result<Vec<(u64, &'a [u8])>, &'static str> {
        let (mut cursor, mut offset) = (start, 0);
        let mut parts = Vec::<(u64, std::ops::Range<usize>)>::new();
        if !self.has_passed_time && self.cursor.is_some_and(|expected| expected != start) {
            return Err("a part of the log is missing");
        }
        self.has_joined_base |= cursor == self.base_end;
        while offset < bytes.len() && !self.has_passed_time {
            let record = read_record(&bytes[offset..], &cursor, self.segment_bytes);
            let record = record.map_err(|_| "a record of the log is damaged")?;
            if self.has_joined_base {
                match record.kind {
                    RecordKind::MinimalLevel => return Err(MINIMAL_LEVEL),
                    RecordKind::Commit(time) if time > self.time => self.has_passed_time = true,
                    RecordKind::Commit(_) => self.end = record.end.position,
                    _ => {}
                }
                match parts.last_mut() {
                    Some((position, range)) if *position + range.len() as u64 == cursor.position => {
                        range.end += record.length;
                    }
                    _ => parts.push((cursor.position, offset..offset + record.length)),
                }
            }
            (cursor, offset) = (record.end, offset + record.length);
            self.has_joined_base |= cursor == self.base_end;
        }
        self.cursor = Some(cursor);
        Ok(parts
            .into_iter()
            .map(|(position, range)| (position, &bytes[range]))
            .collect())
    }

    /// Returns the position at which the log must end, if that is after the end of the base.
    pub fn end(&self) -> Result<Option<u64>, &'static str> {
        if !self.has_joined_base {
            return Err("the log does not continue the backup");
        }
        Ok(Some(self.end).filter(|end| *end > self.base_end.position))
    }
}

#[cfg(test)]
mod tests {
    use super::super::format::samples::{SEGMENT_BYTES, SampleLog};
    use super::*;

    /// Returns a log with a change and a commit in each of the seconds 1 to 4, and the end of each second.
    fn sample(content: u8) -> (SampleLog, Vec<WalCursor>) {
        let (mut log, mut ends) = (SampleLog::default(), vec![SampleLog::START]);
        for secs in 1..=4 {
            log.add(10, 0, &[content; 5000]);
            log.commit(secs * i64::from(content));
            ends.push(log.read().1);
        }
        (log, ends)
    }

    /// Each section is given by the seconds between which it lies.
    fn select(
        base_end: WalCursor,
        secs: u64,
        sections: &[(usize, usize)],
    ) -> Result<Option<u64>, &'static str> {
        let (log, ends) = sample(1);
        let offset = |position: u64| (position - SEGMENT_BYTES) as usize;
        let mut selection = LogSelection::new(base_end, UnixTime::from_secs(secs), SEGMENT_BYTES);
        for (from, to) in sections.iter().map(|(from, to)| (ends[*from], ends[*to])) {
            for (position, part) in
                selection.add(from, &log.bytes[offset(from.position)..offset(to.position)])?
            {
                assert!(position >= base_end.position && log.bytes[offset(position)..].starts_with(part));
            }
        }
        selection.end()
    }

    #[test]
    fn the_log_ends_with_the_last_commit_up_to_the_time() {
        let ends = sample(1).1;
        assert_eq!(
            select(ends[1], 3, &[(0, 2), (2, 2), (2, 4)]),
            Ok(Some(ends[3].position))
        );
        assert_eq!(select(ends[1], 9, &[(1, 4)]), Ok(Some(ends[4].position)));
        assert_eq!(select(ends[2], 2, &[(0, 4)]), Ok(None));
    }

    #[test]
    fn a_gap_or_another_history_is_an_error() {
        let ends = sample(1).1;
        assert_eq!(
            select(ends[1], 4, &[(0, 2), (3, 4)]),
            Err("a part of the log is missing")
        );
        let diverged = sample(2).1[1];
        assert_eq!(diverged.position, ends[1].position);
        for (base_end, section) in [(ends[1], (2, 4)), (ends[3], (0, 2)), (diverged, (0, 4))] {
            assert_eq!(
                select(base_end, 4, &[section]),
                Err("the log does not continue the backup")
            );
        }
    }
}

//! PostgreSQL's control file and log records, in the versions 13 to 19. This module performs no I/O.
//!
//! The layouts are those of `pg_control.h`, `xlog_internal.h` and `xlogrecord.h` on 64-bit systems.

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

const PAGE_BYTES: u64 = 8192;
const PAGE_HEADER_BYTES: usize = 24;
pub const SEGMENT_HEADER_BYTES: usize = 40;
const RECORD_HEADER_BYTES: usize = 24;
const RECORD_CHECKSUM_OFFSET: usize = 20;
const CONTROL_STATE_OFFSET: usize = 16;
/// The page starts with the rest of a record.
const CONTINUES_RECORD: u16 = 1;
/// A crash has prevented the rest of the previous page's record from being written.
const ABORTS_RECORD: u16 = 8;
/// Version 19 has moved that flag to a bit that older versions set on almost every page.
const ABORTS_RECORD_SINCE_19: u16 = 4;
const PAGE_MAGIC_OF_19: u16 = 0xd122;
/// PostgreSQL counts microseconds from the year 2000.
const EPOCH_MICROS: i64 = 946_684_800_000_000;
const STATE_SHUT_DOWN: u32 = 1;
const STATE_SHUT_DOWN_IN_RECOVERY: u32 = 2;
const STATE_ARCHIVE_RECOVERY: u32 = 5;
const STATE_IN_PRODUCTION: u32 = 6;

pub const MINIMAL_LEVEL: &str = "it has wal_level=minimal, which omits data from the log";
pub const STANDBY: &str = "it is a standby, or is recovering from its own archive";

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ControlFile {
    pub system_id: u64,
    pub timeline: u32,
    /// The position of the last completed checkpoint's record.
    pub checkpoint: u64,
    pub segment_bytes: u64,
    pub is_in_production: bool,
    pub is_shut_down: bool,
    checksum_offset: usize,
}

/// The end of a record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct WalCursor {
    /// The position of the next record, or of the page header before it.
    pub position: u64,
    /// The position and the checksum of the record. `None` before the first one.
    pub record: Option<(u64, u32)>,
}

#[derive(Debug, PartialEq)]
pub struct WalRecord {
    pub start: u64,
    /// Includes the page headers and the padding.
    pub length: usize,
    pub kind: RecordKind,
    pub end: WalCursor,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum RecordKind {
    /// Has the time, rounded up to a millisecond.
    Commit(UnixTime),
    Checkpoint,
    /// The rest of the segment is unused.
    Switch,
    /// The server has started with `wal_level=minimal`.
    MinimalLevel,
    Other,
}

#[derive(Debug, PartialEq)]
pub enum NoRecord {
    /// The log ends here, or is damaged.
    Invalid,
    /// The record is longer than the given bytes.
    Truncated,
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    field(bytes, offset).map(u32::from_ne_bytes)
}

fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    field(bytes, offset).map(u64::from_ne_bytes)
}

impl ControlFile {
    /// The error is the reason why the log of this database cannot be replayed.
    pub fn parse(bytes: &[u8]) -> Result<ControlFile, &'static str> {
        const DAMAGED: &str = "its file pg_control is damaged";
        let number = |offset| u32_at(bytes, offset).ok_or(DAMAGED);
        let [recovery_offset, level_offset, sizes_offset, checksum_offset] = match number(8)? {
            1300 | 1700 => [144, 172, 224, 288],
            1800 => [144, 172, 224, 292],
            1905 => [152, 180, 236, 308],
            _ => return Err("only the versions 13 to 19 of PostgreSQL are supported"),
        };
        if number(checksum_offset)? != crc32c(&[&bytes[..checksum_offset]]) {
            return Err(DAMAGED);
        }
        let (state, timeline) = (number(CONTROL_STATE_OFFSET)?, number(48)?);
        let (recovery_timeline, wal_level) = (number(recovery_offset)?, number(level_offset)?);
        let page_bytes = u64::from(number(sizes_offset)?);
        let segment_bytes = u64::from(number(sizes_offset + 4)?);
        if page_bytes != PAGE_BYTES
            || !segment_bytes.is_power_of_two()
            || !(1 << 20..=1 << 30).contains(&segment_bytes)
        {
            return Err("its log has an unusual page or segment size");
        } else if wal_level == 0 {
            return Err(MINIMAL_LEVEL);
        }
        // After a promotion, the checkpoint stays on the old timeline for some minutes.
        if matches!(state, STATE_SHUT_DOWN_IN_RECOVERY | STATE_ARCHIVE_RECOVERY)
            || recovery_timeline > timeline
        {
            return Err(STANDBY);
        }
        Ok(ControlFile {
            system_id: u64_at(bytes, 0).ok_or(DAMAGED)?,
            timeline,
            checkpoint: u64_at(bytes, 32)
                .filter(|position| *position < 1 << 62)
                .ok_or(DAMAGED)?,
            segment_bytes,
            is_in_production: state == STATE_IN_PRODUCTION,
            is_shut_down: state == STATE_SHUT_DOWN,
            checksum_offset,
        })
    }

    /// Changes the state in `bytes`, from which `self` was parsed, as the start of the server does. PostgreSQL
    /// would ignore the log after a clean shutdown.
    pub fn mark_running(&self, bytes: &mut [u8]) {
        bytes[CONTROL_STATE_OFFSET..][..4].copy_from_slice(&STATE_IN_PRODUCTION.to_ne_bytes());
        let checksum = crc32c(&[&bytes[..self.checksum_offset]]);
        bytes[self.checksum_offset..][..4].copy_from_slice(&checksum.to_ne_bytes());
    }

    /// Returns the name of the file in `pg_wal` that has `position`.
    pub fn segment_name(&self, position: u64) -> String {
        let number = (position & u64::from(u32::MAX)) / self.segment_bytes;
        format!("{:08X}{:08X}{number:08X}", self.timeline, position >> 32)
    }

    /// Returns whether `header` belongs to the segment at `start`. A reused file keeps its old header at first.
    pub fn is_segment(&self, header: &[u8], start: u64) -> bool {
        u64_at(header, 8) == Some(start) && u64_at(header, 24) == Some(self.system_id)
    }
}

/// Reads the record after `cursor`, with the checks that decide where PostgreSQL's recovery ends. `bytes` starts at
/// the cursor's position.
pub fn read_record(bytes: &[u8], cursor: &WalCursor, segment_bytes: u64) -> Result<WalRecord, NoRecord> {
    let (mut offset, mut start, mut length, mut record) = (0, 0, 0, Vec::new());
    while record.is_empty() || record.len() < length {
        let position = cursor.position + offset as u64;
        if position.is_multiple_of(PAGE_BYTES) {
            let size = if position.is_multiple_of(segment_bytes) {
                SEGMENT_HEADER_BYTES
            } else {
                PAGE_HEADER_BYTES
            };
            let header = bytes.get(offset..offset + size).ok_or(NoRecord::Truncated)?;
            let [magic, flags] = [0, 2].map(|offset| field(header, offset).map_or(0, u16::from_ne_bytes));
            let aborts_record = match magic {
                PAGE_MAGIC_OF_19.. => ABORTS_RECORD_SINCE_19,
                _ => ABORTS_RECORD,
            };
            if flags & aborts_record != 0 {
                record.clear();
            }
            let remaining = u32_at(header, 16).filter(|_| flags & CONTINUES_RECORD != 0);
            let expected = (!record.is_empty()).then(|| (length - record.len()) as u32);
            if u64_at(header, 8) != Some(position) || remaining != expected {
                return Err(NoRecord::Invalid);
            }
            offset += size;
            continue;
        }
        if record.is_empty() {
            (start, length) = (
                position,
                u32_at(bytes, offset).ok_or(NoRecord::Truncated)? as usize,
            );
            if length < RECORD_HEADER_BYTES {
                return Err(NoRecord::Invalid);
            }
        }
        let count = (length - record.len()).min((PAGE_BYTES - position % PAGE_BYTES) as usize);
        record.extend_from_slice(bytes.get(offset..offset + count).ok_or(NoRecord::Truncated)?);
        offset += count;
    }
    let (header, data) = record.split_at(RECORD_HEADER_BYTES);
    let checksum = crc32c(&[data, &header[..RECORD_CHECKSUM_OFFSET]]);
    let is_linked = cursor
        .record
        .is_none_or(|(previous, _)| u64_at(header, 8) == Some(previous));
    if !is_linked || u32_at(header, RECORD_CHECKSUM_OFFSET) != Some(checksum) {
        return Err(NoRecord::Invalid);
    }
    let (kind, padded) = (
        record_kind(header, data).ok_or(NoRecord::Invalid)?,
        offset.next_multiple_of(8),
    );
    if padded > bytes.len() {
        return Err(NoRecord::Truncated);
    }
    let alignment = if kind == RecordKind::Switch {
        segment_bytes
    } else {
        1
    };
    Ok(WalRecord {
        start,
        length: padded,
        kind,
        end: WalCursor {
            position: (cursor.position + padded as u64).next_multiple_of(alignment),
            record: Some((start, checksum)),
        },
    })
}

fn record_kind(header: &[u8], data: &[u8]) -> Option<RecordKind> {
    const XLOG: u8 = 0;
    const TRANSACTION: u8 = 1;
    let [info, resource_manager] = field(header, 16)?;
    Some(match (resource_manager, info & 0xf0) {
        (XLOG, 0x00 | 0x10) => RecordKind::Checkpoint,
        (XLOG, 0x40) => RecordKind::Switch,
        (XLOG, 0x60) if u32_at(main_data(data)?, 20)? == 0 => RecordKind::MinimalLevel,
        // The second pair is COMMIT PREPARED. The highest bit is a flag.
        (TRANSACTION, 0x00 | 0x80 | 0x30 | 0xb0) => {
            let micros = i64::from_ne_bytes(field(main_data(data)?, 0)?).saturating_add(EPOCH_MICROS);
            RecordKind::Commit(UnixTime::from_millis((micros.max(0) as u64).div_ceil(1000)))
        }
        _ => RecordKind::Other,
    })
}

/// Returns the payload of a record that refers to no block.
fn main_data(mut data: &[u8]) -> Option<&[u8]> {
    loop {
        data = match data.first()? {
            // The top-level transaction, and the replication origin.
            252 => data.get(5..)?,
            253 => data.get(3..)?,
            // The length, in four bytes or in one.
            254 => return data.get(5..),
            255 => return data.get(2..),
            _ => return None,
        };
    }
}

/// Table `n` has the CRC of each byte that is followed by `n` zero bytes.
static CRC_TABLES: [[u32; 256]; 8] = {
    let (mut tables, mut index) = ([[0; 256]; 8], 0);
    while index < 256 {
        let (mut crc, mut bit) = (index as u32, 0);
        while bit < 64 {
            crc = (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
            tables[bit / 8][index] = crc;
            bit += 1;
        }
        index += 1;
    }
    tables
};

fn crc32c(parts: &[&[u8]]) -> u32 {
    let (mut crc, tables) = (u32::MAX, &CRC_TABLES);
    for mut rest in parts.iter().copied() {
        while let [a, b, c, d, e, f, g, h, tail @ ..] = rest {
            crc = tables[7][(*a ^ crc as u8) as usize]
                ^ tables[6][(*b ^ (crc >> 8) as u8) as usize]
                ^ tables[5][(*c ^ (crc >> 16) as u8) as usize]
                ^ tables[4][(*d ^ (crc >> 24) as u8) as usize]
                ^ tables[3][*e as usize]
                ^ tables[2][*f as usize]
                ^ tables[1][*g as usize]
                ^ tables[0][*h as usize];
            rest = tail;
        }
        for byte in rest {
            crc = tables[0][(*byte ^ crc as u8) as usize] ^ (crc >> 8);
        }
    }
    !crc
}

#[cfg(test)]
pub mod samples {
    use super::*;

    pub const SEGMENT_BYTES: u64 = 1 << 20;

    /// A log that starts at the second segment.
    #[derive(Clone, Default)]
    pub struct SampleLog {
        pub bytes: Vec<u8>,
        previous: u64,
    }

    impl SampleLog {
        pub const START: WalCursor = WalCursor {
            position: SEGMENT_BYTES,
            record: None,
        };

        fn position(&self) -> u64 {
            SEGMENT_BYTES + self.bytes.len() as u64
        }

        pub fn start_page(&mut self, flags: u16, remaining: usize) {
            let size = if self.bytes.is_empty() {
                SEGMENT_HEADER_BYTES
            } else {
                PAGE_HEADER_BYTES
            };
            let mut header = vec![0; size];
            header[2..4].copy_from_slice(&flags.to_ne_bytes());
            header[8..16].copy_from_slice(&self.position().to_ne_bytes());
            header[16..20].copy_from_slice(&(remaining as u32).to_ne_bytes());
            self.bytes.extend(header);
        }

        pub fn add(&mut self, resource_manager: u8, info: u8, payload: &[u8]) {
            let data = [&[254][..], &(payload.len() as u32).to_ne_bytes(), payload].concat();
            let length = (RECORD_HEADER_BYTES + data.len()) as u32;
            let header = [
                &length.to_ne_bytes()[..],
                &[0; 4],
                &self.previous.to_ne_bytes(),
                &[info, resource_manager, 0, 0],
            ]
            .concat();
            let record = [&header[..], &crc32c(&[&data, &header]).to_ne_bytes(), &data].concat();
            for (index, byte) in record.iter().enumerate() {
                if self.position().is_multiple_of(PAGE_BYTES) {
                    self.start_page(u16::from(index > 0), record.len() - index);
                }
                if index == 0 {
                    self.previous = self.position();
                }
                self.bytes.push(*byte);
            }
            self.bytes.resize(self.bytes.len().next_multiple_of(8), 0);
        }

        pub fn commit(&mut self, secs: i64) {
            self.add(1, 0, &(secs * 1_000_000 - EPOCH_MICROS).to_ne_bytes());
        }

        /// Returns the kinds of the valid records, and the end of the last one.
        pub fn read(&self) -> (Vec<RecordKind>, WalCursor) {
            let (mut kinds, mut cursor) = (Vec::new(), SampleLog::START);
            let rest = |cursor: &WalCursor| {
                self.bytes
                    .get((cursor.position - SEGMENT_BYTES) as usize..)
                    .unwrap_or_default()
            };
            while let Ok(record) = read_record(rest(&cursor), &cursor, SEGMENT_BYTES) {
                kinds.push(record.kind);
                cursor = record.end;
            }
            (kinds, cursor)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RecordKind::*;
    use super::samples::*;
    use super::*;

    #[test]
    fn the_checksum_is_crc32c() {
        assert_eq!(crc32c(&[b"123456789"]), 0xe306_9283);
        assert_eq!(crc32c(&[b"12", b"3456789"]), 0xe306_9283);
    }

    #[test]
    fn records_span_pages_and_a_switch_skips_the_segment() {
        let mut log = SampleLog::default();
        log.add(10, 0, &[7; 20_000]);
        log.commit(1_800_000_000);
        log.add(0, 0x60, &[0; 28]);
        log.add(0, 0x40, &[]);
        let (kinds, end) = log.read();
        assert_eq!(
            kinds,
            [
                Other,
                Commit(UnixTime::from_secs(1_800_000_000)),
                MinimalLevel,
                Switch
            ]
        );
        assert_eq!(end.position, 2 * SEGMENT_BYTES);
    }

    #[test]
    fn a_changed_byte_a_reused_page_or_another_predecessor_ends_the_log() {
        let mut log = SampleLog::default();
        log.add(10, 0, &[7; 9000]);
        let read = |bytes: &[u8], cursor| read_record(bytes, &cursor, SEGMENT_BYTES).err();
        assert_eq!(read(&log.bytes, SampleLog::START), None);
        assert_eq!(
            read(&log.bytes[..9000], SampleLog::START),
            Some(NoRecord::Truncated)
        );
        for offset in [8, 48, 100, 8192 + 2, 8192 + 10, 8192 + 16, 9000] {
            let mut bytes = log.bytes.clone();
            bytes[offset] ^= 1;
            assert_eq!(
                read(&bytes, SampleLog::START),
                Some(NoRecord::Invalid),
                "{offset}"
            );
        }
        let other = WalCursor {
            record: Some((8, 0)),
            ..SampleLog::START
        };
        assert_eq!(read(&log.bytes, other), Some(NoRecord::Invalid));
    }

    #[test]
    fn a_record_that_a_crash_has_cut_off_is_skipped() {
        for (magic, flag, is_skipped) in [(0xd118_u16, 8, true), (0xd118, 4, false), (0xd122, 4, true)] {
            let mut log = SampleLog::default();
            log.commit(1);
            let mut crashed = log.clone();
            crashed.add(10, 0, &[7; 9000]);
            log.bytes = crashed.bytes[..8192].to_vec();
            log.start_page(flag, 0);
            log.bytes[8192..][..2].copy_from_slice(&magic.to_ne_bytes());
            log.add(0, 0, &[]);
            let kinds = [Commit(UnixTime::from_secs(1)), Checkpoint];
            assert_eq!(log.read().0, kinds[..1 + usize::from(is_skipped)]);
        }
    }

    #[test]
    fn the_control_file_of_version_19_is_read() {
        let mut bytes = *include_bytes!("samples/pg_control-19");
        let control = ControlFile::parse(&bytes).unwrap();
        assert_eq!((control.timeline, control.segment_bytes), (1, 16 << 20));
        assert!(control.is_shut_down);
        control.mark_running(&mut bytes);
        assert!(ControlFile::parse(&bytes).unwrap().is_in_production);
    }
}

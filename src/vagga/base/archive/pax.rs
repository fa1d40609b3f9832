//! Reads pax records (`LENGTH KEY=VALUE\n`) by their length.
//!
//! The `tar` crate splits records at line breaks, although ACLs, file names and extended attributes may contain them.

use std::io;

/// The number of digits in the largest length, and the space after them.
const MAX_LENGTH_BYTES: usize = 21;

/// The records of one extension header.
#[derive(Default)]
pub struct PaxRecords(Vec<(Vec<u8>, Vec<u8>)>);

impl PaxRecords {
    /// Returns the first value of `key`, as the `tar` crate does.
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.iter()
            .find(|(other, _)| *other == key)
            .map(|(_, value)| value)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().map(|(key, value)| (&key[..], &value[..]))
    }
}

/// Collects the records of an extension header that arrives in pieces.
#[derive(Default)]
pub struct PaxParser {
    records: PaxRecords,
    partial_record: Vec<u8>,
}

impl PaxParser {
    /// Consumes `bytes`, and overwrites the line breaks inside of records, so that the `tar` crate finds the same records.
    pub fn read_and_mask(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        for byte in bytes {
            self.partial_record.push(*byte);
            if *byte == b'\n' && !self.finish_record().ok_or_else(malformed)? {
                *byte = b'?';
            }
        }
        Ok(())
    }

    pub fn finish(self) -> io::Result<PaxRecords> {
        self.partial_record
            .is_empty()
            .then_some(self.records)
            .ok_or_else(malformed)
    }

    /// Returns whether the line break that was read last ends its record, or `None` if the record is malformed.
    fn finish_record(&mut self) -> Option<bool> {
        let record = &self.partial_record;
        let space = record
            .iter()
            .take(MAX_LENGTH_BYTES)
            .position(|byte| *byte == b' ')?;
        let length: usize = std::str::from_utf8(&record[..space]).ok()?.parse().ok()?;
        if length.checked_sub(record.len())? > 0 {
            return Some(false);
        }
        let pair = &record[space + 1..length - 1];
        let equals = pair.iter().position(|byte| *byte == b'=')?;
        self.records
            .0
            .push((pair[..equals].into(), pair[equals + 1..].into()));
        self.partial_record.clear();
        Some(true)
    }
}

fn malformed() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "malformed pax record; the archive is corrupt, so download or create it again",
    )
}

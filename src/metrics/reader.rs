//! Reads the pair of metric files published by another process. That process is untrusted, so file sizes are
//! limited, only regular files are accepted, and symlinks are not followed.

use std::fs::OpenOptions;
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::meta::{self, MAX_FIELDS, MAX_TEXT};
use super::values::{decode, Value};
use super::with;

/// Maximum size of a values file: the maximum number of fields times the size of the largest common field
/// type.
const MAX_VALUES: u64 = (MAX_FIELDS * 128) as u64;

/// Reads `PREFIX.meta` and `PREFIX.values`, and returns the JSON description and current value of every
/// readable metric.
///
/// Fails if a file cannot be opened or read. Returns `InvalidData` if the files are malformed or do not match
/// each other.
pub fn read(prefix: &Path) -> io::Result<Vec<(String, Value)>> {
    Files::read(prefix)?.metrics()
}

/// Raw contents of a `.meta` and `.values` file pair. A caller that polls can compare two snapshots and skip
/// decoding if nothing changed.
#[derive(Debug, PartialEq, Eq)]
pub struct Files {
    meta: Vec<u8>,
    values: Vec<u8>,
}

impl Files {
    /// Reads `PREFIX.meta` and `PREFIX.values` without decoding them.
    pub fn read(prefix: &Path) -> io::Result<Files> {
        Ok(Files {
            meta: bytes(&with(prefix, "meta"), MAX_TEXT as u64)?,
            values: bytes(&with(prefix, "values"), MAX_VALUES)?,
        })
    }

    /// Decodes the files into the JSON description and value of every readable metric.
    pub fn metrics(&self) -> io::Result<Vec<(String, Value)>> {
        let invalid = || io::Error::from(io::ErrorKind::InvalidData);
        let text = String::from_utf8_lossy(&self.meta);
        let fields = meta::parse(&text).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
        let values = decode(&fields, &self.values).ok_or_else(invalid)?;
        Ok(values
            .filter_map(|(index, value)| Some((fields.get(index)?.json.clone(), value)))
            .collect())
    }
}

fn bytes(path: &Path, most: u64) -> io::Result<Vec<u8>> {
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_CLOEXEC)
        .open(path)?;
    let about = file.metadata()?;
    if !about.is_file() {
        return Err(io::ErrorKind::InvalidData.into());
    }
    // Reserve one extra byte so that the read that detects EOF does not reallocate.
    let mut bytes = Vec::with_capacity(about.len().min(most) as usize + 1);
    file.take(most + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > most {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(bytes)
}

/// Returns the path prefixes of the `.values` files that a process has memory-mapped. `maps` is the content
/// of `/proc/PID/maps`.
pub fn mapped(maps: &[u8]) -> impl Iterator<Item = &[u8]> {
    maps.split(|b| *b == b'\n').filter_map(|line| {
        let path = line.get(line.iter().position(|b| *b == b'/')?..)?;
        path.strip_suffix(b".values")
    })
}

#[cfg(test)]
mod tests {
    use super::super::{Description, Metric, Writer};
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn what_the_writer_wrote() {
        let dir = Temp::new();
        let metrics = [Metric::counter("a", "x"), Metric::level("a", "y")];
        let writer = Writer::open(&dir.0.join("m"), &metrics).unwrap();
        writer.add(0, 7);
        writer.set(1, -1);
        let read = read(&dir.0.join("m")).unwrap();
        assert_eq!(read[0], (Description::new("a", "x").to_json(), Value::Counter(7)));
        assert_eq!(read[1].1, Value::Integer(-1));
    }

    #[test]
    fn what_is_no_pair_of_metric_files() {
        let dir = Temp::new();
        let prefix = dir.0.join("m");
        assert!(read(&prefix).is_err());
        std::fs::write(dir.0.join("m.meta"), "counter 8: {\"group\":\"a\"}\n").unwrap();
        std::fs::write(dir.0.join("m.values"), [0; 4]).unwrap();
        assert_eq!(read(&prefix).unwrap_err().kind(), io::ErrorKind::InvalidData);
        std::fs::remove_file(dir.0.join("m.values")).unwrap();
        std::os::unix::fs::symlink("/dev/zero", dir.0.join("m.values")).unwrap();
        assert!(read(&prefix).is_err());
    }
}

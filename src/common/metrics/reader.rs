//! Reads the pair of metric files published by another process. That process is untrusted, so file sizes are
//! limited, only regular files are accepted, and symlinks are not followed.

use std::fs::OpenOptions;
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use sys::path::with_suffix;

use super::meta::{self, MAX_FIELDS, MAX_METADATA_BYTES};
use super::values::{MetricValue, decode};

/// Maximum size of a `.values` metrics file: the maximum number of fields times 128 bytes, the size of the
/// largest common field type.
const MAX_VALUES_BYTES: u64 = (MAX_FIELDS * 128) as u64;

/// Reads the metric files `PREFIX.meta` and `PREFIX.values`. Returns the labels (as JSON) and the current
/// value of every metric of a supported type.
///
/// Fails if a file cannot be opened or read. Returns `InvalidData` if the files are malformed or do not match
/// each other.
pub fn read(prefix: &Path) -> io::Result<Vec<(String, MetricValue)>> {
    RawMetricFiles::read(prefix)?.metrics()
}

/// Raw contents of a `.meta` and `.values` file pair. A caller that polls can compare two snapshots and skip
/// decoding if nothing changed.
#[derive(Debug, PartialEq, Eq)]
pub struct RawMetricFiles {
    meta: Vec<u8>,
    values: Vec<u8>,
}

impl RawMetricFiles {
    /// Reads `PREFIX.meta` and `PREFIX.values` without decoding them.
    pub fn read(prefix: &Path) -> io::Result<RawMetricFiles> {
        Ok(RawMetricFiles {
            meta: read_regular_file(&with_suffix(prefix, ".meta"), MAX_METADATA_BYTES as u64)?,
            values: read_regular_file(&with_suffix(prefix, ".values"), MAX_VALUES_BYTES)?,
        })
    }

    /// Decodes the files. Returns the labels (as JSON) and the value of every metric of a supported type.
    pub fn metrics(&self) -> io::Result<Vec<(String, MetricValue)>> {
        let invalid = || io::Error::from(io::ErrorKind::InvalidData);
        let text = String::from_utf8_lossy(&self.meta);
        let fields = meta::parse(&text).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
        let values = decode(&fields, &self.values).ok_or_else(invalid)?;
        Ok(values
            .filter_map(|(index, value)| Some((fields.get(index)?.json.clone(), value)))
            .collect())
    }
}

fn read_regular_file(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_CLOEXEC)
        .open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::ErrorKind::InvalidData.into());
    }
    // Reserve one extra byte so that the read that detects EOF does not reallocate.
    let mut bytes = Vec::with_capacity(metadata.len().min(max_bytes) as usize + 1);
    file.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(bytes)
}

/// Returns the path, without the extension, of each `.values` metrics file that a process has memory-mapped.
/// `maps` is the content of `/proc/PID/maps`.
pub fn mapped_prefixes(maps: &[u8]) -> impl Iterator<Item = &[u8]> {
    maps.split(|b| *b == b'\n').filter_map(|line| {
        let path = line.get(line.iter().position(|b| *b == b'/')?..)?;
        path.strip_suffix(b".values")
    })
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::super::{MetricLabels, MetricsWriter, PublishedMetricSpec};
    use super::*;

    #[test]
    fn reads_metrics_published_by_writer() {
        let dir = TestTempDir::new();
        let metrics = [
            PublishedMetricSpec::counter("a", "x"),
            PublishedMetricSpec::level("a", "y"),
        ];
        let writer = MetricsWriter::open(&dir.0.join("m"), &metrics).unwrap();
        writer.add(0, 7);
        writer.set(1, -1);
        let read = read(&dir.0.join("m")).unwrap();
        assert_eq!(
            read[0],
            (MetricLabels::new("a", "x").to_json(), MetricValue::Counter(7))
        );
        assert_eq!(read[1].1, MetricValue::Integer(-1));
    }

    #[test]
    fn rejects_missing_truncated_or_symlinked_files() {
        let dir = TestTempDir::new();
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

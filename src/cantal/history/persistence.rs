//! Saves the history to a file and loads it again, so that it survives a restart.
//!
//! The file consists of the line `cantal history 1`, a sequence of CBOR items, and a 64-byte BLAKE2b digest
//! of all preceding bytes. Timestamps are milliseconds since the Unix epoch.
//!
//! ```text
//! hour:   [scan number, [timestamp…], count]    count × [key, scan of the last sample, [samples…]]
//! day:    [bucket number, [timestamp…], count]  count × [key, bucket of the last sample, [samples…]]
//! month:  like the day; optional
//! samples = [kind, count, first value, its delta base, bytes]
//! ```

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::Path;
use std::rc::Rc;

use blake2::{Blake2b512, Digest};
use cluster::ClockReading;
use minicbor::{Decoder, Encoder};
use sys::time::UnixTime;

use super::downsampled::{DownsampledHistory, DownsampledSeries};
use super::samples::CompressedMetricSamples;
use super::{MetricHistory, MetricHistoryLimits, SeriesEvictionClass, StoredTimeSeries, TimeSeriesKey};

const FILE_MAGIC: &[u8] = b"cantal history 1\n";
const DIGEST_BYTES: usize = 64;
/// Size limit when loading. The agent never writes a history file this large.
const MAX_FILE_BYTES: u64 = 1 << 30;
/// Upper bound on the sequence numbers of metric scans and 30-second buckets in a valid history file. No
/// agent runs long enough to reach it.
const MAX_SEQUENCE_NUMBER: u64 = 1 << 48;

type CborEncodeResult = Result<(), minicbor::encode::Error<std::convert::Infallible>>;

/// Writes the history file and computes its digest at the same time.
struct MetricHistoryFileWriter {
    file: BufWriter<File>,
    digest: Blake2b512,
    buffer: Vec<u8>,
}

impl MetricHistoryFileWriter {
    fn write_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest.update(bytes);
        self.file.write_all(bytes)
    }

    /// Writes one CBOR item. The item is encoded into a memory buffer first, so encoding cannot fail.
    fn write_item(
        &mut self,
        write: impl FnOnce(&mut Encoder<&mut Vec<u8>>) -> CborEncodeResult,
    ) -> io::Result<()> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        write(&mut Encoder::new(&mut buffer)).map_err(io::Error::other)?;
        let result = self.write_bytes(&buffer);
        self.buffer = buffer;
        result
    }

    fn write_section_header(
        &mut self,
        number: u64,
        timestamps: impl ExactSizeIterator<Item = UnixTime>,
        count: usize,
    ) -> io::Result<()> {
        self.write_item(|e| {
            e.array(3)?.u64(number)?.array(timestamps.len() as u64)?;
            for timestamp in timestamps {
                e.u64(timestamp.as_millis())?;
            }
            e.u64(count as u64)?;
            Ok(())
        })
    }

    fn write_series(&mut self, key: &[u8], last: u64, samples: &[CompressedMetricSamples]) -> io::Result<()> {
        self.write_item(|e| {
            e.array(3)?.bytes(key)?.u64(last)?.array(samples.len() as u64)?;
            samples.iter().try_for_each(|samples| samples.save(e))
        })
    }
}

impl MetricHistory {
    /// Saves the history to `path`, replacing the previous file atomically. Returns the file size in bytes.
    pub fn save(&self, path: &Path, now: ClockReading) -> io::Result<u64> {
        let temporary = path.with_extension("tmp");
        let written = self.write(&temporary, now);
        let saved = written.and_then(|size| fs::rename(&temporary, path).map(|()| size));
        if saved.is_err() {
            // Free the space used by the partial file, in case the disk is full.
            let _ = fs::remove_file(&temporary);
        }
        File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()?;
        saved
    }

    fn write(&self, path: &Path, now: ClockReading) -> io::Result<u64> {
        let file = BufWriter::with_capacity(1 << 16, File::create(path)?);
        let mut out = MetricHistoryFileWriter {
            file,
            digest: Blake2b512::new(),
            buffer: Vec::new(),
        };
        out.write_bytes(FILE_MAGIC)?;
        let series: Vec<&StoredTimeSeries> = self
            .series
            .iter()
            .filter_map(|(_, series)| series.as_ref())
            .collect();
        out.write_section_header(
            self.scan_number,
            self.scan_times.iter().map(|at| now.signed_to_wall_time(*at)),
            series.len(),
        )?;
        for entry in series {
            out.write_series(
                &entry.key.0,
                entry.last_scan,
                std::slice::from_ref(&entry.samples),
            )?;
        }
        for tier in [&self.day, &self.month] {
            let times = tier.times.iter().map(|at| now.signed_to_wall_time(*at));
            out.write_section_header(tier.bucket, times, tier.series.len())?;
            for (key, entry) in &tier.series {
                out.write_series(key, entry.last_bucket, &entry.samples)?;
            }
        }
        let digest = out.digest.finalize();
        out.file.write_all(&digest)?;
        let file = out.file.into_inner()?;
        file.sync_all()?;
        Ok(file.metadata()?.len())
    }

    /// Loads a saved history into this empty history. If the file is missing or invalid, returns an error and
    /// leaves `self` unchanged.
    pub fn load(&mut self, path: &Path, now: ClockReading) -> io::Result<()> {
        let invalid_data = |reason| io::Error::new(io::ErrorKind::InvalidData, reason);
        let (mut file, mut bytes) = (File::open(path)?, Vec::new());
        (&mut file)
            .take(FILE_MAGIC.len() as u64)
            .read_to_end(&mut bytes)?;
        // Check the header before reading the rest, because an unrelated file may be arbitrarily large.
        if bytes != FILE_MAGIC || file.metadata()?.len() > MAX_FILE_BYTES {
            return Err(invalid_data(
                "not a cantal history file, or written by an incompatible version",
            ));
        }
        file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
        let (content, digest) = bytes
            .len()
            .checked_sub(DIGEST_BYTES)
            .and_then(|at| bytes.split_at_checked(at))
            .ok_or(invalid_data("the file is truncated"))?;
        if Blake2b512::digest(content)[..] != *digest {
            return Err(invalid_data("the file is corrupt (checksum mismatch)"));
        }
        let items = content
            .get(FILE_MAGIC.len()..)
            .ok_or(invalid_data("the file is truncated"))?;
        *self = MetricHistory::decode(items, self.limits, now).ok_or(invalid_data("the file is corrupt"))?;
        Ok(())
    }

    /// Decodes the CBOR items that follow the first line of a history file. Returns `None` if they are
    /// malformed.
    pub fn decode(items: &[u8], limits: MetricHistoryLimits, now: ClockReading) -> Option<MetricHistory> {
        let mut new = MetricHistory::new(limits);
        new.read(&mut Decoder::new(items), now).map(|()| new)
    }

    /// Returns `None` if the data is malformed.
    fn read(&mut self, d: &mut Decoder<'_>, now: ClockReading) -> Option<()> {
        let (pass, passes, count) = read_section_header(d, now)?;
        (self.scan_number, self.scan_times) = (pass, passes);
        for _ in 0..count {
            let (key, last, mut samples) = read_series(d, self.scan_number)?;
            let samples = samples.pop().filter(|_| samples.is_empty())?;
            if self.series.len() >= self.limits.max_series {
                continue;
            }
            let key = TimeSeriesKey(key);
            let class = SeriesEvictionClass::for_key(&key);
            self.index_by_key
                .insert(key.0.clone(), u32::try_from(self.series.len()).ok()?);
            let series = StoredTimeSeries {
                key,
                samples,
                last_scan: last,
                class,
                day_aggregate: Default::default(),
            };
            self.series_bytes += series.heap_size();
            self.series.push((pass, Some(series)));
        }
        read_downsampled(&mut self.day, d, now)?;
        if d.position() < d.input().len() {
            read_downsampled(&mut self.month, d, now)?;
        }
        Some(())
    }
}

fn read_downsampled(tier: &mut DownsampledHistory, d: &mut Decoder<'_>, now: ClockReading) -> Option<()> {
    let (bucket, times, count) = read_section_header(d, now)?;
    (tier.bucket, tier.times) = (bucket, times);
    for _ in 0..count {
        let (key, last_bucket, samples) = read_series(d, bucket)?;
        let key = TimeSeriesKey(key);
        let series = DownsampledSeries {
            samples,
            last_bucket,
            class: SeriesEvictionClass::for_key(&key),
        };
        tier.series.insert(key.0, series);
    }
    tier.enforce_memory_limit();
    Some(())
}

/// Reads the header of a section of a history file. Returns the sequence number of the
/// section's newest scan or bucket, the timestamps converted to monotonic time, and the number of series that
/// follow.
fn read_section_header(d: &mut Decoder<'_>, now: ClockReading) -> Option<(u64, VecDeque<i64>, u64)> {
    d.array().ok()?;
    let number = d.u64().ok().filter(|number| *number < MAX_SEQUENCE_NUMBER)?;
    let timestamps = d.array().ok()?.filter(|timestamps| *timestamps <= number)?;
    let mut times = VecDeque::new();
    for _ in 0..timestamps {
        let timestamp = i64::try_from(d.u64().ok()?).ok()?;
        let at = now.monotonic.as_millis() as i64 - (now.wall.as_millis() as i64).checked_sub(timestamp)?;
        // Keep timestamps in the past and strictly increasing, even if the wall clock was set back since the
        // save.
        let latest = now.monotonic.as_millis() as i64 - (timestamps - times.len() as u64) as i64;
        let after = times.back().map_or(i64::MIN, |last| last + 1);
        times.push_back(at.min(latest).max(after));
    }
    (timestamps..MAX_SEQUENCE_NUMBER)
        .contains(&number)
        .then_some((number, times, d.u64().ok()?))
}

fn read_series(d: &mut Decoder<'_>, newest: u64) -> Option<(Rc<[u8]>, u64, Vec<CompressedMetricSamples>)> {
    d.array().ok()?;
    let key = d.bytes().ok()?.into();
    let last = d.u64().ok().filter(|last| (1..=newest).contains(last))?;
    let count = d.array().ok()?.filter(|count| *count <= 4)?;
    let samples: Option<Vec<CompressedMetricSamples>> = (0..count)
        .map(|_| CompressedMetricSamples::load(d, last))
        .collect();
    Some((key, last, samples?))
}

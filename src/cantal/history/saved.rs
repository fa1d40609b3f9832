//! Saves the history to a file and loads it again, so that it survives a restart.
//!
//! The file consists of the line `cantal history 1`, a sequence of CBOR items, and a 64-byte BLAKE2b digest
//! of all preceding bytes. Timestamps are milliseconds since the Unix epoch.
//!
//! ```text
//! hour:   [scan number, [timestamp…], count]    count × [key, scan of the last sample, [samples…]]
//! day:    [bucket number, [timestamp…], count]  count × [key, bucket of the last sample, [samples…]]
//! samples = [kind, count, first value, its delta base, bytes]
//! ```

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::Path;
use std::rc::Rc;

use blake2::{Blake2b512, Digest};
use minicbor::{Decoder, Encoder};

use super::day::Coarse;
use super::samples::Samples;
use super::{Class, History, Key, Limits, Series};
use crate::cluster::Now;

const HEAD: &[u8] = b"cantal history 1\n";
const DIGEST: usize = 64;
/// Size limit when loading. The agent never writes a history file this large.
const LARGEST: u64 = 1 << 30;
/// Upper bound on scan and bucket numbers in a valid file. No agent runs long enough to reach it.
const LAST: u64 = 1 << 48;

type Encoded = Result<(), minicbor::encode::Error<std::convert::Infallible>>;

/// Writes the history file and computes its digest at the same time.
struct Out {
    file: BufWriter<File>,
    digest: Blake2b512,
    buffer: Vec<u8>,
}

impl Out {
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest.update(bytes);
        self.file.write_all(bytes)
    }

    /// Writes one CBOR item. The item is encoded into a memory buffer first, so encoding cannot fail.
    fn item(&mut self, write: impl FnOnce(&mut Encoder<&mut Vec<u8>>) -> Encoded) -> io::Result<()> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        write(&mut Encoder::new(&mut buffer)).map_err(io::Error::other)?;
        let done = self.put(&buffer);
        self.buffer = buffer;
        done
    }

    fn head(
        &mut self,
        number: u64,
        dates: impl ExactSizeIterator<Item = u64>,
        count: usize,
    ) -> io::Result<()> {
        self.item(|e| {
            e.array(3)?.u64(number)?.array(dates.len() as u64)?;
            for date in dates {
                e.u64(date)?;
            }
            e.u64(count as u64)?;
            Ok(())
        })
    }

    fn series(&mut self, key: &[u8], last: u64, samples: &[Samples]) -> io::Result<()> {
        self.item(|e| {
            e.array(3)?.bytes(key)?.u64(last)?.array(samples.len() as u64)?;
            samples.iter().try_for_each(|samples| samples.save(e))
        })
    }
}

impl History {
    /// Saves the history to `path`, replacing the previous file atomically. Returns the file size in bytes.
    pub fn save(&self, path: &Path, now: Now) -> io::Result<u64> {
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

    fn write(&self, path: &Path, now: Now) -> io::Result<u64> {
        let file = BufWriter::with_capacity(1 << 16, File::create(path)?);
        let mut out = Out {
            file,
            digest: Blake2b512::new(),
            buffer: Vec::new(),
        };
        out.put(HEAD)?;
        let series: Vec<&Series> = self
            .series
            .iter()
            .filter_map(|(_, series)| series.as_ref())
            .collect();
        out.head(
            self.pass,
            self.passes.iter().map(|at| now.past(*at)),
            series.len(),
        )?;
        for one in series {
            out.series(&one.key.0, one.last, std::slice::from_ref(&one.samples))?;
        }
        out.head(
            self.day.part,
            self.day.times.iter().map(|at| now.past(*at)),
            self.day.series.len(),
        )?;
        for (key, one) in &self.day.series {
            out.series(key, one.last, &one.samples)?;
        }
        let digest = out.digest.finalize();
        out.file.write_all(&digest)?;
        let file = out.file.into_inner()?;
        file.sync_all()?;
        Ok(file.metadata()?.len())
    }

    /// Loads a saved history into this empty history. If the file is missing or invalid, returns an error and
    /// leaves `self` unchanged.
    pub fn load(&mut self, path: &Path, now: Now) -> io::Result<()> {
        let wrong = |why| io::Error::new(io::ErrorKind::InvalidData, why);
        let (mut file, mut bytes) = (File::open(path)?, Vec::new());
        (&mut file).take(HEAD.len() as u64).read_to_end(&mut bytes)?;
        // Check the header before reading the rest, because an unrelated file may be arbitrarily large.
        if bytes != HEAD || file.metadata()?.len() > LARGEST {
            return Err(wrong(
                "not a cantal history file, or written by an incompatible version",
            ));
        }
        file.take(LARGEST).read_to_end(&mut bytes)?;
        let (content, digest) = bytes
            .len()
            .checked_sub(DIGEST)
            .and_then(|at| bytes.split_at_checked(at))
            .ok_or(wrong("the file is truncated"))?;
        if Blake2b512::digest(content)[..] != *digest {
            return Err(wrong("the file is corrupt (checksum mismatch)"));
        }
        let items = content.get(HEAD.len()..).ok_or(wrong("the file is truncated"))?;
        *self = History::decode(items, self.limits, now).ok_or(wrong("the file is corrupt"))?;
        Ok(())
    }

    /// Decodes the CBOR items that follow the first line of a history file. Returns `None` if they are
    /// malformed.
    pub fn decode(items: &[u8], limits: Limits, now: Now) -> Option<History> {
        let mut new = History::new(limits);
        new.read(&mut Decoder::new(items), now).map(|()| new)
    }

    /// Reads the hour and day sections into `self`. Returns `None` if the data is malformed.
    fn read(&mut self, d: &mut Decoder<'_>, now: Now) -> Option<()> {
        let (pass, passes, count) = head(d, now)?;
        (self.pass, self.passes) = (pass, passes);
        for _ in 0..count {
            let (key, last, mut samples) = series(d, self.pass)?;
            let samples = samples.pop().filter(|_| samples.is_empty())?;
            if self.series.len() >= self.limits.series {
                continue;
            }
            let key = Key(key);
            let class = Class::of(&key);
            self.places
                .insert(key.0.clone(), u32::try_from(self.series.len()).ok()?);
            let series = Series {
                key,
                samples,
                last,
                class,
                fold: Default::default(),
            };
            self.bytes += series.size();
            self.series.push((pass, Some(series)));
        }
        let (part, times, count) = head(d, now)?;
        (self.day.part, self.day.times) = (part, times);
        for _ in 0..count {
            let (key, last, samples) = series(d, part)?;
            let key = Key(key);
            let class = Class::of(&key);
            self.day.series.insert(key.0, Coarse { samples, last, class });
        }
        Some(())
    }
}

/// Reads a section header. Returns the newest scan or bucket number, the timestamps converted to monotonic
/// time, and the number of series that follow.
fn head(d: &mut Decoder<'_>, now: Now) -> Option<(u64, VecDeque<i64>, u64)> {
    d.array().ok()?;
    let number = d.u64().ok().filter(|number| *number < LAST)?;
    let dates = d.array().ok()?.filter(|dates| *dates <= number)?;
    let mut times = VecDeque::new();
    for _ in 0..dates {
        let date = i64::try_from(d.u64().ok()?).ok()?;
        let at = now.steady as i64 - (now.wall as i64).checked_sub(date)?;
        // Keep timestamps in the past and strictly increasing, even if the wall clock was set back since the
        // save.
        let latest = now.steady as i64 - (dates - times.len() as u64) as i64;
        let after = times.back().map_or(i64::MIN, |last| last + 1);
        times.push_back(at.min(latest).max(after));
    }
    (dates..LAST)
        .contains(&number)
        .then_some((number, times, d.u64().ok()?))
}

fn series(d: &mut Decoder<'_>, newest: u64) -> Option<(Rc<[u8]>, u64, Vec<Samples>)> {
    d.array().ok()?;
    let key = d.bytes().ok()?.into();
    let last = d.u64().ok().filter(|last| (1..=newest).contains(last))?;
    let count = d.array().ok()?.filter(|count| *count <= 4)?;
    let samples: Option<Vec<Samples>> = (0..count).map(|_| Samples::load(d, last)).collect();
    Some((key, last, samples?))
}

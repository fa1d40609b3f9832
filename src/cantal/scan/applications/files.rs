//! Reads and decodes an application's pair of `.meta` and `.values` files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::SystemTime;

use super::opener::Found;
use super::MAX_VALUES;
use crate::cantal::history::{History, Key, Kind, Slot};
use crate::cantal::scan::processes::Process;
use crate::metrics::meta::{self, Field, BOUND, MAX_TEXT, SUM};
use crate::metrics::values::{decode, Value};
use crate::sys::at;
use crate::sys::fs::Time;
use crate::sys::proc::Kept;

/// Maximum encoded size of all label names and values of one metric.
pub const MAX_KEY: usize = 2000;
/// Labels that identify the process. The agent sets them, and applications cannot override them.
const OURS: [&str; 3] = ["appname", "cgroup", "pid"];

/// The open `.meta` and `.values` files of an application, with the parsed field layout.
#[derive(Debug)]
pub struct Files {
    values: Kept,
    meta: OwnedFd,
    /// Size and modification time of the `.meta` file when it was parsed.
    written: (u64, Time),
    /// Device and inode number of the `.values` file.
    pub identity: (u64, u64),
    /// Whether both files are in-memory snapshots of remote files.
    pub is_copy: bool,
    length: usize,
    pub fields: Vec<Field>,
    /// Series key and history slot of each field. Fields with `None` are not recorded.
    keys: Vec<Option<(Key, Slot)>>,
    /// Whether the files contain more metrics than the agent reads.
    pub is_cut: bool,
    /// A log message that names the first skipped metric and the reason.
    pub left_out: Option<String>,
    /// Time at which the counters started from zero, if known.
    made: Option<SystemTime>,
    /// Whether the values have been recorded at least once.
    is_recorded: bool,
}

impl Files {
    /// Parses the `.meta` file, and returns a descriptive error if it is invalid. `is_first` is `true` if the
    /// process had no metric files before.
    pub fn new(found: Found, name: Option<&str>, process: &Process, is_first: bool) -> io::Result<Files> {
        let wrong = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
        let described = at::fstat(found.meta.as_fd())?;
        let (meta, values) = (File::from(found.meta), File::from(found.values));
        let made = if found.is_copy {
            None
        } else {
            made(&meta, &values, is_first)
        };
        let meta = Kept::from(meta);
        let mut text = Vec::new();
        let most = usize::try_from(described.size).unwrap_or(MAX_TEXT).min(MAX_TEXT);
        let length = meta.start(&mut text, most + 1)?.len();
        text.truncate(length);
        if text.len() > MAX_TEXT {
            // Truncate at a line boundary, because the size limit may have split a multi-byte character.
            let end = text.iter().rposition(|b| *b == b'\n');
            text.truncate(end.ok_or_else(|| {
                wrong(
                    "the .meta file has a line longer than 1 MiB, so the metrics in it are not collected; \
                 shorten the metric names and labels in the application"
                        .into(),
                )
            })?);
        }
        let is_long = text.len() as u64 != described.size;
        // Decode lossily, so that one name in another encoding does not lose all other metrics.
        let text = String::from_utf8_lossy(&text);
        let parsed = meta::parse_first(&text).map_err(|e| {
            wrong(format!(
                "invalid .meta file: {e}; its metrics are not collected, so check the metrics library of \
             the application"
            ))
        })?;
        let (mut fields, is_cut) = (parsed.0, parsed.1 || is_long);
        let key = |field: &Field| key(&field.json, process, name).filter(|_| field.is_readable());
        let keys: Vec<_> = fields
            .iter()
            .map(|field| key(field).map(|key| (key, Slot::default())))
            .collect();
        let left_out = left_out(&fields, &keys);
        fields.iter_mut().for_each(|field| field.json = String::new());
        let length = fields.iter().map(|field| field.length).sum();
        if length > MAX_VALUES {
            return Err(wrong(
                "the .meta file declares more than 1 MiB of values, so the metrics in it are not \
                 collected; make the application publish fewer metrics"
                    .into(),
            ));
        }
        Ok(Files {
            values: Kept::from(values),
            meta: File::from(meta).into(),
            written: (described.size, described.mtime),
            identity: found.identity,
            is_copy: found.is_copy,
            length,
            fields,
            keys,
            is_cut,
            left_out,
            made,
            is_recorded: false,
        })
    }

    /// Reads the `.values` file into `buffer`. Returns `false` if the files were removed, replaced or
    /// rewritten.
    pub fn read(&self, buffer: &mut Vec<u8>) -> io::Result<bool> {
        let length = self.values.start(buffer, self.length)?.len();
        buffer.truncate(length);
        // Check after reading, so that values are never decoded with the layout from a different `.meta`
        // file.
        Ok(self.is_copy || self.are_current())
    }

    /// Returns `false` if either file was unlinked, because the application exited or replaced it, or if the
    /// `.meta` file was rewritten.
    fn are_current(&self) -> bool {
        let described = at::fstat(self.meta.as_fd());
        described.is_ok_and(|stat| stat.nlink > 0 && (stat.size, stat.mtime) == self.written)
            && at::fstat(self.values.as_fd()).is_ok_and(|stat| stat.nlink > 0)
    }

    /// Decodes `bytes` and records the values. Returns `false` if `bytes` is too short.
    pub fn record(&mut self, bytes: &[u8], history: &mut History) -> bool {
        let Some(values) = decode(&self.fields, bytes) else {
            return false;
        };
        if !std::mem::replace(&mut self.is_recorded, true) && self.are_new(history) {
            let counts = (0..self.fields.len()).filter_map(|index| self.count(index));
            counts.for_each(|(key, kind)| history.begin_at_zero(key, kind));
        }
        for (index, value) in values {
            if let Some(Some((key, slot))) = self.keys.get_mut(index) {
                history.record_at(slot, || key.clone(), value);
            }
        }
        true
    }

    /// Records the final counter values after the application has exited or its files were replaced. Workers
    /// that are replaced every few seconds do much of their work after their last scan. Gauges are not
    /// recorded, because they end with the process.
    pub fn record_last(&self, buffer: &mut Vec<u8>, history: &mut History) {
        if !self.is_recorded || self.is_copy {
            return;
        }
        let bytes = self.values.start(buffer, self.length).unwrap_or_default();
        let (Ok(meta), Ok(values)) = (at::fstat(self.meta.as_fd()), at::fstat(self.values.as_fd())) else {
            return;
        };
        // A `.values` file that outlives its `.meta` file may have a different layout by now.
        if (meta.size, meta.mtime) != self.written || (meta.nlink == 0 && values.nlink > 0) {
            return;
        }
        let values = decode(&self.fields, bytes).into_iter().flatten();
        let counts: Vec<_> = values
            .filter_map(|(index, value)| Some((self.count(index)?.0, value)))
            .collect();
        let has_grown = |(key, value): &(&Key, Value)| {
            let known = history.get(&key.pairs().collect::<Vec<_>>());
            matches!(value, Value::Counter(count) if known.is_some_and(|known| *count > known.last().0))
        };
        // If no counter grew, leave this scan's sample to the newer files. For example, a script may replace
        // its files on every change.
        if counts.iter().any(has_grown) {
            for (key, value) in counts {
                history.record_at(&mut Slot::default(), || key.clone(), value);
            }
        }
    }

    /// Returns `true` if the files were created since the last scan, or so shortly before it that the scan
    /// missed them.
    fn are_new(&self, history: &History) -> bool {
        let mut times = history.times();
        let pause = times
            .next()
            .zip(times.next())
            .map(|(now, before)| now.abs_diff(before));
        let age = self.made.and_then(|made| made.elapsed().ok());
        age.zip(pause)
            .is_some_and(|(age, pause)| age.as_millis() <= 2 * u128::from(pause))
    }

    /// Returns the key and type of a field if it is a counter or the sum of a histogram.
    fn count(&self, index: usize) -> Option<(&Key, Kind)> {
        let (key, _) = self.keys.get(index)?.as_ref()?;
        match self.fields.get(index)?.kind {
            meta::Kind::Counter => Some((key, Kind::Counter)),
            meta::Kind::Float if key.get(BOUND) == Some(SUM) => Some((key, Kind::Float)),
            _ => None,
        }
    }
}

/// Returns the time at which the counters started: the modification time of the `.meta` file. For a new
/// process, the creation time of the `.values` file is used if it is earlier, because the process may
/// continue the counters of its predecessor.
fn made(meta: &File, values: &File, is_first: bool) -> Option<SystemTime> {
    let described = meta.metadata().ok()?.modified().ok()?;
    let born = values.metadata().and_then(|about| about.created()).ok();
    Some(
        born.filter(|_| is_first)
            .map_or(described, |born| born.min(described)),
    )
}

/// Returns a log message about the first field that cannot be recorded, if there is one.
fn left_out(fields: &[Field], keys: &[Option<(Key, Slot)>]) -> Option<String> {
    let mut known = BTreeSet::new();
    fields.iter().zip(keys).find_map(|(field, key)| {
        let why = match key {
            _ if field.kind == meta::Kind::Pad => return None,
            Some((key, _)) if known.insert(key) => return None,
            Some(_) => "an earlier metric has the same labels",
            None if field.is_readable() => {
                "label names and values must be strings of at most 2000 bytes in total"
            }
            None => "its type is unknown, or it is a histogram with invalid bounds (use at most 100 finite, increasing bounds)",
        };
        let about: String = field.json.chars().filter(|c| !c.is_control()).take(200).collect();
        Some(format!("skipping the metric {about}: {why}"))
    })
}

/// Builds the series key of a field from its JSON labels and the labels that identify the process. Returns
/// `None` if `json` is not an object of strings or the key is too long.
pub fn key(json: &str, process: &Process, appname: Option<&str>) -> Option<Key> {
    let described: BTreeMap<String, String> = serde_json::from_str(json).ok()?;
    let pid = process.pid.to_string();
    // For compatibility with versions that did not measure user cgroups, their processes get no `cgroup`
    // label.
    let group = process
        .cgroup
        .as_ref()
        .filter(|group| !group.starts_with("user."));
    let own = match (group, appname) {
        (Some(group), _) => Some(("cgroup", group.as_str())),
        (None, Some(name)) => Some(("appname", name)),
        (None, None) => None,
    };
    let described = described
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    let described = described.filter(|(name, _)| !OURS.contains(name));
    let pairs: Vec<_> = described.chain(own).chain([("pid", pid.as_str())]).collect();
    Some(Key::new(&pairs)).filter(|key| key.as_bytes().len() <= MAX_KEY)
}

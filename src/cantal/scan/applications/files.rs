//! A pair of open metric files, and what is in them.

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

/// Longest names and values that a number may have together, bytes.
pub const MAX_KEY: usize = 2000;
/// Dimensions that say whose a number is.
const OURS: [&str; 3] = ["appname", "cgroup", "pid"];

/// An open pair of files.
#[derive(Debug)]
pub struct Files {
    values: Kept,
    meta: OwnedFd,
    /// Size and time of the description that was read.
    written: (u64, Time),
    /// Device and number of the file with the values.
    pub identity: (u64, u64),
    /// Both are copies of this moment.
    pub is_copy: bool,
    length: usize,
    pub fields: Vec<Field>,
    /// By field; `None` is not recorded.
    keys: Vec<Option<(Key, Slot)>>,
    /// There are more numbers than are read.
    pub is_cut: bool,
    /// Which others are not, and why.
    pub left_out: Option<String>,
    /// When its new counts began at 0, if that is known.
    made: Option<SystemTime>,
    /// Its values have been recorded.
    is_recorded: bool,
}

impl Files {
    /// Reads the description. Errors say what is wrong with it. `is_first`: the process had no files before.
    pub fn new(found: Found, name: Option<&str>, process: &Process, is_first: bool) -> io::Result<Files> {
        let wrong = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
        let described = at::fstat(found.meta.as_fd())?;
        let (meta, values) = (File::from(found.meta), File::from(found.values));
        let made = (!found.is_copy).then(|| made(&meta, &values, is_first)).flatten();
        let meta = Kept::from(meta);
        let mut text = Vec::new();
        let most = usize::try_from(described.size).unwrap_or(MAX_TEXT).min(MAX_TEXT);
        let length = meta.start(&mut text, most + 1)?.len();
        text.truncate(length);
        if text.len() > MAX_TEXT {
            // A sign of several bytes may have been cut.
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
        // One name in another encoding shall not cost all the others.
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

    /// Reads the bytes of the values. False: these are no longer the files of the program, or have been written anew.
    pub fn read(&self, buffer: &mut Vec<u8>) -> io::Result<bool> {
        let length = self.values.start(buffer, self.length)?.len();
        buffer.truncate(length);
        // Looked at afterwards, so that no value is read by the description of another.
        Ok(self.is_copy || self.are_current())
    }

    /// False once the last name of either file is gone, since its program has ended or has made another one,
    /// and when the description was written anew.
    fn are_current(&self) -> bool {
        let described = at::fstat(self.meta.as_fd());
        described.is_ok_and(|stat| stat.nlink > 0 && (stat.size, stat.mtime) == self.written)
            && at::fstat(self.values.as_fd()).is_ok_and(|stat| stat.nlink > 0)
    }

    /// False: the bytes are too few.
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

    /// Records what was counted between the last scan and the end of the program, or of its files: workers that are replaced every
    /// few seconds do much of their work then. Levels have ended with it.
    pub fn record_last(&self, buffer: &mut Vec<u8>, history: &mut History) {
        if !self.is_recorded || self.is_copy {
            return;
        }
        let bytes = self.values.start(buffer, self.length).unwrap_or_default();
        let (Ok(meta), Ok(values)) = (at::fstat(self.meta.as_fd()), at::fstat(self.values.as_fd())) else {
            return;
        };
        // Values that outlive their description may have another one by now.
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
        // Else this pass is left to newer files, as those of a script that replaces them for each change.
        if counts.iter().any(has_grown) {
            for (key, value) in counts {
                history.record_at(&mut Slot::default(), || key.clone(), value);
            }
        }
    }

    /// Whether they were made since the last scan, or so shortly before it that it has not found them.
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

    /// The series of a field, if it is a counter or the sum of a histogram.
    fn count(&self, index: usize) -> Option<(&Key, Kind)> {
        let (key, _) = self.keys.get(index)?.as_ref()?;
        match self.fields.get(index)?.kind {
            meta::Kind::Counter => Some((key, Kind::Counter)),
            meta::Kind::Float if key.get(BOUND) == Some(SUM) => Some((key, Kind::Float)),
            _ => None,
        }
    }
}

/// When the description was written; for a new process when its values were made, if that is earlier: it may go on with the counts
/// of the one before.
fn made(meta: &File, values: &File, is_first: bool) -> Option<SystemTime> {
    let described = meta.metadata().ok()?.modified().ok()?;
    let born = values.metadata().and_then(|about| about.created()).ok();
    Some(
        born.filter(|_| is_first)
            .map_or(described, |born| born.min(described)),
    )
}

/// For the log: the first field that gives no series.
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

/// The key of a field: what its description says, and whose it is. `None`: it is not an object of texts, or
/// they are endless.
pub fn key(json: &str, process: &Process, appname: Option<&str>) -> Option<Key> {
    let described: BTreeMap<String, String> = serde_json::from_str(json).ok()?;
    let pid = process.pid.to_string();
    // Programs of a user have no group here, as before their groups were measured.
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

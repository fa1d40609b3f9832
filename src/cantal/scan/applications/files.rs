//! Reads and decodes an application's pair of `.meta` and `.values` files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::SystemTime;

use common::metrics::meta::{self, BUCKET_LABEL, MAX_METADATA_BYTES, MetricFileField, SUM_LABEL_VALUE};
use common::metrics::values::{MetricValue, decode};
use sys::at;
use sys::fs::FileTimestamp;
use sys::proc::OpenProcFile;

use crate::history::{
    CachedSeriesIndex, MetricHistory, RELEASE_LABEL, SampleNumericType, SeriesOwner, TimeSeriesKey,
};
use crate::scan::helper::metric_files::{MAX_VALUES_BYTES, OpenedMetricFiles};
use crate::scan::processes::ProcessSnapshot;

/// Maximum encoded size of all label names and values of one metric.
pub const MAX_KEY_BYTES: usize = 2000;
/// Labels that identify the process. The agent sets them, and applications cannot override them.
const RESERVED_LABELS: [&str; 3] = ["appname", "cgroup", "pid"];

/// The open `.meta` and `.values` files of an application, with the parsed field layout.
#[derive(Debug)]
pub struct ApplicationMetricFiles {
    values: OpenProcFile,
    meta: OwnedFd,
    /// Size and modification time of the `.meta` file when it was parsed.
    meta_version: (u64, FileTimestamp),
    /// Device and inode number of the `.values` file.
    pub identity: (u64, u64),
    /// Whether the `.meta` and `.values` files are in-memory copies of files on a remote file system.
    pub is_copy: bool,
    length: usize,
    pub fields: Vec<MetricFileField>,
    /// For each field of the `.values` file, the key of its time series and the cached index of that series
    /// in the metric history. Fields with `None` are not recorded.
    keys: Vec<Option<(TimeSeriesKey, CachedSeriesIndex)>>,
    /// The instance statuses that lithos publishes, each with its release.
    releases: Vec<(TimeSeriesKey, String)>,
    /// Whether the files contain more metrics than the agent's size limits allow, so that some metrics are
    /// ignored.
    pub is_truncated: bool,
    /// If some metrics in the files cannot be recorded, a log message that names the first such metric and
    /// the reason.
    pub skip_warning: Option<String>,
    /// Time at which the counters started from zero, if known.
    created_at: Option<SystemTime>,
    /// Whether the values have been recorded at least once.
    is_recorded: bool,
}

impl ApplicationMetricFiles {
    /// Parses the `.meta` file of newly opened metric files, and returns a descriptive error if the file is
    /// invalid. `is_first` is `true` if these are the first metric files that the process has had.
    pub fn new(
        opened: OpenedMetricFiles,
        name: Option<&str>,
        process: &ProcessSnapshot,
        is_first: bool,
    ) -> io::Result<ApplicationMetricFiles> {
        let invalid_data = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
        let meta_stat = at::fstat(opened.meta.as_fd())?;
        let (meta, values) = (File::from(opened.meta), File::from(opened.values));
        let created_at = if opened.is_copy {
            None
        } else {
            counter_start_time(&meta, &values, is_first)
        };
        let meta = OpenProcFile::from(meta);
        let mut text = Vec::new();
        let max_len = usize::try_from(meta_stat.size)
            .unwrap_or(MAX_METADATA_BYTES)
            .min(MAX_METADATA_BYTES);
        let length = meta.read_prefix(&mut text, max_len + 1)?.len();
        text.truncate(length);
        if text.len() > MAX_METADATA_BYTES {
            // Truncate at a line boundary, because the size limit may have split a multi-byte character.
            let end = text.iter().rposition(|b| *b == b'\n');
            text.truncate(end.ok_or_else(|| {
                invalid_data(
                    "the .meta file has a line longer than 1 MiB, so the metrics in it are not collected; \
                 shorten the metric names and labels in the application"
                        .into(),
                )
            })?);
        }
        let is_long = text.len() as u64 != meta_stat.size;
        // Replace invalid UTF-8 instead of failing, so that one metric name in another encoding does not
        // cause the loss of all other metrics.
        let text = String::from_utf8_lossy(&text);
        let parsed = meta::parse_truncating(&text).map_err(|e| {
            invalid_data(format!(
                "invalid .meta file: {e}; its metrics are not collected. Restart the application to \
                 rewrite the file; if the error persists, report it as a bug in its cantal client library"
            ))
        })?;
        let (mut fields, is_truncated) = (parsed.0, parsed.1 || is_long);
        let key =
            |field: &MetricFileField| series_key(&field.json, process, name).filter(|_| field.is_readable());
        let mut keys: Vec<_> = fields
            .iter()
            .map(|field| key(field).map(|key| (key, CachedSeriesIndex::default())))
            .collect();
        let mut releases = Vec::new();
        if process.uid == 0 {
            let states = keys
                .iter_mut()
                .zip(&fields)
                .filter(|(_, field)| field.kind == meta::MetricFieldKind::State);
            for (key, _) in states.filter_map(|(key, _)| key.as_mut()) {
                releases.extend(take_release(key).map(|release| (key.clone(), release)));
            }
        }
        let skip_warning = first_skip_warning(&fields, &keys);
        fields.iter_mut().for_each(|field| field.json = String::new());
        let length = fields.iter().map(|field| field.length).sum();
        if length > MAX_VALUES_BYTES {
            return Err(invalid_data(
                "the .meta file declares more than 1 MiB of values, so the metrics in it are not \
                 collected; make the application publish fewer metrics"
                    .into(),
            ));
        }
        Ok(ApplicationMetricFiles {
            values: OpenProcFile::from(values),
            meta: File::from(meta).into(),
            meta_version: (meta_stat.size, meta_stat.mtime),
            identity: opened.identity,
            is_copy: opened.is_copy,
            length,
            fields,
            keys,
            releases,
            is_truncated,
            skip_warning,
            created_at,
            is_recorded: false,
        })
    }

    /// Reads the `.values` file into `buffer`. Returns `false` if the files were removed, replaced or
    /// rewritten.
    pub fn read(&self, buffer: &mut Vec<u8>) -> io::Result<bool> {
        let length = self.values.read_prefix(buffer, self.length)?.len();
        buffer.truncate(length);
        // Check that the files are unchanged only after reading the values, so that values are never decoded
        // with the layout from a different `.meta` file.
        Ok(self.is_copy || self.are_current())
    }

    /// Returns `true` if the open metric files are still the application's current files. Returns `false` if
    /// the `.meta` or `.values` file was unlinked (on exit or replacement), or if the `.meta` file was
    /// rewritten.
    fn are_current(&self) -> bool {
        let meta_stat = at::fstat(self.meta.as_fd());
        meta_stat.is_ok_and(|stat| stat.nlink > 0 && (stat.size, stat.mtime) == self.meta_version)
            && at::fstat(self.values.as_fd()).is_ok_and(|stat| stat.nlink > 0)
    }

    /// Decodes `bytes` and records the values. Returns `false` if `bytes` is too short.
    pub fn record(&mut self, bytes: &[u8], history: &mut MetricHistory) -> bool {
        let Some(values) = decode(&self.fields, bytes) else {
            return false;
        };
        if !std::mem::replace(&mut self.is_recorded, true) && self.are_new(history) {
            let counts = (0..self.fields.len()).filter_map(|index| self.cumulative_series(index));
            counts.for_each(|(key, kind)| history.start_at_zero(key, kind));
        }
        for (key, release) in &self.releases {
            history.record_release(key, release);
        }
        for (index, value) in values {
            if let Some(Some((key, slot))) = self.keys.get_mut(index) {
                history.record_cached(slot, || key.clone(), value);
            }
        }
        true
    }

    /// Records the final counter values after the application has exited or has replaced its metric files.
    /// Without this, counter increments after the last scan would be lost, and these are a large share for
    /// short-lived processes. Gauges are not recorded, because they are meaningless once the process has
    /// exited.
    pub fn record_final_values(&self, buffer: &mut Vec<u8>, history: &mut MetricHistory) {
        if !self.is_recorded || self.is_copy {
            return;
        }
        let bytes = self.values.read_prefix(buffer, self.length).unwrap_or_default();
        let (Ok(meta), Ok(values)) = (at::fstat(self.meta.as_fd()), at::fstat(self.values.as_fd())) else {
            return;
        };
        // If the `.meta` file was changed or deleted but the `.values` file still exists, the values may have
        // a different layout by now.
        if (meta.size, meta.mtime) != self.meta_version || (meta.nlink == 0 && values.nlink > 0) {
            return;
        }
        let values = decode(&self.fields, bytes).into_iter().flatten();
        let counts: Vec<_> = values
            .filter_map(|(index, value)| Some((self.cumulative_series(index)?.0, value)))
            .collect();
        let has_grown = |(key, value): &(&TimeSeriesKey, MetricValue)| {
            let series = history.get(&key.pairs().collect::<Vec<_>>());
            matches!(value, MetricValue::Counter(count) if series.is_some_and(|series| *count > series.last().0))
        };
        // Record the values of the old metric files only if one of their counters has grown. A series accepts
        // only one sample per scan, and if nothing has grown, that sample should come from the new files.
        // This matters for a script that replaces its metric files on every change.
        if counts.iter().any(has_grown) {
            for (key, value) in counts {
                history.record_cached(&mut CachedSeriesIndex::default(), || key.clone(), value);
            }
        }
    }

    /// Returns `true` if the metric files were created after the last scan, or so shortly before the last
    /// scan that it missed them.
    fn are_new(&self, history: &MetricHistory) -> bool {
        let mut times = history.times();
        let scan_interval = times
            .next()
            .zip(times.next())
            .map(|(now, before)| now.abs_diff(before));
        let age = self.created_at.and_then(|made| made.elapsed().ok());
        age.zip(scan_interval)
            .is_some_and(|(age, scan_interval)| age.as_millis() <= 2 * u128::from(scan_interval))
    }

    /// Returns the series key and numeric type of the field at `index`, if that field is a counter or the sum
    /// of a histogram.
    fn cumulative_series(&self, index: usize) -> Option<(&TimeSeriesKey, SampleNumericType)> {
        let (key, _) = self.keys.get(index)?.as_ref()?;
        match self.fields.get(index)?.kind {
            meta::MetricFieldKind::Counter => Some((key, SampleNumericType::Counter)),
            meta::MetricFieldKind::Float if key.get(BUCKET_LABEL) == Some(SUM_LABEL_VALUE) => {
                Some((key, SampleNumericType::Float))
            }
            _ => None,
        }
    }
}

/// Removes the label `release` from an instance status of lithos, so that a release does not change the key.
fn take_release(key: &mut TimeSeriesKey) -> Option<String> {
    let release = key.get(RELEASE_LABEL)?.to_string();
    SeriesOwner::of_status(key)?;
    *key = TimeSeriesKey::new(&Vec::from_iter(
        key.pairs().filter(|(name, _)| *name != RELEASE_LABEL),
    ));
    Some(release)
}

/// Returns the time at which the counters started from zero. This is normally the modification time of the
/// `.meta` file.
///
/// `is_first` is true if these are the process's first metric files. The process may then have reused the
/// `.values` file of an earlier process and continued its counters. In that case, the creation time of the
/// `.values` file is used if it is earlier.
fn counter_start_time(meta: &File, values: &File, is_first: bool) -> Option<SystemTime> {
    let meta_modified = meta.metadata().ok()?.modified().ok()?;
    let values_created = values.metadata().and_then(|metadata| metadata.created()).ok();
    Some(
        values_created
            .filter(|_| is_first)
            .map_or(meta_modified, |created| created.min(meta_modified)),
    )
}

/// Returns a log message about the first field that cannot be recorded, if there is one.
fn first_skip_warning(
    fields: &[MetricFileField],
    keys: &[Option<(TimeSeriesKey, CachedSeriesIndex)>],
) -> Option<String> {
    let mut seen_keys = BTreeSet::new();
    fields.iter().zip(keys).find_map(|(field, key)| {
        let reason = match key {
            _ if field.kind == meta::MetricFieldKind::Pad => return None,
            Some((key, _)) if seen_keys.insert(key) => return None,
            Some(_) => "an earlier metric has the same labels",
            None if field.is_readable() => {
                "label names and values must be strings of at most 2000 bytes in total"
            }
            None => "its type is unknown, or it is a histogram with invalid bounds (use at most 100 finite, increasing bounds)",
        };
        let labels: String = field.json.chars().filter(|c| !c.is_control()).take(200).collect();
        Some(format!("skipping the metric {labels}: {reason}"))
    })
}

/// Builds the series key of a field from its JSON labels and the labels that identify the process. Returns
/// `None` if `json` is not an object of strings or the key is too long.
pub fn series_key(json: &str, process: &ProcessSnapshot, appname: Option<&str>) -> Option<TimeSeriesKey> {
    let labels: BTreeMap<String, String> = serde_json::from_str(json).ok()?;
    let pid = process.pid.to_string();
    // Processes in the cgroups of user sessions and user services get no `cgroup` label. Sessions come
    // and go, so the label would start new series after each login.
    let group = process
        .cgroup
        .as_ref()
        .filter(|group| !group.starts_with("user."));
    // A container belongs to its sandbox, and must not choose the name of another application.
    let appname = appname.filter(|_| group.is_none_or(|group| SeriesOwner::from_cgroup(group).is_none()));
    let cgroup_label = group.map(|group| ("cgroup", group.as_str()));
    let owner_labels = cgroup_label
        .into_iter()
        .chain(appname.map(|name| ("appname", name)));
    let labels = labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let labels = labels.filter(|(name, _)| !RESERVED_LABELS.contains(name));
    let pairs: Vec<_> = labels
        .chain(owner_labels)
        .chain([("pid", pid.as_str())])
        .collect();
    Some(TimeSeriesKey::new(&pairs)).filter(|key| key.as_bytes().len() <= MAX_KEY_BYTES)
}

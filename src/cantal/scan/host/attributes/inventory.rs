//! The discovered devices, with their attribute files and cached values.

use std::collections::BTreeMap;
use std::path::Path;

use SysfsValueConversion::{DivideBy, IsUp, Label, MultiplyBy, Unscaled};
use common::metrics::values::MetricValue;

use super::sleep::DeviceSleepDetector;
use crate::history::{CachedSeriesIndex, TimeSeriesKey};
use crate::scan::helper::SysfsDeviceId;

/// Maximum number of attribute files (single-value files in `/sys` and `/proc/sys`) to track.
const MAX_ATTRIBUTES: usize = 5000;
/// Maximum number of attribute files in one request to the helper process.
const MAX_FILES_PER_REQUEST: usize = 16;

/// The conversion from the contents of a single-value sysfs file to a metric value.
#[derive(Debug, Clone, Copy)]
pub enum SysfsValueConversion {
    /// The file contains an integer, which is used unchanged.
    Unscaled,
    /// The file contains an integer, which is divided by the given divisor.
    DivideBy(f64),
    /// The file contains an integer, which is multiplied by the given factor.
    MultiplyBy(i64),
    /// The value is 1 if the file contains `up`, and 0 otherwise.
    IsUp,
    /// The file's contents become the value of a label that has the same name as the file. The metric value
    /// is always 1.
    Label,
}

/// A single-value file in `/sys` or `/proc/sys`, with its series key and cached value.
#[derive(Debug)]
pub struct SysfsAttribute {
    pub file: Box<str>,
    pub unit: SysfsValueConversion,
    pub key: TimeSeriesKey,
    pub slot: CachedSeriesIndex,
    pub value: Option<MetricValue>,
}

/// The attribute files of one device that are read in a single request.
#[derive(Debug, Default)]
pub struct SysfsDevice {
    pub attributes: Vec<SysfsAttribute>,
    /// Minimum number of metric scans between two requests to read this device's files.
    pub min_interval: u64,
    pub sleep_detector: Option<DeviceSleepDetector>,
    pub schedule: SysfsDevicePollSchedule,
}

/// The polling state of a device. All times are scan numbers.
#[derive(Debug, Default, Clone, Copy)]
pub struct SysfsDevicePollSchedule {
    /// Earliest scan for the next request, or 0 if the device has never been read.
    pub next_scan: u64,
    /// The scan in which the outstanding request was sent, if there is one.
    pub pending_since: Option<u64>,
    /// Current backoff in scans if the last request got no response, otherwise 0.
    pub backoff: u64,
}

/// The devices and attribute files discovered in `/sys` and `/proc/sys`.
#[derive(Debug, Default)]
pub struct SysfsInventory {
    pub devices: BTreeMap<SysfsDeviceId, SysfsDevice>,
    /// Total number of attribute files of all devices.
    pub count: usize,
    /// Time series whose value was read when the devices were discovered, and is not polled afterwards.
    pub static_values: Vec<(TimeSeriesKey, CachedSeriesIndex, i64)>,
    /// Maps cantal's name for each hwmon sensor chip to the `chip` label that Prometheus' node_exporter uses
    /// for it.
    pub chip_labels: BTreeMap<String, String>,
}

impl SysfsDevice {
    /// Clears the cached values, so that the series show a gap instead of stale data.
    pub fn clear_values(&mut self) {
        self.attributes.iter_mut().for_each(|item| item.value = None);
    }

    /// Copies the polling schedule and the cached values from `old`, which represented the same device before
    /// the devices were rediscovered.
    pub fn inherit(&mut self, old: SysfsDevice) {
        self.schedule = old.schedule;
        self.sleep_detector = self
            .sleep_detector
            .take()
            .map(|new| old.sleep_detector.unwrap_or(new));
        for old in old.attributes {
            match self.attributes.iter_mut().find(|new| new.file == old.file) {
                Some(new) if new.key == old.key => *new = old,
                Some(new) if matches!(new.unit, Label) && old.value.is_some() => {
                    new.update(old.key.get(&old.file).unwrap_or_default());
                }
                _ => {}
            }
        }
    }
}

impl SysfsAttribute {
    /// Updates the value from the file contents. `text` is empty if the read failed, as it does for
    /// unconnected sensors.
    pub fn update(&mut self, text: &str) {
        let number = || text.parse::<i64>().ok();
        self.value = match self.unit {
            IsUp => (!text.is_empty()).then(|| MetricValue::Integer(i64::from(text == "up"))),
            Unscaled => number().map(MetricValue::Integer),
            DivideBy(divisor) => number().map(|n| MetricValue::Float(n as f64 / divisor)),
            // An interface without a link reports a speed of -1.
            MultiplyBy(factor) => number()
                .filter(|n| *n >= 0)
                .map(|n| MetricValue::Integer(n.saturating_mul(factor))),
            Label => Some(MetricValue::Integer(1)),
        };
        if matches!(self.unit, Label) && self.key.get(&self.file).unwrap_or_default() != text {
            let others = self.key.pairs().filter(|(name, _)| **name != *self.file);
            let label = if text.is_empty() {
                None
            } else {
                Some((&*self.file, text))
            };
            let key = TimeSeriesKey::new(&others.chain(label).collect::<Vec<_>>());
            (self.key, self.slot) = (key, CachedSeriesIndex::default());
        }
    }
}

impl SysfsInventory {
    /// Registers an attribute file of the device in `dir`. The file does not have to exist.
    pub fn add(&mut self, dir: &Path, file: &str, unit: SysfsValueConversion, key: &[(&str, &str)]) {
        if self.count >= MAX_ATTRIBUTES {
            return;
        }
        self.count += 1;
        let mut device_id = (dir.to_path_buf(), 0);
        while self
            .devices
            .get(&device_id)
            .is_some_and(|part| part.attributes.len() >= MAX_FILES_PER_REQUEST)
        {
            device_id.1 += 1;
        }
        let attributes = &mut self.devices.entry(device_id).or_default().attributes;
        attributes.reserve_exact(1);
        attributes.push(SysfsAttribute {
            file: file.into(),
            unit,
            key: TimeSeriesKey::new(key),
            slot: CachedSeriesIndex::default(),
            value: None,
        });
    }

    /// Registers a time series with a known `value`, for which no file needs to be polled.
    pub fn add_static_value(&mut self, value: i64, key: &[(&str, &str)]) {
        if self.static_values.len() < MAX_ATTRIBUTES {
            self.static_values
                .push((TimeSeriesKey::new(key), CachedSeriesIndex::default(), value));
        }
    }
}

//! Collects metrics from single-value files in `/sys` and `/proc/sys`: sensors, CPU frequencies, batteries,
//! network interfaces and kernel limits.
//!
//! There may be hundreds of these files and none is urgent. Each file is read on every eighth scan, and every
//! scan records the cached values. A driver may take seconds to respond, or hang, so the helper process reads
//! the files, one device at a time. Once a minute the set of files is rediscovered, together with the
//! descriptive attributes that the kernel has cached.

mod chips;
mod device_info;
#[cfg(test)]
pub mod tests;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use chips::DeviceSleepDetector;

use super::helper::{next_backoff, ScanHelperClient, ScanHelperRequest, ScanHelperResponse};
use crate::cantal::history::{CachedSeriesIndex, MetricHistory, TimeSeriesKey};
use crate::metrics::values::MetricValue;
use crate::sys::monotonic;
use crate::sys::proc::{parse_number, ProcFuseMounts};

/// Number of scans between two searches for attribute files.
const DISCOVERY_INTERVAL_SCANS: u64 = 30;
/// Number of scans between two reads of the same file.
const READ_INTERVAL_SCANS: u64 = 8;
/// Throttles the polling of slow devices. After a read, the device is skipped for one scan per this many
/// milliseconds that the read took. With the default scan interval, the pause is 100 times the read time.
const SLOW_READ_MS_PER_SCAN: u64 = 20;
/// Maximum number of attribute files to track.
const MAX_ATTRIBUTES: usize = 5000;
/// Maximum number of attribute files in one request to the helper process.
const MAX_FILES_PER_REQUEST: usize = 16;

/// The conversion from the contents of an attribute file to a metric value.
#[derive(Debug, Clone, Copy)]
enum SysfsValueConversion {
    /// The integer is used unchanged.
    Unscaled,
    /// The integer is divided by this divisor.
    DivideBy(f64),
    /// The integer is multiplied by this factor.
    MultiplyBy(i64),
    /// The value is 1 if the file contains `up`, and 0 otherwise.
    IsUp,
    /// The contents become a label that is named after the file. The value is always 1.
    Label,
}

use SysfsValueConversion::{DivideBy, IsUp, Label, MultiplyBy, Unscaled};

/// Attribute files below `/proc/sys`, and their metric names.
const SYSCTL_ATTRIBUTES: [(&str, &str); 7] = [
    ("kernel/random/entropy_avail", "entropy.available"),
    ("kernel/random/poolsize", "entropy.size"),
    ("kernel/pid_max", "processes.limit"),
    ("kernel/threads-max", "threads.limit"),
    ("kernel/hung_task_detect_count", "kernel.hung_tasks"),
    ("net/netfilter/nf_conntrack_count", "conntrack.entries"),
    ("net/netfilter/nf_conntrack_max", "conntrack.limit"),
];

/// Attribute files of a network interface, with metric name and conversion.
const INTERFACE_ATTRIBUTES: [(&str, &str, SysfsValueConversion); 5] = [
    ("carrier", "link.carrier", Unscaled),
    ("mtu", "link.mtu", Unscaled),
    ("operstate", "link.up", IsUp),
    // The kernel reports Mbit/s, and the metric is in bytes per second.
    ("speed", "link.speed", MultiplyBy(125_000)),
    ("statistics/rx_nohandler", "link.rx_nohandler", Unscaled),
];

/// Directory of the CPUs, relative to `/sys`.
const CPU_DIR: &str = "devices/system/cpu";
/// The cpufreq attribute files of a CPU. The kernel reports kHz.
const CPU_FREQUENCY_ATTRIBUTES: [(&str, &str, SysfsValueConversion); 3] = [
    ("scaling_cur_freq", "frequency.current", MultiplyBy(1000)),
    ("scaling_max_freq", "frequency.max", MultiplyBy(1000)),
    ("scaling_min_freq", "frequency.min", MultiplyBy(1000)),
];

/// A single-value file in `/sys` or `/proc/sys`, with its series key and cached value.
#[derive(Debug)]
struct SysfsAttribute {
    file: Box<str>,
    unit: SysfsValueConversion,
    key: TimeSeriesKey,
    slot: CachedSeriesIndex,
    value: Option<MetricValue>,
}

/// Identifies the attribute files that are read in one request: the directory of the device, and a batch
/// index for devices whose files need more than one request.
type SysfsDeviceId = (PathBuf, usize);

/// The attribute files of one device that are read in a single request.
#[derive(Debug, Default)]
struct SysfsDevice {
    attributes: Vec<SysfsAttribute>,
    /// Minimum number of scans between two requests.
    min_interval: u64,
    sleep_detector: Option<DeviceSleepDetector>,
    schedule: DevicePollSchedule,
}

/// The polling state of a device. All times are scan numbers.
#[derive(Debug, Default, Clone, Copy)]
struct DevicePollSchedule {
    /// Earliest scan for the next request, or 0 if the device has never been read.
    next_scan: u64,
    /// The scan in which the outstanding request was sent, if there is one.
    pending_since: Option<u64>,
    /// Current backoff in scans if the last request got no response, otherwise 0.
    backoff: u64,
}

/// A request to the helper process to read the attribute files of one device.
#[derive(Debug)]
pub struct ReadSysfsAttributesRequest {
    device_id: SysfsDeviceId,
    files: Vec<Box<str>>,
}

/// The devices and attribute files discovered in `/sys` and `/proc/sys`.
#[derive(Debug, Default)]
struct SysfsInventory {
    devices: BTreeMap<SysfsDeviceId, SysfsDevice>,
    /// Total number of attribute files of all devices.
    count: usize,
    /// Series whose value was determined during discovery.
    static_values: Vec<(TimeSeriesKey, CachedSeriesIndex, i64)>,
    /// The node_exporter label of each hwmon chip, by chip name.
    chip_labels: BTreeMap<String, String>,
}

/// Collects metrics from single-value files in `/sys` and `/proc/sys`.
#[derive(Debug, Default)]
pub struct SysfsCollector {
    root: PathBuf,
    /// Whether to skip the CPU directory because lxcfs provides it. Reads from lxcfs may hang, and the lxcfs
    /// version of `/proc/stat` numbers the CPUs differently.
    skip_cpus: bool,
    inventory: SysfsInventory,
}

impl SysfsCollector {
    /// Creates a collector. `root` is `/` except in tests.
    pub fn new(root: &Path) -> SysfsCollector {
        SysfsCollector {
            root: root.into(),
            ..SysfsCollector::default()
        }
    }

    /// Excludes directories that a FUSE server such as lxcfs provides.
    pub fn excluding(mut self, served: &ProcFuseMounts) -> SysfsCollector {
        self.skip_cpus = served.contains(Path::new("/sys").join(CPU_DIR));
        self
    }

    /// Sends read requests to the helper process for all devices that are due.
    pub fn send_requests(&mut self, helper: &mut ScanHelperClient, scan_number: u64) {
        if scan_number % DISCOVERY_INTERVAL_SCANS == 1 {
            self.discover();
        }
        for (index, (device_id, device)) in self.inventory.devices.iter_mut().enumerate() {
            let DevicePollSchedule {
                next_scan: next,
                pending_since,
                backoff,
            } = device.schedule;
            if pending_since.is_some_and(|since| scan_number > since + READ_INTERVAL_SCANS) {
                device.clear_values();
            }
            let is_due =
                next == 0 || (scan_number >= next && (scan_number + index as u64) % READ_INTERVAL_SCANS == 0);
            if pending_since.is_some() || !is_due {
                continue;
            }
            if device
                .sleep_detector
                .as_mut()
                .is_some_and(|item| !item.is_awake())
            {
                device.clear_values();
                device.schedule.next_scan = scan_number + device.min_interval;
                continue;
            }
            device.schedule.pending_since = Some(scan_number);
            let request = ReadSysfsAttributesRequest {
                device_id: device_id.clone(),
                files: device.attributes.iter().map(|item| item.file.clone()).collect(),
            };
            helper.enqueue(ScanHelperRequest::DeviceAttributes(request), backoff > 0);
        }
    }

    /// Handles a response from the helper process. Returns a log message if the device has just become
    /// unresponsive.
    pub fn handle_response(
        &mut self,
        request: &ReadSysfsAttributesRequest,
        response: io::Result<ScanHelperResponse>,
        scan_number: u64,
    ) -> Option<String> {
        let device = self.inventory.devices.get_mut(&request.device_id)?;
        let previous_backoff = std::mem::take(&mut device.schedule).backoff;
        let text = match response {
            Ok(response) => response.text,
            Err(e) => {
                device.clear_values();
                device.schedule.backoff = next_backoff(previous_backoff);
                device.schedule.next_scan = scan_number + device.schedule.backoff;
                let dir = request.device_id.0.display();
                return (previous_backoff == 0)
                    .then(|| format!("cannot read {dir}: {e}; its metrics are missing until it responds"));
            }
        };
        let mut texts = text.split(|b| *b == 0);
        let elapsed_ms: u64 = texts.next().and_then(parse_number).unwrap_or(0);
        device.schedule.next_scan = scan_number
            + (elapsed_ms / SLOW_READ_MS_PER_SCAN)
                .max(device.min_interval)
                .max(1);
        for (file, text) in request.files.iter().zip(texts) {
            // Match by name, because discovery may have changed the device's files since the request.
            if let Some(attribute) = device.attributes.iter_mut().find(|item| item.file == *file) {
                attribute.update(&String::from_utf8_lossy(text));
            }
        }
        None
    }

    /// Records the cached values of all attributes.
    pub fn record(&mut self, history: &mut MetricHistory) {
        for attribute in self
            .inventory
            .devices
            .values_mut()
            .flat_map(|item| &mut item.attributes)
        {
            if let Some(value) = &attribute.value {
                history.record_cached(&mut attribute.slot, || attribute.key.clone(), value.clone());
            }
        }
        for (key, slot, value) in &mut self.inventory.static_values {
            history.record_cached(slot, || key.clone(), MetricValue::Integer(*value));
        }
    }

    /// Returns the label that node_exporter uses for the hwmon sensor chip `chip`.
    pub fn chip_label(&self, chip: &str) -> Option<&str> {
        self.inventory.chip_labels.get(chip).map(String::as_str)
    }

    /// Rediscovers the attribute files. Files that were already tracked keep their state.
    fn discover(&mut self) {
        let (mut inventory, sys) = (SysfsInventory::default(), self.root.join("sys"));
        let limits = self.root.join("proc/sys");
        for (file, metric) in SYSCTL_ATTRIBUTES
            .iter()
            .filter(|(file, _)| limits.join(file).exists())
        {
            inventory.add(&limits, file, Unscaled, &[("metric", metric)]);
        }
        for (name, dir) in list_entries(&sys.join("class/net"), "") {
            // Skip regular files such as `bonding_masters`, which are not interfaces.
            if !dir.is_dir() {
                continue;
            }
            for (file, metric, unit) in INTERFACE_ATTRIBUTES {
                inventory.add(&dir, file, unit, &[("interface", &name), ("metric", metric)]);
            }
            inventory.add_interface(&name, &dir);
        }
        for (name, dir) in list_entries(&sys.join("class/power_supply"), "") {
            for (file, metric) in [("online", "power.online"), ("capacity", "power.capacity")] {
                inventory.add(
                    &dir,
                    file,
                    Unscaled,
                    &[("metric", metric), ("power_supply", &name)],
                );
            }
        }
        let processors = if self.skip_cpus {
            Vec::new()
        } else {
            list_entries(&sys.join(CPU_DIR), "cpu")
        };
        for (core, dir) in processors {
            let dir = dir.join("cpufreq");
            if !dir.exists() {
                continue;
            }
            for (file, metric, unit) in CPU_FREQUENCY_ATTRIBUTES {
                inventory.add(&dir, file, unit, &[("core", &core), ("metric", metric)]);
            }
        }
        inventory.add_disks(&sys.join("block"), &self.root.join("run/udev/data"));
        inventory.mark_physical_devices(&sys);
        inventory.add_thermal(&sys.join("class/thermal"));
        inventory.add_chips(&sys.join("class/hwmon"));
        for (device_id, device) in &mut inventory.devices {
            if let Some(old) = self.inventory.devices.remove(device_id) {
                device.inherit(old);
            }
        }
        self.inventory = inventory;
    }
}

impl SysfsDevice {
    /// Clears the cached values, so that the series show a gap instead of stale data.
    fn clear_values(&mut self) {
        self.attributes.iter_mut().for_each(|item| item.value = None);
    }

    /// Copies the polling schedule and the cached values from `old`, the entry for this device before the
    /// last discovery.
    fn inherit(&mut self, old: SysfsDevice) {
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
    fn update(&mut self, text: &str) {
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

impl ReadSysfsAttributesRequest {
    /// Serializes the request for the helper process.
    pub fn to_message(&self) -> Vec<u8> {
        let files = self.files.iter().map(|file| file.as_bytes());
        let parts: Vec<&[u8]> = [self.device_id.0.as_os_str().as_bytes()]
            .into_iter()
            .chain(files)
            .collect();
        parts.join(&0)
    }

    /// Handles a serialized request in the helper process. The response contains the elapsed milliseconds and
    /// the contents of each file, separated by NUL bytes.
    pub fn handle_message(message: &[u8]) -> ScanHelperResponse {
        let mut names = message.split(|b| *b == 0).map(OsStr::from_bytes);
        let dir = Path::new(names.next().unwrap_or_default());
        let (start, mut texts, mut buffer) = (monotonic::millis(), Vec::new(), [0; 64]);
        for name in names {
            let length = File::open(dir.join(name)).and_then(|mut file| file.read(&mut buffer));
            let text = buffer.get(..length.unwrap_or(0)).unwrap_or_default();
            texts.push(0);
            texts.extend(text.trim_ascii().iter().filter(|b| **b != 0));
        }
        let elapsed_ms = (monotonic::millis() - start).to_string();
        ScanHelperResponse {
            text: [elapsed_ms.as_bytes(), &texts].concat(),
            files: Vec::new(),
        }
    }
}

impl SysfsInventory {
    /// Registers an attribute file of the device in `dir`. The file does not have to exist.
    fn add(&mut self, dir: &Path, file: &str, unit: SysfsValueConversion, key: &[(&str, &str)]) {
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

    /// Registers a series whose value is already available.
    fn add_static_value(&mut self, value: i64, key: &[(&str, &str)]) {
        if self.static_values.len() < MAX_ATTRIBUTES {
            self.static_values
                .push((TimeSeriesKey::new(key), CachedSeriesIndex::default(), value));
        }
    }
}

/// Lists the entries of `dir` as (name, path). If `prefix` is not empty, only entries named `prefix` plus a
/// number are listed, and the name is that number.
fn list_entries(dir: &Path, prefix: &str) -> Vec<(String, PathBuf)> {
    let list = fs::read_dir(dir).into_iter().flatten().flatten();
    let named = list.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let rest = name.strip_prefix(prefix)?;
        let is_number = !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_digit());
        (prefix.is_empty() || is_number).then(|| (rest.to_string(), entry.path()))
    });
    named.collect()
}

fn read_trimmed(path: &Path) -> String {
    let text = fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(text.trim_ascii()).into_owned()
}

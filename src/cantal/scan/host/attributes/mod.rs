//! Collects metrics from single-value files in `/sys` and `/proc/sys`: sensors, CPU frequencies, batteries,
//! network interfaces and kernel limits.
//!
//! There may be hundreds of these files, and their values are not urgent. Each file is therefore read only on
//! every eighth metric scan, and every scan records the cached values. A driver may take seconds to respond,
//! or hang, so the agent's helper process reads the files, one device at a time. Once a minute, the agent
//! searches for the files again. It then also rereads descriptive device attributes that the kernel can
//! return without calling the driver.

mod chips;
mod device_info;
mod files;
mod inventory;
mod sleep;
#[cfg(test)]
pub mod tests;

use std::io;
use std::path::{Path, PathBuf};

use common::metrics::values::MetricValue;
use sys::proc::{ProcFuseMounts, parse_number};

use crate::history::MetricHistory;
use crate::scan::helper::{
    ReadSysfsAttributesRequest, ScanHelperClient, ScanHelperRequest, ScanHelperResponse, next_backoff,
};
use files::list_entries;
use inventory::SysfsValueConversion::{self, IsUp, MultiplyBy, Unscaled};
use inventory::{SysfsDevicePollSchedule, SysfsInventory};

/// Number of metric scans between two searches for attribute files (single-value files in `/sys` and
/// `/proc/sys`).
const DISCOVERY_INTERVAL_SCANS: u64 = 30;
/// Number of scans between two reads of the same file.
const READ_INTERVAL_SCANS: u64 = 8;
/// Throttles the polling of slow devices. After a read, the device is skipped for one scan per this many
/// milliseconds that the read took. With the default scan interval, the pause is 100 times the read time.
const SLOW_READ_MS_PER_SCAN: u64 = 20;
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

/// Collects metrics from single-value files in `/sys` and `/proc/sys`.
#[derive(Debug, Default)]
pub struct SysfsCollector {
    root: PathBuf,
    /// Whether to skip `/sys/devices/system/cpu` because lxcfs (a FUSE file system for containers) provides
    /// it. Reads from lxcfs may hang, and the lxcfs version of `/proc/stat` numbers the CPUs differently.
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

    /// Asks the agent's helper process to read the attribute files of each device whose next poll is due.
    pub fn send_requests(&mut self, helper: &mut ScanHelperClient, scan_number: u64) {
        if scan_number % DISCOVERY_INTERVAL_SCANS == 1 {
            self.discover();
        }
        for (index, (device_id, device)) in self.inventory.devices.iter_mut().enumerate() {
            let SysfsDevicePollSchedule {
                next_scan: next,
                pending_since,
                backoff,
            } = device.schedule;
            if pending_since.is_some_and(|since| scan_number > since + READ_INTERVAL_SCANS) {
                device.clear_values();
            }
            let is_due = next == 0
                || (scan_number >= next && (scan_number + index as u64).is_multiple_of(READ_INTERVAL_SCANS));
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
            // Match the results to the attributes by file name. The device's list of files may have changed
            // since the request was sent, if the devices were rediscovered in the meantime.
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

//! Discovers hardware sensors: the chips in `/sys/class/hwmon` (see `Documentation/hwmon/sysfs-interface.rst`
//! in the kernel tree) and the thermal zones.

use std::fs;
use std::path::{Path, PathBuf};

use super::files::{list_entries, read_trimmed};
use super::inventory::SysfsInventory;
use super::inventory::SysfsValueConversion::{self, DivideBy, Unscaled};
use super::sleep::DeviceSleepDetector;

const THOUSANDTHS: SysfsValueConversion = DivideBy(1e3);
const MILLIONTHS: SysfsValueConversion = DivideBy(1e6);

/// Number of scans between two temperature reads of a disk. Each read interrupts the disk's work.
const DISK_READ_INTERVAL_SCANS: u64 = 30;
/// Disk models whose sensors are never read. Azure's disks are slow for several seconds after each read.
const EXCLUDED_DISK_MODELS: [&str; 1] = ["Microsoft NVMe Direct Disk"];
/// The names of GPU drivers. The sensors of a suspended GPU are not read, because a read would wake it. Other
/// chips, such as small I2C sensors, are read even when suspended, because they are always suspended between
/// reads.
const GPU_DRIVERS: [&str; 5] = ["amdgpu", "i915", "nouveau", "radeon", "xe"];

/// The hwmon sensor files: sensor type prefix, file name suffix, metric name and conversion.
const SENSOR_ATTRIBUTES: [(&str, &str, &str, SysfsValueConversion); 11] = [
    ("temp", "input", "sensor.temperature", THOUSANDTHS),
    ("temp", "max", "sensor.temperature_max", THOUSANDTHS),
    ("temp", "crit", "sensor.temperature_critical", THOUSANDTHS),
    (
        "temp",
        "crit_hyst",
        "sensor.temperature_critical_end",
        THOUSANDTHS,
    ),
    ("temp", "crit_alarm", "sensor.temperature_alarm", Unscaled),
    ("fan", "input", "sensor.fan", Unscaled),
    ("fan", "min", "sensor.fan_min", Unscaled),
    ("in", "input", "sensor.voltage", THOUSANDTHS),
    ("curr", "input", "sensor.current", THOUSANDTHS),
    ("power", "input", "sensor.power", MILLIONTHS),
    ("power", "average", "sensor.power_average", MILLIONTHS),
];

/// A sensor chip in `/sys/class/hwmon`.
struct HwmonChip {
    dir: PathBuf,
    /// Name of the chip's directory, such as `hwmon3`. It may change after a reboot.
    dir_name: String,
    /// Name reported by the driver.
    name: String,
    /// Stable name that cantal uses, derived from the bus and the device, such as `pci_0000_00_18_3`.
    cantal_name: String,
    /// The stable name that Prometheus' node_exporter uses for the chip. It is derived from the names of the
    /// device and its parent device, such as `pci0000:00_0000:00:18_3`.
    exporter_name: String,
}

impl HwmonChip {
    fn new(number: &str, dir: &Path) -> HwmonChip {
        let file_name = |path: &Path| Some(path.file_name()?.to_string_lossy().into_owned());
        let number = format!("hwmon{number}");
        let device = fs::canonicalize(dir.join("device")).ok();
        let name = read_trimmed(&dir.join("name"));
        let fallback_name = if name.is_empty() { &number } else { &name };
        let cantal_name = device.as_deref().and_then(|device| {
            let bus = fs::canonicalize(device.join("subsystem")).ok()?;
            Some(format!("{}_{}", file_name(&bus)?, file_name(device)?))
        });
        let exporter_name = device.as_deref().and_then(|device| {
            Some(format!(
                "{}_{}",
                exporter_label(&file_name(device.parent()?)?),
                exporter_label(&file_name(device)?)
            ))
        });
        HwmonChip {
            dir: dir.into(),
            cantal_name: sanitize(cantal_name.as_ref().unwrap_or(fallback_name), '_'),
            exporter_name: exporter_name.unwrap_or_else(|| exporter_label(fallback_name)),
            dir_name: number,
            name,
        }
    }
}

/// Converts `name` to lower case and replaces every non-alphanumeric character except `allowed` with `_`.
fn sanitize(name: &str, allowed: char) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == allowed;
    name.replace(|c| !is_plain(c), "_").to_ascii_lowercase()
}

fn exporter_label(name: &str) -> String {
    sanitize(name, ':').trim_matches('_').into()
}

impl SysfsInventory {
    /// Registers the temperatures of thermal zones and the states of cooling devices.
    pub fn add_thermal(&mut self, dir: &Path) {
        for (zone, dir) in list_entries(dir, "thermal_zone") {
            let kind = read_trimmed(&dir.join("type"));
            self.add(
                &dir,
                "temp",
                THOUSANDTHS,
                &[("metric", "zone.temperature"), ("type", &kind), ("zone", &zone)],
            );
        }
        for (name, dir) in list_entries(dir, "cooling_device") {
            let kind = read_trimmed(&dir.join("type"));
            for (file, metric) in [("cur_state", "cooling.state"), ("max_state", "cooling.max")] {
                self.add(
                    &dir,
                    file,
                    Unscaled,
                    &[("metric", metric), ("name", &name), ("type", &kind)],
                );
            }
        }
    }

    /// Registers all hwmon sensor chips and gives each a unique name. Names can collide if several chips
    /// belong to one device, or if chips without a device share a name.
    pub fn add_chips(&mut self, class: &Path) {
        let mut chip_dirs = list_entries(class, "hwmon");
        chip_dirs.sort_by(|(a, _), (b, _)| (a.len(), a).cmp(&(b.len(), b)));
        let chips: Vec<HwmonChip> = chip_dirs
            .iter()
            .map(|(number, dir)| HwmonChip::new(number, dir))
            .collect();
        for chip in &chips {
            let namesakes = || {
                chips
                    .iter()
                    .filter(|other| other.exporter_name == chip.exporter_name)
            };
            let is_unique =
                !chip.name.is_empty() && namesakes().filter(|other| other.name == chip.name).count() == 1;
            let suffix = exporter_label(if is_unique { &chip.name } else { &chip.dir_name });
            let cantal_name = if self.chip_labels.contains_key(&chip.cantal_name) {
                format!("{}_{}", chip.cantal_name, sanitize(&suffix, '_'))
            } else {
                chip.cantal_name.clone()
            };
            let exporter_name = match namesakes().count() {
                1 => chip.exporter_name.clone(),
                _ => format!("{}_{suffix}", chip.exporter_name),
            };
            self.add_chip(&cantal_name, &chip.dir);
            self.chip_labels.insert(cantal_name, exporter_name);
        }
    }

    /// Registers the sensors of one chip and their labels.
    fn add_chip(&mut self, add_chip: &str, dir: &Path) {
        let mut names: Vec<String> = list_entries(dir, "").into_iter().map(|(name, _)| name).collect();
        // Older kernels put the sensor files in the directory of the chip's device.
        let device = dir.join("device");
        let dir = if names.iter().any(|name| name.ends_with("_input")) {
            dir
        } else {
            names = list_entries(&device, "")
                .into_iter()
                .map(|(name, _)| name)
                .collect();
            &device
        };
        let driver = read_trimmed(&dir.join("name"));
        let is_disk = ["drivetemp", "nvme"].contains(&&*driver);
        if is_disk
            && EXCLUDED_DISK_MODELS
                .iter()
                .any(|model| read_trimmed(&device.join("model")).starts_with(model))
        {
            return;
        }
        self.add_static_value(
            1,
            &[
                ("chip", add_chip),
                ("chip_name", &driver),
                ("metric", "sensor.chip"),
            ],
        );
        names.sort_unstable();
        for name in &names {
            let Some((sensor, suffix)) = name.split_once('_') else {
                continue;
            };
            let kind = sensor.trim_end_matches(|c: char| c.is_ascii_digit());
            if let Some((.., metric, unit)) = SENSOR_ATTRIBUTES
                .iter()
                .find(|(k, e, ..)| (*k, *e) == (kind, suffix))
            {
                self.add(
                    dir,
                    name,
                    *unit,
                    &[("chip", add_chip), ("metric", metric), ("sensor", sensor)],
                );
            } else if suffix == "label" {
                let label = read_trimmed(&dir.join(name));
                self.add_static_value(
                    1,
                    &[
                        ("chip", add_chip),
                        ("label", &label),
                        ("metric", "sensor.label"),
                        ("sensor", sensor),
                    ],
                );
            }
        }
        for (_, batch) in self
            .devices
            .iter_mut()
            .filter(|((device_dir, _), _)| device_dir == dir)
        {
            if is_disk {
                (batch.min_interval, batch.sleep_detector) =
                    (DISK_READ_INTERVAL_SCANS, DeviceSleepDetector::for_disk(&device));
            } else if GPU_DRIVERS.contains(&&*driver) {
                batch.sleep_detector = Some(DeviceSleepDetector::Gpu(device.join("power/runtime_status")));
            }
        }
    }
}

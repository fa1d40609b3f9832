//! Discovers hardware sensors: the chips in `/sys/class/hwmon` (see `Documentation/hwmon/sysfs-interface.rst`
//! in the kernel tree) and the thermal zones.

use std::fs;
use std::path::{Path, PathBuf};

use super::Unit::{self, Parts, Whole};
use super::{entries, line, Found};
use crate::sys::proc::numbers;

const THOUSANDTHS: Unit = Parts(1e3);
const MILLIONTHS: Unit = Parts(1e6);

/// Number of scans between two temperature reads of a disk. Each read interrupts the disk's work.
const OF_DISK: u64 = 30;
/// Disk models whose sensors are never read. Azure's disks are slow for several seconds after each read.
const SPARED: [&str; 1] = ["Microsoft NVMe Direct Disk"];
/// GPU drivers, whose sensors are not read while the device is suspended. Other chips, such as small I2C
/// sensors, are read regardless, because they suspend between any two reads.
const GRAPHICS: [&str; 5] = ["amdgpu", "i915", "nouveau", "radeon", "xe"];

/// The hwmon sensor files: sensor type prefix, file name suffix, metric name and conversion.
const SENSOR: [(&str, &str, &str, Unit); 11] = [
    ("temp", "input", "sensor.temperature", THOUSANDTHS),
    ("temp", "max", "sensor.temperature_max", THOUSANDTHS),
    ("temp", "crit", "sensor.temperature_critical", THOUSANDTHS),
    (
        "temp",
        "crit_hyst",
        "sensor.temperature_critical_end",
        THOUSANDTHS,
    ),
    ("temp", "crit_alarm", "sensor.temperature_alarm", Whole),
    ("fan", "input", "sensor.fan", Whole),
    ("fan", "min", "sensor.fan_min", Whole),
    ("in", "input", "sensor.voltage", THOUSANDTHS),
    ("curr", "input", "sensor.current", THOUSANDTHS),
    ("power", "input", "sensor.power", MILLIONTHS),
    ("power", "average", "sensor.power_average", MILLIONTHS),
];

/// Detects whether a device is in a power-saving state. Reading its temperature would wake it or keep it
/// awake.
#[derive(Debug, Clone)]
pub enum Sleeper {
    /// A rotational disk: the path of its `stat` file, and the sector counts (read and written) at the last
    /// check. See `Documentation/hwmon/drivetemp.rst`.
    Disk(PathBuf, Vec<u64>),
    /// A GPU: the path of its `power/runtime_status` file.
    Graphics(PathBuf),
}

impl Sleeper {
    /// Returns a detector if the device is a rotational disk.
    fn disk(device: &Path) -> Option<Sleeper> {
        let (_, disk) = entries(&device.join("block"), "").pop()?;
        let mut sleeper = Sleeper::Disk(disk.join("stat"), Vec::new());
        sleeper.is_awake();
        (line(&disk.join("queue/rotational")) == "1").then_some(sleeper)
    }

    /// Returns `true` if the device is active, without accessing it. A disk counts as active if it has read
    /// or written data since the last call.
    pub fn is_awake(&mut self) -> bool {
        match self {
            Sleeper::Disk(stat, before) => {
                let sectors = numbers(line(stat).as_bytes())
                    .skip(2)
                    .step_by(4)
                    .take(2)
                    .collect();
                std::mem::replace(before, sectors) != *before
            }
            Sleeper::Graphics(status) => !line(status).starts_with("suspend"),
        }
    }
}

/// A sensor chip in `/sys/class/hwmon`.
struct Chip {
    dir: PathBuf,
    /// Name of the chip's directory, such as `hwmon3`. It may change after a reboot.
    number: String,
    /// Name reported by the driver.
    name: String,
    /// Stable name that cantal uses, derived from the bus and the device, such as `pci_0000_00_18_3`.
    ours: String,
    /// Stable name that node_exporter uses, derived from the parent device and the device, such as
    /// `pci0000:00_0000:00:18_3`.
    theirs: String,
}

impl Chip {
    fn new(number: &str, dir: &Path) -> Chip {
        let end = |path: &Path| Some(path.file_name()?.to_string_lossy().into_owned());
        let number = format!("hwmon{number}");
        let device = fs::canonicalize(dir.join("device")).ok();
        let name = line(&dir.join("name"));
        let alone = if name.is_empty() { &number } else { &name };
        let ours = device.as_deref().and_then(|device| {
            let bus = fs::canonicalize(device.join("subsystem")).ok()?;
            Some(format!("{}_{}", end(&bus)?, end(device)?))
        });
        let theirs = device.as_deref().and_then(|device| {
            Some(format!(
                "{}_{}",
                label(&end(device.parent()?)?),
                label(&end(device)?)
            ))
        });
        Chip {
            dir: dir.into(),
            ours: plain(ours.as_ref().unwrap_or(alone), '_'),
            theirs: theirs.unwrap_or_else(|| label(alone)),
            number,
            name,
        }
    }
}

/// Converts `name` to lower case and replaces every non-alphanumeric character except `allowed` with `_`.
fn plain(name: &str, allowed: char) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == allowed;
    name.replace(|c| !is_plain(c), "_").to_ascii_lowercase()
}

fn label(name: &str) -> String {
    plain(name, ':').trim_matches('_').into()
}

impl Found {
    /// Registers the temperatures of thermal zones and the states of cooling devices.
    pub fn thermal(&mut self, dir: &Path) {
        for (zone, dir) in entries(dir, "thermal_zone") {
            let kind = line(&dir.join("type"));
            self.add(
                &dir,
                "temp",
                THOUSANDTHS,
                &[("metric", "zone.temperature"), ("type", &kind), ("zone", &zone)],
            );
        }
        for (name, dir) in entries(dir, "cooling_device") {
            let kind = line(&dir.join("type"));
            for (file, metric) in [("cur_state", "cooling.state"), ("max_state", "cooling.max")] {
                self.add(
                    &dir,
                    file,
                    Whole,
                    &[("metric", metric), ("name", &name), ("type", &kind)],
                );
            }
        }
    }

    /// Registers all hwmon chips. Their names are made unique, because several chips may belong to one
    /// device, or share a name and have no device.
    pub fn chips(&mut self, class: &Path) {
        let mut all = entries(class, "hwmon");
        all.sort_by(|(a, _), (b, _)| (a.len(), a).cmp(&(b.len(), b)));
        let all: Vec<Chip> = all.iter().map(|(number, dir)| Chip::new(number, dir)).collect();
        for chip in &all {
            let twins = || all.iter().filter(|other| other.theirs == chip.theirs);
            let is_unique =
                !chip.name.is_empty() && twins().filter(|twin| twin.name == chip.name).count() == 1;
            let ending = label(if is_unique { &chip.name } else { &chip.number });
            let ours = if self.chips.contains_key(&chip.ours) {
                format!("{}_{}", chip.ours, plain(&ending, '_'))
            } else {
                chip.ours.clone()
            };
            let theirs = match twins().count() {
                1 => chip.theirs.clone(),
                _ => format!("{}_{ending}", chip.theirs),
            };
            self.chip(&ours, &chip.dir);
            self.chips.insert(ours, theirs);
        }
    }

    /// Registers the sensors of one chip and their labels.
    fn chip(&mut self, chip: &str, dir: &Path) {
        let mut names: Vec<String> = entries(dir, "").into_iter().map(|(name, _)| name).collect();
        // Older kernels put the sensor files in the directory of the chip's device.
        let device = dir.join("device");
        let dir = if names.iter().any(|name| name.ends_with("_input")) {
            dir
        } else {
            names = entries(&device, "").into_iter().map(|(name, _)| name).collect();
            &device
        };
        let driver = line(&dir.join("name"));
        let is_disk = ["drivetemp", "nvme"].contains(&&*driver);
        if is_disk
            && SPARED
                .iter()
                .any(|model| line(&device.join("model")).starts_with(model))
        {
            return;
        }
        self.note(
            1,
            &[("chip", chip), ("chip_name", &driver), ("metric", "sensor.chip")],
        );
        names.sort_unstable();
        for name in &names {
            let Some((sensor, ending)) = name.split_once('_') else {
                continue;
            };
            let kind = sensor.trim_end_matches(|c: char| c.is_ascii_digit());
            if let Some((.., metric, unit)) = SENSOR.iter().find(|(k, e, ..)| (*k, *e) == (kind, ending)) {
                self.add(
                    dir,
                    name,
                    *unit,
                    &[("chip", chip), ("metric", metric), ("sensor", sensor)],
                );
            } else if ending == "label" {
                let label = line(&dir.join(name));
                self.note(
                    1,
                    &[
                        ("chip", chip),
                        ("label", &label),
                        ("metric", "sensor.label"),
                        ("sensor", sensor),
                    ],
                );
            }
        }
        for (_, part) in self.devices.iter_mut().filter(|((known, _), _)| known == dir) {
            if is_disk {
                (part.least_pause, part.sleeper) = (OF_DISK, Sleeper::disk(&device));
            } else if GRAPHICS.contains(&&*driver) {
                part.sleeper = Some(Sleeper::Graphics(device.join("power/runtime_status")));
            }
        }
    }
}

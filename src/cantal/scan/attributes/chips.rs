//! Sensors: the chips below `/sys/class/hwmon` (Documentation/hwmon/sysfs-interface.rst), and the thermal zones.

use std::fs;
use std::path::{Path, PathBuf};

use super::Unit::{self, Parts, Whole};
use super::{entries, line, Found};
use crate::sys::proc::numbers;

const THOUSANDTHS: Unit = Parts(1e3);
const MILLIONTHS: Unit = Parts(1e6);

/// Passes between two questions to a disk, for which it interrupts its work.
const OF_DISK: u64 = 30;
/// Models of disks that are never asked. Those of Azure's machines are slow for seconds after each question.
const SPARED: [&str; 1] = ["Microsoft NVMe Direct Disk"];
/// Drivers of graphics cards. Other chips that are suspended, as small ones on I2C, are so between any two questions.
const GRAPHICS: [&str; 5] = ["amdgpu", "i915", "nouveau", "radeon", "xe"];

/// Endings of the files of a sensor by the letters before its number.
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

/// A device that may be stopped to save power. To ask it for its temperature wakes it, or keeps it awake.
#[derive(Debug, Clone)]
pub enum Sleeper {
    /// Its `stat`, and the sectors that it had read and written (Documentation/hwmon/drivetemp.rst).
    Disk(PathBuf, Vec<u64>),
    /// Its `power/runtime_status`.
    Graphics(PathBuf),
}

impl Sleeper {
    /// If it spins.
    fn disk(device: &Path) -> Option<Sleeper> {
        let (_, disk) = entries(&device.join("block"), "").pop()?;
        let mut sleeper = Sleeper::Disk(disk.join("stat"), Vec::new());
        sleeper.is_awake();
        (line(&disk.join("queue/rotational")) == "1").then_some(sleeper)
    }

    /// For a disk: whether it has read or written since the last call. The kernel knows that without asking the device.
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

/// A chip.
struct Chip {
    dir: PathBuf,
    /// Its directory, `hwmon3`, and what its driver calls it.
    number: String,
    name: String,
    /// Names that stay the same after a restart, which `hwmon3` does not: by the bus of its device, `pci_0000_00_18_3`, and by the
    /// device above that, `pci0000:00_0000:00:18_3`, which is node_exporter's way.
    ours: String,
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

/// In small letters, with `_` for all other signs but one.
fn plain(name: &str, allowed: char) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == allowed;
    name.replace(|c| !is_plain(c), "_").to_ascii_lowercase()
}

fn label(name: &str) -> String {
    plain(name, ':').trim_matches('_').into()
}

impl Found {
    /// Temperatures of zones, and how hard what cools them works.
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

    /// All chips. Several may belong to one device, or have one name and no device.
    pub fn chips(&mut self, class: &Path) {
        let mut all = entries(class, "hwmon");
        all.sort_by(|(a, _), (b, _)| (a.len(), a).cmp(&(b.len(), b)));
        let all: Vec<Chip> = all.iter().map(|(number, dir)| Chip::new(number, dir)).collect();
        for chip in &all {
            let twins = || all.iter().filter(|other| other.theirs == chip.theirs);
            let is_unique =
                !chip.name.is_empty() && twins().filter(|twin| twin.name == chip.name).count() == 1;
            let ending = label(if is_unique { &chip.name } else { &chip.number });
            let ours = match self.chips.contains_key(&chip.ours) {
                true => format!("{}_{}", chip.ours, plain(&ending, '_')),
                false => chip.ours.clone(),
            };
            let theirs = match twins().count() {
                1 => chip.theirs.clone(),
                _ => format!("{}_{ending}", chip.theirs),
            };
            self.chip(&ours, &chip.dir);
            self.chips.insert(ours, theirs);
        }
    }

    /// The sensors of a chip, and their names.
    fn chip(&mut self, chip: &str, dir: &Path) {
        let mut names: Vec<String> = entries(dir, "").into_iter().map(|(name, _)| name).collect();
        // Older kernels have the files of a chip in the folder of its device.
        let device = dir.join("device");
        let dir = match names.iter().any(|name| name.ends_with("_input")) {
            true => dir,
            false => {
                names = entries(&device, "").into_iter().map(|(name, _)| name).collect();
                &device
            }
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

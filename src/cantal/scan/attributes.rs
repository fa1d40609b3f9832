//! Numbers that have a file each: sensors, frequencies, batteries, network interfaces, limits of the kernel.
//!
//! There may be hundreds, some ask a slow chip, and none is in a hurry: each pass reads an eighth of them,
//! for five milliseconds at most, and records what is known of all. Once a minute it is looked which there
//! are.

mod about;

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::cantal::history::{History, Key, Slot};
use crate::metrics::values::Value;
use crate::sys::monotonic;

/// Passes between two looks at which files there are.
const LOOK: u64 = 30;
/// Passes in which all are read once.
const ROUND: usize = 8;
/// Longest time for reading in a pass, microseconds.
const PATIENCE: u64 = 5000;
/// Most files.
const MOST: usize = 5000;

/// How the number in a file is meant.
#[derive(Debug, Clone, Copy)]
enum Unit {
    /// As it is.
    Whole,
    /// So many are one.
    Parts(f64),
    /// This one is so many.
    Times(i64),
    /// `up`.
    IsUp,
}

use Unit::{IsUp, Parts, Times, Whole};

const THOUSANDTHS: Unit = Parts(1e3);
const MILLIONTHS: Unit = Parts(1e6);

/// Files below `/proc/sys`.
const LIMITS: [(&str, &str); 7] = [
    ("kernel/random/entropy_avail", "entropy.available"),
    ("kernel/random/poolsize", "entropy.size"),
    ("kernel/pid_max", "processes.limit"),
    ("kernel/threads-max", "threads.limit"),
    ("kernel/hung_task_detect_count", "kernel.hung_tasks"),
    ("net/netfilter/nf_conntrack_count", "conntrack.entries"),
    ("net/netfilter/nf_conntrack_max", "conntrack.limit"),
];

/// Files of a network interface.
const LINK: [(&str, &str, Unit); 5] = [
    ("carrier", "link.carrier", Whole),
    ("mtu", "link.mtu", Whole),
    ("operstate", "link.up", IsUp),
    // Megabits.
    ("speed", "link.speed", Times(125_000)),
    ("statistics/rx_nohandler", "link.rx_nohandler", Whole),
];

/// Files of a processor's frequency, kilohertz.
const FREQUENCY: [(&str, &str, Unit); 3] = [
    ("scaling_cur_freq", "frequency.current", Times(1000)),
    ("scaling_max_freq", "frequency.max", Times(1000)),
    ("scaling_min_freq", "frequency.min", Times(1000)),
];

/// Endings of the files of a sensor by the letters before its number
/// (Documentation/hwmon/sysfs-interface.rst).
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

/// A file with a number.
#[derive(Debug)]
struct Attribute {
    path: PathBuf,
    unit: Unit,
    key: Key,
    slot: Slot,
    value: Option<Value>,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Attributes {
    proc: PathBuf,
    sys: PathBuf,
    /// What udev knows of the devices.
    devices: PathBuf,
    all: Vec<Attribute>,
    next: usize,
}

impl Attributes {
    /// `root` is `/`, but for tests.
    pub fn new(root: &Path) -> Attributes {
        Attributes {
            proc: root.join("proc"),
            sys: root.join("sys"),
            devices: root.join("run/udev/data"),
            ..Attributes::default()
        }
    }

    /// Reads some, and records all.
    pub fn record(&mut self, history: &mut History, pass: u64) {
        let is_first = self.all.is_empty();
        if pass % LOOK == 1 {
            self.look();
        }
        let start = monotonic::micros();
        let count = if is_first {
            self.all.len()
        } else {
            self.all.len().div_ceil(ROUND)
        };
        for _ in 0..count {
            self.next = (self.next + 1) % self.all.len();
            match self.all.get_mut(self.next) {
                Some(attribute) if attribute.has_file() => {
                    attribute.value = attribute.unit.read(&attribute.path)
                }
                _ => continue,
            }
            if !is_first && monotonic::micros() - start > PATIENCE {
                break;
            }
        }
        for attribute in &mut self.all {
            if let Some(value) = &attribute.value {
                history.record_at(&mut attribute.slot, || attribute.key.clone(), value.clone());
            }
        }
    }

    /// Finds the files. What is known of those that were there already stays.
    fn look(&mut self) {
        let mut found = Found(Vec::new());
        for (file, metric) in LIMITS {
            found.add(self.proc.join("sys").join(file), Whole, &[("metric", metric)]);
        }
        for (name, dir) in entries(&self.sys.join("class/net"), "") {
            for (file, metric, unit) in LINK {
                found.add(dir.join(file), unit, &[("interface", &name), ("metric", metric)]);
            }
            found.interface(&name, &dir);
        }
        for (name, dir) in entries(&self.sys.join("class/power_supply"), "") {
            found.add(
                dir.join("online"),
                Whole,
                &[("metric", "power.online"), ("power_supply", &name)],
            );
            found.add(
                dir.join("capacity"),
                Whole,
                &[("metric", "power.capacity"), ("power_supply", &name)],
            );
        }
        for (core, dir) in entries(&self.sys.join("devices/system/cpu"), "cpu") {
            for (file, metric, unit) in FREQUENCY {
                found.add(
                    dir.join("cpufreq").join(file),
                    unit,
                    &[("core", &core), ("metric", metric)],
                );
            }
        }
        found.disks(&self.sys.join("block"), &self.devices);
        found.physical(&self.sys);
        found.thermal(&self.sys.join("class/thermal"));
        entries(&self.sys.join("class/hwmon"), "hwmon")
            .iter()
            .for_each(|(_, dir)| found.chip(dir));
        found.0.truncate(MOST);
        let mut known: HashMap<Key, Attribute> =
            self.all.drain(..).map(|old| (old.key.clone(), old)).collect();
        for new in &mut found.0 {
            if let Some(old) = known.remove(&new.key).filter(|_| new.has_file()) {
                (new.slot, new.value) = (old.slot, old.value);
            }
        }
        self.all = found.0;
    }
}

impl Attribute {
    /// What was known when it was found has none.
    fn has_file(&self) -> bool {
        !self.path.as_os_str().is_empty()
    }
}

impl Unit {
    /// `None`: it is not there, not known now, or no number. Sensors without a wire give errors.
    fn read(self, path: &Path) -> Option<Value> {
        let text = fs::read_to_string(path).ok()?;
        let text = text.trim();
        let number = || text.parse::<i64>().ok();
        match self {
            IsUp => Some(Value::Integer(i64::from(text == "up"))),
            Whole => number().map(Value::Integer),
            Parts(parts) => number().map(|n| Value::Float(n as f64 / parts)),
            // An interface without a cable has a speed of -1.
            Times(times) => number()
                .filter(|n| *n >= 0)
                .map(|n| Value::Integer(n.saturating_mul(times))),
        }
    }
}

struct Found(Vec<Attribute>);

impl Found {
    fn add(&mut self, path: PathBuf, unit: Unit, key: &[(&str, &str)]) {
        if path.exists() {
            let key = Key::new(key);
            self.0.push(Attribute {
                path,
                unit,
                key,
                slot: Slot::default(),
                value: None,
            });
        }
    }

    /// A number that is known already.
    fn note(&mut self, value: i64, key: &[(&str, &str)]) {
        let (key, slot, value) = (Key::new(key), Slot::default(), Some(Value::Integer(value)));
        self.0.push(Attribute {
            path: PathBuf::new(),
            unit: Whole,
            key,
            slot,
            value,
        });
    }

    /// Temperatures of zones, and how hard what cools them works.
    fn thermal(&mut self, dir: &Path) {
        for (zone, dir) in entries(dir, "thermal_zone") {
            let kind = line(&dir.join("type"));
            self.add(
                dir.join("temp"),
                THOUSANDTHS,
                &[("metric", "zone.temperature"), ("type", &kind), ("zone", &zone)],
            );
        }
        for (name, dir) in entries(dir, "cooling_device") {
            let kind = line(&dir.join("type"));
            for (file, metric) in [("cur_state", "cooling.state"), ("max_state", "cooling.max")] {
                self.add(
                    dir.join(file),
                    Whole,
                    &[("metric", metric), ("name", &name), ("type", &kind)],
                );
            }
        }
    }

    /// The sensors of a chip, and their names.
    fn chip(&mut self, dir: &Path) {
        let chip = chip_name(dir);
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
        self.note(
            1,
            &[
                ("chip", &chip),
                ("chip_name", &line(&dir.join("name"))),
                ("metric", "sensor.chip"),
            ],
        );
        names.sort_unstable();
        for name in &names {
            let Some((sensor, ending)) = name.split_once('_') else {
                continue;
            };
            let kind = sensor.trim_end_matches(|c: char| c.is_ascii_digit());
            if let Some((.., metric, unit)) = SENSOR.iter().find(|(k, e, ..)| (*k, *e) == (kind, ending)) {
                self.add(
                    dir.join(name),
                    *unit,
                    &[("chip", &chip), ("metric", metric), ("sensor", sensor)],
                );
            } else if ending == "label" {
                let label = line(&dir.join(name));
                self.note(
                    1,
                    &[
                        ("chip", &chip),
                        ("label", &label),
                        ("metric", "sensor.label"),
                        ("sensor", sensor),
                    ],
                );
            }
        }
    }
}

/// A name that stays the same after a restart, which `hwmon3` does not: the kind and name of the device,
/// `platform_coretemp_0`.
fn chip_name(dir: &Path) -> String {
    let end = |path: PathBuf| Some(path.file_name()?.to_string_lossy().into_owned());
    let device = dir.join("device");
    let place = || {
        Some((
            end(fs::canonicalize(device.join("subsystem")).ok()?)?,
            end(fs::canonicalize(&device).ok()?)?,
        ))
    };
    let name = match place() {
        Some((kind, name)) => format!("{kind}_{name}"),
        None => Some(line(&dir.join("name")))
            .filter(|name| !name.is_empty())
            .or_else(|| end(dir.into()))
            .unwrap_or_default(),
    };
    let plain = |c: char| {
        if c.is_ascii_alphanumeric() {
            c.to_ascii_lowercase()
        } else {
            '_'
        }
    };
    name.chars().map(plain).collect()
}

/// What is in a directory, without the prefix that all of its kind have and a number after it.
fn entries(dir: &Path, prefix: &str) -> Vec<(String, PathBuf)> {
    let list = fs::read_dir(dir).into_iter().flatten().flatten();
    let named = list.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let rest = name.strip_prefix(prefix)?;
        let is_number = !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_digit());
        (prefix.is_empty() || is_number).then(|| (rest.to_string(), entry.path()))
    });
    named.collect()
}

fn line(path: &Path) -> String {
    let text = fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(text.trim_ascii()).into_owned()
}

//! Collects metrics from single-value files in `/sys` and `/proc/sys`: sensors, CPU frequencies, batteries,
//! network interfaces and kernel limits.
//!
//! There may be hundreds of these files and none is urgent. Each file is read on every eighth scan, and every
//! scan records the cached values. A driver may take seconds to respond, or hang, so the helper process reads
//! the files, one device at a time. Once a minute the set of files is rediscovered, together with the
//! descriptive attributes that the kernel has cached.

mod about;
mod chips;
#[cfg(test)]
pub mod tests;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use chips::Sleeper;

use super::helper::{longer_pause, Answer, Helper, Question};
use crate::cantal::history::{History, Key, Slot};
use crate::metrics::values::Value;
use crate::sys::monotonic;
use crate::sys::proc::{number, Served};

/// Number of scans between two searches for attribute files.
const LOOK: u64 = 30;
/// Number of scans between two reads of the same file.
const ROUND: u64 = 8;
/// A slow device is skipped for one scan per this many milliseconds of read time. With the default scan
/// interval, the pause is 100 times the read time.
const SLOW: u64 = 20;
/// Maximum number of attribute files to track.
const MOST: usize = 5000;
/// Maximum number of attribute files in one request to the helper process.
const AT_ONCE: usize = 16;

/// The conversion from the contents of an attribute file to a metric value.
#[derive(Debug, Clone, Copy)]
enum Unit {
    /// The integer is used unchanged.
    Whole,
    /// The integer is divided by this divisor.
    Parts(f64),
    /// The integer is multiplied by this factor.
    Times(i64),
    /// The value is 1 if the file contains `up`, and 0 otherwise.
    IsUp,
    /// The contents become a label that is named after the file. The value is always 1.
    Word,
}

use Unit::{IsUp, Parts, Times, Whole, Word};

/// Attribute files below `/proc/sys`, and their metric names.
const LIMITS: [(&str, &str); 7] = [
    ("kernel/random/entropy_avail", "entropy.available"),
    ("kernel/random/poolsize", "entropy.size"),
    ("kernel/pid_max", "processes.limit"),
    ("kernel/threads-max", "threads.limit"),
    ("kernel/hung_task_detect_count", "kernel.hung_tasks"),
    ("net/netfilter/nf_conntrack_count", "conntrack.entries"),
    ("net/netfilter/nf_conntrack_max", "conntrack.limit"),
];

/// Attribute files of a network interface, with metric name and conversion.
const LINK: [(&str, &str, Unit); 5] = [
    ("carrier", "link.carrier", Whole),
    ("mtu", "link.mtu", Whole),
    ("operstate", "link.up", IsUp),
    // The kernel reports Mbit/s, and the metric is in bytes per second.
    ("speed", "link.speed", Times(125_000)),
    ("statistics/rx_nohandler", "link.rx_nohandler", Whole),
];

/// Directory of the CPUs, relative to `/sys`.
const PROCESSORS: &str = "devices/system/cpu";
/// The cpufreq attribute files of a CPU. The kernel reports kHz.
const FREQUENCY: [(&str, &str, Unit); 3] = [
    ("scaling_cur_freq", "frequency.current", Times(1000)),
    ("scaling_max_freq", "frequency.max", Times(1000)),
    ("scaling_min_freq", "frequency.min", Times(1000)),
];

/// A single-value file in `/sys` or `/proc/sys`, with its series key and cached value.
#[derive(Debug)]
struct Attribute {
    file: Box<str>,
    unit: Unit,
    key: Key,
    slot: Slot,
    value: Option<Value>,
}

/// The directory of a device, and a batch index if its files need more than one request.
type Place = (PathBuf, usize);

/// The attribute files of one device that are read in a single request.
#[derive(Debug, Default)]
struct Device {
    attributes: Vec<Attribute>,
    /// Minimum number of scans between two requests.
    least_pause: u64,
    sleeper: Option<Sleeper>,
    turns: Turns,
}

/// The polling state of a device. All times are scan numbers.
#[derive(Debug, Default, Clone, Copy)]
struct Turns {
    /// Earliest scan for the next request, or 0 if the device has never been read.
    next: u64,
    /// The scan in which the outstanding request was sent, if there is one.
    asked: Option<u64>,
    /// Current backoff in scans if the last request got no response, otherwise 0.
    silence: u64,
}

/// A request to the helper process to read the attribute files of one device.
#[derive(Debug)]
pub struct Reading {
    place: Place,
    files: Vec<Box<str>>,
}

/// The devices and attribute files discovered in `/sys` and `/proc/sys`.
#[derive(Debug, Default)]
struct Found {
    devices: BTreeMap<Place, Device>,
    /// Total number of attribute files of all devices.
    count: usize,
    /// Series whose value was determined during discovery.
    notes: Vec<(Key, Slot, i64)>,
    /// The node_exporter label of each hwmon chip, by chip name.
    chips: BTreeMap<String, String>,
}

/// Collects metrics from single-value files in `/sys` and `/proc/sys`.
#[derive(Debug, Default)]
pub struct Attributes {
    root: PathBuf,
    /// Whether lxcfs serves the CPU directory. It is skipped then, because reads may hang and `/proc/stat`
    /// numbers the CPUs differently.
    lacks_processors: bool,
    found: Found,
}

impl Attributes {
    /// Creates a collector. `root` is `/` except in tests.
    pub fn new(root: &Path) -> Attributes {
        Attributes {
            root: root.into(),
            ..Attributes::default()
        }
    }

    /// Excludes directories that a FUSE server such as lxcfs provides.
    pub fn without(mut self, served: &Served) -> Attributes {
        self.lacks_processors = served.has(Path::new("/sys").join(PROCESSORS));
        self
    }

    /// Sends read requests to the helper process for all devices that are due.
    pub fn ask(&mut self, helper: &mut Helper, pass: u64) {
        if pass % LOOK == 1 {
            self.look();
        }
        for (index, (place, device)) in self.found.devices.iter_mut().enumerate() {
            let Turns { next, asked, silence } = device.turns;
            if asked.is_some_and(|since| pass > since + ROUND) {
                device.forget();
            }
            let is_due = next == 0 || (pass >= next && (pass + index as u64) % ROUND == 0);
            if asked.is_some() || !is_due {
                continue;
            }
            if device.sleeper.as_mut().is_some_and(|one| !one.is_awake()) {
                device.forget();
                device.turns.next = pass + device.least_pause;
                continue;
            }
            device.turns.asked = Some(pass);
            let reading = Reading {
                place: place.clone(),
                files: device.attributes.iter().map(|one| one.file.clone()).collect(),
            };
            helper.ask(Question::Device(reading), silence > 0);
        }
    }

    /// Handles a response from the helper process. Returns a log message if the device has just become
    /// unresponsive.
    pub fn take(&mut self, reading: &Reading, answer: io::Result<Answer>, pass: u64) -> Option<String> {
        let device = self.found.devices.get_mut(&reading.place)?;
        let before = std::mem::take(&mut device.turns).silence;
        let text = match answer {
            Ok(answer) => answer.text,
            Err(e) => {
                device.forget();
                device.turns.silence = longer_pause(before);
                device.turns.next = pass + device.turns.silence;
                let dir = reading.place.0.display();
                return (before == 0)
                    .then(|| format!("cannot read {dir}: {e}; its metrics are missing until it responds"));
            }
        };
        let mut texts = text.split(|b| *b == 0);
        let took: u64 = texts.next().and_then(number).unwrap_or(0);
        device.turns.next = pass + (took / SLOW).max(device.least_pause).max(1);
        for (file, text) in reading.files.iter().zip(texts) {
            // Match by name, because discovery may have changed the device's files since the request.
            if let Some(attribute) = device.attributes.iter_mut().find(|one| one.file == *file) {
                attribute.take(&String::from_utf8_lossy(text));
            }
        }
        None
    }

    /// Records the cached values of all attributes.
    pub fn record(&mut self, history: &mut History) {
        for attribute in self
            .found
            .devices
            .values_mut()
            .flat_map(|one| &mut one.attributes)
        {
            if let Some(value) = &attribute.value {
                history.record_at(&mut attribute.slot, || attribute.key.clone(), value.clone());
            }
        }
        for (key, slot, value) in &mut self.found.notes {
            history.record_at(slot, || key.clone(), Value::Integer(*value));
        }
    }

    /// Returns the label that node_exporter uses for the hwmon sensor chip `chip`.
    pub fn chip_label(&self, chip: &str) -> Option<&str> {
        self.found.chips.get(chip).map(String::as_str)
    }

    /// Rediscovers the attribute files. Files that were already tracked keep their state.
    fn look(&mut self) {
        let (mut found, sys) = (Found::default(), self.root.join("sys"));
        let limits = self.root.join("proc/sys");
        for (file, metric) in LIMITS.iter().filter(|(file, _)| limits.join(file).exists()) {
            found.add(&limits, file, Whole, &[("metric", metric)]);
        }
        for (name, dir) in entries(&sys.join("class/net"), "") {
            // Skip regular files such as `bonding_masters`, which are not interfaces.
            if !dir.is_dir() {
                continue;
            }
            for (file, metric, unit) in LINK {
                found.add(&dir, file, unit, &[("interface", &name), ("metric", metric)]);
            }
            found.interface(&name, &dir);
        }
        for (name, dir) in entries(&sys.join("class/power_supply"), "") {
            for (file, metric) in [("online", "power.online"), ("capacity", "power.capacity")] {
                found.add(&dir, file, Whole, &[("metric", metric), ("power_supply", &name)]);
            }
        }
        let processors = if self.lacks_processors {
            Vec::new()
        } else {
            entries(&sys.join(PROCESSORS), "cpu")
        };
        for (core, dir) in processors {
            let dir = dir.join("cpufreq");
            if !dir.exists() {
                continue;
            }
            for (file, metric, unit) in FREQUENCY {
                found.add(&dir, file, unit, &[("core", &core), ("metric", metric)]);
            }
        }
        found.disks(&sys.join("block"), &self.root.join("run/udev/data"));
        found.physical(&sys);
        found.thermal(&sys.join("class/thermal"));
        found.chips(&sys.join("class/hwmon"));
        for (place, device) in &mut found.devices {
            if let Some(old) = self.found.devices.remove(place) {
                device.inherit(old);
            }
        }
        self.found = found;
    }
}

impl Device {
    /// Clears the cached values, so that the series show a gap instead of stale data.
    fn forget(&mut self) {
        self.attributes.iter_mut().for_each(|one| one.value = None);
    }

    /// Carries over the schedule and cached values from before the last discovery.
    fn inherit(&mut self, old: Device) {
        self.turns = old.turns;
        self.sleeper = self.sleeper.take().map(|new| old.sleeper.unwrap_or(new));
        for old in old.attributes {
            match self.attributes.iter_mut().find(|new| new.file == old.file) {
                Some(new) if new.key == old.key => *new = old,
                Some(new) if matches!(new.unit, Word) && old.value.is_some() => {
                    new.take(old.key.get(&old.file).unwrap_or_default());
                }
                _ => {}
            }
        }
    }
}

impl Attribute {
    /// Updates the value from the file contents. `text` is empty if the read failed, as it does for
    /// unconnected sensors.
    fn take(&mut self, text: &str) {
        let number = || text.parse::<i64>().ok();
        self.value = match self.unit {
            IsUp => (!text.is_empty()).then(|| Value::Integer(i64::from(text == "up"))),
            Whole => number().map(Value::Integer),
            Parts(parts) => number().map(|n| Value::Float(n as f64 / parts)),
            // An interface without a link reports a speed of -1.
            Times(times) => number()
                .filter(|n| *n >= 0)
                .map(|n| Value::Integer(n.saturating_mul(times))),
            Word => Some(Value::Integer(1)),
        };
        if matches!(self.unit, Word) && self.key.get(&self.file).unwrap_or_default() != text {
            let others = self.key.pairs().filter(|(name, _)| **name != *self.file);
            let word = if text.is_empty() {
                None
            } else {
                Some((&*self.file, text))
            };
            let key = Key::new(&others.chain(word).collect::<Vec<_>>());
            (self.key, self.slot) = (key, Slot::default());
        }
    }
}

impl Reading {
    /// Serializes the request for the helper process.
    pub fn to_message(&self) -> Vec<u8> {
        let files = self.files.iter().map(|file| file.as_bytes());
        let all: Vec<&[u8]> = [self.place.0.as_os_str().as_bytes()]
            .into_iter()
            .chain(files)
            .collect();
        all.join(&0)
    }

    /// Handles a serialized request in the helper process. The response contains the elapsed milliseconds and
    /// the contents of each file, separated by NUL bytes.
    pub fn answer(message: &[u8]) -> Answer {
        let mut names = message.split(|b| *b == 0).map(OsStr::from_bytes);
        let dir = Path::new(names.next().unwrap_or_default());
        let (start, mut texts, mut buffer) = (monotonic::millis(), Vec::new(), [0; 64]);
        for name in names {
            let length = File::open(dir.join(name)).and_then(|mut file| file.read(&mut buffer));
            let text = buffer.get(..length.unwrap_or(0)).unwrap_or_default();
            texts.push(0);
            texts.extend(text.trim_ascii().iter().filter(|b| **b != 0));
        }
        let took = (monotonic::millis() - start).to_string();
        Answer {
            text: [took.as_bytes(), &texts].concat(),
            files: Vec::new(),
        }
    }
}

impl Found {
    /// Registers an attribute file of the device in `dir`. The file does not have to exist.
    fn add(&mut self, dir: &Path, file: &str, unit: Unit, key: &[(&str, &str)]) {
        if self.count >= MOST {
            return;
        }
        self.count += 1;
        let mut place = (dir.to_path_buf(), 0);
        while self
            .devices
            .get(&place)
            .is_some_and(|part| part.attributes.len() >= AT_ONCE)
        {
            place.1 += 1;
        }
        let attributes = &mut self.devices.entry(place).or_default().attributes;
        attributes.reserve_exact(1);
        attributes.push(Attribute {
            file: file.into(),
            unit,
            key: Key::new(key),
            slot: Slot::default(),
            value: None,
        });
    }

    /// Registers a series whose value is already available.
    fn note(&mut self, value: i64, key: &[(&str, &str)]) {
        if self.notes.len() < MOST {
            self.notes.push((Key::new(key), Slot::default(), value));
        }
    }
}

/// Lists the entries of `dir` as (name, path). If `prefix` is not empty, only entries named `prefix` plus a
/// number are listed, and the name is that number.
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

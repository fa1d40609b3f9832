//! Numbers that have a file each: sensors, frequencies, batteries, network interfaces, limits of the kernel.
//!
//! There may be hundreds, and none is in a hurry: each is read every eighth pass, and each pass records what is known of all.
//! Drivers may take seconds for one, or never answer, so the helper reads them, a device at a time. Once a minute it is looked
//! which there are, with the words that the kernel has at hand.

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

/// Passes between two looks at which files there are.
const LOOK: u64 = 30;
/// Passes in which all are read once.
const ROUND: u64 = 8;
/// A slow device is left alone for a pass for each so many milliseconds that it took: a hundred times as long, as a rule.
const SLOW: u64 = 20;
/// Most files, and most of them in one question.
const MOST: usize = 5000;
const AT_ONCE: usize = 16;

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
    /// No number, but a word of the key, under the name of the file; the value is 1.
    Word,
}

use Unit::{IsUp, Parts, Times, Whole, Word};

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

/// Below `/sys`.
const PROCESSORS: &str = "devices/system/cpu";
/// Files of a processor's frequency, kilohertz.
const FREQUENCY: [(&str, &str, Unit); 3] = [
    ("scaling_cur_freq", "frequency.current", Times(1000)),
    ("scaling_max_freq", "frequency.max", Times(1000)),
    ("scaling_min_freq", "frequency.min", Times(1000)),
];

/// A file with a number.
#[derive(Debug)]
struct Attribute {
    file: Box<str>,
    unit: Unit,
    key: Key,
    slot: Slot,
    value: Option<Value>,
}

/// Its directory, and which part of it if there are many files.
type Place = (PathBuf, usize);

/// Files that are read together.
#[derive(Debug, Default)]
struct Device {
    attributes: Vec<Attribute>,
    /// Passes between two questions at least.
    least_pause: u64,
    sleeper: Option<Sleeper>,
    turns: Turns,
}

/// When a device is asked, in passes.
#[derive(Debug, Default, Clone, Copy)]
struct Turns {
    /// Not before this one; 0: it never was.
    next: u64,
    /// Since when the helper has the question.
    asked: Option<u64>,
    /// The pause after the last question, if that had no answer; else 0.
    silence: u64,
}

/// A question for the helper.
#[derive(Debug)]
pub struct Reading {
    place: Place,
    files: Vec<Box<str>>,
}

/// What there is.
#[derive(Debug, Default)]
struct Found {
    devices: BTreeMap<Place, Device>,
    /// Files of all of them.
    count: usize,
    /// Numbers that were known when they were found.
    notes: Vec<(Key, Slot, i64)>,
    /// What node_exporter calls each chip.
    chips: BTreeMap<String, String>,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Attributes {
    root: PathBuf,
    /// lxcfs serves the directory of the processors: that may hang, and `/proc/stat` has other numbers for them.
    lacks_processors: bool,
    found: Found,
}

impl Attributes {
    /// `root` is `/`, but for tests.
    pub fn new(root: &Path) -> Attributes {
        Attributes {
            root: root.into(),
            ..Attributes::default()
        }
    }

    /// The same without what a program serves.
    pub fn without(mut self, served: &Served) -> Attributes {
        self.lacks_processors = served.has(Path::new("/sys").join(PROCESSORS));
        self
    }

    /// Asks for those whose turn it is.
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

    /// Takes an answer. Returns a line for the log, if the device has just fallen silent.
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
            // The files may be others by now.
            if let Some(attribute) = device.attributes.iter_mut().find(|one| one.file == *file) {
                attribute.take(&String::from_utf8_lossy(text));
            }
        }
        None
    }

    /// Records what is known of all.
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

    /// What node_exporter calls a chip.
    pub fn chip_label(&self, chip: &str) -> Option<&str> {
        self.found.chips.get(chip).map(String::as_str)
    }

    /// Finds the files. What is known of those that were there already stays.
    fn look(&mut self) {
        let (mut found, sys) = (Found::default(), self.root.join("sys"));
        let limits = self.root.join("proc/sys");
        for (file, metric) in LIMITS.iter().filter(|(file, _)| limits.join(file).exists()) {
            found.add(&limits, file, Whole, &[("metric", metric)]);
        }
        for (name, dir) in entries(&sys.join("class/net"), "") {
            // `bonding_masters` is none.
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
        let processors = (!self.lacks_processors).then(|| entries(&sys.join(PROCESSORS), "cpu"));
        for (core, dir) in processors.unwrap_or_default() {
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
    /// What was not measured is a gap.
    fn forget(&mut self) {
        self.attributes.iter_mut().for_each(|one| one.value = None);
    }

    /// Goes on with what was known before the last look.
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
    /// Takes the text of its file, which is empty if it could not be read: sensors without a wire give errors.
    fn take(&mut self, text: &str) {
        let number = || text.parse::<i64>().ok();
        self.value = match self.unit {
            IsUp => (!text.is_empty()).then(|| Value::Integer(i64::from(text == "up"))),
            Whole => number().map(Value::Integer),
            Parts(parts) => number().map(|n| Value::Float(n as f64 / parts)),
            // An interface without a cable has a speed of -1.
            Times(times) => number()
                .filter(|n| *n >= 0)
                .map(|n| Value::Integer(n.saturating_mul(times))),
            Word => Some(Value::Integer(1)),
        };
        if matches!(self.unit, Word) && self.key.get(&self.file).unwrap_or_default() != text {
            let others = self.key.pairs().filter(|(name, _)| **name != *self.file);
            let word = Some((&*self.file, text)).filter(|_| !text.is_empty());
            let key = Key::new(&others.chain(word).collect::<Vec<_>>());
            (self.key, self.slot) = (key, Slot::default());
        }
    }
}

impl Reading {
    /// The question for the helper.
    pub fn to_message(&self) -> Vec<u8> {
        let files = self.files.iter().map(|file| file.as_bytes());
        let all: Vec<&[u8]> = [self.place.0.as_os_str().as_bytes()]
            .into_iter()
            .chain(files)
            .collect();
        all.join(&0)
    }

    /// The helper's answer to it: the milliseconds that it took, and the texts.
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
    /// A file that a device may have.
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

    /// A number that is known already.
    fn note(&mut self, value: i64, key: &[(&str, &str)]) {
        if self.notes.len() < MOST {
            self.notes.push((Key::new(key), Slot::default(), value));
        }
    }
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

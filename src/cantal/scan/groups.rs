//! Determines the cgroup name of each process and collects the kernel's per-cgroup statistics (see
//! cgroups(7)).

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::machine::{level, words};
use crate::cantal::history::{History, Key, Slot};
use crate::metrics::values::Value;
use crate::sys::cgroup::layout::{below_mount, group_in, memberships, mounts, Membership, Mount};
use crate::sys::cgroup::Version;
use crate::sys::proc::{field, number, Kept};

/// Number of scans without a process after which a cgroup is dropped.
const GONE: u64 = 2;
/// Number of scans between searches for files that a cgroup lacks. Controllers can be enabled at runtime.
const LOOK: u64 = 30;

/// Number of scans between two reads of the files in `SLOW_FILES`.
const SLOW: u64 = 8;
/// Files that are not read on every scan. Limits rarely change, and `memory.stat` is expensive for the kernel
/// to compute.
const SLOW_FILES: [&str; 5] = [
    "memory.stat",
    "memory.max",
    "memory.limit_in_bytes",
    "memory.events",
    "pids.max",
];
/// `memory.stat` is reread early if a cgroup's memory usage has changed by more than one sixteenth plus this
/// amount.
const MOVED: u64 = 4 << 20;
/// Values from this threshold up mean "no limit". cgroup v1 reports that as a huge number rounded down to
/// whole pages.
const NO_LIMIT: u64 = 1 << 62;

/// The location of a value within a cgroup file.
#[derive(Debug, Clone, Copy)]
enum Place {
    /// The value does not exist in cgroup v1.
    Nowhere,
    /// The file contains only the value.
    Alone,
    /// The file contains only the value, in nanoseconds.
    Nanoseconds,
    /// The value is on the line that starts with this key.
    Line(&'static str),
    /// The value is on the line with the first key or, on older kernels, with the second key.
    Either(&'static str, &'static str),
    /// The value is the sum over all devices of `key 123` or `key=123`.
    Devices(&'static str),
    /// The value is the `total` of the PSI line `some avg10=0.00 … total=123`.
    Pressure,
}

use Place::{Alone, Devices, Either, Line, Nanoseconds, Nowhere, Pressure};

/// Definition of a cgroup metric: its name, whether it is a counter, its cgroup v1 source (controller, file,
/// location) and its cgroup v2 source (file, location).
type Measure = (
    &'static str,
    bool,
    (&'static str, &'static str, Place),
    (&'static str, Place),
);

const NEITHER: (&str, &str, Place) = ("", "", Nowhere);
const IO_BYTES: &str = "blkio.throttle.io_service_bytes";
const IO_COUNT: &str = "blkio.throttle.io_serviced";

#[rustfmt::skip]
const MEASURES: [Measure; 23] = [
    ("cgroup.cpu.usage",          true,  ("cpuacct", "cpuacct.usage", Nanoseconds),               ("cpu.stat", Line("usage_usec"))),
    ("cgroup.cpu.user",           true,  ("cpuacct", "cpuacct.usage_user", Nanoseconds),          ("cpu.stat", Line("user_usec"))),
    ("cgroup.cpu.system",         true,  ("cpuacct", "cpuacct.usage_sys", Nanoseconds),           ("cpu.stat", Line("system_usec"))),
    ("cgroup.cpu.throttled",      true,  ("cpu", "cpu.stat", Line("nr_throttled")),               ("cpu.stat", Line("nr_throttled"))),
    ("cgroup.cpu.throttled_time", true,  NEITHER,                                                 ("cpu.stat", Line("throttled_usec"))),
    ("cgroup.cpu.pressure",       true,  NEITHER,                                                 ("cpu.pressure", Pressure)),
    ("cgroup.memory.current",     false, ("memory", "memory.usage_in_bytes", Alone),              ("memory.current", Alone)),
    ("cgroup.memory.limit",       false, ("memory", "memory.limit_in_bytes", Alone),              ("memory.max", Alone)),
    ("cgroup.memory.swap",        false, ("memory", "memory.stat", Line("total_swap")),           ("memory.swap.current", Alone)),
    ("cgroup.memory.anonymous",   false, ("memory", "memory.stat", Line("total_rss")),            ("memory.stat", Line("anon"))),
    ("cgroup.memory.file",        false, ("memory", "memory.stat", Line("total_cache")),          ("memory.stat", Line("file"))),
    ("cgroup.memory.inactive_file", false, ("memory", "memory.stat", Line("total_inactive_file")),  ("memory.stat", Line("inactive_file"))),
    ("cgroup.memory.kernel",      false, NEITHER,                                                 ("memory.stat", Either("kernel", "slab"))),
    ("cgroup.memory.faults",      true,  ("memory", "memory.stat", Line("total_pgmajfault")),     ("memory.stat", Line("pgmajfault"))),
    ("cgroup.memory.killed",      true,  ("memory", "memory.oom_control", Line("oom_kill")),      ("memory.events", Line("oom_kill"))),
    ("cgroup.memory.pressure",    true,  NEITHER,                                                 ("memory.pressure", Pressure)),
    ("cgroup.pids.current",       false, ("pids", "pids.current", Alone),                         ("pids.current", Alone)),
    ("cgroup.pids.limit",         false, ("pids", "pids.max", Alone),                             ("pids.max", Alone)),
    ("cgroup.io.read_bytes",      true,  ("blkio", IO_BYTES, Devices("Read")),                    ("io.stat", Devices("rbytes"))),
    ("cgroup.io.write_bytes",     true,  ("blkio", IO_BYTES, Devices("Write")),                   ("io.stat", Devices("wbytes"))),
    ("cgroup.io.read_ops",        true,  ("blkio", IO_COUNT, Devices("Read")),                    ("io.stat", Devices("rios"))),
    ("cgroup.io.write_ops",       true,  ("blkio", IO_COUNT, Devices("Write")),                   ("io.stat", Devices("wios"))),
    ("cgroup.io.pressure",        true,  NEITHER,                                                 ("io.pressure", Pressure)),
];

impl Place {
    /// Extracts the value from `text`. Returns `None` if it is missing or means "no limit".
    fn find(self, text: &[u8]) -> Option<u64> {
        match self {
            Nowhere => None,
            Alone => number(text.trim_ascii()).filter(|limit| *limit < NO_LIMIT),
            Nanoseconds => number::<u64>(text.trim_ascii()).map(|time| time / 1000),
            Line(name) => number(field(text, name)?),
            Either(new, old) => Line(new).find(text).or_else(|| Line(old).find(text)),
            Devices(word) => Some(sum(text, word.as_bytes())),
            Pressure => number(words(text).find_map(|word| word.strip_prefix(b"total="))?),
        }
    }
}

/// Sums a field over all devices. The format is `8:0 Read 123` in cgroup v1 and `8:0 rbytes=123 wbytes=4` in
/// v2.
fn sum(text: &[u8], name: &[u8]) -> u64 {
    let mut words = words(text).peekable();
    let mut sum = 0u64;
    while let Some(word) = words.next() {
        let value = if word == name {
            words.peek().copied()
        } else {
            word.strip_prefix(name).and_then(|rest| rest.strip_prefix(b"="))
        };
        sum = sum.saturating_add(value.and_then(number).unwrap_or(0));
    }
    sum
}

/// Derives a cgroup name from the contents of `/proc/PID/cgroup`, by joining the path components with dots
/// and removing systemd suffixes. Returns `None` for the root cgroup and for login sessions, whose number is
/// unbounded.
pub fn name(text: &[u8]) -> Option<String> {
    named(&memberships(&String::from_utf8_lossy(text)))
}

fn named(all: &[Membership]) -> Option<String> {
    let path = |wanted: &dyn Fn(&Membership) -> bool| {
        let found = all.iter().find(|m| wanted(m) && m.path != "/");
        found.map(|m| m.path.as_str())
    };
    let is_named = |m: &Membership| m.controllers.iter().any(|c| c.starts_with("name="));
    // Container managers that do not use systemd create cgroups only in the controller hierarchies.
    let has_unit = all.iter().any(|m| is_named(m) || m.controllers.is_empty());
    let found = path(&is_named)
        .or_else(|| path(&|m| m.controllers.is_empty()))
        .or_else(|| path(&|_| !has_unit))?;
    let parts: Vec<&str> = found.split('/').filter(|part| !part.is_empty()).collect();
    let stem = |part: &'_ str| {
        let endings = [".slice", ".scope", ".service"];
        let cut = endings.iter().find_map(|ending| part.strip_suffix(ending));
        cut.unwrap_or(part).to_string()
    };
    let last = parts.last()?;
    let is_unlisted = last.ends_with(".swap") || last.ends_with(".mount");
    // Long-running user services, such as rootless containers, are below the user's service manager
    // (`user@UID`).
    let is_login = stem(parts.first()?) == "user" && !parts.iter().any(|part| part.starts_with("user@"));
    // A path that contains `..` is outside the agent's cgroup namespace.
    if parts.contains(&"..") || is_login || is_unlisted {
        return None;
    }
    Some(parts.into_iter().map(stem).collect::<Vec<_>>().join("."))
}

#[derive(Default)]
struct Group {
    files: Vec<GroupFile>,
    /// Memory usage in bytes when `memory.stat` was last read.
    memory: u64,
    /// History slot of `cgroup.memory.working_set`.
    working_set: Slot,
    /// The last scan in which the cgroup contained a process.
    seen: u64,
    /// The last scan in which missing files were searched for.
    looked: u64,
}

/// An open cgroup file and the cached values of the metrics in it.
struct GroupFile {
    path: PathBuf,
    file: Kept,
    is_slow: bool,
    measures: Vec<(&'static Measure, Place, Slot, Option<Value>)>,
}

impl GroupFile {
    /// Rereads the values. Returns `true` if the file had to be reopened, which happens when a restarted
    /// service gets a new cgroup with the same name.
    fn read(&mut self, buffer: &mut Vec<u8>) -> bool {
        let mut text = self.file.all(buffer);
        let is_gone = text
            .as_ref()
            .is_err_and(|e| e.raw_os_error() == Some(libc::ENODEV));
        let new = if is_gone {
            Kept::open(&self.path).ok()
        } else {
            None
        };
        let is_new = new.is_some();
        if let Some(new) = new {
            self.file = new;
            text = self.file.all(buffer);
        }
        for ((_, grows, ..), place, _, value) in &mut self.measures {
            let number = text.as_ref().ok().and_then(|text| place.find(text));
            *value = number.map(|n| if *grows { Value::Counter(n) } else { level(n) });
        }
        is_new
    }
}

/// Collects the statistics of all cgroups that contain processes.
#[derive(Default)]
pub struct Groups {
    mounts: Vec<Mount>,
    known: BTreeMap<String, Group>,
    buffer: Vec<u8>,
}

impl Groups {
    /// Creates a collector for the cgroup hierarchies listed in the contents of `/proc/self/mountinfo`.
    pub fn new(mountinfo: &[u8]) -> Groups {
        Groups {
            mounts: mounts(mountinfo),
            ..Groups::default()
        }
    }

    /// Notes that the cgroup `name` contains a process. `text` is the process's `/proc/PID/cgroup`, which is
    /// needed if the cgroup may be new.
    pub fn see(&mut self, name: &str, text: Option<&[u8]>, pass: u64) {
        if let Some(group) = self.known.get_mut(name) {
            group.seen = pass;
            if pass < group.looked + LOOK {
                return;
            }
        }
        let Some(text) = text else { return };
        let all = memberships(&String::from_utf8_lossy(text));
        let mut group = self.known.remove(name).unwrap_or_default();
        (group.seen, group.looked) = (pass, pass);
        for measure in &MEASURES {
            let mut known = group.files.iter().flat_map(|file| &file.measures);
            if known.any(|((metric, ..), ..)| *metric == measure.0) {
                continue;
            }
            let Some((path, place)) = self.file(measure, &all) else {
                continue;
            };
            let measured = (measure, place, Slot::default(), None);
            if let Some(known) = group.files.iter_mut().find(|known| known.path == path) {
                known.measures.push(measured);
            } else if let Ok(file) = Kept::open(&path) {
                let is_slow = SLOW_FILES.iter().any(|name| path.ends_with(name));
                group.files.push(GroupFile {
                    path,
                    file,
                    is_slow,
                    measures: vec![measured],
                });
            }
        }
        self.known.insert(name.to_string(), group);
    }

    /// Returns the file that holds a metric, from the first hierarchy in which it exists.
    fn file(&self, measure: &Measure, all: &[Membership]) -> Option<(PathBuf, Place)> {
        let (_, _, (controller, v1, old), (v2, new)) = *measure;
        let files = self.mounts.iter().filter_map(|mount| {
            let (file, place) = match mount.version {
                Version::Two => (v2, new),
                Version::One if mount.controllers.iter().any(|c| c == controller) => (v1, old),
                Version::One => return None,
            };
            let path = group_in(all, mount).filter(|path| *path != "/")?;
            Some((mount.point.join(below_mount(mount, path)?).join(file), place))
        });
        files.into_iter().find(|(path, _)| path.exists())
    }

    /// Records the statistics of each cgroup and drops cgroups that no longer contain processes.
    pub fn record(&mut self, history: &mut History, pass: u64) {
        self.known.retain(|_, group| pass - group.seen < GONE);
        for (index, (name, group)) in self.known.iter_mut().enumerate() {
            let (mut memory, mut cache) = (None, 0);
            // Read all files when a cgroup becomes empty. Its last process may have been OOM-killed, which
            // only a slow file reports.
            let mut wants_all = group.seen != pass || (pass + index as u64) % SLOW == 0;
            for file in &mut group.files {
                let is_new = file.measures.iter().all(|(.., value)| value.is_none());
                let is_stat = file.path.ends_with("memory.stat");
                let has_moved =
                    is_stat && memory.is_some_and(|now| group.memory.abs_diff(now) > now / 16 + MOVED);
                if !file.is_slow || is_new || has_moved || wants_all {
                    if is_stat {
                        group.memory = memory.unwrap_or(0);
                    }
                    wants_all |= file.read(&mut self.buffer);
                }
                for ((metric, ..), _, slot, value) in &mut file.measures {
                    match (*metric, &value) {
                        ("cgroup.memory.current", Some(Value::Integer(now))) => memory = Some(*now as u64),
                        ("cgroup.memory.inactive_file", Some(Value::Integer(now))) => cache = *now as u64,
                        _ => {}
                    }
                    if let Some(value) = value {
                        let key = || Key::new(&[("cgroup", name), ("metric", metric)]);
                        history.record_at(slot, key, value.clone());
                    }
                }
            }
            // The working set excludes inactive file cache, which the kernel can reclaim immediately.
            if let Some(memory) = memory {
                let key = || Key::new(&[("cgroup", name), ("metric", "cgroup.memory.working_set")]);
                history.record_at(&mut group.working_set, key, level(memory.saturating_sub(cache)));
            }
        }
    }
}

/// Extracts `metric` from the contents of a cgroup v1 or v2 file, for tests. For line-based files, `line`
/// must be the key of the metric.
#[cfg(test)]
pub fn find(metric: &str, file: &str, line: &str, text: &[u8]) -> Option<u64> {
    let (_, _, (_, v1, old), (v2, new)) = MEASURES.iter().find(|(name, ..)| *name == metric)?;
    let fits = |place: &Place| !matches!(place, Line(name) if *name != line);
    let places = [(v1, old), (v2, new)].into_iter();
    places
        .filter(|(name, place)| **name == file && fits(place))
        .find_map(|(_, place)| place.find(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_of_the_kernel_has_page_tables_where_it_tells() {
        let kernel = |text: &str| find("cgroup.memory.kernel", "memory.stat", "", text.as_bytes());
        assert_eq!(
            kernel("kernel 900\nkernel_stack 20\npagetables 800\nslab 80\n"),
            Some(900)
        );
        assert_eq!(kernel("kernel_stack 20\nslab_reclaimable 7\nslab 80\n"), Some(80));
    }

    /// See google/cadvisor#3015.
    #[test]
    fn a_limit_that_is_set_later_and_the_kill_of_the_last_process_are_seen() {
        let top = crate::sys::fs::tests::Temp::new();
        std::fs::create_dir(top.0.join("web")).unwrap();
        let write = |file: &str, text: &str| std::fs::write(top.0.join("web").join(file), text).unwrap();
        let mounts = format!("30 1 0:26 / {} rw - cgroup2 cgroup2 rw", top.0.display());
        let mut groups = Groups::new(mounts.as_bytes());
        let mut history = History::new(crate::cantal::history::tests::LIMITS);
        let mut killed = |pass, runs: bool| {
            history.begin(pass * 2000);
            if runs {
                groups.see("web", Some(b"0::/web"), pass);
            }
            groups.record(&mut history, pass);
            let key = [("cgroup", "web"), ("metric", "cgroup.memory.killed")];
            history.get(&key).map(|view| view.last())
        };
        assert_eq!(killed(1, true), None);
        write("memory.events", "oom 0\noom_kill 0\n");
        assert_eq!(
            (2..=33).filter_map(|pass| killed(pass, true)).last(),
            Some((0, 0))
        );
        write("memory.events", "oom 1\noom_kill 1\n");
        assert_eq!(killed(34, false), Some((1, 0)));
    }

    #[test]
    fn names_of_groups() {
        for (text, expected) in [
            (
                "1:name=systemd:/system.slice/elasticsearch.service",
                Some("system.elasticsearch"),
            ),
            (
                "0::/machine.slice/libpod-06e5.scope\n",
                Some("machine.libpod-06e5"),
            ),
            (
                "3:cpu:/\n1:name=systemd:/lithos.slice/shop:web.0.scope\n0::/",
                Some("lithos.shop:web.0"),
            ),
            (
                "2:cpu,cpuacct:/docker/b29f\n1:memory:/docker/b29f",
                Some("docker.b29f"),
            ),
            ("4:memory:/jail/x\n1:name=systemd:/\n0::/", None),
            ("1:name=systemd:/\n0::/kubepods.slice/a.scope", Some("kubepods.a")),
            ("0::/user.slice/user-1000.slice/session-1.scope", None),
            ("0::/user/1000", None),
            (
                "0::/user.slice/user-1000.slice/user@1000.service/user.slice/libpod-7.scope",
                Some("user.user-1000.user@1000.user.libpod-7"),
            ),
            ("0::/system.slice/dev-sda2.swap", None),
            ("0::/../../user-1000.slice/session-520.scope", None),
            ("0::/init.scope", Some("init")),
            ("0::/", None),
            ("nonsense", None),
        ] {
            assert_eq!(name(text.as_bytes()).as_deref(), expected, "{text}");
        }
        assert_eq!(name(b"0::/caf\xe9.scope").as_deref(), Some("caf\u{fffd}"));
    }

    #[test]
    fn figures_of_both_versions() {
        let v1 = b"8:0 Read 5\n8:0 Write 6\n8:0 Total 11\n8:16 Read 1\nTotal 12\n";
        let v2 = b"7:7 7:6 8:0 rbytes=10 wbytes=20 rios=1\n8:16 rbytes=1 wbytes=2";
        for (metric, file, text, expected) in [
            (
                "cgroup.cpu.usage",
                "cpuacct.usage",
                &b"95996653175\n"[..],
                Some(95_996_653),
            ),
            (
                "cgroup.cpu.throttled",
                "cpu.stat",
                b"nr_throttled 77\nuser_usec 1\n",
                Some(77),
            ),
            ("cgroup.io.read_bytes", IO_BYTES, v1, Some(6)),
            ("cgroup.io.write_bytes", IO_BYTES, v1, Some(6)),
            ("cgroup.io.read_bytes", "io.stat", v2, Some(11)),
            ("cgroup.io.write_bytes", "io.stat", v2, Some(22)),
            ("cgroup.io.read_ops", "io.stat", v2, Some(1)),
            ("cgroup.memory.limit", "memory.max", b"max\n", None),
            (
                "cgroup.memory.limit",
                "memory.limit_in_bytes",
                b"9223372036854771712\n",
                None,
            ),
            (
                "cgroup.cpu.pressure",
                "cpu.pressure",
                b"some avg10=1.00 total=5\nfull avg10=0.00 total=3\n",
                Some(5),
            ),
        ] {
            assert_eq!(
                find(metric, file, "nr_throttled", text),
                expected,
                "{metric} {file}"
            );
        }
    }
}

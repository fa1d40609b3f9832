//! One look at everything: the machine, its processes, their groups, and what applications publish.
//!
//! | file | from where |
//! |---|---|
//! | `machine` | `/proc/stat`, `meminfo`, `diskstats`…: functions on their texts |
//! | `kernel` | `/proc/vmstat`, `pressure`, `net/sockstat`…: the same |
//! | `memory` | the cache of ZFS, and what programs can still get |
//! | `raid` | `/proc/mdstat`: the same |
//! | `sockets`, `connections` | `/proc/net/tcp`, `udp` |
//! | `attributes` | `/sys` and `/proc/sys`: a file for each number |
//! | `clock` | adjtimex(2) |
//! | `filesystems` | statvfs(3) |
//! | `processes` | `/proc/PID` |
//! | `groups` | `/sys/fs/cgroup` |
//! | `applications` | files that `CANTAL_PATH` names |
//!
//! `estimates` keeps counts that the kernel only estimates from falling.
//!
//! What is read in each pass stays open. Nothing that is missing or unreadable ends a pass.

mod applications;
mod attributes;
mod clock;
mod connections;
#[cfg(test)]
pub mod corpus;
mod estimates;
mod filesystems;
mod groups;
mod kernel;
mod machine;
mod memory;
mod processes;
mod raid;
mod sockets;

use std::collections::HashMap;
use std::io;
use std::path::Path;

pub use applications::opener::{main as open_files, NAME as OPENER};
use applications::Applications;
use attributes::Attributes;
use connections::Connections;
use estimates::Estimates;
pub use filesystems::Disk;
use filesystems::Filesystems;
use groups::Groups;
use machine::SOURCES;
pub use processes::Process;
use processes::{Processes, Units};
use scan_fmt::scan_fmt;
use sockets::Sockets;

use super::history::{History, Key};
use crate::metrics::values::Value;
use crate::sys::proc::{field, kilobytes, number, Kept, Proc};

/// Half of the descriptors that are left for everything but processes.
const RESERVE: usize = 1000;

/// Everything that is looked at.
pub struct Scan {
    proc: Proc,
    sources: Vec<(Kept, &'static machine::Source)>,
    estimates: Estimates,
    filesystems: Filesystems,
    attributes: Attributes,
    sockets: Sockets,
    processes: Processes,
    groups: Groups,
    applications: Applications,
    units: Units,
    kernel: String,
    buffer: Vec<u8>,
    pass: u64,
}

impl Scan {
    /// Opens what is read in each pass. `root` is `/`, but for tests. At most so many processes are measured,
    /// which takes three descriptors each. Errors: there is no `/proc`.
    pub fn new(root: &Path, most: usize) -> io::Result<Scan> {
        let mut proc = Proc::open(&root.join("proc"))?;
        let stat = String::from_utf8_lossy(proc.read_all("stat").unwrap_or_default());
        let boot = stat.lines().find(|line| line.starts_with("btime"));
        let units = Units {
            boot_time: boot
                .and_then(|line| scan_fmt!(line, "btime {d}", u64).ok())
                .unwrap_or(0),
            ..processes::units()
        };
        let version = String::from_utf8_lossy(proc.read_all("version").unwrap_or_default());
        let kernel = scan_fmt!(&version, "Linux version {}", String).unwrap_or_default();
        let mounts = proc.read_all("self/mountinfo").unwrap_or_default();
        let (groups, is_hidden) = (Groups::new(mounts), processes::are_hidden(mounts));
        let open = |source: &'static machine::Source| Some((proc.keep(source.0).ok()?, source));
        Ok(Scan {
            sources: SOURCES.iter().filter_map(open).collect(),
            estimates: Estimates::default(),
            filesystems: Filesystems::new(proc.keep("self/mountinfo").ok(), proc.keep("1/mountinfo").ok()),
            attributes: Attributes::new(root),
            sockets: Sockets::default(),
            processes: Processes::new(units, most.saturating_sub(RESERVE), is_hidden),
            groups,
            applications: Applications::default(),
            units,
            kernel,
            buffer: Vec::new(),
            pass: 0,
            proc,
        })
    }

    /// Reads everything and records it in the pass that the history has begun. Errors: `/proc` cannot be
    /// listed.
    pub fn pass(&mut self, history: &mut History) -> io::Result<()> {
        self.pass += 1;
        let mut swaps = false;
        let estimates = &mut self.estimates;
        for (file, (name, parse)) in &self.sources {
            let Ok(text) = file.all(&mut self.buffer) else {
                continue;
            };
            if *name == "meminfo" {
                swaps = kilobytes(text, "SwapTotal") != kilobytes(text, "SwapFree");
            }
            let started = Some(text)
                .filter(|_| *name == "stat")
                .and_then(|text| number(field(text, "btime")?));
            if let Some(started) = started.filter(|started| *started != self.units.boot_time) {
                self.units.boot_time = started;
                self.processes.set_boot_time(started);
            }
            let mut emit = |pairs: &[(&str, &str)], value: Value| {
                history.record(pairs, estimates.correct(pairs, value));
            };
            parse(text, &mut emit);
        }
        memory::record_available(history);
        self.filesystems.record(history, self.pass, &mut self.buffer);
        self.attributes.record(history, self.pass);
        self.sockets.record(&self.proc, history);
        clock::record(history);
        self.processes
            .read(&mut self.proc, &mut self.groups, self.pass, swaps)?;
        self.groups.record(history, self.pass);
        self.processes.record(history);
        for tracked in self.processes.tracked.values().filter(|tracked| tracked.is_fresh) {
            self.applications.see(&mut self.proc, &tracked.process);
        }
        self.applications.record(&self.processes.tracked, history);
        Ok(())
    }

    /// What the kernel says of the machine at this moment, for those who compute rates from when they have asked.
    pub fn machine(&self) -> HashMap<Key, f64> {
        let (mut found, mut buffer) = (HashMap::new(), Vec::new());
        for (file, (_, parse)) in &self.sources {
            let Ok(text) = file.all(&mut buffer) else { continue };
            parse(text, &mut |pairs, value| {
                let number = match self.estimates.corrected(pairs, value) {
                    Value::Counter(number) => number as f64,
                    Value::Integer(number) => number as f64,
                    Value::Float(number) => number,
                    Value::State(..) => return,
                };
                found.entry(Key::new(pairs)).or_insert(number);
            });
        }
        found
    }

    /// Interrupts of each processor since the start, at this moment: `take` gets their names and the counts.
    pub fn interrupts(&self, take: impl FnMut([(&str, &str); 3], &[u64])) {
        let mut buffer = Vec::new();
        let source = self.sources.iter().find(|(_, (name, _))| *name == "interrupts");
        if let Some(Ok(text)) = source.map(|(file, _)| file.all(&mut buffer)) {
            kernel::each_interrupt(text, take);
        }
    }

    /// All processes of the last pass, by PID.
    pub fn processes(&self) -> impl ExactSizeIterator<Item = &Process> {
        self.processes.tracked.values().map(|tracked| &tracked.process)
    }

    /// Whether a process was there in the last pass.
    pub fn has_process(&self, pid: u32) -> bool {
        self.processes.tracked.contains_key(&pid)
    }

    /// Whether the numbers that a process publishes may miss a pass without having ended.
    pub fn may_be_late(&self, pid: u32) -> bool {
        self.applications.may_be_late(pid)
    }

    /// The file systems of the last pass.
    pub fn disks(&self) -> &[Disk] {
        &self.filesystems.disks
    }

    /// The present TCP connections. `None`: the kernel does not let us see it.
    pub fn connections(&self) -> Option<Connections> {
        Connections::read(&self.proc)
    }

    /// Processes for which there were no descriptors left.
    pub fn unseen(&self) -> usize {
        self.processes.unseen
    }

    /// Release of the kernel.
    pub fn kernel(&self) -> &str {
        &self.kernel
    }

    /// Start of the machine, seconds since the epoch.
    pub fn boot_time(&self) -> u64 {
        self.units.boot_time
    }

    /// Lines for the log since the last time: whose metric files cannot be read, and why.
    pub fn remarks(&mut self) -> Vec<String> {
        std::mem::take(&mut self.applications.remarks)
    }

    /// Processes whose metric files are read, and values beyond the limit of their user so far.
    pub fn applications(&self) -> (usize, u64) {
        (self.applications.readable, self.applications.refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cantal::history::tests::LIMITS;

    fn reads() -> u64 {
        let text = std::fs::read("/proc/thread-self/io").unwrap();
        number(field(&text, "syscr").unwrap()).unwrap()
    }

    #[test]
    fn this_machine_is_read_with_few_calls() {
        let mut scan = Scan::new(Path::new("/"), 10_000).unwrap();
        let mut history = History::new(LIMITS);
        let mut pass = |scan: &mut Scan, number: u64| {
            history.begin(number * 2000);
            scan.pass(&mut history).unwrap();
        };
        (1..5).for_each(|number| pass(&mut scan, number));
        let before = reads();
        (5..21).for_each(|number| pass(&mut scan, number));
        let calls = reads() - before;
        let me = std::process::id();
        assert_eq!(Some(scan.boot_time()), scan.proc.boot_time());
        assert!(
            scan.kernel().starts_with(|c: char| c.is_ascii_digit()),
            "{}",
            scan.kernel()
        );
        let own = scan.processes().find(|process| process.pid == me).unwrap();
        assert!(own.rss > 1 << 20 && own.cmdline.contains("orchestration") && own.read_bytes.is_some());
        assert_eq!(own.uid, nix::unistd::getuid().as_raw());
        let pid = me.to_string();
        assert!(history.get(&[("metric", "rss"), ("pid", &pid)]).is_some() || own.cgroup.is_some());
        assert!(history.get(&[("metric", "memory.MemTotal")]).unwrap().last().0 > 1 << 20);
        // One a process that sleeps and pass, three for others, and a few for the machine, its groups, and
        // processes that come and go.
        let most = 16 * (3 * scan.processes().count() as u64 + 60);
        assert!(
            calls < most,
            "{calls} calls, {} processes",
            scan.processes().count()
        );
    }
}

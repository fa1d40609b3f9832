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
//! | `filesystems`, `remote` | statvfs(3) |
//! | `processes` | `/proc/PID` |
//! | `program` | `/proc/PID/cmdline`, `environ` |
//! | `groups` | `/sys/fs/cgroup` |
//! | `applications` | files that `CANTAL_PATH` names |
//!
//! `sources` has the files of the first four. `estimates` keeps counts that the kernel only estimates from falling. `helper` is the process that reads what may never answer.
//!
//! What is read in each pass stays open. Nothing that is missing or unreadable ends a pass.

mod applications;
mod attributes;
mod clock;
mod connections;
#[cfg(test)]
mod corpus;
mod estimates;
mod filesystems;
mod groups;
mod helper;
mod kernel;
mod machine;
mod memory;
#[cfg(test)]
mod other_machines;
mod processes;
mod program;
mod raid;
mod remote;
mod sockets;
mod sources;

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use applications::Applications;
use attributes::Attributes;
use connections::Connections;
use estimates::Estimates;
pub use filesystems::Disk;
use filesystems::Filesystems;
use groups::Groups;
pub use helper::{main as help, NAME as HELPER};
use helper::{Helper, Question};
use memory::Memory;
pub use processes::{Ended, Process};
use processes::{Processes, Units};
use program::Started;
use scan_fmt::scan_fmt;
use sockets::Sockets;
use sources::Sources;

use super::history::{History, Key};
use crate::metrics::values::Value;
use crate::sys::monotonic;
use crate::sys::proc::{field, kilobytes, number, Proc, Served};

/// Half of the descriptors that are left for everything but processes.
const RESERVE: usize = 1000;
/// So long a pass waits for the helper: what comes later is for the next one. The first has to ask for everything.
const WAIT: Duration = Duration::from_millis(50);
const FIRST_WAIT: Duration = Duration::from_secs(1);

/// Everything that is looked at.
pub struct Scan {
    proc: Proc,
    sources: Sources,
    estimates: Estimates,
    memory: Memory,
    filesystems: Filesystems,
    degraded: Vec<(String, i64)>,
    attributes: Attributes,
    sockets: Sockets,
    processes: Processes,
    groups: Groups,
    applications: Applications,
    helper: Helper,
    /// For the log: what does not answer.
    remarks: Vec<String>,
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
        let units = Units {
            boot_time: boot_time_by_clocks(),
            ..processes::units()
        };
        let version = String::from_utf8_lossy(proc.read_all("version").unwrap_or_default());
        let kernel = scan_fmt!(&version, "Linux version {}", String).unwrap_or_default();
        let mounts = proc.read_all("self/mountinfo").unwrap_or_default();
        let groups = Groups::new(mounts);
        let memory = Memory::new(root, mounts);
        let attributes = Attributes::new(root).without(&Served::new(mounts));
        Ok(Scan {
            sources: Sources::new(root),
            memory,
            estimates: Estimates::default(),
            filesystems: Filesystems::new(proc.keep("self/mountinfo").ok(), proc.keep("1/mountinfo").ok()),
            degraded: Vec::new(),
            attributes,
            sockets: Sockets::default(),
            processes: Processes::new(units, most.saturating_sub(RESERVE)),
            groups,
            applications: Applications::default(),
            helper: Helper::default(),
            remarks: Vec::new(),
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
        let swaps = self.record_machine(history);
        self.memory.record_available(history, &mut self.buffer);
        self.filesystems.record(history, self.pass, &mut self.buffer);
        self.processes.hide(self.filesystems.hides_processes);
        self.sockets.record(&self.proc, history);
        clock::record(history);
        self.processes
            .read(&mut self.proc, &mut self.groups, self.pass, swaps)?;
        self.groups.record(history, self.pass);
        self.processes.record(history);
        self.helper.reap();
        let deadline = Instant::now() + if self.pass == 1 { FIRST_WAIT } else { WAIT };
        // First who publishes, then their files; sensors, which may be slow, come last.
        self.processes.ask(&mut self.helper);
        self.hear(deadline);
        self.applications
            .record(&self.processes.tracked, &mut self.helper, history);
        self.filesystems.remote.ask(&mut self.helper, self.pass);
        self.attributes.ask(&mut self.helper, self.pass);
        self.hear(deadline);
        self.applications
            .record_answered(&self.processes.tracked, history);
        self.attributes.record(history);
        Ok(())
    }

    /// Records the files about the whole machine. Returns whether there is memory on swap.
    fn record_machine(&mut self, history: &mut History) -> bool {
        let (mut swaps, mut started, mut degraded) = (false, None, Vec::new());
        let estimates = &mut self.estimates;
        let take = |(name, parse): &machine::Source, text: &[u8]| {
            match *name {
                "meminfo" => swaps = kilobytes(text, "SwapTotal") != kilobytes(text, "SwapFree"),
                "stat" => started = field(text, "btime").and_then(number),
                "mdstat" => degraded = raid::degraded(text),
                _ => {}
            }
            parse(text, &mut |pairs, value| estimates.record(history, pairs, value));
        };
        let silence = self
            .sources
            .pass(&mut self.proc, self.pass, &mut self.buffer, take);
        self.remarks.extend(silence);
        self.degraded = degraded;
        // The kernel computes it from two clocks, and on some machines it trembles by a second: others take that for a restart.
        let is_other = |started: &u64| self.pass == 1 || started.abs_diff(self.units.boot_time) > 1;
        if let Some(started) = started.filter(is_other) {
            self.units.boot_time = started;
            self.processes.set_boot_time(started);
        }
        swaps
    }

    /// Takes the answers of the helper, until there are all or it is too late.
    fn hear(&mut self, deadline: Instant) {
        while let Some((question, answer)) = self.helper.answer(deadline) {
            match question {
                Question::Files(wanted) => self.applications.take(wanted, answer),
                Question::Device(reading) => {
                    self.remarks
                        .extend(self.attributes.take(&reading, answer, self.pass));
                }
                Question::Disk(place) => {
                    self.remarks
                        .extend(self.filesystems.remote.hear(&place, answer, self.pass));
                }
                Question::Served(_) => {}
                Question::Program(program) => {
                    let started = answer.as_ref().map(Started::new);
                    let line = started.as_ref().map(|started| started.command_line);
                    match (self.processes.take(program, line.map_err(|e| *e)), started) {
                        (Some(process), Ok(started)) => {
                            self.applications.see(&mut self.proc, process, &started)
                        }
                        (Some(Process { pid, name, .. }), Err(e)) if e.kind() == io::ErrorKind::TimedOut => {
                            self.remarks.push(format!(
                                "cannot read the command line of process {pid} ({name:?}): {e}"
                            ));
                        }
                        _ => {}
                    }
                }
            }
        }
    }

    /// How many passes there have been.
    pub fn passes(&self) -> u64 {
        self.pass
    }

    /// What node_exporter calls a chip with sensors.
    pub fn chip_label(&self, chip: &str) -> Option<&str> {
        self.attributes.chip_label(chip)
    }

    /// What the kernel says of the machine at this moment, for those who compute rates from when they have asked.
    pub fn machine(&self) -> HashMap<Key, f64> {
        let mut found = HashMap::new();
        self.sources.now(|(_, parse), text| {
            parse(text, &mut |pairs, value| {
                let number = match self.estimates.correct(pairs, value) {
                    Value::Counter(number) => number as f64,
                    Value::Integer(number) => number as f64,
                    Value::Float(number) => number,
                    Value::State(..) => return,
                };
                found.entry(Key::new(pairs)).or_insert(number);
            });
        });
        found
    }

    /// Interrupts of each processor since the start, at this moment: `take` gets their names and the counts.
    pub fn interrupts(&self, take: impl FnMut([(&str, &str); 3], &[u64])) {
        let mut buffer = Vec::new();
        if let Some(Ok(text)) = self.sources.kept("interrupts").map(|file| file.all(&mut buffer)) {
            kernel::each_interrupt(text, take);
        }
    }

    /// All processes of the last pass, by PID.
    pub fn processes(&self) -> impl ExactSizeIterator<Item = &Process> {
        self.processes.tracked.values().map(|tracked| &tracked.process)
    }

    /// What processes have taken that ended before the last pass could see it.
    pub fn ended(&self) -> Option<Ended<'_>> {
        self.processes.missed.ended()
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

    /// The arrays that lacked disks in the last pass, and how many.
    pub fn degraded(&self) -> &[(String, i64)] {
        &self.degraded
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

    /// Lines for the log since the last time, with their subjects: whose metric files cannot be read, and what does not answer.
    pub fn remarks(&mut self) -> Vec<(&'static str, String)> {
        let files = self
            .applications
            .remarks
            .drain(..)
            .map(|line| ("metric files", line));
        let silent = self
            .remarks
            .drain(..)
            .map(|line| ("unresponsive metric sources", line));
        files.chain(silent).collect()
    }

    /// Processes whose metric files are read, and values beyond the limit of their user so far.
    pub fn applications(&self) -> (usize, u64) {
        (self.applications.readable, self.applications.refused)
    }
}

/// Until `/proc/stat` tells it: that of lxcfs may hang, and was cut short on large machines.
fn boot_time_by_clocks() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.saturating_sub(Duration::from_millis(monotonic::millis_with_sleep()))
        .as_secs()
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

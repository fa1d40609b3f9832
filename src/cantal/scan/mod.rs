//! Collects the metrics of the node, its processes, its cgroups and its applications. One round of collection
//! is called a scan.
//!
//! | module | data source |
//! |---|---|
//! | `system` | `/proc/stat`, `meminfo`, `diskstats`… (parsers only) |
//! | `kernel` | `/proc/vmstat`, `pressure`, `net/sockstat`… (parsers only) |
//! | `memory` | ZFS ARC statistics and available memory |
//! | `raid` | `/proc/mdstat` (parser only) |
//! | `sockets`, `connections` | `/proc/net/tcp`, `udp` |
//! | `attributes` | single-value files in `/sys` and `/proc/sys` |
//! | `clock` | adjtimex(2) |
//! | `filesystems`, `remote` | statvfs(3) |
//! | `processes` | `/proc/PID` |
//! | `command_line` | `/proc/PID/cmdline`, `environ` |
//! | `cgroups` | `/sys/fs/cgroup` |
//! | `applications` | metric files named by `CANTAL_PATH` |
//!
//! `sources` reads the files for the first four modules. `counter_correction` prevents counters that the
//! kernel only estimates from decreasing. `helper` runs reads that may block forever in a separate process.
//!
//! Files that are read on every scan stay open. A missing or unreadable file never aborts a scan.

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

/// Subtracted from the process limit, to leave file descriptors for everything other than processes.
const RESERVE: usize = 1000;
/// Time that a scan waits for the helper process. Later responses are handled by the next scan.
const WAIT: Duration = Duration::from_millis(50);
/// The first scan waits longer for the helper process, because it has to request everything.
const FIRST_WAIT: Duration = Duration::from_secs(1);

/// Collects all metrics of this node, and keeps the open files and state needed between scans.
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
    /// Pending log messages about unresponsive metric sources.
    remarks: Vec<String>,
    units: Units,
    kernel: String,
    buffer: Vec<u8>,
    pass: u64,
}

impl Scan {
    /// Opens the files that are read on every scan. `root` is `/` except in tests. `max_processes` limits the
    /// number of tracked processes, each of which needs three file descriptors. Fails if `/proc` is missing.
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

    /// Collects all metrics and records them in the current scan of `history`. Fails if `/proc` cannot be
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
        // First find the processes that publish metrics, then open their files. Sensors may be slow, so they
        // come last.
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

    /// Records the system-wide metrics from `/proc`. Returns `true` if any swap space is in use.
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
        // Ignore changes of one second. The kernel derives the boot time from two clocks, so it jitters on
        // some hosts, and other nodes would mistake that for a reboot.
        let is_other = |started: &u64| self.pass == 1 || started.abs_diff(self.units.boot_time) > 1;
        if let Some(started) = started.filter(is_other) {
            self.units.boot_time = started;
            self.processes.set_boot_time(started);
        }
        swaps
    }

    /// Handles responses from the helper process until none are outstanding or `deadline` has passed.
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

    /// Returns the number of scans so far.
    pub fn passes(&self) -> u64 {
        self.pass
    }

    /// Returns the label that node_exporter uses for the hwmon sensor chip `chip`.
    pub fn chip_label(&self, chip: &str) -> Option<&str> {
        self.attributes.chip_label(chip)
    }

    /// Reads the current system-wide metrics from the kernel, for clients such as Prometheus that compute
    /// rates from their own request times.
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

    /// Reads the current per-CPU interrupt counts since boot, and calls `visit` with the labels and counts of
    /// each interrupt.
    pub fn interrupts(&self, take: impl FnMut([(&str, &str); 3], &[u64])) {
        let mut buffer = Vec::new();
        if let Some(Ok(text)) = self.sources.kept("interrupts").map(|file| file.all(&mut buffer)) {
            kernel::each_interrupt(text, take);
        }
    }

    /// Returns all processes of the last scan, ordered by PID.
    pub fn processes(&self) -> impl ExactSizeIterator<Item = &Process> {
        self.processes.tracked.values().map(|tracked| &tracked.process)
    }

    /// Returns the resource usage of processes that exited before the last scan could measure it.
    pub fn ended(&self) -> Option<Ended<'_>> {
        self.processes.missed.ended()
    }

    /// Returns `true` if the process existed during the last scan.
    pub fn has_process(&self, pid: u32) -> bool {
        self.processes.tracked.contains_key(&pid)
    }

    /// Returns `true` if the metrics that a process publishes can be missing from a scan although they still
    /// exist.
    pub fn may_be_late(&self, pid: u32) -> bool {
        self.applications.may_be_late(pid)
    }

    /// Returns the file systems found by the last scan.
    pub fn disks(&self) -> &[Disk] {
        &self.filesystems.disks
    }

    /// Returns the RAID arrays that were degraded in the last scan, each with its number of missing disks.
    pub fn degraded(&self) -> &[(String, i64)] {
        &self.degraded
    }

    /// Returns the current TCP connections, or `None` if the kernel denies access to them.
    pub fn connections(&self) -> Option<Connections> {
        Connections::read(&self.proc)
    }

    /// Returns the number of processes that are not tracked because of the file descriptor limit.
    pub fn unseen(&self) -> usize {
        self.processes.unseen
    }

    pub fn kernel(&self) -> &str {
        &self.kernel
    }

    /// Returns the boot time in seconds since the Unix epoch.
    pub fn boot_time(&self) -> u64 {
        self.units.boot_time
    }

    /// Drains the pending warnings about unreadable metric files and unresponsive sources, as pairs of log
    /// subject and message.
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

    /// Returns the number of processes with readable metric files, and the total number of values rejected by
    /// the per-user limit.
    pub fn applications(&self) -> (usize, u64) {
        (self.applications.readable, self.applications.refused)
    }
}

/// Estimates the boot time from the clocks. The estimate is used until `/proc/stat` provides it, because the
/// lxcfs version of that file may hang and has been truncated on large hosts.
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
        // Each scan needs one read per sleeping process and three per active process, plus a few for system
        // metrics, cgroups and short-lived processes.
        let most = 16 * (3 * scan.processes().count() as u64 + 60);
        assert!(
            calls < most,
            "{calls} calls, {} processes",
            scan.processes().count()
        );
    }
}

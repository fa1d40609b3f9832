//! Collects the metrics of the node, its processes, its cgroups and its applications. One round of collection
//! is called a scan.
//!
//! | module | data source |
//! |---|---|
//! | `host` | system-wide files in `/proc` and `/sys`, file systems and the clock |
//! | `processes` | `/proc/PID` |
//! | `cgroups` | `/sys/fs/cgroup` |
//! | `applications` | metric files named by `CANTAL_PATH` |
//!
//! These collectors build on three modules that import none of them. `helper` runs reads that may block
//! forever in a separate process. `parse` and `units` convert the kernel's text and units.
//!
//! Files that are read on every scan stay open. A missing or unreadable file never aborts a scan.

mod applications;
mod cgroups;
mod helper;
mod host;
mod parse;
mod processes;
#[cfg(test)]
mod tests;
mod units;

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use applications::ApplicationMetricCollector;
use cgroups::CgroupCollector;
use common::metrics::values::MetricValue;
use helper::command_line::ProcessCmdlineAndEnv;
pub use helper::{HELPER_PROCESS_NAME, main as run_helper};
use helper::{ScanHelperClient, ScanHelperRequest};
use host::attributes::SysfsCollector;
use host::connections::TcpConnectionReport;
use host::counter_correction::KernelCounterCorrector;
use host::filesystems::FilesystemSpaceCollector;
pub use host::filesystems::FilesystemSpaceSample;
use host::memory::MeminfoHostOrContainer;
use host::proc_files::ProcFileReader;
use host::sockets::SocketStatsCollector;
use host::{clock, kernel, raid, system};
use processes::ProcessMetricCollector;
pub use processes::{ExitedProcessCpuUsage, ProcessSnapshot};
use scan_fmt::scan_fmt;
use sys::monotonic;
use sys::proc::{ProcFuseMounts, ProcfsReader, find_field, parse_number, size_field_bytes};

use crate::history::{MetricHistory, TimeSeriesKey};
use units::{ProcStatUnitConstants, system_units};

/// Each monitored process uses up file descriptors of the agent. The maximum number of monitored processes is
/// lowered by this amount, to leave descriptors for sockets and other files.
const RESERVED_PROCESS_SLOTS: usize = 1000;
/// Time that a scan waits for the helper process. Later responses are handled by the next scan.
const HELPER_TIMEOUT: Duration = Duration::from_millis(50);
/// Time that the first scan waits for the helper process. The first scan waits longer than later scans,
/// because it has to request everything.
const FIRST_SCAN_HELPER_TIMEOUT: Duration = Duration::from_secs(1);

/// Collects all metrics of this node, and keeps the open files and state needed between scans.
pub struct MetricScanner {
    proc: ProcfsReader,
    sources: ProcFileReader,
    estimates: KernelCounterCorrector,
    memory: MeminfoHostOrContainer,
    filesystems: FilesystemSpaceCollector,
    degraded_arrays: Vec<(String, i64)>,
    attributes: SysfsCollector,
    sockets: SocketStatsCollector,
    processes: ProcessMetricCollector,
    groups: CgroupCollector,
    applications: ApplicationMetricCollector,
    helper: ScanHelperClient,
    /// Pending log messages about unresponsive metric sources.
    warnings: Vec<String>,
    units: ProcStatUnitConstants,
    kernel_release: String,
    buffer: Vec<u8>,
    scan_number: u64,
}

impl MetricScanner {
    /// Opens the files that are read on every scan. `root` is `/` except in tests. `max_processes` limits the
    /// number of tracked processes, each of which needs three file descriptors. Fails if `/proc` is missing.
    pub fn new(root: &Path, max_processes: usize) -> io::Result<MetricScanner> {
        let mut proc = ProcfsReader::open(&root.join("proc"))?;
        let units = ProcStatUnitConstants {
            boot_time: estimate_boot_time(),
            ..system_units()
        };
        let version = String::from_utf8_lossy(proc.read_all("version").unwrap_or_default());
        let kernel = scan_fmt!(&version, "Linux version {}", String).unwrap_or_default();
        let mounts = proc.read_all("self/mountinfo").unwrap_or_default();
        let groups = CgroupCollector::new(mounts);
        let memory = MeminfoHostOrContainer::new(root, mounts);
        let attributes = SysfsCollector::new(root).excluding(&ProcFuseMounts::new(mounts));
        Ok(MetricScanner {
            sources: ProcFileReader::new(root),
            memory,
            estimates: KernelCounterCorrector::default(),
            filesystems: FilesystemSpaceCollector::new(
                proc.open_file("self/mountinfo").ok(),
                proc.open_file("1/mountinfo").ok(),
            ),
            degraded_arrays: Vec::new(),
            attributes,
            sockets: SocketStatsCollector::default(),
            processes: ProcessMetricCollector::new(
                units,
                max_processes.saturating_sub(RESERVED_PROCESS_SLOTS),
            ),
            groups,
            applications: ApplicationMetricCollector::default(),
            helper: ScanHelperClient::default(),
            warnings: Vec::new(),
            units,
            kernel_release: kernel,
            buffer: Vec::new(),
            scan_number: 0,
            proc,
        })
    }

    /// Collects all metrics and records them in the current scan of `history`. Fails if `/proc` cannot be
    /// listed.
    pub fn scan(&mut self, history: &mut MetricHistory) -> io::Result<()> {
        self.scan_number += 1;
        let swap_in_use = self.record_system_metrics(history);
        self.memory.record_available(history, &mut self.buffer);
        self.filesystems
            .record(history, self.scan_number, &mut self.buffer);
        self.processes.set_hidepid(self.filesystems.hides_processes);
        self.sockets.record(&self.proc, history);
        clock::record(history);
        self.processes
            .read(&mut self.proc, &mut self.groups, self.scan_number, swap_in_use)?;
        self.groups.record(history, self.scan_number);
        self.processes.record(history);
        self.helper.reap();
        let deadline = Instant::now()
            + if self.scan_number == 1 {
                FIRST_SCAN_HELPER_TIMEOUT
            } else {
                HELPER_TIMEOUT
            };
        // The order of requests to the helper process matters. First read process environments to find the
        // processes that publish metrics, then open their metric files. Hardware sensors may be slow, so they
        // come last.
        self.processes.send_requests(&mut self.helper);
        self.receive_helper_responses(deadline);
        self.applications
            .record(&self.processes.tracked, &mut self.helper, history);
        self.filesystems
            .remote
            .send_requests(&mut self.helper, self.scan_number);
        self.attributes.send_requests(&mut self.helper, self.scan_number);
        self.receive_helper_responses(deadline);
        self.applications
            .record_responses(&self.processes.tracked, history);
        self.attributes.record(history);
        Ok(())
    }

    /// Records the system-wide metrics from `/proc`. Returns `true` if any swap space is in use.
    fn record_system_metrics(&mut self, history: &mut MetricHistory) -> bool {
        let (mut swap_in_use, mut boot_time, mut degraded) = (false, None, Vec::new());
        let estimates = &mut self.estimates;
        let record_file = |(name, parse): &system::ProcFileParser, text: &[u8]| {
            match *name {
                "meminfo" => {
                    swap_in_use = size_field_bytes(text, "SwapTotal") != size_field_bytes(text, "SwapFree")
                }
                "stat" => boot_time = find_field(text, "btime").and_then(parse_number),
                "mdstat" => degraded = raid::degraded(text),
                _ => {}
            }
            parse(text, &mut |pairs, value| estimates.record(history, pairs, value));
        };
        let warnings = self
            .sources
            .scan(&mut self.proc, self.scan_number, &mut self.buffer, record_file);
        self.warnings.extend(warnings);
        self.degraded_arrays = degraded;
        // Ignore a change of the boot time by one second. The kernel derives the boot time from two clocks,
        // so the value jitters on some hosts. Other nodes would mistake the jitter for a reboot.
        let has_changed =
            |boot_time: &u64| self.scan_number == 1 || boot_time.abs_diff(self.units.boot_time) > 1;
        if let Some(boot_time) = boot_time.filter(has_changed) {
            self.units.boot_time = boot_time;
            self.processes.set_boot_time(boot_time);
        }
        swap_in_use
    }

    /// Handles responses from the helper process until none are outstanding or `deadline` has passed.
    fn receive_helper_responses(&mut self, deadline: Instant) {
        while let Some((request, response)) = self.helper.next_response(deadline) {
            match request {
                ScanHelperRequest::MetricFiles(files_request) => {
                    self.applications.queue_response(files_request, response)
                }
                ScanHelperRequest::DeviceAttributes(reading) => {
                    self.warnings.extend(self.attributes.handle_response(
                        &reading,
                        response,
                        self.scan_number,
                    ));
                }
                ScanHelperRequest::FilesystemUsage(mount_point) => {
                    self.warnings.extend(self.filesystems.remote.handle_response(
                        &mount_point,
                        response,
                        self.scan_number,
                    ));
                }
                ScanHelperRequest::FuseProcFiles(_) => {}
                ScanHelperRequest::CommandLine(program) => {
                    let started = response.as_ref().map(ProcessCmdlineAndEnv::new);
                    let line = started.as_ref().map(|started| started.command_line);
                    match (
                        self.processes.handle_response(program, line.map_err(|e| *e)),
                        started,
                    ) {
                        (Some(process), Ok(started)) => {
                            self.applications
                                .update_process(&mut self.proc, process, &started)
                        }
                        (Some(ProcessSnapshot { pid, name, .. }), Err(e))
                            if e.kind() == io::ErrorKind::TimedOut =>
                        {
                            self.warnings.push(format!(
                                "cannot read the command line of process {pid} ({name:?}): {e}; its \
                                 application metrics may be missing, so check whether the process is \
                                 stuck (state D in `ps`)"
                            ));
                        }
                        _ => {}
                    }
                }
            }
        }
    }

    /// Returns the number of scans so far.
    pub fn scan_count(&self) -> u64 {
        self.scan_number
    }

    /// Returns the value of the `chip` label that Prometheus' node_exporter uses for the hwmon sensor chip
    /// `chip`.
    pub fn chip_label(&self, chip: &str) -> Option<&str> {
        self.attributes.chip_label(chip)
    }

    /// Reads the current system-wide metrics from the kernel, without waiting for the next scan. Clients such
    /// as Prometheus need fresh values, because they use the time of their request to compute rates.
    pub fn read_live_metrics(&self) -> HashMap<TimeSeriesKey, f64> {
        let mut values = HashMap::new();
        self.sources.read_live(|(_, parse), text| {
            parse(text, &mut |pairs, value| {
                let number = match self.estimates.correct(pairs, value) {
                    MetricValue::Counter(number) => number as f64,
                    MetricValue::Integer(number) => number as f64,
                    MetricValue::Float(number) => number,
                    MetricValue::State(..) => return,
                };
                values.entry(TimeSeriesKey::new(pairs)).or_insert(number);
            });
        });
        values
    }

    /// Reads the current per-CPU interrupt counts since boot, and calls `visit` with the labels and counts of
    /// each interrupt.
    pub fn interrupts(&self, visit: impl FnMut([(&str, &str); 3], &[u64])) {
        let mut buffer = Vec::new();
        if let Some(Ok(text)) = self
            .sources
            .kernel_file("interrupts")
            .map(|file| file.read_all(&mut buffer))
        {
            kernel::each_interrupt(text, visit);
        }
    }

    /// Returns all processes of the last scan, ordered by PID.
    pub fn processes(&self) -> impl ExactSizeIterator<Item = &ProcessSnapshot> {
        self.processes.tracked.values().map(|tracked| &tracked.process)
    }

    /// Returns the CPU usage of the short-lived processes that exited between the last two scans, which no
    /// scan could measure directly.
    pub fn exited_usage(&self) -> Option<ExitedProcessCpuUsage<'_>> {
        self.processes.exited_usage.usage()
    }

    /// Returns `true` if the process existed during the last scan.
    pub fn has_process(&self, pid: u32) -> bool {
        self.processes.tracked.contains_key(&pid)
    }

    /// Returns `true` if the application metrics of process `pid` can be missing from a scan although the
    /// process still publishes them. This happens if its metric files are on a remote file system.
    pub fn may_be_delayed(&self, pid: u32) -> bool {
        self.applications.may_be_delayed(pid)
    }

    /// Returns the file systems found by the last scan.
    pub fn disks(&self) -> &[FilesystemSpaceSample] {
        &self.filesystems.disks
    }

    /// Returns the RAID arrays that were degraded in the last scan, each with its number of missing disks.
    pub fn degraded_arrays(&self) -> &[(String, i64)] {
        &self.degraded_arrays
    }

    /// Returns the current TCP connections, or `None` if the kernel denies access to them.
    pub fn connections(&self) -> Option<TcpConnectionReport> {
        TcpConnectionReport::read(&self.proc)
    }

    /// Returns the number of processes that are not monitored because the agent's file descriptor limit is
    /// too low.
    pub fn untracked_process_count(&self) -> usize {
        self.processes.untracked_count
    }

    pub fn kernel_release(&self) -> &str {
        &self.kernel_release
    }

    /// Returns the boot time in seconds since the Unix epoch.
    pub fn boot_time(&self) -> u64 {
        self.units.boot_time
    }

    /// Removes and returns the pending warnings about unreadable metric files and unresponsive metric
    /// sources. Each warning is a pair of a subject, by which log messages are rate-limited, and the message.
    pub fn take_warnings(&mut self) -> Vec<(&'static str, String)> {
        let files = self
            .applications
            .warnings
            .drain(..)
            .map(|line| ("metric files", line));
        let unresponsive = self
            .warnings
            .drain(..)
            .map(|line| ("unresponsive metric sources", line));
        files.chain(unresponsive).collect()
    }

    /// Returns the number of processes with readable metric files, and the total number of metric values that
    /// were dropped because one user's processes published too many.
    pub fn application_stats(&self) -> (usize, u64) {
        (
            self.applications.readable_count,
            self.applications.rejected_values,
        )
    }
}

/// Estimates the boot time from the system clocks. The estimate is used until the boot time has been read
/// from `/proc/stat`. Under lxcfs, reading that file may hang, and the file has been seen truncated on large
/// hosts.
fn estimate_boot_time() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.saturating_sub(Duration::from_millis(monotonic::boot_time_millis()))
        .as_secs()
}

//! Collects the metrics that applications publish in files. The `CANTAL_PATH` environment variable of a
//! process gives the path prefix of its metric files, relative to the process's root directory. If several
//! processes have the same `CANTAL_PATH`, each may have its own files with the prefix `CANTAL_PATH.PID`.
//!
//! All of this input is untrusted. Files are resolved inside the root of the process, and a symlink in the
//! last component is not followed. Only regular files are read. A file must belong to the user of the process
//! or to root. A file that belongs to root must have a single hard link, so that users cannot link to a file
//! that they may not read. Reads are size-limited and expose only the fields declared in the `.meta` file.
//! Labels that identify the process come from the agent, never from the files.
//!
//! The agent itself only reads files on local file systems. The helper process accesses all others (see
//! `helper::metric_files`).

mod files;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use sys::proc::{ProcfsReader, find_field, parse_numbers};

use super::helper::command_line::ProcessCmdlineAndEnv;
use super::helper::metric_files::{MAX_PATH_BYTES, OpenMetricFilesRequest, OpenedMetricFiles};
use super::helper::{ScanHelperClient, ScanHelperRequest, ScanHelperResponse, next_backoff};
use super::processes::{ProcessSnapshot, ProcessStatsReader};
use crate::history::MetricHistory;
use files::ApplicationMetricFiles;

/// Maximum number of metric values that one scan accepts from all processes of one user. Root is exempt.
const MAX_VALUES_PER_USER: usize = 20_000;
/// Maximum number of scans between attempts to open metric files that do not exist yet.
const MAX_RETRY_INTERVAL_SCANS: u64 = 5;

/// A process that publishes metrics, with the location and state of its metric files.
#[derive(Debug)]
struct MetricPublishingProcess {
    prefix: PathBuf,
    /// PID of the process in its own PID namespace. Metric files whose name has this PID as a suffix belong
    /// to this process alone.
    namespace_pid: u32,
    /// Start time of the process, used to detect PID reuse.
    start_time: u64,
    name: Option<String>,
    files: Option<ApplicationMetricFiles>,
    /// Metric files that the process removed or replaced during the current scan. They stay open so that
    /// their final values can be recorded.
    previous_files: Option<ApplicationMetricFiles>,
    /// Whether the process has ever had metric files.
    had_files: bool,
    /// Whether the metric files must be opened again, because they are missing, were replaced, or are shared
    /// with another process.
    needs_open: bool,
    /// Whether the metric files are on a non-local file system, where reads may hang. The agent does not read
    /// such files directly, but receives copies from its helper process.
    is_remote: bool,
    /// Whether the agent is waiting for its helper process to open this process's metric files.
    request_pending: bool,
    /// Number of the metric scan in which the helper process last responded to a request to open this
    /// process's metric files.
    last_response_scan: u64,
    /// Number of the metric scan in which the agent will next ask its helper process to open this process's
    /// metric files.
    next_request_scan: u64,
    /// Current number of scans between two requests to the helper process to open the metric files.
    retry_interval: u64,
    /// The most recently logged problem with the metric files.
    last_problem: Option<String>,
}

/// Collects the metrics that applications publish through `CANTAL_PATH` files.
#[derive(Default)]
pub struct ApplicationMetricCollector {
    publishers: BTreeMap<u32, MetricPublishingProcess>,
    /// Unprocessed responses of the helper process to requests to open metric files, each with its request.
    responses: Vec<(OpenMetricFilesRequest, io::Result<OpenedMetricFiles>)>,
    seen: MetricFileScanProgress,
    /// Metric files of processes that have exited since the last scan. They stay open so that their final
    /// values can be recorded.
    exited_files: Vec<ApplicationMetricFiles>,
    scan_number: u64,
    buffer: Vec<u8>,
    /// Number of processes with readable metric files.
    pub readable_count: usize,
    /// Total number of metric values that were dropped because a user's processes published too many values.
    pub rejected_values: u64,
    /// Pending log messages about unreadable metric files. Each problem is reported once.
    pub warnings: Vec<String>,
}

/// The metric files and per-user value counts that the current scan has read so far.
#[derive(Default)]
struct MetricFileScanProgress {
    files: BTreeSet<(u64, u64)>,
    /// Number of metric values read in this scan, by the UID of the publishing process.
    counts: BTreeMap<u32, usize>,
}

impl ApplicationMetricCollector {
    /// Starts or stops collecting the application metrics of a process, depending on `CANTAL_PATH` and
    /// `CANTAL_APPNAME` in its environment.
    pub fn update_process(
        &mut self,
        proc: &mut ProcfsReader,
        process: &ProcessSnapshot,
        started: &ProcessCmdlineAndEnv<'_>,
    ) {
        let ProcessCmdlineAndEnv { path, name, .. } = *started;
        if !(1..=MAX_PATH_BYTES).contains(&path.len()) {
            self.publishers.remove(&process.pid);
            return;
        }
        let end = path.iter().rposition(|b| *b != b'/').map_or(0, |at| at + 1);
        let prefix = Path::new(OsStr::from_bytes(path.get(..end).unwrap_or_default()));
        let is_valid_name = name.is_ascii() && !name.is_empty();
        let problem = if !is_valid_name && !name.is_empty() {
            Some("CANTAL_APPNAME must contain only ASCII characters".to_string())
        } else {
            None
        };
        let name = std::str::from_utf8(name).ok().filter(|_| is_valid_name);
        let existing = self.publishers.get(&process.pid);
        let existing = existing.filter(|existing| existing.start_time == process.start_time);
        if existing.is_some_and(|existing| existing.prefix == prefix && existing.name.as_deref() == name) {
            return;
        }
        let status = proc.read(process.pid, "status").unwrap_or_default();
        let namespace_pid = find_field(status, "NSpid").and_then(|ids| parse_numbers(ids).last());
        let namespace_pid = namespace_pid.and_then(|pid| u32::try_from(pid).ok());
        let mut application = MetricPublishingProcess {
            name: name.map(String::from),
            start_time: process.start_time,
            ..MetricPublishingProcess::new(prefix, namespace_pid.unwrap_or(process.pid))
        };
        self.warnings.extend(application.report_problem(process, problem));
        self.publishers.insert(process.pid, application);
    }

    /// Records the application metrics of all processes, and asks the agent's helper process to open any
    /// metric files that are not open yet. If several processes share a file, such as the workers of a
    /// server, its metrics are attributed to the process with the lowest PID.
    pub fn record(
        &mut self,
        processes: &BTreeMap<u32, ProcessStatsReader>,
        helper: &mut ScanHelperClient,
        history: &mut MetricHistory,
    ) {
        self.scan_number += 1;
        let start_time = |pid: &u32| processes.get(pid).map(|tracked| tracked.process.start_time);
        self.publishers.retain(|pid, publisher| {
            let is_running = start_time(pid) == Some(publisher.start_time);
            self.exited_files
                .extend(publisher.files.take_if(|_| !is_running && !publisher.needs_open));
            is_running
        });
        let mut seen = MetricFileScanProgress::default();
        for pid in self.publishers.keys().copied().collect::<Vec<u32>>() {
            let Some(process) = processes.get(&pid).map(|tracked| &tracked.process) else {
                continue;
            };
            self.read(process, &mut seen, history);
            let Some(application) = self.publishers.get_mut(&pid) else {
                continue;
            };
            if application.needs_open
                && !application.request_pending
                && application.next_request_scan <= self.scan_number
            {
                application.request_pending = true;
                let may_hang = application.retry_interval > MAX_RETRY_INTERVAL_SCANS;
                helper.enqueue(
                    ScanHelperRequest::MetricFiles(application.open_request(process)),
                    may_hang,
                );
            }
        }
        self.seen = seen;
    }

    /// Stores the helper process's response to a request to open metric files. `record_responses` processes
    /// the response later.
    pub fn queue_response(
        &mut self,
        request: OpenMetricFilesRequest,
        response: io::Result<ScanHelperResponse>,
    ) {
        self.responses
            .push((request, response.and_then(OpenedMetricFiles::from_response)));
    }

    /// Records the metrics from the files that the helper process has opened. Called at the end of a scan.
    pub fn record_responses(
        &mut self,
        processes: &BTreeMap<u32, ProcessStatsReader>,
        history: &mut MetricHistory,
    ) {
        let mut seen = std::mem::take(&mut self.seen);
        for (request, opened) in std::mem::take(&mut self.responses) {
            let Some(process) = processes.get(&request.pid).map(|tracked| &tracked.process) else {
                continue;
            };
            let existing = self.publishers.get_mut(&request.pid);
            let Some(application) = existing.filter(|publisher| publisher.prefix == request.prefix) else {
                continue;
            };
            match application.handle_response(opened, process, self.scan_number) {
                Ok(()) => self.read(process, &mut seen, history),
                Err(e) if e.kind() == io::ErrorKind::NotFound && request.prefix.is_relative() => {
                    let reason = "the path must be absolute".to_string();
                    self.warnings
                        .extend(application.report_problem(process, Some(reason)));
                }
                // The files do not exist yet, or were removed.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => self
                    .warnings
                    .extend(application.report_problem(process, Some(e.to_string()))),
            }
        }
        // Handle the metric files of exited processes last. If a running process has taken over such files,
        // their values are then counted only once.
        for files in self
            .exited_files
            .drain(..)
            .filter(|files| !seen.files.contains(&files.identity))
        {
            files.record_final_values(&mut self.buffer, history);
        }
        let publishers = self.publishers.values();
        self.readable_count = publishers
            .filter(|application| application.files.is_some())
            .count();
    }

    /// Returns `true` if the application metrics of process `pid` can be missing from a scan. Local metric
    /// files are read on every scan, but remote files are read only when their file system responds.
    pub fn may_be_delayed(&self, pid: u32) -> bool {
        self.publishers
            .get(&pid)
            .is_some_and(|publisher| publisher.is_remote)
    }

    /// Records the metrics of a process whose files are already open.
    fn read(
        &mut self,
        process: &ProcessSnapshot,
        seen: &mut MetricFileScanProgress,
        history: &mut MetricHistory,
    ) {
        let Some(application) = self.publishers.get_mut(&process.pid) else {
            return;
        };
        let problem = match application.read(&mut seen.files, &mut self.buffer, self.scan_number) {
            Ok(None) => {
                // If the process's metric files were replaced, record the final values of the old files
                // before opening new ones. This happens regularly for a server's master process, because the
                // agent attributes the files of successive worker processes to the master.
                if let Some(previous) = application.previous_files.take() {
                    previous.record_final_values(&mut self.buffer, history);
                }
                return;
            }
            Ok(Some(files)) => {
                let count = seen.counts.entry(process.uid).or_default();
                *count += files.fields.len();
                if *count > MAX_VALUES_PER_USER && process.uid != 0 {
                    self.rejected_values += files.fields.len() as u64;
                    return;
                }
                let is_complete = files.record(&self.buffer, history);
                let short = "the .values file is shorter than the .meta file specifies";
                let long = "the process publishes too many metrics; only the first 10000 are read, so make the \
                     application publish fewer";
                let problem = (!is_complete)
                    .then_some(short)
                    .or(files.is_truncated.then_some(long));
                problem.map(String::from).or_else(|| files.skip_warning.clone())
            }
            Err(e) => Some(e.to_string()),
        };
        self.warnings.extend(application.report_problem(process, problem));
    }
}

impl MetricPublishingProcess {
    fn new(prefix: &Path, namespace_pid: u32) -> MetricPublishingProcess {
        MetricPublishingProcess {
            prefix: prefix.to_path_buf(),
            namespace_pid,
            start_time: 0,
            name: None,
            files: None,
            previous_files: None,
            had_files: false,
            needs_open: true,
            is_remote: false,
            request_pending: false,
            last_response_scan: 0,
            next_request_scan: 0,
            retry_interval: 0,
            last_problem: None,
        }
    }

    fn open_request(&self, process: &ProcessSnapshot) -> OpenMetricFilesRequest {
        OpenMetricFilesRequest {
            pid: process.pid,
            uid: process.uid,
            namespace_pid: self.namespace_pid,
            prefix: self.prefix.clone(),
        }
    }

    /// Reads the process's `.values` metric file into `buffer`. Returns `None` if the process has no metric
    /// files, if the files were replaced, or if this scan has already read them for another process.
    fn read(
        &mut self,
        seen: &mut BTreeSet<(u64, u64)>,
        buffer: &mut Vec<u8>,
        pass: u64,
    ) -> io::Result<Option<&mut ApplicationMetricFiles>> {
        self.needs_open = true;
        // Metric files on a remote file system arrive as in-memory copies. A copy is valid only for the scan
        // in which it arrived.
        let is_stale = |files: &ApplicationMetricFiles| files.is_copy && self.last_response_scan != pass;
        let Some(files) = self.files.take().filter(|files| !is_stale(files)) else {
            return Ok(None);
        };
        if seen.contains(&files.identity) {
            // These shared files were already read for another process. Keep `needs_open` set, because this
            // process may create its own files later.
            self.files = Some(files);
            return Ok(None);
        }
        (self.next_request_scan, self.retry_interval) = (0, 0);
        if !files.read(buffer)? {
            self.previous_files = Some(files);
            return Ok(None);
        }
        seen.insert(files.identity);
        self.needs_open = false;
        Ok(Some(self.files.insert(files)))
    }

    /// Starts using the metric files that the agent's helper process has opened. Fails if the helper could
    /// not open the files or if the `.meta` file is invalid.
    fn handle_response(
        &mut self,
        opened: io::Result<OpenedMetricFiles>,
        process: &ProcessSnapshot,
        pass: u64,
    ) -> io::Result<()> {
        (self.request_pending, self.last_response_scan) = (false, pass);
        let timed_out = opened
            .as_ref()
            .is_err_and(|e| e.kind() == io::ErrorKind::TimedOut);
        self.retry_interval = if timed_out {
            next_backoff(self.retry_interval)
        } else {
            (self.retry_interval + 1).min(MAX_RETRY_INTERVAL_SCANS)
        };
        self.next_request_scan = pass + self.retry_interval;
        let is_already_open = |files: &ApplicationMetricFiles| {
            opened
                .as_ref()
                .is_ok_and(|opened| opened.identity == files.identity && !opened.is_copy)
        };
        if self.files.as_ref().is_some_and(is_already_open) {
            return Ok(());
        }
        self.files = None;
        let opened = opened?;
        self.is_remote = opened.is_copy;
        self.files = Some(ApplicationMetricFiles::new(
            opened,
            self.name.as_deref(),
            process,
            !self.had_files,
        )?);
        self.had_files = true;
        Ok(())
    }

    /// Returns a log message for a `problem` with the process's metric files, unless it is the same as the
    /// previously reported problem.
    fn report_problem(&mut self, process: &ProcessSnapshot, problem: Option<String>) -> Option<String> {
        let new_problem = if problem != self.last_problem {
            problem.clone()
        } else {
            None
        };
        self.last_problem = problem;
        let (pid, name, prefix) = (process.pid, &process.name, &self.prefix);
        new_problem.map(|reason| format!("process {pid} ({name:?}), CANTAL_PATH {prefix:?}: {reason}"))
    }
}

//! Reads the system-wide files in `/proc`.
//!
//! Files that the kernel provides stay open. In a container, a FUSE server such as lxcfs may replace some of
//! the files, and reading those can hang. A helper process therefore reads all FUSE-provided files, in one
//! request. Hardware sensors are read by a different helper process, so that slow sensors do not delay these
//! files.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sys::proc::{OpenProcFile, ProcFuseMounts, ProcfsReader};

use super::system::{PROC_FILE_PARSERS, ProcFileParser};
use crate::scan::helper::{ScanHelperClient, ScanHelperRequest};

/// Number of metric scans between attempts to open the `/proc` files that were missing before.
pub const DISCOVERY_INTERVAL_SCANS: u64 = 30;
/// Time to wait for the helper process. A later response is used by the next scan.
const HELPER_TIMEOUT: Duration = Duration::from_millis(300);
/// Time that the first scan waits for the helper process. It is longer than for later scans, because the
/// helper process has to start.
const FIRST_SCAN_HELPER_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads the system-wide `/proc` files, either directly or through a helper process.
#[derive(Debug, Default)]
pub struct ProcFileReader {
    root: PathBuf,
    kernel_files: Vec<(OpenProcFile, &'static ProcFileParser)>,
    /// The `/proc` files that a FUSE server provides. They are in a `RefCell` because a Prometheus scrape
    /// also reads them, through a shared reference.
    fuse_files: RefCell<FuseProcFiles>,
}

/// The `/proc` files that a FUSE server such as lxcfs provides, and the helper process that reads them.
#[derive(Debug, Default)]
struct FuseProcFiles {
    sources: Vec<&'static ProcFileParser>,
    helper: ScanHelperClient,
    /// The latest contents of the files, each terminated by a NUL.
    contents: Vec<u8>,
    /// Whether `contents` holds fresh file contents that the next metric scan should record.
    has_new_contents: bool,
    request_pending: bool,
    /// The error of the last request, if it failed.
    last_error: Option<io::Error>,
}

impl ProcFileReader {
    /// Creates a reader. `root` is `/` except in tests.
    pub fn new(root: &Path) -> ProcFileReader {
        ProcFileReader {
            root: root.into(),
            ..ProcFileReader::default()
        }
    }

    /// Calls `visit` with the contents of each system-wide `/proc` file. Returns a log message if the files
    /// that a FUSE server (such as lxcfs) provides have just become unreadable.
    pub fn scan(
        &mut self,
        proc: &mut ProcfsReader,
        scan_number: u64,
        buffer: &mut Vec<u8>,
        mut visit: impl FnMut(&ProcFileParser, &[u8]),
    ) -> Option<String> {
        if scan_number % DISCOVERY_INTERVAL_SCANS == 1 {
            self.discover(proc);
        }
        let fuse_files = self.fuse_files.get_mut();
        let was_failing = fuse_files.last_error.is_some();
        fuse_files.read(
            &self.root,
            if scan_number == 1 {
                FIRST_SCAN_HELPER_TIMEOUT
            } else {
                HELPER_TIMEOUT
            },
        );
        if std::mem::take(&mut fuse_files.has_new_contents) {
            fuse_files.for_each_file(&mut visit);
        }
        self.kernel_files.retain(|(file, source)| {
            let text = file.read_all(buffer);
            // Close an unreadable file, so that the next search for missing files opens it again. The kernel
            // module that provides the file may have been reloaded.
            text.map(|text| visit(source, text)).is_ok()
                || !scan_number.is_multiple_of(DISCOVERY_INTERVAL_SCANS)
        });
        let error = fuse_files.last_error.as_ref().filter(|_| !was_failing)?;
        let names: Vec<&str> = fuse_files.sources.iter().map(|(name, _)| *name).collect();
        Some(format!(
            "cannot read /proc/{}: {error}; these metrics are missing for now; check lxcfs or whichever service provides the files",
            names.join(", ")
        ))
    }

    /// Calls `visit` with the current contents of each system-wide `/proc` file. If a FUSE server provides
    /// some of the files and is slow to respond, their most recently read contents are used, so that no
    /// counter decreases.
    pub fn read_live(&self, mut visit: impl FnMut(&ProcFileParser, &[u8])) {
        let mut fuse_files = self.fuse_files.borrow_mut();
        if !fuse_files.request_pending && fuse_files.last_error.is_none() {
            fuse_files.read(&self.root, HELPER_TIMEOUT);
            // These contents were read between two metric scans. The next scan must not record them, because
            // they will be stale by then.
            fuse_files.has_new_contents = false;
        }
        fuse_files.for_each_file(&mut visit);
        let mut buffer = Vec::new();
        for (file, source) in &self.kernel_files {
            if let Ok(text) = file.read_all(&mut buffer) {
                visit(source, text);
            }
        }
    }

    /// Returns the open `/proc` file `name`, if the kernel provides it and not a FUSE server.
    pub fn kernel_file(&self, name: &str) -> Option<&OpenProcFile> {
        let found = self
            .kernel_files
            .iter()
            .find(|(_, (file_name, _))| *file_name == name);
        found.map(|(file, _)| file)
    }

    /// Opens files that did not exist before. The ZFS and RAID files appear when their kernel modules are
    /// loaded.
    fn discover(&mut self, proc: &mut ProcfsReader) {
        let fuse_mounts = ProcFuseMounts::new(proc.read_all("self/mountinfo").unwrap_or_default());
        let fuse_sources = &mut self.fuse_files.get_mut().sources;
        for source in &PROC_FILE_PARSERS {
            let mut existing = fuse_sources
                .iter()
                .chain(self.kernel_files.iter().map(|(_, source)| source));
            if existing.any(|(name, _)| *name == source.0) {
                continue;
            }
            if fuse_mounts.contains(Path::new("/proc").join(source.0)) {
                fuse_sources.push(source);
            } else {
                self.kernel_files
                    .extend(proc.open_file(source.0).map(|file| (file, source)));
            }
        }
    }
}

impl FuseProcFiles {
    /// Asks the helper process to read the FUSE files, unless a request is already outstanding. Waits up to
    /// `wait` for the response, but only if the previous request succeeded.
    fn read(&mut self, root: &Path, wait: Duration) {
        self.helper.reap();
        self.receive(Duration::ZERO);
        if self.request_pending || self.sources.is_empty() {
            return;
        }
        let paths = self.sources.iter().map(|(name, _)| root.join("proc").join(name));
        let is_failing = self.last_error.is_some();
        self.helper
            .enqueue(ScanHelperRequest::FuseProcFiles(paths.collect()), is_failing);
        self.request_pending = true;
        self.receive(if is_failing { Duration::ZERO } else { wait });
    }

    fn receive(&mut self, wait: Duration) {
        let Some((_, response)) = self.helper.next_response(Instant::now() + wait) else {
            return;
        };
        (self.request_pending, self.has_new_contents) = (false, response.is_ok());
        self.last_error = response.map(|response| self.contents = response.text).err();
    }

    fn for_each_file(&self, visit: &mut impl FnMut(&ProcFileParser, &[u8])) {
        let all = self.sources.iter().zip(self.contents.split(|b| *b == 0));
        for (source, text) in all.filter(|(_, text)| !text.is_empty()) {
            visit(source, text);
        }
    }
}

//! Downloads many files of known size and digest, such as the packages of a repository, over keep-alive
//! connections.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use sys::process::{self, ChildWaitStatus, ForkParentOrChild, NamespaceFlags, exit_now, fork};

use super::client::DownloadClient;
use super::digest::sha256_of;
use super::{DownloadProgressCallback, FileFetchError};

/// Number of parallel download processes.
const WORKERS: usize = 4;

/// One file to download in a batch, such as a package from a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchFileDownloadRequest {
    pub url: String,
    /// Expected SHA-256 digest as 64 lowercase hex digits. If `None`, the caller must verify the file.
    pub sha256: Option<String>,
    /// Expected size in bytes.
    pub size: u64,
    /// Destination path.
    pub target: PathBuf,
}

impl BatchFileDownloadRequest {
    /// Returns `true` if the target exists and has the expected size. Its digest was verified when it was
    /// written.
    fn is_downloaded(&self) -> bool {
        fs::metadata(&self.target).is_ok_and(|m| m.is_file() && m.len() == self.size)
    }
}

/// Downloads the missing `files`, several at a time.
///
/// Each file is written to `scratch` and renamed to its target only if its digest matches. `scratch` must be
/// private to the caller and on the same file system as the targets.
///
/// The error names the URL of the first failed download. Completed files are kept.
pub fn fetch_all(
    make_client: &dyn Fn() -> DownloadClient,
    files: &[BatchFileDownloadRequest],
    scratch: &Path,
    progress: DownloadProgressCallback,
) -> Result<(), FileFetchError> {
    let missing: Vec<&BatchFileDownloadRequest> = files.iter().filter(|f| !f.is_downloaded()).collect();
    let total: u64 = missing.iter().map(|f| f.size).sum();
    for file in &missing {
        if let Some(dir) = file.target.parent() {
            fs::create_dir_all(dir).map_err(|e| {
                FileFetchError::Other(format!("cannot create directory {}: {e}", dir.display()))
            })?;
        }
    }
    if missing.len() <= 2 {
        return fetch_sequentially(&make_client(), &missing, scratch, total, progress);
    }
    fetch_in_workers(make_client, &missing, scratch, total, progress)
}

fn fetch_sequentially(
    client: &DownloadClient,
    files: &[&BatchFileDownloadRequest],
    scratch: &Path,
    total: u64,
    progress: DownloadProgressCallback,
) -> Result<(), FileFetchError> {
    let mut completed_bytes = 0;
    for file in files {
        fetch_one(client, file, scratch, &mut |done, _| {
            progress(completed_bytes + done, Some(total))
        })?;
        completed_bytes += file.size;
    }
    Ok(())
}

/// Forks worker processes that share the downloads in round-robin order. The parent polls the destination
/// files to report progress.
fn fetch_in_workers(
    make_client: &dyn Fn() -> DownloadClient,
    files: &[&BatchFileDownloadRequest],
    scratch: &Path,
    total: u64,
    progress: DownloadProgressCallback,
) -> Result<(), FileFetchError> {
    let mut running = Vec::new();
    for worker in 0..WORKERS {
        match fork(NamespaceFlags::empty()).map_err(|e| {
            FileFetchError::Other(format!(
                "cannot start a download process: {e}; check the process limit (`ulimit -u`) and \
                 free memory"
            ))
        })? {
            ForkParentOrChild::Child => {
                let _ = process::set_parent_death_signal(libc::SIGKILL);
                let share: Vec<&BatchFileDownloadRequest> =
                    files.iter().skip(worker).step_by(WORKERS).copied().collect();
                let result = fetch_sequentially(&make_client(), &share, scratch, 0, &mut |_, _| ());
                if let Err(error) = &result {
                    log::info!("{error}");
                }
                exit_now(i32::from(result.is_err()));
            }
            ForkParentOrChild::Parent(child) => running.push(child),
        }
    }
    let mut failed = false;
    for child in running {
        loop {
            progress(downloaded_bytes(files), Some(total));
            match child.try_wait() {
                Ok(Some(ChildWaitStatus::Exited(0))) => break,
                Ok(None) => std::thread::sleep(std::time::Duration::from_millis(50)),
                _ => {
                    failed = true;
                    break;
                }
            }
        }
    }
    progress(downloaded_bytes(files), Some(total));
    if failed {
        // Workers do not report their errors, so retry the failed downloads in this process to obtain the
        // error.
        let rest: Vec<&BatchFileDownloadRequest> =
            files.iter().filter(|f| !f.is_downloaded()).copied().collect();
        return fetch_sequentially(&make_client(), &rest, scratch, total, progress);
    }
    Ok(())
}

fn downloaded_bytes(files: &[&BatchFileDownloadRequest]) -> u64 {
    files.iter().filter(|f| f.is_downloaded()).map(|f| f.size).sum()
}

fn fetch_one(
    client: &DownloadClient,
    file: &BatchFileDownloadRequest,
    scratch: &Path,
    progress: DownloadProgressCallback,
) -> Result<(), FileFetchError> {
    // Include the PID in the temporary file name, because worker processes share the scratch directory and
    // may download the same file.
    let name = file.target.file_name().unwrap_or_default().to_string_lossy();
    let part = scratch.join(format!("{name}.{}.part", std::process::id()));
    let actual = match file.url.strip_prefix("file://") {
        Some(path) => {
            copy_local(Path::new(path), &part)?;
            sha256_of(&part)
                .map_err(|e| FileFetchError::Other(format!("cannot read {}: {e}", part.display())))?
        }
        None => {
            client
                .download(&file.url, &part, false, Some(file.size), progress)
                // Batch downloads are never resumed, so delete the partial file.
                .inspect_err(|_| drop(fs::remove_file(&part)))?
                .sha256
        }
    };
    if let Some(expected) = file.sha256.as_ref().filter(|expected| **expected != actual) {
        let _ = fs::remove_file(&part);
        return Err(FileFetchError::Other(format!(
            "checksum mismatch: expected {expected} but got {actual} ({}); the download is corrupt or the \
             file on the server has changed. Run the command again, and use another mirror if the error \
             repeats",
            file.url
        )));
    }
    fs::rename(&part, &file.target)
        .map_err(|e| FileFetchError::Other(format!("cannot write {}: {e}", file.target.display())))
}

fn copy_local(from: &Path, to: &Path) -> Result<(), FileFetchError> {
    match fs::copy(from, to) {
        Ok(_) => Ok(()),
        Err(e) if e.kind() == ErrorKind::NotFound => Err(FileFetchError::Other(format!(
            "cannot download file://{}: no such file",
            from.display()
        ))),
        Err(e) => Err(FileFetchError::Other(format!(
            "cannot copy {}: {e}",
            from.display()
        ))),
    }
}

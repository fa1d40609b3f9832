//! The source of a move: copies the data directory with rsync while the services run, and again after they stop.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use common::cli::units;
use sys::fs::replace;
use sys::host_program;
use sys::time::UnixTime;
use verwalter_model::application::data::DataOperationKind;
use verwalter_model::failure::CommandResult;

use super::session::{DataSession, progress};
use super::staging::{flush, ignore_symlinks, new_token, require_no_mounts, sealed_name};
use super::switch::DataSwitch;
use crate::backups::child::{self, ProgressCheck, WatchedChild, time_limit};
use crate::backups::lock::BackupLock;
use crate::backups::repository::{QUERY_TIMEOUT, ResticRepository};
use crate::backups::settings::BackupSettings;
use crate::backups::state::runtime_file;
use crate::backups::worker::lock_versions;
use crate::host::data_directory::{DataDirectory, io_error};
use crate::progress::begin_phase;

/// A file that changed this recently can change again without getting a new ctime.
const CTIME_MARGIN_SECS: i64 = 2;
/// After a longer pass, another one runs before the services stop, because much has changed meanwhile.
const LONG_PASS: Duration = Duration::from_secs(20);
const MAX_LIVE_PASSES: usize = 3;
/// rsync's exit codes for files that shrank or vanished while it read them.
const EXIT_CODES_FOR_CHANGED_FILES: [i32; 2] = [23, 24];

/// The regular files of the data directory at the start of a pass.
#[derive(Default)]
struct FileListing {
    /// The inode, size and ctime of each file. `None` if they cannot prove that the file is unchanged.
    versions: BTreeMap<PathBuf, Option<(u64, u64, i64, i64)>>,
    bytes: u64,
    has_hard_links: bool,
}

struct VolumeTransfer<'a> {
    directory: &'a DataDirectory,
    target: &'a str,
    token: String,
    ssh_options: Vec<String>,
    /// `None` before the first pass.
    copied: Option<FileListing>,
}

pub fn move_to(session: &DataSession, target: &str) -> CommandResult {
    let directory = &session.directory;
    let _versions = lock_versions(&directory.application)?;
    let (current, settings) = (session.own_data()?, BackupSettings::load()?);
    let node = settings.nodes.get(target).filter(|_| target != session.node);
    let node = node.ok_or_else(|| {
        format!(
            "{} cannot send data to {target}; run `verwalter setup`",
            session.node
        )
    })?;
    directory.require_checkpoint(current.checkpoint, &session.node)?;
    directory.verify(&directory.path, current.generation, &current.volumes)?;
    require_no_mounts(directory)?;
    ignore_symlinks(&directory.path)?;
    let mut transfer = VolumeTransfer {
        directory,
        target,
        token: new_token()?,
        ssh_options: node.ssh_options(target, "app"),
        copied: None,
    };
    let mut switch = DataSwitch::new(
        session,
        DataOperationKind::Move,
        target,
        sealed_name(&transfer.token),
        &current,
    )?;
    let result = transfer.copy_while_running().and_then(|()| {
        let _backups = release_repositories(session, &settings)?;
        switch.run(|check| {
            transfer.pass(true, check)?;
            transfer.request("seal", check)
        })
    });
    if !switch.may_be_committed {
        // The next move removes the copy if this fails.
        let _ = transfer.request("discard", &mut time_limit(QUERY_TIMEOUT));
    }
    result?;
    switch.wait_until_serving(|| Ok(()))
}

/// Ends this node's backup work. If the node were switched off with a restic lock, that lock would block the backups
/// of the new data node for 30 minutes.
fn release_repositories(session: &DataSession, settings: &BackupSettings) -> Result<Vec<BackupLock>, String> {
    let (application, destinations) = (
        &session.directory.application,
        settings.destinations(&session.node),
    );
    let mut locks = vec![BackupLock::acquire(application)?];
    for repository in ResticRepository::all(settings, application)
        .iter()
        .filter(|repository| destinations.contains(&repository.destination))
    {
        locks.push(BackupLock::acquire_destination(
            application,
            &repository.destination,
        )?);
        // A missing or unreachable repository must not prevent the move.
        let _ = repository.query(&["unlock"]);
    }
    Ok(locks)
}

impl VolumeTransfer<'_> {
    fn copy_while_running(&mut self) -> Result<(), String> {
        let mut check = progress(|| "still copying".into());
        for _ in 0..MAX_LIVE_PASSES {
            let started_at = Instant::now();
            self.pass(false, &mut check)?;
            self.request("flush", &mut check)?;
            if started_at.elapsed() < LONG_PASS {
                break;
            }
        }
        Ok(())
    }

    fn pass(&mut self, is_final: bool, check: ProgressCheck) -> Result<(), String> {
        let path = &self.directory.path;
        let mut listing = FileListing::read(path, check).map_err(io_error("read", path))?;
        if !is_final {
            // A write through mmap changes the ctime only if its page was clean.
            flush(path)?;
        }
        if let Some(copied) = &self.copied {
            listing.has_hard_links |= copied.has_hard_links;
            let file = runtime_file(&self.directory.application, "changed-files")?;
            replace(&file, &listing.changed_since(copied), 0o600).map_err(io_error("write", &file))?;
            // rsync's own comparison of size and mtime misses writes.
            let list = format!("--files-from={}", file.display());
            let mut options = vec![&*list, "--from0", "--ignore-times", "--ignore-missing-args"];
            // An update in place would also change the files that used to be links to the same inode.
            if !listing.has_hard_links {
                // With --sparse, rsync 3.2 would keep the old end of a file that now ends with zeros.
                options.extend(["--inplace", "--no-sparse"]);
            }
            self.rsync(&options, is_final, check)?;
        } else {
            begin_phase(format!(
                "copying {} to {} while the services run",
                units::size(listing.bytes),
                self.target
            ));
            self.request(&format!("create {}", listing.bytes), check)?;
        }
        self.copied = Some(listing);
        self.rsync(&["--delete"], is_final, check)
    }

    fn rsync(&self, options: &[&str], is_final: bool, check: ProgressCheck) -> Result<(), String> {
        let mut rsync = host_program::command("rsync");
        rsync
            .args([
                "--archive",
                "--hard-links",
                "--acls",
                "--xattrs",
                "--sparse",
                "--numeric-ids",
                "--force",
            ])
            .args(options)
            .arg(format!("--rsh=ssh {}", self.ssh_options.join(" ")))
            .arg(format!(
                "--rsync-path={} {} rsync",
                self.directory.application, self.token
            ))
            .arg(self.directory.path.join(""))
            .arg(format!("{}:.", self.target))
            .stdin(Stdio::null());
        let output = WatchedChild::spawn(&mut rsync)?.finish(check)?;
        if !is_final
            && output
                .exit_code
                .is_some_and(|code| EXIT_CODES_FOR_CHANGED_FILES.contains(&code))
        {
            return Ok(());
        }
        output
            .into_result()
            .map(drop)
            .map_err(|reason| format!("cannot copy the data to {}: {reason}", self.target))
    }

    /// Sends a request to `receiver::serve` on the target.
    fn request(&self, request: &str, check: ProgressCheck) -> Result<(), String> {
        let mut ssh = host_program::command("ssh");
        ssh.args(&self.ssh_options)
            .args([self.target, &self.directory.application, &self.token, request])
            .stdin(Stdio::null());
        child::run(&mut ssh, check)
            .map(drop)
            .map_err(|reason| format!("cannot copy the data to {}: {reason}", self.target))
    }
}

impl FileListing {
    fn read(root: &Path, check: ProgressCheck) -> io::Result<FileListing> {
        let (mut listing, mut pending) = (FileListing::default(), vec![PathBuf::from(".")]);
        let trusted_until = UnixTime::now().as_secs() as i64 - CTIME_MARGIN_SECS;
        while let Some(dir) = pending.pop() {
            check().map_err(io::Error::other)?;
            for entry in unless_removed(fs::read_dir(root.join(&dir)))?
                .into_iter()
                .flatten()
            {
                let Some((name, metadata)) =
                    unless_removed(entry.and_then(|entry| Ok((entry.file_name(), entry.metadata()?))))?
                else {
                    continue;
                };
                listing.bytes += metadata.blocks() * 512;
                if metadata.is_dir() {
                    pending.push(dir.join(name));
                } else if metadata.is_file() {
                    listing.has_hard_links |= metadata.nlink() > 1;
                    let version = (
                        metadata.ino(),
                        metadata.size(),
                        metadata.ctime(),
                        metadata.ctime_nsec(),
                    );
                    listing.versions.insert(
                        dir.join(name),
                        (metadata.ctime() < trusted_until).then_some(version),
                    );
                }
            }
        }
        Ok(listing)
    }

    /// Returns the paths, each followed by a null byte.
    fn changed_since(&self, earlier: &FileListing) -> Vec<u8> {
        let changed = self
            .versions
            .iter()
            .filter(|(path, version)| version.is_none() || earlier.versions.get(*path) != Some(version));
        changed
            .flat_map(|(path, _)| [path.as_os_str().as_bytes(), b"\0"].concat())
            .collect()
    }
}

fn unless_removed<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

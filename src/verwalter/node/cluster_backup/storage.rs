//! Opens the cluster's off-site repository with credentials that are not installed yet.

use std::path::Path;
use std::process::Command;

use serde_derive::{Deserialize, Serialize};
use serde_json::Value;
use sys::fs::LockedTempDir;

use super::REPOSITORY_NAME;
use super::node_files::ClusterBackupSetup;
use crate::backups::child::{self, time_limit};
use crate::backups::generations;
use crate::backups::repository::{QUERY_TIMEOUT, ResticRepository};
use crate::backups::restic_error::ResticError;
use crate::backups::settings::{OffSiteLocation, SETTINGS_DIR};
use crate::host::files::write_file;

const FOREIGN_STORAGE: &str = "it has the backups of another cluster; choose an empty directory or bucket, or rebuild \
                               that cluster on empty servers with --restore-from";

#[derive(Serialize, Deserialize)]
pub struct StorageRequest {
    pub setup: ClusterBackupSetup,
    /// Only one node receives this password, and does not keep it.
    pub owner_password: Option<String>,
}

#[derive(Clone, Copy)]
pub(super) enum RepositoryPassword {
    Cluster,
    Owner,
}

pub(super) struct StagedStorage {
    location: OffSiteLocation,
    pub generation: usize,
    /// Holds the credentials in memory.
    directory: LockedTempDir,
}

impl StagedStorage {
    pub fn new(request: &StorageRequest) -> Result<StagedStorage, String> {
        let storage = request
            .setup
            .settings
            .off_site
            .as_ref()
            .ok_or("the request names no off-site storage")?;
        let directory = LockedTempDir::new(Path::new("/run"), "verwalter-storage")
            .map_err(|e| format!("cannot create a directory in /run: {e}"))?;
        let path = directory.path().display().to_string();
        let files = request.setup.files().into_iter();
        for file in files.filter(|file| file.path.starts_with(SETTINGS_DIR)) {
            write_file(
                file.path.replace(SETTINGS_DIR, &path).as_ref(),
                &file.text.unwrap_or_default(),
                0o600,
            )?;
        }
        let staged = StagedStorage {
            location: storage.location.clone(),
            generation: 0,
            directory,
        };
        if let Some(password) = &request.owner_password {
            write_file(
                staged.password_file(RepositoryPassword::Owner).as_ref(),
                password,
                0o600,
            )?;
        }
        Ok(staged)
    }

    fn password_file(&self, password: RepositoryPassword) -> String {
        let name = match password {
            RepositoryPassword::Cluster => "password",
            RepositoryPassword::Owner => "owner-password",
        };
        format!("{}/{name}", self.directory.path().display())
    }

    pub fn command(&self, password: RepositoryPassword, arguments: &[&str]) -> Command {
        let mut restic = ResticRepository::off_site(
            &self.location,
            &generations::path(self.generation, REPOSITORY_NAME),
        )
        .with_ssh_files_in(&self.directory.path().to_string_lossy())
        .command(arguments);
        restic.env("RESTIC_PASSWORD_FILE", self.password_file(password));
        restic
    }

    pub fn query(&self, password: RepositoryPassword, arguments: &[&str]) -> Result<String, ResticError> {
        let run = |arguments| {
            child::run(
                &mut self.command(password, arguments),
                &mut time_limit(QUERY_TIMEOUT),
            )
            .map_err(ResticError::from_output)
        };
        let mut check = time_limit(QUERY_TIMEOUT);
        loop {
            match run(arguments) {
                // The leader may be pruning, or a lost server may have left its lock.
                Err(reason @ ResticError::Locked(_)) if check().is_ok() => {
                    run(&["unlock"]).map_err(|_| reason)?;
                }
                result => return result,
            }
        }
    }
}

/// Returns the newest entry in the output of `restic snapshots --json`.
pub(super) fn newest_snapshot(listing: &str) -> Result<Option<Value>, String> {
    let snapshots: Option<Vec<Value>> =
        serde_json::from_str(listing).map_err(|e| format!("invalid output of `restic snapshots`: {e}"))?;
    Ok(snapshots.unwrap_or_default().pop())
}

/// Checks that the storage is reachable and belongs to no other cluster, without writing to it.
pub fn test_unused(request: &StorageRequest) -> Result<(), String> {
    match StagedStorage::new(request)?.query(RepositoryPassword::Cluster, &["--no-lock", "cat", "config"]) {
        Err(ResticError::WrongPassword(_)) => Err(FOREIGN_STORAGE.into()),
        Ok(_) | Err(ResticError::MissingRepository(_)) => Ok(()),
        Err(reason) => Err(format!("{reason}; check the URL and the credentials")),
    }
}

/// Checks that this node can write to the storage. With an owner password, it also creates the repository, whose
/// password marks the storage as this cluster's. Every generation gets one, so that a rebuild finds the newest by counting.
pub fn test(request: &StorageRequest) -> Result<(), String> {
    let mut storage = StagedStorage::new(request)?;
    test_repository(&storage, request)?;
    for password in generations::later_passwords()? {
        storage.generation += 1;
        write_file(
            storage.password_file(RepositoryPassword::Cluster).as_ref(),
            &password,
            0o600,
        )?;
        test_repository(&storage, request)?;
    }
    Ok(())
}

fn test_repository(storage: &StagedStorage, request: &StorageRequest) -> Result<(), String> {
    use RepositoryPassword::{Cluster, Owner};
    let explain = |reason: ResticError| match reason {
        ResticError::Locked(_) => {
            format!("{reason}; try again later, because the lock of a lost server expires after 30 minutes")
        }
        _ => format!("{reason}; check the URL, the credentials and their permission to write"),
    };
    // This command writes and deletes a lock file.
    let is_new = match storage.query(Cluster, &["cat", "config"]) {
        Err(ResticError::WrongPassword(_)) => return Err(FOREIGN_STORAGE.into()),
        Err(ResticError::MissingRepository(_)) if request.owner_password.is_some() => {
            storage.query(Cluster, &["init"]).map_err(explain)?;
            true
        }
        result => result.map(|_| false).map_err(explain)?,
    };
    if request.owner_password.is_some()
        && (is_new || storage.query(Owner, &["--no-lock", "cat", "config"]).is_err())
    {
        let file = storage.password_file(Owner);
        storage
            .query(
                Cluster,
                &["key", "add", "--user", "owner", "--new-password-file", &file],
            )
            .map_err(explain)?;
    }
    Ok(())
}

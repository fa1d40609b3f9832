//! Adds backups to one repository: the snapshot with `restic backup`, and older ones with `restic copy`.

use std::ops::RangeInclusive;
use std::process::Command;

use serde_json::Value;
use sys::fs::{FileKind, for_each_entry};
use sys::path::ConfinedRootDir;

use super::catalog::VolumeBackup;
use super::child::{ChildOutput, ProgressCheck, time_limit};
use super::destination::DestinationWorker;
use super::generations::place;
use super::lock::BackupLock;
use super::reason::BackupReason;
use super::repository::QUERY_TIMEOUT;
use super::restic_error::ResticError;
use super::settings::OFF_SITE;

impl DestinationWorker<'_> {
    /// Every destination gets the newest backup from the snapshot, so a damaged repository cannot affect it.
    pub fn upload(&self, snapshot: &BackupLock, check: ProgressCheck) -> Result<(), String> {
        let (directory, state) = (self.copies.directory, self.copies.load());
        let (Some(backup), Some(record)) = (&state.snapshot, state.destinations.get(self.name)) else {
            return Ok(());
        };
        // Every attempt fills the disk in vain, unless the free space has grown or the volumes have shrunk.
        let is_still_too_large = backup.reason != BackupReason::Manual
            && backup.bytes >= record.rejected_bytes
            && self.copies.plan(&state).is_off_site_working();
        let is_repeated = is_still_too_large || record.upload_failures.has_failed_since(backup.time);
        let usable = self.make_room(backup, if is_repeated { record.needed_bytes } else { 0 }, check)?;
        self.create_if_missing(check)?;
        if self.copies.load().has_copy(&backup.id, self.name) {
            return Ok(());
        }
        let mut restic = self.repository.command(&[
            "backup",
            "--quiet",
            "--json",
            "--host",
            &directory.application,
            ".",
        ]);
        restic.args(backup.tags().iter().map(|tag| format!("--tag={tag}")));
        restic
            .current_dir(directory.snapshot_dir().join("data"))
            .stdin(snapshot.share()?);
        if state.unsettled_ctimes.is_some()
            && record
                .unsettled_ctimes
                .as_ref()
                .is_none_or(|range| self.has_ctime_in(range))
        {
            restic.arg("--force");
        }
        let output = self.write(&mut restic, None, &[backup], usable, check)?;
        let mut messages = output.stdout.lines().flat_map(serde_json::from_str::<Value>);
        let id = messages.find_map(|message| message["snapshot_id"].as_str().map(String::from));
        match (output.into_result().map_err(ResticError::from_output), id) {
            (Ok(_), Some(id)) => self.copies.update(|current| {
                current.add_copies(VolumeBackup {
                    copies: [(self.name.into(), id)].into(),
                    ..backup.clone()
                });
                let record = current.destination_mut(self.name);
                record.unsettled_ctimes.clone_from(&state.unsettled_ctimes);
                record.needed_bytes = 0;
            }),
            (Ok(_), None) => Err("restic has not reported a snapshot".into()),
            // The next step creates the repository that the operator has moved away.
            (Err(ResticError::MissingRepository(_)), None) if self.list(check) == Ok(false) => Ok(()),
            (Err(reason), None) => Err(reason.into()),
            // restic saves a snapshot even if it could not read some files.
            (Err(reason), Some(id)) => match self.repository.query(&["forget", &id]) {
                Ok(_) => Err(reason.into()),
                Err(_) => Err(format!(
                    "{reason}; its incomplete snapshot {id} could not be removed"
                )),
            },
        }
    }

    pub fn copy(&self, source: &str, ids: &[String], check: ProgressCheck) -> Result<(), String> {
        let (state, repository) = (self.copies.load(), self.copies.repository(source)?);
        let mut backups = Vec::from_iter(state.backups.iter().filter(|backup| ids.contains(&backup.id)));
        let Some(newest) = backups.first() else {
            return Ok(());
        };
        let usable = self.make_room(newest, 0, check)?;
        self.create_if_missing(check)?;
        // A lack of space may have thinned the backups.
        let current = self.copies.load();
        let missing = self.copies.plan(&current).missing(self.name);
        backups.retain(|backup| missing.iter().any(|other| other.id == backup.id));
        let snapshots = Vec::from_iter(backups.iter().filter_map(|backup| backup.copies.get(source)));
        if snapshots.is_empty() {
            return Ok(());
        }
        // A copy can become the parent of the next upload.
        self.update(|record| record.unsettled_ctimes = None)?;
        let mut restic = self.repository.command_from(&repository, &["copy", "--quiet"]);
        let output = self.write(restic.args(snapshots), Some(&repository), &backups, usable, check);
        // restic exits with 0 if the source lacks a snapshot.
        let result = output
            .and_then(ChildOutput::into_result)
            .and_then(|_| self.list(check))
            .and_then(|_| {
                let current = self.copies.load();
                match backups
                    .iter()
                    .find(|backup| !current.has_copy(&backup.id, self.name))
                {
                    Some(backup) => Err(format!("backup {} is gone", backup.id)),
                    None => Ok(()),
                }
            });
        if result.is_err() && check().is_ok() {
            self.copies
                .update(|state| state.destination_mut(source).listing = None)?;
        }
        result
    }

    fn create_if_missing(&self, check: ProgressCheck) -> Result<(), String> {
        let state = self.copies.load();
        let listing = state
            .destinations
            .get(self.name)
            .and_then(|record| record.listing.as_ref());
        if listing.is_some_and(|listing| listing.exists) || self.list(check)? {
            return Ok(());
        }
        // restic writes the key before the configuration, and refuses a directory that has only the key. Other
        // work therefore does not interrupt it.
        let init = |mut restic: Command| self.repository.run(&mut restic, &mut time_limit(QUERY_TIMEOUT));
        // Copies share data with later uploads only if both repositories split files alike.
        let plan = self.copies.plan(&state);
        let missing = plan.missing(self.name).into_iter();
        let older = missing.filter(|backup| !plan.is_snapshot(backup));
        let source = older
            .flat_map(|backup| plan.sources(backup))
            .find(|name| place(name) != OFF_SITE);
        let source = source.map(|name| self.copies.repository(name)).transpose()?;
        let like_source = source.map(|source| {
            self.repository
                .command_from(&source, &["init", "--copy-chunker-params"])
        });
        if like_source.is_none_or(|restic| init(restic).is_err()) {
            check()?;
            init(self.repository.command(&["init"])).map_err(ResticError::from_output)?;
        }
        self.update(|record| {
            record
                .listing
                .iter_mut()
                .for_each(|listing| listing.exists = true)
        })
    }

    fn has_ctime_in(&self, range: &RangeInclusive<u64>) -> bool {
        let mut is_found = false;
        let walked =
            ConfinedRootDir::open(self.copies.directory.snapshot_dir().join("data")).and_then(|root| {
                for_each_entry(&root, &mut |_, stat| {
                    is_found |= stat.kind() == FileKind::File && range.contains(&(stat.ctime.sec as u64));
                    Ok(())
                })
            });
        is_found || walked.is_err()
    }
}

//! Stores the data node's snapshot at each destination.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use common::cli::units;
use sys::fs::{for_each_entry, FileKind};
use sys::path::ConfinedRootDir;

use super::catalog::{BackupCatalog, VolumeBackup, MANUAL, SCHEDULED};
use super::child::{time_limit, ProgressCheck};
use super::repository::ResticRepository;
use super::run::{BackupRun, TRANSFER_TIMEOUT};
use super::settings::OFF_SITE;

const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(3);

impl BackupRun {
    /// Every destination gets its copy from the snapshot, so a damaged repository cannot affect the others.
    pub(super) fn upload(&mut self, check: ProgressCheck) {
        let (Some(backup), outdated) = (self.state.snapshot.clone(), self.state.outdated_destinations())
        else {
            return;
        };
        let mut repositories = ResticRepository::all(&self.settings, &self.directory.application);
        repositories.retain(|repository| outdated.contains(&repository.destination));
        repositories.sort_by_key(|repository| {
            self.state.destinations[&repository.destination]
                .upload_error
                .is_some()
        });
        for repository in repositories {
            // A waiting backup replaces a scheduled one. It also need not wait for a slow or failing destination.
            let name = &repository.destination;
            let is_slow = name == OFF_SITE || self.state.destinations[name].upload_error.is_some();
            let may_yield = backup.reason == SCHEDULED
                || backup.reason != MANUAL && is_slow && self.state.stored_backup().is_some();
            let mut check = || {
                check().and_then(|()| {
                    if may_yield {
                        self.lock.check_waiters()
                    } else {
                        Ok(())
                    }
                })
            };
            let mut needed_bytes = self.state.destinations[name].needed_bytes;
            let result = self.upload_to(&repository, &backup, &mut needed_bytes, &mut check);
            if result.is_err() && check().is_err() {
                return;
            }
            let state = self.state.destinations.entry(name.clone()).or_default();
            state.newest = result.is_ok().then_some(backup.time).or(state.newest);
            state.needed_bytes = needed_bytes;
            state.unsettled_ctimes = self.state.unsettled_ctimes.clone().filter(|_| result.is_ok());
            state.upload_error = result
                .err()
                .map(|reason| format!("cannot store the backup on {name}: {reason}"));
            self.save();
        }
    }

    fn upload_to(
        &self,
        repository: &ResticRepository,
        backup: &VolumeBackup,
        needed_bytes: &mut u64,
        check: ProgressCheck,
    ) -> Result<(), String> {
        let usable = self.usable_space(repository)?;
        require_space(usable, *needed_bytes)?;
        let state = &self.state.destinations[&repository.destination];
        // restic retries an unreachable destination for a long time, whereas this query has a timeout.
        if state.newest.is_none() || state.upload_error.is_some() || state.check_error.is_some() {
            repository.create_if_missing()?;
        }
        let mut restic =
            repository.command(&["backup", "--quiet", "--host", &self.directory.application, "."]);
        restic.args(backup.tags().iter().map(|tag| format!("--tag={tag}")));
        restic
            .current_dir(self.directory.snapshot_dir().join("data"))
            .stdin(self.lock.share()?);
        if self.state.unsettled_ctimes.is_some()
            && state
                .unsettled_ctimes
                .as_ref()
                .is_none_or(|range| self.has_ctime_in(range))
        {
            restic.arg("--force");
        }
        let mut is_full = false;
        let (mut limit, mut checked_at) = (time_limit(TRANSFER_TIMEOUT), Instant::now());
        let result = repository.run(&mut restic, &mut || {
            if checked_at.elapsed() > SPACE_CHECK_INTERVAL {
                require_space(self.usable_space(repository)?, 0).inspect_err(|_| is_full = true)?;
                checked_at = Instant::now();
            }
            limit().and_then(|()| check())
        });
        if is_full {
            // The partial upload would keep the destination's disk full, and so would every repetition.
            *needed_bytes = usable + usable / 4;
            let _ = repository.run(
                &mut repository.command(&["prune", "--quiet", "--max-repack-size=0"]),
                check,
            );
        } else if result.is_err() && check().is_ok() {
            self.forget_incomplete(repository, backup);
        }
        result.map(drop)
    }

    /// restic saves a snapshot even if it could not read some files.
    fn forget_incomplete(&self, repository: &ResticRepository, backup: &VolumeBackup) {
        let catalog = BackupCatalog::read(std::slice::from_ref(repository), None, &mut || Ok(()));
        for id in catalog
            .backups
            .iter()
            .filter(|stored| stored.id == backup.id)
            .flat_map(|stored| stored.copies.values())
        {
            if let Err(reason) = repository.query(&["forget", id]) {
                common::report!(
                    "warning: cannot remove the incomplete backup {} from {}: {reason}",
                    backup.id,
                    repository.destination
                );
            }
        }
    }

    fn has_ctime_in(&self, range: &RangeInclusive<u64>) -> bool {
        let mut is_found = false;
        let walked = ConfinedRootDir::open(self.directory.snapshot_dir().join("data")).and_then(|root| {
            for_each_entry(&root, &mut |_, stat| {
                is_found |= stat.kind() == FileKind::File && range.contains(&(stat.ctime.sec as u64));
                Ok(())
            })
        });
        is_found || walked.is_err()
    }

    /// Returns the free space above the reserve.
    fn usable_space(&self, repository: &ResticRepository) -> Result<u64, String> {
        Ok(repository.space()?.map_or(u64::MAX, |disk| {
            disk.available.saturating_sub(self.reserve.bytes_for(disk.size))
        }))
    }
}

fn require_space(usable: u64, needed: u64) -> Result<(), String> {
    if usable > needed {
        return Ok(());
    }
    Err(format!(
        "its disk is full, with {} left above the reserve; free some space, or lower `keep` under `backup` in the sandbox",
        units::size(usable)
    ))
}

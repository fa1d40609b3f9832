//! Keeps a repository from filling a node's disk, and recognizes full off-site storage.
//!
//! Images are refused at the reserve. Backups stop earlier, so that the next releases still fit.
//!
//! The reserve is `free` in `accept.yaml`. Backups leave a second reserve of the same size, up to 10 GiB. Without
//! working off-site storage, they may use half of that second reserve, and the backup from before a release three
//! quarters. An upload keeps checking the destination against the data node's setting. Snapshots stop at the first
//! reserve, and restores at half of it.

use std::process::Command;
use std::time::{Duration, Instant};

use common::cli::units;
use sys::time::UnixTime;

use super::catalog::{BackupCatalog, VolumeBackup};
use super::child::{ChildOutput, ProgressCheck};
use super::destination::DestinationWorker;
use super::repository::ResticRepository;
use super::restic_error::{is_out_of_space, rejected_write};
use super::settings::OFF_SITE;
use super::wal::storage::LogRetention;

const MIN_SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Each check of the free space is a login, so the next one waits until this rate could have filled the disk.
const MAX_WRITE_BYTES_PER_SEC: u64 = 1 << 30;
/// Space is short unless this many backups fit, which leaves room for a restore on the same disk.
pub(super) const SPARE_BACKUPS: u64 = 2;

impl DestinationWorker<'_> {
    /// Returns the usable space, and fails unless that exceeds `needed_bytes`. If space is short, PostgreSQL's
    /// log goes first, and then the backups are thinned.
    pub(super) fn make_room(
        &self,
        backup: &VolumeBackup,
        needed_bytes: u64,
        check: ProgressCheck,
    ) -> Result<u64, String> {
        let mut usable = self.usable_space(&[backup], check)?;
        let ample_bytes = backup.bytes.saturating_mul(SPARE_BACKUPS).max(needed_bytes);
        for (bytes, retention) in [
            (ample_bytes, LogRetention::Recent(Duration::ZERO)),
            (backup.bytes.max(needed_bytes), LogRetention::Nothing),
        ] {
            if usable <= bytes && self.prune_log(retention, check) {
                usable = self.usable_space(&[backup], check)?;
            }
        }
        if usable <= ample_bytes {
            self.update(|record| record.thinned_at = UnixTime::now())?;
            if self.copies.plan(&self.copies.load()).needs_prune(self.name) {
                self.prune(check)?;
                usable = self.usable_space(&[backup], check)?;
            }
        }
        if usable > needed_bytes {
            return Ok(usable);
        }
        self.update(|record| record.full_at = Some(UnixTime::now()))?;
        Err(self.full_disk_error(usable))
    }

    /// Runs a command that adds `backups`. If they do not fit on a node, the command is stopped and its data is removed.
    pub(super) fn write(
        &self,
        restic: &mut Command,
        source: Option<&ResticRepository>,
        backups: &[&VolumeBackup],
        usable: u64,
        check: ProgressCheck,
    ) -> Result<ChildOutput, String> {
        if self.name == OFF_SITE {
            return self.write_off_site(restic, source, check);
        }
        let mut left = usable;
        let mut checked_at = Instant::now();
        let result = self.run_restic(restic, source, &mut || {
            let interval = Duration::from_secs(left / MAX_WRITE_BYTES_PER_SEC);
            if checked_at.elapsed() > interval.max(MIN_SPACE_CHECK_INTERVAL) {
                left = self.usable_space(backups, check)?;
                checked_at = Instant::now();
            }
            if left == 0 {
                return Err(self.full_disk_error(usable));
            }
            check()
        });
        let bytes = backups
            .iter()
            .map(|backup| backup.bytes)
            .fold(0, u64::saturating_add);
        let is_full = match &result {
            Ok(output) if rejected_write(output).is_some_and(is_out_of_space) => true,
            // The command may have passed the limit after the last check.
            Ok(_) if usable <= bytes.saturating_mul(SPARE_BACKUPS) => self.usable_space(backups, check)? == 0,
            _ => left == 0,
        };
        if !is_full {
            return result;
        }
        self.update(|record| {
            record.full_at = Some(UnixTime::now());
            record.needed_bytes = usable.saturating_add(usable / 4);
            record.rejected_bytes = bytes;
        })?;
        // An interruption would leave the disk full.
        if let Err(reason) = self.discard(backups, &mut || Ok(())) {
            // The next prune removes the data.
            let error = format!("cannot remove an unfinished backup from {}: {reason}", self.name);
            self.update(|record| record.prune_error = Some(error))?;
        }
        Err(self.full_disk_error(usable))
    }

    /// The free space of off-site storage is unknown until a write fails.
    fn write_off_site(
        &self,
        restic: &mut Command,
        source: Option<&ResticRepository>,
        check: ProgressCheck,
    ) -> Result<ChildOutput, String> {
        let output = self.run_restic(restic, source, check)?;
        let remedy = "enlarge it, or lower `keep` under `backup` in the sandbox";
        match rejected_write(&output) {
            Some(cause) if is_out_of_space(cause) => {
                self.update(|record| record.full_at = Some(UnixTime::now()))?;
                Err(format!("the storage is full ({cause}); {remedy}"))
            }
            Some(cause) => Err(format!(
                "a write has failed ({cause}); if the storage is full, {remedy}"
            )),
            None => Ok(output),
        }
    }

    /// Removes the data of an unfinished write. If the disk is still full, the new copies of `backups` go too.
    /// The snapshot directory or the source of the copy still has them.
    fn discard(&self, backups: &[&VolumeBackup], check: ProgressCheck) -> Result<(), String> {
        self.repository.remove_partial_files(check)?;
        let mut prune = self
            .repository
            .command(&["prune", "--quiet", "--max-repack-size=0"]);
        self.run_restic(&mut prune, None, check)?.into_result()?;
        if self.usable_space(backups, check)? > 0 {
            return Ok(());
        }
        let mut catalog = BackupCatalog::default();
        let listing = self
            .repository
            .query_with(&["--no-lock", "snapshots", "--json"], check)?;
        catalog.add(self.name, &listing)?;
        catalog
            .backups
            .retain(|stored| backups.iter().any(|backup| backup.id == stored.id));
        if catalog.backups.is_empty() {
            return Ok(());
        }
        let mut forget = self
            .repository
            .command(&["forget", "--quiet", "--prune", "--max-repack-size=0"]);
        forget.args(catalog.backups.iter().flat_map(|stored| stored.copies.values()));
        self.run_restic(&mut forget, None, check)?.into_result().map(drop)
    }

    /// Returns the free space that `backups` may take.
    fn usable_space(&self, backups: &[&VolumeBackup], check: ProgressCheck) -> Result<u64, String> {
        let Some(disk) = self.repository.space_with(check)? else {
            return Ok(u64::MAX);
        };
        let reserve = self.copies.reserve.bytes_for(disk.size);
        let mut headroom = self.copies.reserve.headroom_for(disk.size);
        // The next release waits until this backup has a copy, so scheduled backups must not take all of its space.
        let blocks_releases =
            matches!(backups, [backup] if backup.reason.precedes_change() && backup.copies.is_empty());
        // Without off-site storage, this may be the only copy, which is worth a part of the headroom.
        if !self.copies.plan(&self.copies.load()).is_off_site_working() {
            headroom /= if blocks_releases { 4 } else { 2 };
        }
        Ok(disk.available.saturating_sub(reserve).saturating_sub(headroom))
    }

    fn full_disk_error(&self, usable: u64) -> String {
        let has_off_site = self.copies.destinations.iter().any(|name| name == OFF_SITE);
        let alternative = if has_off_site {
            ""
        } else {
            " add off-site storage with `verwalter setup --backup-to URL`,"
        };
        format!(
            "its disk is full, with {} left for backups; free some space,{alternative} or lower `keep` under `backup` in the sandbox",
            units::size(usable)
        )
    }
}

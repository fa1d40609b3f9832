//! Writes the cluster's backup to the off-site storage, and prunes and checks its repository.

use std::path::Path;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sys::fs::lock_waiting;
use sys::time::UnixTime;
use verwalter_model::application::status::ApplicationStatus;

use super::REPOSITORY_NAME;
use super::contents::{CONTENTS_FILE, ClusterBackupContents, fingerprint};
use super::storage::newest_snapshot;
use crate::backups::child::time_limit;
use crate::backups::generations;
use crate::backups::lineage::is_old_image;
use crate::backups::repository::{QUERY_TIMEOUT, ResticRepository};
use crate::backups::settings::{BackupSettings, OFF_SITE, OffSiteLocation};
use crate::distribution::store::load_state;
use crate::host::data_directory::DataDirectory;
use crate::host::files::write_file;
use crate::schedule_store::disk;

const RECORD_FILE: &str = "/var/lib/verwalter/cluster-backup/record.json";
pub const LOCK_FILE: &str = "/run/verwalter-cluster-backup.lock";
const DAY_SECS: u64 = 24 * 3600;
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// Every leader uses the same host name, so all snapshots form one group.
const PRUNE_COMMAND: &str =
    "forget --quiet --prune --group-by host --keep-last 5 --keep-daily 7 --keep-weekly 4";
/// restic has saved a snapshot without some of its files.
const EXIT_INCOMPLETE: i32 = 3;

/// The last successful runs on this node.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ClusterBackupRecord {
    fingerprint: String,
    saved_at: UnixTime,
    checked_at: UnixTime,
}

/// A time in the future also expires, so that a clock that was wrong cannot suspend the backups.
fn has_expired(time: UnixTime) -> bool {
    UnixTime::now().as_secs().abs_diff(time.as_secs()) >= DAY_SECS
}

impl ClusterBackupRecord {
    pub fn load() -> ClusterBackupRecord {
        load_state(Path::new(RECORD_FILE))
    }

    fn write(&self) -> Result<(), String> {
        write_file(Path::new(RECORD_FILE), &json!(self).to_string(), 0o600)
    }

    fn needs_backup(&self, fingerprint: &str) -> bool {
        self.fingerprint != fingerprint || has_expired(self.saved_at)
    }

    pub fn has_due_work(&self, fingerprint: &str) -> bool {
        self.needs_backup(fingerprint) || has_expired(self.checked_at)
    }
}

pub(super) fn writable_location() -> Result<Option<OffSiteLocation>, String> {
    let storage = BackupSettings::load()?.off_site;
    Ok(storage
        .filter(|storage| !storage.is_read_only)
        .map(|storage| storage.location))
}

/// A forced run always saves a backup, and leaves the daily maintenance to the daemon.
pub fn run(storage: &Path, is_forced: bool) -> Result<(), String> {
    let _lock =
        lock_waiting(Path::new(LOCK_FILE), || ()).map_err(|e| format!("cannot lock {LOCK_FILE}: {e}"))?;
    let schedule = disk::load(storage)?
        .map(|schedule| schedule.data().clone())
        .unwrap_or_default();
    let (mut record, fingerprint) = (ClusterBackupRecord::load(), fingerprint(&schedule, storage));
    let settings = BackupSettings::load()?;
    let name = generations::path(settings.later_passwords.len(), REPOSITORY_NAME);
    let repository = ResticRepository::all(&settings, REPOSITORY_NAME)
        .into_iter()
        .find(|repository| repository.destination == OFF_SITE && settings.writes_off_site())
        .ok_or("the cluster has no writable off-site storage; run `verwalter setup --backup-to URL`")?;
    let explain = |reason: String| format!("cannot save the configuration and releases off-site: {reason}");
    if !is_forced && has_old_image(&schedule).map_err(explain)? {
        // The application reports the error. A rebuild must not get the image's configuration and releases meanwhile.
        return Ok(());
    }
    if is_forced || record.needs_backup(&fingerprint) {
        // The daemon repeats a run that fails or is interrupted.
        record.fingerprint.clear();
        record.write()?;
        let saved = ClusterBackupContents::of_this_node(&schedule, storage)
            .and_then(|contents| save(&repository, &contents));
        saved.map_err(explain)?;
        (record.fingerprint, record.saved_at) = (fingerprint, UnixTime::now());
        record.write()?;
    }
    if !is_forced && has_expired(record.checked_at) {
        // Pruning could make a damaged repository worse, so the check comes first.
        let check = format!(
            "check --read-data-subset {}/7",
            UnixTime::now().as_secs() / DAY_SECS % 7 + 1
        );
        for (verb, line) in [("verify", check.as_str()), ("prune", PRUNE_COMMAND)] {
            let mut restic = repository.command(&Vec::from_iter(line.split(' ')));
            repository.run(&mut restic, &mut time_limit(TRANSFER_TIMEOUT)).map_err(|reason| {
                format!(
                    "cannot {verb} the off-site repository {name}: {reason}; if it is damaged, rename it and \
                     run `verwalter setup --backup-to URL`"
                )
            })?;
        }
        record.checked_at = UnixTime::now();
        record.write()?;
    }
    Ok(())
}

fn has_old_image(schedule: &Map<String, Value>) -> Result<bool, String> {
    for (name, status) in ApplicationStatus::all(schedule) {
        if let (Some(data), Ok(directory)) = (status.data, DataDirectory::of(&name))
            && data.is_backed_up
            && is_old_image(&directory, &data)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn save(repository: &ResticRepository, contents: &ClusterBackupContents) -> Result<(), String> {
    let paths = contents.paths()?;
    write_file(
        Path::new(CONTENTS_FILE),
        &format!("{:#}\n", json!(contents)),
        0o600,
    )?;
    // A missing repository is not created here, because the owner key could not open it.
    let listing = repository.run(
        &mut repository.command(&["snapshots", "--json"]),
        &mut time_limit(QUERY_TIMEOUT),
    );
    let listing = listing
        .map_err(|reason| format!("{reason}; check the storage, or run `verwalter setup --backup-to URL`"))?;
    let mut restic = repository.command(&["backup", "--json", "--quiet", "--host", "cluster"]);
    // The paths change with each release, so restic would find no parent and read all images again.
    if let Some(parent) = newest_snapshot(&listing)?.unwrap_or_default()["id"].as_str() {
        restic.args(["--parent", parent]);
    }
    let output = repository.output(restic.args(paths), &mut time_limit(TRANSFER_TIMEOUT))?;
    if output.exit_code == Some(EXIT_INCOMPLETE) {
        // A rebuild uses the newest snapshot.
        let mut messages = output.stdout.lines().flat_map(serde_json::from_str::<Value>);
        if let Some(id) = messages.find_map(|message| message["snapshot_id"].as_str().map(String::from)) {
            repository.query(&["forget", &id])?;
        }
    }
    output.into_result().map(drop)
}

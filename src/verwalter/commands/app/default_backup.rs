//! Keeps `restore` from choosing the data of a release that was rolled back.
//!
//! A rollback does not undo a migration. Every later backup has the migrated data, including the one from before the
//! rollback itself, so the user has to choose between that data and the writes since the release.

use verwalter_model::application::status::ApplicationReleaseOutcome;
use verwalter_model::distribution::application_report::ApplicationReportRelease;
use verwalter_node::backups::catalog::VolumeBackup;

use super::data::describe;

/// Returns the first release whose code a rollback has replaced, unless a deployment has succeeded since. `releases`
/// are ordered from newest to oldest.
fn abandoned_release(releases: &[ApplicationReportRelease]) -> Option<&ApplicationReportRelease> {
    use ApplicationReleaseOutcome::{Deployed, RolledBack, Unstable};
    let mut changes = releases.iter().filter(|release| release.restart_of.is_none());
    let newest = changes.find(|release| matches!(release.result, Some(Deployed | RolledBack | Unstable)))?;
    match &newest.rollback_of {
        Some(restored) => {
            let newer = releases.iter().take_while(|release| release.version != *restored);
            newer.filter(|release| release.restart_of.is_none()).last()
        }
        None => (newest.result == Some(RolledBack)).then_some(newest),
    }
}

/// Fails if `latest` may contain the changes of an abandoned release.
pub fn check(
    application: &str,
    releases: &[ApplicationReportRelease],
    backups: &[VolumeBackup],
    latest: &VolumeBackup,
) -> Result<(), String> {
    let Some(abandoned) = abandoned_release(releases).filter(|release| release.time <= latest.time) else {
        return Ok(());
    };
    let version = &abandoned.version;
    let next_release_at = releases
        .iter()
        .map(|release| release.time)
        .filter(|time| *time > abandoned.time)
        .min();
    let is_own_snapshot = |backup: &&VolumeBackup| {
        backup.reason.precedes_release()
            && backup.release != *version
            && backup.time >= abandoned.time
            && next_release_at.is_none_or(|time| backup.time < time)
    };
    let older = backups.iter().filter(|backup| backup.time < abandoned.time);
    let snapshot = backups
        .iter()
        .filter(is_own_snapshot)
        .min_by_key(|backup| backup.time);
    let earlier = match snapshot.or(older.max_by_key(|backup| backup.time)) {
        // A restore has already replaced the data.
        Some(earlier) if earlier.id == latest.id || earlier.generation != latest.generation => return Ok(()),
        Some(earlier) => format!(
            "To undo its changes, restore {}, which discards all later writes",
            describe(earlier)
        ),
        None => "No backup from before it is left".into(),
    };
    Err(format!(
        "nothing was changed, because {version} was rolled back, and the latest backup has the data that it left: {}. \
         {earlier}. Name the backup with `vagga restore --on {application} ID`",
        describe(latest)
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sys::time::UnixTime;
    use verwalter_node::backups::reason::BackupReason;

    use super::*;

    fn problem(releases: serde_json::Value, backups: &[(&str, u64, &str)]) -> String {
        let releases: Vec<ApplicationReportRelease> = serde_json::from_value(releases).unwrap();
        let backups = Vec::from_iter(backups.iter().map(|(id, millis, release)| VolumeBackup {
            id: id.to_string(),
            time: UnixTime::from_millis(*millis),
            reason: BackupReason::BeforeRelease("release".into()),
            release: release.to_string(),
            ..VolumeBackup::default()
        }));
        check("shop", &releases, &backups, backups.last().unwrap())
            .err()
            .unwrap_or_default()
    }

    #[test]
    fn the_default_is_refused_only_while_it_has_the_data_of_an_abandoned_release() {
        let release = |version, time, result| json!({"version": version, "time": time, "result": result});
        let (first, second) = (release("v1", 10, "deployed"), release("v2", 20, "deployed"));
        let mut rollback = release("v3", 30, "deployed");
        rollback["rollback_of"] = "v1".into();
        let backups = [("good", 21, "v1"), ("bad", 31, "v2")];
        assert!(problem(json!([rollback, second, first]), &backups).contains("restore good ("));
        assert_eq!(
            problem(
                json!([release("v4", 40, "deployed"), rollback, second, first]),
                &backups
            ),
            ""
        );
        let automatic = json!([release("v2", 20, "rolled back"), first]);
        assert_eq!(problem(automatic.clone(), &backups[..1]), "");
        assert!(problem(automatic, &[backups[0], ("hourly", 90, "v1")]).contains("restore good ("));
    }
}

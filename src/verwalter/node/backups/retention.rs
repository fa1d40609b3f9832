//! Selects the backups to keep.
//!
//! | Backups | Kept by default |
//! |---|---|
//! | Younger than `keep.recent` (48 hours) | all |
//! | The last of each hour, day and week (UTC) | 6, 7 and 4 |
//! | Before a release | 3 |
//! | Scheduled within the last hour | all |
//! | Manual, and the last of each generation | 30 days |
//! | The newest, and the newest verified one | always |
//!
//! Scattered database writes defeat deduplication, so each of these about 57 backups can need almost its full
//! compressed size. A node whose free space above both reserves is less than twice the size of the volumes therefore
//! stops applying `keep.recent` to scheduled backups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::lithos_config::backup::BackupRetentionConfig;
use sys::time::UnixTime;

use super::catalog::VolumeBackup;
use super::reason::BackupReason;

const HOUR_SECS: u64 = 3600;
const DAY_SECS: u64 = 24 * HOUR_SECS;
/// Manual backups and the last backup of each generation stay for this long.
const PROTECTION_PERIOD: Duration = Duration::from_secs(30 * DAY_SECS);

/// Returns the IDs to keep among `backups`, which are sorted newest first. Only periods that have a backup count,
/// so an outage expires nothing. `keep.recent` does not protect the scheduled backups up to `thinned_at`.
pub fn kept<'a>(
    backups: &[&'a VolumeBackup],
    keep: &BackupRetentionConfig,
    thinned_at: UnixTime,
    now: UnixTime,
) -> BTreeSet<&'a str> {
    let oldest_per_generation =
        BTreeMap::from_iter(backups.iter().map(|backup| (backup.generation, backup.time)));
    // A superseded node that is cut off keeps taking backups, which must not displace those of its successor.
    let is_diverged = |backup: &VolumeBackup| {
        let mut others = oldest_per_generation.iter();
        others.any(|(generation, time)| *generation > backup.generation && *time < backup.time)
    };
    let all = || backups.iter().copied();
    let newest_per = |key: &dyn Fn(&VolumeBackup) -> u64| {
        let mut seen = BTreeSet::new();
        let mut newest =
            Vec::from_iter(all().filter(|backup| seen.insert((is_diverged(backup), key(backup)))));
        newest.sort_by_key(|backup| is_diverged(backup));
        newest
    };
    let mut kept = Vec::from_iter(all().take(1));
    kept.extend(all().filter(|backup| {
        now.duration_since(backup.time) < keep.recent_period()
            && (backup.reason != BackupReason::Scheduled || backup.time > thinned_at)
    }));
    // With a short interval, the backup from just before a mistake must outlast the next one.
    kept.extend(all().filter(|backup| {
        !backup.reason.precedes_release() && now.duration_since(backup.time).as_secs() < HOUR_SECS
    }));
    for (secs, count) in [
        (HOUR_SECS, keep.hourly),
        (DAY_SECS, keep.daily),
        (7 * DAY_SECS, keep.weekly),
    ] {
        kept.extend(
            newest_per(&|backup| backup.time.as_secs() / secs)
                .into_iter()
                .take(count as usize),
        );
    }
    kept.extend(
        all()
            .filter(|backup| backup.reason.precedes_release())
            .take(keep.before_jobs as usize),
    );
    kept.extend(all().find(|backup| backup.verified_at.is_some()));
    let protected = all()
        .filter(|backup| backup.reason == BackupReason::Manual)
        .chain(newest_per(&|backup| backup.generation));
    kept.extend(protected.filter(|backup| now.duration_since(backup.time) < PROTECTION_PERIOD));
    kept.into_iter().map(|backup| &*backup.id).collect()
}

#[cfg(test)]
mod tests {
    use common::lithos_config::backup::BackupConfig;

    use super::*;

    #[test]
    fn the_backups_of_a_superseded_node_take_no_slots() {
        let backups = [(5, 0), (4, 0), (3, 1), (2, 1)].map(|(hour, generation)| VolumeBackup {
            id: hour.to_string(),
            time: UnixTime::from_secs(hour * HOUR_SECS),
            generation,
            ..VolumeBackup::default()
        });
        let keep = BackupRetentionConfig {
            recent: Some(0),
            hourly: 2,
            daily: 0,
            weekly: 0,
            before_jobs: 0,
        };
        assert_eq!(
            kept(&backups.each_ref(), &keep, UnixTime::default(), backups[0].time),
            ["2", "3", "5"].into()
        );
    }

    #[test]
    fn hourly_pruning_keeps_the_documented_backups() {
        let mut backups = Vec::new();
        for hour in 0..1000 {
            let time = UnixTime::from_secs(hour * HOUR_SECS);
            let reason = match hour {
                100 | 400 => BackupReason::Manual,
                10..=14 => BackupReason::BeforeRelease("migrate".into()),
                // These must not take the places of the backups from before releases.
                20..=22 => BackupReason::BeforeRestore,
                _ => BackupReason::Scheduled,
            };
            let (generation, verified_at) = (u64::from(hour > 500), (hour <= 700).then_some(time));
            backups.insert(
                0,
                VolumeBackup {
                    id: hour.to_string(),
                    time,
                    reason,
                    generation,
                    verified_at,
                    ..VolumeBackup::default()
                },
            );
            let all = backups.clone();
            let kept = kept(
                &Vec::from_iter(&all),
                &BackupConfig::default().retention(),
                UnixTime::default(),
                time,
            );
            backups.retain(|backup| kept.contains(&*backup.id));
        }
        let ids = Vec::from_iter(backups.into_iter().map(|backup| backup.id));
        assert_eq!(
            ids[..48],
            Vec::from_iter((952..1000).rev().map(|hour| hour.to_string()))
        );
        assert_eq!(
            ids[48..].join(" "),
            "935 911 887 863 839 700 671 503 500 400 14 13 12"
        );
    }

    #[test]
    fn a_lack_of_space_thins_scheduled_backups_but_not_those_before_a_release() {
        let backups = Vec::from_iter((1..=20).rev().map(|hour| VolumeBackup {
            id: hour.to_string(),
            time: UnixTime::from_secs(hour * HOUR_SECS),
            reason: if hour <= 5 {
                BackupReason::BeforeRelease("migrate".into())
            } else {
                BackupReason::Scheduled
            },
            ..VolumeBackup::default()
        }));
        let (keep, now) = (BackupConfig::default().retention(), backups[0].time);
        let kept = |thinned_at| kept(&Vec::from_iter(&backups), &keep, thinned_at, now);
        assert_eq!(kept(UnixTime::default()).len(), 20);
        assert_eq!(kept(now), "1 2 3 4 5 15 16 17 18 19 20".split(' ').collect());
    }
}

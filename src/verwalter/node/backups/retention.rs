//! Selects the backups to keep.

use std::collections::BTreeSet;
use std::time::Duration;

use common::lithos_config::backup::BackupRetentionConfig;
use sys::time::UnixTime;

use super::catalog::{VolumeBackup, BEFORE_JOB, MANUAL};

const HOUR_SECS: u64 = 3600;
const DAY_SECS: u64 = 24 * HOUR_SECS;
/// Manual backups and the last backup of each generation stay for this long.
const PROTECTION_PERIOD: Duration = Duration::from_secs(30 * DAY_SECS);

/// Returns the IDs to keep among `backups`, which are sorted newest first. Only periods that have a backup count,
/// so an outage expires nothing.
pub fn kept<'a>(
    backups: &[&'a VolumeBackup],
    keep: &BackupRetentionConfig,
    now: UnixTime,
) -> BTreeSet<&'a str> {
    // A superseded node that is cut off keeps taking backups, which must not displace those of its successor.
    let is_diverged = |backup: &VolumeBackup| {
        backups
            .iter()
            .any(|other| other.generation > backup.generation && other.time < backup.time)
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
    // With a short interval, the backup from just before a mistake must outlast the next one.
    kept.extend(all().filter(|backup| {
        !backup.reason.starts_with(BEFORE_JOB) && now.duration_since(backup.time).as_secs() < HOUR_SECS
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
            .filter(|backup| backup.reason.starts_with(BEFORE_JOB))
            .take(keep.before_jobs as usize),
    );
    kept.extend(all().find(|backup| backup.verified_at.is_some()));
    let protected = all()
        .filter(|backup| backup.reason == MANUAL)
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
            hourly: 2,
            daily: 0,
            weekly: 0,
            before_jobs: 0,
        };
        assert_eq!(
            kept(&backups.each_ref(), &keep, backups[0].time),
            ["2", "3", "5"].into()
        );
    }

    #[test]
    fn hourly_pruning_keeps_the_documented_backups() {
        let mut backups = Vec::new();
        for hour in 0..1000 {
            let time = UnixTime::from_secs(hour * HOUR_SECS);
            let reason = match hour {
                100 | 400 => MANUAL,
                10..=14 => "before migrate",
                _ => "scheduled",
            };
            let (generation, verified_at) = (u64::from(hour > 500), (hour <= 700).then_some(time));
            backups.insert(
                0,
                VolumeBackup {
                    id: hour.to_string(),
                    time,
                    reason: reason.into(),
                    generation,
                    verified_at,
                    ..VolumeBackup::default()
                },
            );
            let all = backups.clone();
            let kept = kept(&Vec::from_iter(&all), &BackupConfig::default().retention(), time);
            backups.retain(|backup| kept.contains(&*backup.id));
        }
        assert_eq!(
            Vec::from_iter(backups.into_iter().map(|backup| backup.id)).join(" "),
            "999 998 997 996 995 994 983 959 935 911 887 863 839 700 671 503 500 400 14 13 12"
        );
    }
}

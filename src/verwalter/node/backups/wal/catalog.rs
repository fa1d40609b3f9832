//! The batches in the log's repositories, and the times that they can restore. This module performs no I/O.
//!
//! The tags of a batch's snapshot record `chain`, `first`, `end`, `time`, `release`, `commit`, `migrating` and each
//! `data-store`. A base has the tags `log`, as `CHAIN:BATCH`, and `log-database`.

use std::collections::{BTreeMap, BTreeSet};

use serde_derive::{Deserialize, Serialize};
use sys::calendar::UtcDateTime;
use sys::time::UnixTime;
use verwalter_model::application::data::DataRelease;

use crate::backups::catalog::{
    BackupCatalog, ResticSnapshot, VolumeBackup, release_from_tags, release_tags, tag_values,
};

/// The place of a backup in a chain.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LogBase {
    pub chain: String,
    /// The [`LogBatch::first`] of a batch that starts before the end of the backup's own log.
    pub batch: u64,
    /// The data directories. Each path starts with the name of its volume.
    pub databases: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LogBatch {
    pub chain: String,
    /// The number of the first chunk.
    pub first: u64,
    /// The number after that of the last chunk.
    pub end: u64,
    /// The chain has every transaction that was acknowledged by this time.
    pub time: UnixTime,
    /// A new release starts a new batch.
    pub release: DataRelease,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredBatch {
    pub batch: LogBatch,
    pub destination: String,
    pub snapshot: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LogCatalog {
    pub stored: Vec<StoredBatch>,
    /// The destinations that could not be read.
    pub errors: BTreeMap<String, String>,
}

/// A time to which the log can bring a backup.
pub struct RecoveryPoint<'a> {
    pub backup: &'a VolumeBackup,
    pub base: &'a LogBase,
    pub time: UnixTime,
    pub release: DataRelease,
    pub batches: Vec<&'a LogBatch>,
}

pub fn volume_of(database: &str) -> &str {
    database.split('/').next().unwrap_or_default()
}

impl LogBase {
    pub fn volumes(&self) -> BTreeSet<String> {
        self.databases.iter().map(|path| volume_of(path).into()).collect()
    }

    pub fn tags(&self) -> Vec<String> {
        let databases = self.databases.iter().map(|path| format!("log-database={path}"));
        databases
            .chain([format!("log={}:{}", self.chain, self.batch)])
            .collect()
    }

    pub fn from_tags(tags: &[String]) -> Option<LogBase> {
        let (chain, batch) = tag_values(tags, "log").next()?.split_once(':')?;
        Some(LogBase {
            chain: chain.into(),
            batch: batch.parse().ok()?,
            databases: tag_values(tags, "log-database").map(String::from).collect(),
        })
    }
}

impl LogBatch {
    /// Returns the name that all versions of this batch share.
    pub fn name(&self) -> String {
        format!("{}-{:010}", self.chain, self.first)
    }

    pub fn tags(&self) -> Vec<String> {
        let mut tags = vec![
            format!("chain={}", self.chain),
            format!("first={}", self.first),
            format!("end={}", self.end),
            format!("time={}", self.time.as_millis()),
        ];
        tags.extend(release_tags(&self.release));
        // restic splits a tag at each comma.
        tags.into_iter().map(|tag| tag.replace(',', "_")).collect()
    }

    fn from_tags(tags: &[String]) -> Option<LogBatch> {
        let text = |name| tag_values(tags, name).next().map(String::from);
        let number = |name| text(name)?.parse::<u64>().ok();
        let first = number("first")?;
        Some(LogBatch {
            chain: text("chain")?,
            first,
            end: number("end").filter(|end| *end > first)?,
            time: UnixTime::from_millis(number("time")?),
            release: release_from_tags(tags)?,
        })
    }
}

impl LogCatalog {
    /// Adds the output of `restic snapshots --json`.
    pub fn add(&mut self, destination: &str, json: &str) -> Result<(), String> {
        for snapshot in ResticSnapshot::parse_list(json)? {
            self.stored
                .extend(LogBatch::from_tags(&snapshot.tags).map(|batch| StoredBatch {
                    batch,
                    destination: destination.into(),
                    snapshot: snapshot.id,
                }));
        }
        Ok(())
    }

    /// Returns the longest version of each batch after `base`, up to the first gap.
    fn batches_after(&self, base: &LogBase) -> Vec<&LogBatch> {
        let all = self.stored.iter().map(|stored| &stored.batch);
        let mut versions = Vec::from_iter(all.filter(|batch| batch.chain == base.chain));
        versions.sort_by_key(|batch| batch.end);
        let mut longest = BTreeMap::from_iter(versions.into_iter().map(|batch| (batch.first, batch)));
        std::iter::successors(longest.remove(&base.batch), |batch| longest.remove(&batch.end)).collect()
    }

    /// Returns `None` unless the log leads from `backup` to `time`.
    pub fn point<'a>(&'a self, backup: &'a VolumeBackup, time: UnixTime) -> Option<RecoveryPoint<'a>> {
        let base = backup.log.as_ref().filter(|_| backup.time <= time)?;
        let mut batches = self.batches_after(base);
        batches.truncate(batches.iter().position(|batch| batch.time >= time)? + 1);
        Some(RecoveryPoint {
            backup,
            base,
            time,
            release: batches.last()?.release.clone(),
            batches,
        })
    }

    /// Returns the last point before the first gap after `backup`.
    pub fn last_point<'a>(&'a self, backup: &'a VolumeBackup) -> Option<RecoveryPoint<'a>> {
        self.point(backup, self.batches_after(backup.log.as_ref()?).last()?.time)
    }

    /// Chooses the newest base from which the log reaches `time`. Unless `is_data_only`, a release must fit the data.
    pub fn find<'a>(
        &'a self,
        catalog: &'a BackupCatalog,
        time: UnixTime,
        is_data_only: bool,
    ) -> Result<RecoveryPoint<'a>, String> {
        let mut earlier = current_backups(catalog);
        earlier.retain(|backup| backup.time <= time);
        // A superseded node that is cut off continues its log, which is not the application's history.
        let generation = earlier.last().map(|backup| backup.generation);
        earlier.retain(|backup| Some(backup.generation) == generation);
        let point = earlier.iter().rev().find_map(|backup| self.point(backup, time));
        let is_migrating = point.as_ref().is_some_and(|point| point.release.is_migrating);
        if let Some(point) = point.filter(|_| is_data_only || !is_migrating) {
            return Ok(point);
        }
        let (periods, format) = (self.periods(catalog), |secs: u64| {
            UtcDateTime::from_seconds(secs as i64).to_string()
        });
        let before = periods
            .iter()
            .map(|(_, end)| end.as_secs())
            .filter(|end| *end < time.as_secs())
            .max();
        let after = periods
            .iter()
            .map(|(start, _)| start.as_secs())
            .filter(|start| *start > time.as_secs())
            .min();
        let nearest = Vec::from_iter(before.into_iter().chain(after).map(format));
        Err(match nearest.join(" or ") {
            times if is_migrating => format!(
                "a release may have been migrating the data at {}, so no code is known to fit it, and only --data-only \
                 restores it; the nearest safe time is {}",
                format(time.as_secs()),
                if times.is_empty() { "a backup" } else { &times }
            ),
            times if times.is_empty() => "no stored log of a PostgreSQL database continues a backup".into(),
            times => format!(
                "the stored log does not cover {}, but it covers {times}",
                format(time.as_secs())
            ),
        })
    }

    /// Returns the first and the last second of each period that can be restored with its release, oldest first.
    pub fn periods(&self, catalog: &BackupCatalog) -> Vec<(UnixTime, UnixTime)> {
        let mut spans = BTreeSet::new();
        for point in current_backups(catalog)
            .into_iter()
            .filter_map(|backup| self.last_point(backup))
        {
            let mut start = point.backup.time.as_millis().div_ceil(1000);
            for batch in point.batches {
                let end = batch.time.as_secs();
                if batch.release.is_migrating {
                    start = start.max(end + 1);
                } else {
                    spans.insert((UnixTime::from_secs(start), UnixTime::from_secs(end)));
                }
            }
        }
        let mut periods = Vec::<(UnixTime, UnixTime)>::new();
        for (start, end) in spans {
            match periods.last_mut() {
                Some(last) if (last.0..=last.1).contains(&start) => last.1 = last.1.max(end),
                _ if start <= end => periods.push((start, end)),
                _ => {}
            }
        }
        periods
    }

    /// Returns the snapshots that a longer version replaces, and those from before `since` that none of `bases` needs.
    pub fn expired(&self, bases: &[&LogBase], since: UnixTime) -> Vec<&str> {
        let is_expired = |batch: &LogBatch| {
            let follows = |base: &&LogBase| base.chain == batch.chain && base.batch <= batch.first;
            let mut others = self.stored.iter().map(|stored| &stored.batch);
            batch.time < since && !bases.iter().any(follows)
                || others.any(|other| {
                    other.first == batch.first && other.end > batch.end && other.chain == batch.chain
                })
        };
        let expired = self.stored.iter().filter(|stored| is_expired(&stored.batch));
        expired.map(|stored| &*stored.snapshot).collect()
    }
}

/// Returns the backups, oldest first, without those of a removed application that had a higher generation.
fn current_backups(catalog: &BackupCatalog) -> Vec<&VolumeBackup> {
    let latest = catalog
        .backups
        .iter()
        .find(|backup| Some(&backup.id) == catalog.latest.as_ref());
    let all = catalog.backups.iter();
    let mut backups = Vec::from_iter(
        all.filter(|backup| latest.is_some_and(|latest| backup.generation <= latest.generation)),
    );
    backups.sort_by_key(|backup| backup.recency());
    backups
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each batch has the chain, the first and the end chunk, and the time, which also names its release.
    fn log(batches: &[(&str, u64, u64, u64)]) -> LogCatalog {
        let snapshots = batches.iter().map(|&(chain, first, end, secs)| {
            let batch = LogBatch {
                chain: chain.into(),
                first,
                end,
                time: UnixTime::from_secs(secs),
                release: DataRelease {
                    version: format!("v{secs}"),
                    commit: Some("3f9a12c".into()),
                    data_stores: [("db".into(), "v1".into())].into(),
                    is_migrating: chain == "migrated" && first == 1,
                },
            };
            assert_eq!(LogBatch::from_tags(&batch.tags()).as_ref(), Some(&batch));
            json!({"id": format!("{chain}{end}"), "tags": batch.tags()})
        });
        let mut catalog = LogCatalog::default();
        catalog
            .add("beta", &json!(Vec::from_iter(snapshots)).to_string())
            .unwrap();
        catalog
    }

    /// Each backup has the time, the generation, the chain and the batch. The last one is the latest.
    fn backups(bases: &[(u64, u64, &str, u64)]) -> BackupCatalog {
        let backups = bases
            .iter()
            .map(|&(secs, generation, chain, batch)| VolumeBackup {
                id: secs.to_string(),
                time: UnixTime::from_secs(secs),
                generation,
                log: LogBase::from_tags(&[format!("log={chain}:{batch}")]),
                ..VolumeBackup::default()
            });
        BackupCatalog {
            latest: bases.last().map(|base| base.0.to_string()),
            backups: backups.collect(),
            ..BackupCatalog::default()
        }
    }

    fn find(log: &LogCatalog, catalog: &BackupCatalog, secs: u64) -> String {
        match log.find(catalog, UnixTime::from_secs(secs), false) {
            Ok(point) => format!("{} {}", point.backup.id, point.release.version),
            Err(reason) => reason.replace("1970-01-01T00:00:", ""),
        }
    }

    #[test]
    fn a_time_needs_an_earlier_base_and_every_batch_in_between() {
        // The second batch has lost its last chunk.
        let log = log(&[("a", 0, 1, 11), ("a", 0, 2, 20), ("a", 2, 3, 25), ("a", 4, 6, 50)]);
        let catalog = backups(&[(10, 0, "a", 0), (40, 0, "a", 4)]);
        assert_eq!(
            [20, 21, 40].map(|secs| find(&log, &catalog, secs)),
            ["10 v20", "10 v25", "40 v50"]
        );
        assert_eq!(
            find(&log, &catalog, 30),
            "the stored log does not cover 30Z, but it covers 25Z or 40Z"
        );
        assert!(
            find(&log, &catalog, 9).ends_with("covers 10Z")
                && find(&log, &catalog, 51).ends_with("covers 50Z")
        );
        assert_eq!(log.last_point(&catalog.backups[0]).unwrap().time.as_secs(), 25);
    }

    #[test]
    fn a_time_during_a_migration_is_refused_with_the_nearest_safe_ones() {
        let log = log(&[
            ("migrated", 0, 1, 20),
            ("migrated", 1, 2, 30),
            ("migrated", 2, 3, 40),
        ]);
        let catalog = backups(&[(10, 0, "migrated", 0), (22, 0, "migrated", 1)]);
        assert_eq!(
            [20, 31].map(|secs| find(&log, &catalog, secs)),
            ["10 v20", "22 v40"]
        );
        for secs in [21, 25, 30] {
            assert!(find(&log, &catalog, secs).ends_with("the nearest safe time is 20Z or 31Z"));
            assert!(log.find(&catalog, UnixTime::from_secs(secs), true).is_ok());
        }
        assert_eq!(log.periods(&catalog).len(), 2);
    }

    #[test]
    fn the_log_of_a_superseded_node_is_no_substitute() {
        let log = log(&[("old", 0, 9, 59), ("new", 0, 1, 35)]);
        let catalog = backups(&[
            (1, 7, "removed", 0),
            (10, 0, "old", 0),
            (40, 0, "old", 0),
            (30, 1, "new", 0),
        ]);
        assert_eq!(
            [20, 33].map(|secs| find(&log, &catalog, secs)),
            ["10 v59", "30 v35"]
        );
        assert!(log.find(&catalog, UnixTime::from_secs(45), false).is_err());
    }

    #[test]
    fn old_batches_stay_only_for_a_base() {
        let log = log(&[
            ("a", 0, 2, 10),
            ("a", 2, 3, 20),
            ("a", 2, 4, 30),
            ("b", 0, 1, 40),
            ("c", 0, 1, 50),
        ]);
        let base = LogBase::from_tags(&["log=a:2".into()]).unwrap();
        assert_eq!(log.expired(&[&base], UnixTime::from_secs(45)), ["a2", "a3", "b1"]);
    }
}

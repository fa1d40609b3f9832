//! The backups of an application in all repositories.
//!
//! Each repository has its own restic snapshot of a backup. The snapshot's tags describe the backup, so that a
//! repository needs no other record.
//!
//! The root of a snapshot has one directory per volume. The tags record `id`, `time`, `sequence`, `reason`,
//! `release`, `commit`, `generation`, `architecture`, `bytes`, `pause-ms`, and each `volume`, `volume-bytes`,
//! `sparse` file, `data-store`, `uid-map` and `gid-map`. A base of PostgreSQL's log has further tags.

use std::collections::{BTreeMap, BTreeSet};

use common::lithos_config::ids::IdMappingConfig;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::data::{DataRelease, DataStatus};
use verwalter_model::ssh::rehearsal::CopiedBackup;

use super::child::{ProgressCheck, WatchedChild};
use super::generations::place;
use super::layout::BackupLayout;
use super::reason::BackupReason;
use super::repository::{ResticRepository, finish_query};
use super::restic_error::ResticError;
use super::wal::catalog::LogBase;

/// Each restic process needs about 100 MB of memory.
const MAX_PARALLEL_QUERIES: usize = 3;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeBackup {
    pub id: String,
    pub time: UnixTime,
    pub reason: BackupReason,
    pub pause_ms: u64,
    pub bytes: u64,
    pub generation: u64,
    /// Orders the backups of a generation. It is the time in milliseconds, unless the clock has jumped back.
    pub sequence: Option<u64>,
    pub release: String,
    /// See [`DataRelease::commit`].
    pub commit: Option<String>,
    /// See [`DataRelease::data_stores`].
    pub data_stores: BTreeMap<String, String>,
    /// See [`DataRelease::is_migrating`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_migrating: bool,
    pub architecture: String,
    pub volumes: BTreeSet<String>,
    pub uid_map: Vec<IdMappingConfig>,
    pub gid_map: Vec<IdMappingConfig>,
    pub layout: BackupLayout,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<LogBase>,
    /// The ID of the restic snapshot at each destination.
    pub copies: BTreeMap<String, String>,
    /// The last successful check of a repository that has this backup.
    pub verified_at: Option<UnixTime>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupCatalog {
    /// The ID of the backup that a restore uses by default.
    pub latest: Option<String>,
    /// Newest first.
    pub backups: Vec<VolumeBackup>,
    /// The destinations that could not be read.
    pub errors: BTreeMap<String, String>,
}

#[derive(Deserialize)]
pub(super) struct ResticSnapshot {
    pub id: String,
    #[serde(default)]
    pub tags: Vec<String>,
}

impl ResticSnapshot {
    pub fn parse_list(json: &str) -> Result<Vec<ResticSnapshot>, String> {
        let snapshots = serde_json::from_str(json).map_err(|e| format!("invalid output of restic: {e}"));
        snapshots.map(Option::unwrap_or_default)
    }
}

pub(super) fn tag_values<'a>(tags: &'a [String], name: &'a str) -> impl Iterator<Item = &'a str> {
    tags.iter()
        .filter_map(move |tag| tag.strip_prefix(name)?.strip_prefix('='))
}

pub(super) fn release_tags(release: &DataRelease) -> Vec<String> {
    let mut tags = vec![format!("release={}", release.version)];
    tags.extend(release.commit.iter().map(|commit| format!("commit={commit}")));
    tags.extend(release.is_migrating.then(|| "migrating=true".into()));
    let stores = release.data_stores.iter();
    tags.extend(stores.map(|(service, version)| format!("data-store={service}:{version}")));
    tags
}

pub(super) fn release_from_tags(tags: &[String]) -> Option<DataRelease> {
    let text = |name| tag_values(tags, name).next().map(String::from);
    let stores = tag_values(tags, "data-store").filter_map(|tag| tag.split_once(':'));
    Some(DataRelease {
        version: text("release")?,
        commit: text("commit"),
        data_stores: stores
            .map(|(service, version)| (service.into(), version.into()))
            .collect(),
        is_migrating: text("migrating").is_some(),
    })
}

/// Passes the destination and the JSON listing of each existing repository to `add`. Returns the errors.
pub(super) fn list_snapshots(
    repositories: &[ResticRepository],
    check: ProgressCheck,
    mut add: impl FnMut(&str, &str) -> Result<(), String>,
) -> BTreeMap<String, String> {
    let mut errors = BTreeMap::new();
    for group in repositories.chunks(MAX_PARALLEL_QUERIES) {
        let start = |repository: &ResticRepository| {
            WatchedChild::spawn(&mut repository.command(&["--no-lock", "snapshots", "--json"]))
        };
        for (child, repository) in Vec::from_iter(group.iter().map(start)).into_iter().zip(group) {
            let output = child.and_then(|child| finish_query(child, check));
            let added = match output.map_err(ResticError::from_output) {
                Ok(json) => add(&repository.destination, &json),
                Err(ResticError::MissingRepository(_)) => Ok(()),
                Err(error) => Err(error.into()),
            };
            errors.extend(added.err().map(|reason| (repository.destination.clone(), reason)));
        }
    }
    errors
}

impl VolumeBackup {
    /// Returns the space that a restore of `volumes` needs, or 0 if it is unknown.
    pub fn restore_bytes(&self, volumes: &BTreeSet<String>) -> u64 {
        if self.layout.volumes.is_empty() && *volumes == self.volumes {
            return self.bytes;
        }
        self.layout.total(|name| volumes.contains(name)).restore_bytes
    }

    /// Returns the nodes and the off-site storage that have a copy.
    pub fn places(&self) -> Vec<&str> {
        Vec::from_iter(BTreeSet::from_iter(self.copies.keys().map(|name| place(name))))
    }

    /// Keeps one copy for each of the [`VolumeBackup::places`], as scripts expect. The newest generation sorts first.
    pub fn merge_generations(&mut self) {
        let copies = std::mem::take(&mut self.copies).into_iter().rev();
        self.copies
            .extend(copies.map(|(name, snapshot)| (place(&name).into(), snapshot)));
    }

    pub fn data_release(&self) -> DataRelease {
        DataRelease {
            version: self.release.clone(),
            commit: self.commit.clone(),
            data_stores: self.data_stores.clone(),
            is_migrating: self.is_migrating,
        }
    }

    /// Returns whether a restore of `requested` leaves none of the `current` data in use. An empty set selects all volumes.
    pub fn selects_all_volumes(&self, requested: &BTreeSet<String>, current: &DataStatus) -> bool {
        requested.is_empty()
            || requested.is_superset(&self.volumes) && requested.is_superset(&current.volumes)
    }

    /// Returns whether the backup has the data directory and the release that are `current`. A backup from a
    /// migration is outdated once that migration has ended.
    pub fn belongs_to(&self, current: &DataStatus) -> bool {
        self.generation == current.generation
            && self.release == current.release
            && (!self.is_migrating || current.is_migrating)
    }

    pub fn summary(&self) -> CopiedBackup {
        CopiedBackup {
            id: self.id.clone(),
            time: self.time,
        }
    }

    /// Returns the generation and the sequence number, which are higher for newer data.
    pub(super) fn recency(&self) -> (u64, u64) {
        (self.generation, self.sequence.unwrap_or(self.time.as_millis()))
    }

    pub fn tags(&self) -> Vec<String> {
        let mut tags = vec![
            format!("id={}", self.id),
            format!("time={}", self.time.as_millis()),
            format!("reason={}", self.reason),
            format!("pause-ms={}", self.pause_ms),
            format!("bytes={}", self.bytes),
            format!("generation={}", self.generation),
            format!("architecture={}", self.architecture),
        ];
        tags.extend(self.sequence.map(|number| format!("sequence={number}")));
        tags.extend(release_tags(&self.data_release()));
        tags.extend(self.volumes.iter().map(|name| format!("volume={name}")));
        for (name, map) in [("uid-map", &self.uid_map), ("gid-map", &self.gid_map)] {
            tags.extend(
                map.iter()
                    .map(|ids| format!("{name}={}:{}:{}", ids.inside, ids.outside, ids.count)),
            );
        }
        tags.extend(self.layout.tags());
        tags.extend(self.log.iter().flat_map(LogBase::tags));
        // restic splits a tag at each comma, with which a file name could otherwise forge an ID map.
        tags.into_iter().map(|tag| tag.replace(',', "_")).collect()
    }

    /// Returns whether a person or a release has asked for this backup, so that a later one is no substitute.
    pub fn is_requested(&self) -> bool {
        self.reason == BackupReason::Manual || self.reason.precedes_change()
    }

    /// Returns `None` for a snapshot that another program has added to the repository.
    fn from_tags(tags: &[String]) -> Option<VolumeBackup> {
        let values = |name: &'static str| tag_values(tags, name);
        let text = |name| values(name).next().map(String::from);
        let number = |name| values(name).next()?.parse::<u64>().ok();
        let mapping = |text: &str| {
            let mut ids = text.split(':').map_while(|id| id.parse().ok());
            Some(IdMappingConfig {
                inside: ids.next()?,
                outside: ids.next()?,
                count: ids.next()?,
            })
        };
        let release = release_from_tags(tags)?;
        Some(VolumeBackup {
            id: text("id")?,
            time: UnixTime::from_millis(number("time")?),
            reason: text("reason")?.into(),
            pause_ms: number("pause-ms")?,
            bytes: number("bytes")?,
            generation: number("generation")?,
            sequence: number("sequence"),
            release: release.version,
            commit: release.commit,
            data_stores: release.data_stores,
            is_migrating: release.is_migrating,
            architecture: text("architecture")?,
            volumes: values("volume").map(String::from).collect(),
            uid_map: values("uid-map").map(mapping).collect::<Option<_>>()?,
            gid_map: values("gid-map").map(mapping).collect::<Option<_>>()?,
            layout: BackupLayout::from_tags(tags),
            log: LogBase::from_tags(tags),
            ..VolumeBackup::default()
        })
    }
}

impl BackupCatalog {
    /// `generation` is the current one, if the cluster knows the application's data.
    pub fn read(
        repositories: &[ResticRepository],
        generation: Option<u64>,
        check: ProgressCheck,
    ) -> BackupCatalog {
        let mut catalog = BackupCatalog::default();
        catalog.errors = list_snapshots(repositories, check, |destination, json| {
            catalog.add(destination, json)
        });
        catalog.sort(generation);
        catalog
    }

    pub(super) fn add(&mut self, destination: &str, json: &str) -> Result<(), String> {
        for snapshot in ResticSnapshot::parse_list(json)? {
            let Some(backup) = VolumeBackup::from_tags(&snapshot.tags) else {
                continue;
            };
            let known = self.backups.iter().position(|known| known.id == backup.id);
            let mut backup = known.map_or(backup, |index| self.backups.swap_remove(index));
            backup.copies.insert(destination.into(), snapshot.id);
            self.backups.push(backup);
        }
        Ok(())
    }

    /// A superseded node that is cut off keeps taking backups, so the generation counts before the time. A higher
    /// generation than the current one belongs to a removed application of the same name.
    fn sort(&mut self, generation: Option<u64>) {
        self.backups.sort_by_key(|backup| std::cmp::Reverse(backup.time));
        let rank = |backup: &&VolumeBackup| {
            (
                generation.is_none_or(|current| backup.generation <= current),
                backup.recency(),
            )
        };
        self.latest = self
            .backups
            .iter()
            .max_by_key(rank)
            .map(|backup| backup.id.clone());
    }

    /// Returns the backup `id`, or the latest one.
    pub fn find(&self, application: &str, id: Option<&str>) -> Result<&VolumeBackup, String> {
        let wanted = id.or(self.latest.as_deref());
        self.backups.iter().find(|backup| Some(&*backup.id) == wanted).ok_or_else(|| {
            let id = wanted.map(|id| format!(" {id:?}")).unwrap_or_default();
            format!("no reachable destination has a backup{id} of {application}; see `vagga backups --on {application}`")
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_copy_needs_a_new_backup_after_one_from_a_migration() {
        for is_migrating in [false, true] {
            let backup = VolumeBackup {
                is_migrating,
                ..VolumeBackup::default()
            };
            assert_eq!(backup.belongs_to(&DataStatus::default()), !is_migrating);
            assert_eq!(
                backup.data_release().require_known_schema("wait").is_err(),
                is_migrating
            );
        }
    }

    #[test]
    fn copies_are_merged_and_the_current_generation_is_preferred() {
        let backup = |id: &str, secs, generation| VolumeBackup {
            id: id.into(),
            time: UnixTime::from_secs(secs),
            generation,
            sequence: Some(secs),
            is_migrating: generation == 2,
            commit: Some("3f9a12c".into()),
            log: LogBase::from_tags(&["log=a:7".into(), "log-database=db/18/docker".into()]),
            volumes: ["db".into()].into(),
            data_stores: [("db".into(), "v1".into())].into(),
            uid_map: vec![IdMappingConfig {
                inside: 0,
                outside: 2_000_000_000,
                count: 65536,
            }],
            ..VolumeBackup::default()
        };
        let (current, diverged) = (backup("current", 1, 2), backup("diverged", 2, 1));
        assert_eq!(VolumeBackup::from_tags(&current.tags()).as_ref(), Some(&current));
        let mut catalog = BackupCatalog::default();
        catalog
            .add(
                "alpha",
                &json!([{"id": "a", "tags": current.tags()}, {"id": "foreign"}]).to_string(),
            )
            .unwrap();
        catalog
            .add(
                "beta",
                &json!([{"id": "b", "tags": current.tags()}, {"id": "c", "tags": diverged.tags()}])
                    .to_string(),
            )
            .unwrap();
        for generation in [None, Some(2), Some(3)] {
            catalog.sort(generation);
            assert_eq!(
                json!(catalog.find("shop", None).unwrap().copies),
                json!({"alpha": "a", "beta": "b"})
            );
        }
        assert_eq!(catalog.backups.len(), 2);
    }
}

//! The workstation's part of `--at`: chooses the base, decides about the other volumes, and describes the log.

use std::collections::BTreeSet;
use std::time::Duration;

use common::application::command_line::PointInTimeOptions;
use common::cli::log_period::parse_option;
use common::cli::units;
use sys::time::UnixTime;
use verwalter_model::application::data::DataStatus;
use verwalter_model::failure::CommandFailure;
use verwalter_node::backups::catalog::BackupCatalog;
use verwalter_node::backups::wal::catalog::{LogCatalog, RecoveryPoint};

use super::tables::format_time;

const MAX_CLOCK_SKEW: Duration = Duration::from_secs(5);

/// The options `--at` and `--other-volumes`.
pub struct TimeRequest {
    pub time: UnixTime,
    other_volumes: Option<OtherVolumes>,
}

/// The fate of the volumes that have no log.
#[derive(Clone, Copy)]
enum OtherVolumes {
    Keep,
    Backup,
}

fn join<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    Vec::from_iter(names.into_iter().map(String::as_str)).join(", ")
}

impl TimeRequest {
    pub fn from_options(
        options: &PointInTimeOptions,
        selects_volumes: bool,
    ) -> Result<Option<TimeRequest>, CommandFailure> {
        let other_volumes = match options.other_volumes.as_deref() {
            None => None,
            Some(_) if selects_volumes || options.at.is_none() => {
                return Err(CommandFailure::usage(
                    "--other-volumes requires --at, and cannot be combined with --volume",
                ));
            }
            Some("keep") => Some(OtherVolumes::Keep),
            Some("backup") => Some(OtherVolumes::Backup),
            Some(_) => return Err(CommandFailure::usage("--other-volumes: expected keep or backup")),
        };
        let Some(text) = &options.at else {
            return Ok(None);
        };
        let time = parse_option("--at", text).map_err(CommandFailure::usage)?;
        if time > UnixTime::now() + MAX_CLOCK_SKEW {
            return Err(CommandFailure::usage(format!(
                "--at: {} is in the future; a time without a zone is local, so append Z for UTC",
                format_time(time)
            )));
        }
        Ok(Some(TimeRequest { time, other_volumes }))
    }

    /// `data` is the status of the application `source`, whose backups and log are given.
    pub fn find<'a>(
        &self,
        source: &str,
        data: Option<&DataStatus>,
        catalog: &'a BackupCatalog,
        log: &'a LogCatalog,
        is_data_only: bool,
    ) -> Result<RecoveryPoint<'a>, CommandFailure> {
        log.find(catalog, self.time, is_data_only).map_err(|reason| {
            let excluded = data
                .into_iter()
                .flat_map(exclusion_lines)
                .map(|line| format!("; {line}"));
            CommandFailure::new(format!(
                "nothing was changed, because {reason}{}",
                String::from_iter(excluded)
            ))
            .with_next_step(format!(
                "choose another time, or the ID of a backup; `vagga backups --on {source}` lists both"
            ))
        })
    }

    /// Returns the volumes to replace. `selected` are those of `--volume`, which is a decision too. `existing` are
    /// those of the application.
    pub fn select_volumes(
        &self,
        point: &RecoveryPoint,
        selected: BTreeSet<String>,
        existing: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, CommandFailure> {
        let (databases, backup) = (point.base.volumes(), point.backup);
        let others = &backup.volumes - &databases;
        match self.other_volumes {
            _ if !selected.is_empty() && selected.is_disjoint(&databases) => Err(CommandFailure::new(format!(
                "nothing was changed, because only {} can be restored to a time",
                join(&databases)
            ))
            .with_next_step(format!("replace --at with the ID of the backup from before that time, {}", backup.id))),
            _ if !selected.is_empty() => Ok(selected),
            Some(OtherVolumes::Keep) if !others.is_empty() || !existing.is_subset(&databases) => Ok(databases),
            None if !others.is_empty() => Err(CommandFailure::new(format!(
                "nothing was changed, because {} cannot be restored to {}: only PostgreSQL has a log, and the backup before that time is from {}",
                join(&others),
                format_time(point.time),
                format_time(backup.time)
            ))
            .with_next_step(
                "pass `--other-volumes keep` to leave the current files, or `--other-volumes backup` to take those of the backup",
            )),
            _ => Ok(BTreeSet::new()),
        }
    }
}

/// Describes the data that a restore of `volumes` gives. An empty set selects all volumes.
pub fn describe(point: &RecoveryPoint, volumes: &BTreeSet<String>) -> String {
    let (backup, age) = (point.backup, UnixTime::now().duration_since(point.time));
    let others = &backup.volumes - &point.base.volumes();
    let older = match join(
        others
            .iter()
            .filter(|name| volumes.is_empty() || volumes.contains(*name)),
    ) {
        names if names.is_empty() => names,
        names => format!(", except for {names} as of {}", format_time(backup.time)),
    };
    format!(
        "data as of {} ({} ago, from backup {} and PostgreSQL's log){older}",
        format_time(point.time),
        units::seconds(age.as_secs()),
        backup.id
    )
}

fn exclusion_lines(data: &DataStatus) -> impl Iterator<Item = String> + '_ {
    let excluded = data.log.iter().flat_map(|log| &log.excluded);
    excluded.map(|(volume, reason)| format!("the PostgreSQL log in {volume} is not stored, because {reason}"))
}

/// Returns the lines of `ps` and `backups` about the writes that a lost data node would cost.
pub fn risk_lines(data: &DataStatus, is_single_server: bool) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(log) = data.log.as_ref().filter(|log| !log.volumes.is_empty()) {
        let current = (!log.current.is_empty()).then(|| format!("under 1m old on {}", join(&log.current)));
        let delayed = log.delayed.iter().map(|(destination, time)| {
            format!(
                "{} old on {destination}",
                units::seconds(UnixTime::now().duration_since(*time).as_secs())
            )
        });
        let ages = Vec::from_iter(current.into_iter().chain(delayed)).join("; ");
        let ages = if ages.is_empty() {
            "usable after the next backup, which starts automatically"
        } else {
            &ages
        };
        lines.push(format!("PostgreSQL log of {}: {ages}", join(&log.volumes)));
    }
    lines.extend(exclusion_lines(data));
    if is_single_server && data.last_backup_at.is_some() && data.off_site_release.is_none() {
        lines.push("all copies are on this server, and would be lost with it".into());
    }
    lines
}

/// Returns the line of `backups` about the times that `--at` accepts.
pub fn periods_line(catalog: &BackupCatalog, log: &LogCatalog, data: &DataStatus) -> Option<String> {
    let periods = log.periods(catalog);
    // An idle database uploads nothing, but its data node can prove that it has not changed.
    let is_current = !data.is_migrating && data.log.as_ref().is_some_and(|log| !log.current.is_empty());
    let texts = periods.iter().enumerate().map(|(index, (start, end))| {
        match is_current && index + 1 == periods.len() {
            true => format!("{} to now", format_time(*start)),
            false => format!("{} to {}", format_time(*start), format_time(*end)),
        }
    });
    (!periods.is_empty()).then(|| format!("restore --at covers {}", Vec::from_iter(texts).join(", ")))
}

//! Hourly, daily and weekly backups of the schedule, which the leader can restore.
//!
//! Backups are stored next to the saved schedule, under UTC names such as `hourly-20310405T06.json.gz`,
//! `daily-20310405.json.gz` and `weekly-2031w13.json.gz`.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use sys::calendar::UtcDateTime;
use sys::fs::replace;
use verwalter_model::schedule::{ClusterSchedule, MAX_SCHEDULE_BYTES};

use super::disk;

/// The file name suffix of every backup.
const BACKUP_SUFFIX: &str = ".json.gz";
/// The name prefix of each kind of backup (hourly, daily and weekly), and the number of backups of that kind
/// to retain.
const BACKUP_SERIES: [(&str, usize); 3] = [("hourly-", 36), ("daily-", 14), ("weekly-", 12)];

/// Creates any missing backups for the current hour, day and week, and removes expired ones. If no backup is
/// missing, this only lists the directory once.
///
/// Fails with a one-line status message if a backup cannot be written.
pub fn rotate(storage: &Path, schedule: &ClusterSchedule, now: UtcDateTime) -> Result<(), String> {
    let dir = directory(storage);
    let existing = names(storage);
    let stamps = [format_hour(now), format_day(now), format_week(now)];
    let current_names = BACKUP_SERIES
        .iter()
        .zip(stamps)
        .map(|((prefix, _), stamp)| format!("{prefix}{stamp}"));
    let missing: Vec<String> = current_names.filter(|name| !existing.contains(name)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let compressed = encoder
        .write_all(schedule.to_json().as_bytes())
        .and_then(|()| encoder.finish());
    let result = compressed.and_then(|compressed| {
        let mut files = missing
            .iter()
            .map(|name| dir.join(format!("{name}{BACKUP_SUFFIX}")));
        files.try_for_each(|file| replace(&file, &compressed, disk::SCHEDULE_FILE_MODE))
    });
    result.map_err(|e| {
        format!(
            "cannot back up the schedule to {}: {e}; scheduling continues, but check free space and \
         permissions in that directory",
            dir.display()
        )
    })?;
    for (prefix, count) in BACKUP_SERIES {
        let old: Vec<String> = names(storage)
            .into_iter()
            .filter(|name| name.starts_with(prefix))
            .collect();
        for name in old.iter().take(old.len().saturating_sub(count)) {
            // If the removal fails, it is retried when the next backup is created.
            let _ = std::fs::remove_file(dir.join(format!("{name}{BACKUP_SUFFIX}")));
        }
    }
    Ok(())
}

/// Returns the sorted names of all schedule backups, without the file name suffix. Among the backups of one
/// kind (hourly, daily or weekly), the oldest comes first.
pub fn names(storage: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory(storage))
        .into_iter()
        .flatten()
        .flatten();
    let files = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<String> = files
        .filter_map(|file| file.strip_suffix(BACKUP_SUFFIX).map(str::to_string))
        .filter(|name| BACKUP_SERIES.iter().any(|(prefix, _)| name.starts_with(prefix)))
        .collect();
    names.sort_unstable();
    names
}

/// Returns the path of the backup `name`. The file contains a gzipped schedule with its timestamp, its hash
/// and the ID of the leader that computed it. Returns `None` if `name` is not a valid backup name.
pub fn path(storage: &Path, name: &str) -> Option<PathBuf> {
    let valid = !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    valid.then(|| directory(storage).join(format!("{name}{BACKUP_SUFFIX}")))
}

/// Reads the backup called `name`. Fails if it is missing or corrupt.
pub fn read(storage: &Path, name: &str) -> Result<ClusterSchedule, String> {
    let file = path(storage, name).and_then(|path| std::fs::File::open(path).ok());
    let file = file.ok_or("no such schedule backup; `verwalter diff list` lists them")?;
    let mut text = Vec::new();
    let decompressed = GzDecoder::new(file)
        .take(MAX_SCHEDULE_BYTES as u64 + 1)
        .read_to_end(&mut text);
    decompressed.map_err(|e| format!("cannot read the schedule backup {name}: {e}"))?;
    ClusterSchedule::read(&text).map_err(|e| format!("{name}: {e}"))
}

fn directory(storage: &Path) -> PathBuf {
    disk::path(storage).with_file_name("")
}

fn format_hour(now: UtcDateTime) -> String {
    format!("{}T{:02}", format_day(now), now.hour)
}

fn format_day(now: UtcDateTime) -> String {
    format!("{:04}{:02}{:02}", now.year, now.month, now.day)
}

/// Formats the year and the week number, like `%W` in strftime(3). Week 1 starts on the first Monday, and
/// earlier days are in week 0.
fn format_week(now: UtcDateTime) -> String {
    sys::calendar::to_civil(now.to_seconds())
        .strftime("%Yw%W")
        .to_string()
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use sys::testing::TestTempDir;
    use sys::time::UnixTime;

    use super::*;

    fn schedule() -> ClusterSchedule {
        let id = "0f1e2d3c4b5a69788796a5b4c3d2e1f0".parse().unwrap();
        ClusterSchedule::new(serde_json::Map::new(), UnixTime::from_millis(7), id)
    }

    #[test]
    fn week_numbers_match_strftime() {
        for (date, expected) in [
            ("2031-04-05T06:07:08Z", "2031w13"),
            ("2026-01-01T00:00:00Z", "2026w00"),
            ("2026-01-04T23:59:59Z", "2026w00"),
            ("2026-01-05T00:00:00Z", "2026w01"),
            ("2024-01-01T00:00:00Z", "2024w01"),
            ("2024-12-31T12:00:00Z", "2024w53"),
        ] {
            assert_eq!(format_week(UtcDateTime::parse(date).unwrap()), expected, "{date}");
        }
    }

    #[test]
    fn creates_one_backup_per_period_and_removes_expired_backups() {
        let t = TestTempDir::new();
        disk::store(&t.0, &schedule()).unwrap();
        let start = UtcDateTime::parse("2031-04-05T06:07:08Z").unwrap().to_seconds();
        for half_hours in 0..80 {
            rotate(
                &t.0,
                &schedule(),
                UtcDateTime::from_seconds(start + half_hours * 1800),
            )
            .unwrap();
        }
        let names = names(&t.0);
        let count = |prefix: &str| names.iter().filter(|name| name.starts_with(prefix)).count();
        assert_eq!(
            (count("hourly-"), count("daily-"), count("weekly-")),
            (36, 2, 1),
            "{names:?}"
        );
        assert_eq!(names.last().unwrap(), "weekly-2031w13");
        assert!(names.contains(&"hourly-20310406T21".to_string()));
        let file = std::fs::File::open(path(&t.0, "daily-20310405").unwrap()).unwrap();
        let mut text = Vec::new();
        flate2::read::GzDecoder::new(file).read_to_end(&mut text).unwrap();
        assert_eq!(ClusterSchedule::read(&text), Ok(schedule()));
        for bad in ["", "../schedule", "a/b", "x.json"] {
            assert_eq!(path(&t.0, bad), None);
        }
    }
}

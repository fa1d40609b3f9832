//! Selects the versions of a deployment history whose images are kept. This module performs no I/O.
//!
//! A version is kept if it is the current version, is among the newest `min` versions, or was replaced within
//! the last `days` days. In all cases, at most the newest `max` versions are kept.

use std::collections::BTreeSet;

use super::flags::ImageRetentionPolicy;
use crate::history::{DeploymentHistory, ParsedDeploymentHistoryLine};

const SECONDS_PER_DAY: i64 = 86_400;

/// The result of applying a retention policy to a deployment history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetainedImageVersions {
    /// Names of the images that the retained versions use.
    pub images: BTreeSet<String>,
    /// The number `N` of the oldest deployment history file (`SANDBOX.log.N`) that contains a retained
    /// version.
    pub oldest_file: u32,
}

/// Applies `rules` to `history`, starting with the newest version. `now` is in seconds since the Unix epoch.
///
/// Fails if a history line that would be kept is corrupt. The error holds the number `N` of the history file
/// (`SANDBOX.log.N`) and the line number.
pub fn select(
    history: &DeploymentHistory,
    rules: &ImageRetentionPolicy,
    now: i64,
) -> Result<RetainedImageVersions, (u32, usize)> {
    let mut retained = RetainedImageVersions::default();
    // `end` is the time at which a version was replaced, which is the start time of the next version. A
    // corrupt history line has no start time, so the next valid line is used instead.
    let mut end = None;
    for (position, record) in (0u32..).zip(history.records.iter().rev()) {
        let since = rules.days.map(|days| now - i64::from(days) * SECONDS_PER_DAY);
        let recent = since.is_some_and(|since| end.is_none_or(|end| end > since));
        let should_keep = (position == 0 || position < rules.min || recent) && position < rules.max;
        match &record.content {
            ParsedDeploymentHistoryLine::Corrupt(line) if should_keep => return Err((record.file, *line)),
            ParsedDeploymentHistoryLine::Version(_, images) if should_keep => {
                retained.images.extend(images.iter().cloned());
                retained.oldest_file = retained.oldest_file.max(record.file);
            }
            _ => {}
        }
        if let ParsedDeploymentHistoryLine::Version(begin, _) = record.content {
            end = Some(begin);
        }
    }
    Ok(retained)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::DeploymentHistoryRecord;

    const NOW: i64 = 100 * SECONDS_PER_DAY;

    fn version(file: u32, days_ago: i64, image: &str) -> DeploymentHistoryRecord {
        DeploymentHistoryRecord {
            file,
            content: ParsedDeploymentHistoryLine::Version(
                NOW - days_ago * SECONDS_PER_DAY,
                BTreeSet::from([image.to_string()]),
            ),
        }
    }

    fn history(records: Vec<DeploymentHistoryRecord>) -> DeploymentHistory {
        DeploymentHistory {
            records,
            files: Vec::new(),
        }
    }

    fn images(records: &[DeploymentHistoryRecord], days: Option<u32>, min: u32, max: u32) -> Vec<String> {
        let rules = ImageRetentionPolicy { days, min, max };
        let retained = select(&history(records.to_vec()), &rules, NOW).unwrap();
        retained.images.into_iter().collect()
    }

    #[test]
    fn applies_days_min_and_max() {
        let all = [
            version(1, 90, "a"),
            version(1, 30, "b"),
            version(0, 5, "c"),
            version(0, 1, "d"),
        ];
        assert_eq!(images(&all, None, 0, 1000), ["d"]);
        assert_eq!(images(&all, Some(0), 0, 1000), ["d"]);
        // Version `c` was replaced one day ago, and `b` five days ago.
        assert_eq!(images(&all, Some(2), 0, 1000), ["c", "d"]);
        assert_eq!(images(&all, Some(6), 0, 1000), ["b", "c", "d"]);
        assert_eq!(images(&all, None, 3, 1000), ["b", "c", "d"]);
        assert_eq!(images(&all, Some(50), 4, 2), ["c", "d"]);
        assert_eq!(images(&all, Some(50), 0, 0), [""; 0]);
        assert_eq!(images(&[], Some(50), 0, 10), [""; 0]);
    }

    #[test]
    fn reports_oldest_file_with_retained_version() {
        let all = history(vec![version(2, 90, "a"), version(1, 30, "b"), version(0, 1, "d")]);
        let oldest = |days| {
            let rules = ImageRetentionPolicy {
                days,
                min: 0,
                max: 1000,
            };
            select(&all, &rules, NOW).unwrap().oldest_file
        };
        assert_eq!((oldest(None), oldest(Some(2)), oldest(Some(40))), (0, 1, 2));
    }

    #[test]
    fn corrupt_line_fails_only_if_it_would_be_retained() {
        let damaged = DeploymentHistoryRecord {
            file: 1,
            content: ParsedDeploymentHistoryLine::Corrupt(7),
        };
        let all = history(vec![
            version(1, 90, "a"),
            damaged.clone(),
            version(1, 30, "b"),
            version(0, 1, "d"),
        ]);
        let run = |days| {
            let rules = ImageRetentionPolicy {
                days: Some(days),
                min: 0,
                max: 1000,
            };
            select(&all, &rules, NOW)
        };
        assert!(run(2).is_ok());
        assert_eq!(run(40), Err((1, 7)));
        let last = history(vec![version(0, 1, "d"), damaged]);
        let rules = ImageRetentionPolicy {
            days: None,
            min: 0,
            max: 1,
        };
        assert_eq!(select(&last, &rules, NOW), Err((1, 7)));
    }
}

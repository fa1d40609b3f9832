//! Records the release of each instance over time. One series can span several releases, because lithos reuses
//! instance numbers and an unchanged service keeps running.
//!
//! Times are monotonic milliseconds, like those of the scans. The records are not saved.

use std::collections::BTreeMap;

use super::{SeriesOwner, TimeSeriesKey};

const RETENTION_MS: i64 = 24 * 3_600_000;
/// A release stays valid for this long after its last report, which covers a restart of lithos.
const REPORT_TIMEOUT_MS: i64 = 60_000;
const MAX_PERIODS: usize = 50_000;

#[derive(Debug)]
struct ReleasePeriod {
    release: String,
    first_report: i64,
    last_report: i64,
}

#[derive(Debug, Default)]
pub struct ReleaseHistory {
    /// The periods by application and instance, oldest first.
    periods: BTreeMap<String, BTreeMap<String, Vec<ReleasePeriod>>>,
    period_count: usize,
}

impl ReleaseHistory {
    pub(super) fn record(&mut self, key: &TimeSeriesKey, release: &str, now: i64) {
        let Some(SeriesOwner {
            application,
            instance: Some(instance),
            ..
        }) = SeriesOwner::of(key)
        else {
            return;
        };
        let latest = self
            .periods
            .get_mut(application)
            .and_then(|instances| instances.get_mut(instance)?.last_mut());
        if let Some(period) = latest.filter(|period| period.release == release) {
            period.last_report = now;
        } else if self.period_count < MAX_PERIODS {
            self.period_count += 1;
            let instances = self.periods.entry(application.into()).or_default();
            instances.entry(instance.into()).or_default().push(ReleasePeriod {
                release: release.into(),
                first_report: now,
                last_report: now,
            });
        }
    }

    pub(super) fn trim_expired(&mut self, now: i64) {
        self.period_count = 0;
        self.periods.retain(|_, instances| {
            instances.retain(|_, periods| {
                periods.retain(|period| now - period.last_report <= RETENTION_MS);
                self.period_count += periods.len();
                !periods.is_empty()
            });
            !instances.is_empty()
        });
    }

    fn periods_of(&self, owner: SeriesOwner<&str>) -> &[ReleasePeriod] {
        let periods = self
            .periods
            .get(owner.application)
            .and_then(|instances| instances.get(owner.instance?));
        periods.map_or(&[], Vec::as_slice)
    }

    /// Returns every release that the instance of a series has had.
    pub fn all_of(&self, key: &TimeSeriesKey) -> impl Iterator<Item = &str> + use<'_> {
        let periods = SeriesOwner::of(key).map(|owner| self.periods_of(owner));
        periods
            .into_iter()
            .flatten()
            .map(|period| period.release.as_str())
    }

    pub fn release_at(&self, owner: SeriesOwner<&str>, time: i64) -> Option<&str> {
        let period = self
            .periods_of(owner)
            .iter()
            .rfind(|period| period.first_report <= time)?;
        (time - period.last_report <= REPORT_TIMEOUT_MS).then_some(period.release.as_str())
    }

    pub fn owner_at<'a>(&'a self, key: &'a TimeSeriesKey, time: i64) -> Option<SeriesOwner<&'a str>> {
        let owner = SeriesOwner::of(key)?;
        Some(SeriesOwner {
            release: self.release_at(owner, time),
            ..owner
        })
    }
}

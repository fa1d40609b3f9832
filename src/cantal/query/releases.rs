//! Evaluates the label `release`, whose value can change within a series.

use std::collections::BTreeMap;

use super::{QueryEvaluation, QueryResultSeries, SeriesTransformFunction};
use crate::history::{RELEASE_LABEL, SeriesOwner};

pub(super) fn release_of(owner: &Option<SeriesOwner<String>>) -> Option<&str> {
    owner.as_ref()?.release.as_deref()
}

impl QueryEvaluation<'_> {
    pub(super) fn uses_release(&self) -> bool {
        self.query.condition.uses_label(RELEASE_LABEL)
            || self.query.functions.iter().any(|function| matches!(function, SeriesTransformFunction::SumBy(label, _) if label == RELEASE_LABEL))
    }

    /// Splits each series into one part per release, and keeps the parts that match the condition. `times` has
    /// the monotonic time of each sample.
    pub(super) fn split_by_release(
        &mut self,
        all_series: Vec<QueryResultSeries>,
        times: &[i64],
    ) -> Result<Vec<QueryResultSeries>, String> {
        let releases = self.history.releases();
        let mut parts = Vec::new();
        for series in all_series {
            self.budget.check_deadline()?;
            let Some(owner) = SeriesOwner::of(&series.key) else {
                parts.push(series);
                continue;
            };
            let mut by_release: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for (index, (value, time)) in series.values.iter().zip(times).enumerate() {
                if value.is_some() {
                    let values = by_release.entry(releases.release_at(owner, *time)).or_default();
                    values.resize(index, None);
                    values.push(*value);
                }
            }
            by_release.retain(|release, _| self.query.condition.matches(&series.key, *release));
            self.budget
                .consume(by_release.len().saturating_sub(1), series.values.len())?;
            parts.extend(by_release.into_iter().map(|(release, values)| QueryResultSeries {
                key: series.key.clone(),
                owner: Some(SeriesOwner { release, ..owner }.into_owned()),
                values,
            }));
        }
        Ok(parts)
    }
}

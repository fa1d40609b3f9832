//! Translates the command-line arguments of `cantal query` and `cantal watch` into a metric query for the
//! agent's `/v2/query` endpoint.

use std::time::Duration;

use common::config::duration;

use super::client::CantalAgentClient;
use super::flags::QueryOptions;
use crate::history::GaugeBucketStatistic;
use crate::query::{
    MetricQueryResult, ParsedMetricQuery, QueriedMetricDataset, QuerySampleSelector, SeriesLabelFilter,
    SeriesTransformFunction,
};

/// Time range that the agent keeps at full resolution.
const FULL_RESOLUTION: Duration = Duration::from_secs(3600);
const HALF_MINUTE_RESOLUTION: Duration = Duration::from_secs(86_400);
/// A time series that has had no sample for this many metric scans is considered to have ended.
const MAX_SAMPLE_AGE_SCANS: usize = 3;

/// `default_range` applies without `--last`.
pub fn query(options: &QueryOptions, default_range: Option<Duration>) -> Result<ParsedMetricQuery, String> {
    let mut condition = SeriesLabelFilter::regex("metric".into(), &format!("^(?:{})$", options.metric))?;
    for word in &options.labels {
        let (name, value) = word
            .split_once('=')
            .ok_or_else(|| format!("invalid label filter {word}: expected NAME=VALUE"))?;
        condition = condition.and(SeriesLabelFilter::equals(name, value));
    }
    let range = options.last.as_deref().map(duration::parse).transpose();
    let range = range.map_err(|e| format!("--last: {e}"))?.or(default_range);
    let mut functions = Vec::new();
    if options.rate {
        functions.push(SeriesTransformFunction::Derivative);
    }
    if let Some(name) = &options.by {
        functions.push(SeriesTransformFunction::SumBy(name.clone(), false));
    } else if options.sum {
        functions.push(SeriesTransformFunction::Sum);
    }
    Ok(ParsedMetricQuery {
        source: match range {
            Some(time) if time > HALF_MINUTE_RESOLUTION => {
                QueriedMetricDataset::Month(GaugeBucketStatistic::Mean)
            }
            Some(time) if time > FULL_RESOLUTION => QueriedMetricDataset::Day(GaugeBucketStatistic::Mean),
            _ => QueriedMetricDataset::Fine,
        },
        condition,
        extract: match range {
            Some(time) => QuerySampleSelector::Time(time),
            // Without a time range, request only the latest value. A rate also needs a few earlier samples.
            None if functions.is_empty() => QuerySampleSelector::Latest,
            None => QuerySampleSelector::Samples(if options.rate { 6 } else { 1 }),
        },
        functions,
    })
}

/// Sends `query` to the agent and returns its result.
pub fn execute(agent: &CantalAgentClient, query: &ParsedMetricQuery) -> Result<MetricQueryResult, String> {
    let scans = ParsedMetricQuery {
        source: QueriedMetricDataset::Fine,
        condition: SeriesLabelFilter::Has(String::new()),
        extract: QuerySampleSelector::Samples(MAX_SAMPLE_AGE_SCANS),
        functions: Vec::new(),
    };
    // The agent prefixes errors with the query's name, which means nothing to the user.
    let mut results = agent
        .query(&[("it", query), ("scans", &scans)])
        .map_err(|message| message.trim_start_matches("it: ").to_string())?;
    let mut result = results.remove("it").ok_or("the agent returned no result")?;
    // Drop series that have ended. The agent still returns their last values.
    if let MetricQueryResult::LatestValues { tips } = &mut result
        && let Some(MetricQueryResult::Series { times, .. }) = results.get("scans")
    {
        tips.retain(|tip| Some(&tip.time) >= times.last());
    }
    Ok(result)
}

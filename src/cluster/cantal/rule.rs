//! Reads and writes the JSON query language for the metric history. Enum values are written as arrays: `["Name",
//! argument, …]`.
//!
//! ```json
//! {"series": {"source": "Fine", "condition": ["And", ["Eq", "metric", "rss"], ["Has", "cgroup"]]},
//!  "extract": ["HistoryByNum", 150],
//!  "functions": [["SumBy", "cgroup", "Ignore", true]]}
//! ```

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use regex::{Regex, RegexBuilder};
use serde_derive::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use sys::time::millis;

use super::budget::MetricQueryBudget;
use super::key::TimeSeriesKey;
use super::owner::label_values;
use crate::http::{HttpMethod, OutgoingHttpRequest};

/// Memory limit for a compiled regular expression. The limit is needed because any client can submit a
/// regular expression in a query.
const MAX_REGEX_BYTES: usize = 1 << 20;

pub const QUERY_PATH: &str = "/v2/query";
/// The agent forwards this query to all other nodes.
pub const CLUSTER_QUERY_PATH: &str = "/v2/cluster/query";

/// The body of a query request. The agent reads each rule with [`ParsedMetricQuery::parse`].
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct QueryRequest {
    pub rules: BTreeMap<String, Json>,
}

impl QueryRequest {
    pub fn new(queries: &[(&str, &ParsedMetricQuery)]) -> QueryRequest {
        let rules = queries
            .iter()
            .map(|(name, query)| (name.to_string(), query.to_json()));
        QueryRequest {
            rules: rules.collect(),
        }
    }

    pub fn to_http(&self, agent: SocketAddr, path: &str) -> OutgoingHttpRequest {
        OutgoingHttpRequest::new(HttpMethod::Post, agent, path)
            .body("application/json", json!(self).to_string())
    }
}

/// A parsed query against the metric history.
#[derive(Debug, Clone)]
pub struct ParsedMetricQuery {
    /// The data set to query.
    pub source: QueriedMetricDataset,
    /// The filter that selects series by their labels.
    pub condition: SeriesLabelFilter,
    /// The samples to take from each selected series.
    pub extract: QuerySampleSelector,
    /// Functions to apply to the result, in order.
    pub functions: Vec<SeriesTransformFunction>,
}

/// The data set that a query reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueriedMetricDataset {
    /// Full-resolution metrics of the last hour.
    Fine,
    /// State metrics, which are strings in which applications report their current activity.
    States,
    /// Metrics of the last day, with one value per 30 seconds.
    Day(GaugeBucketStatistic),
    /// Metrics of the node and its services, with one value per hour.
    Month(GaugeBucketStatistic),
}

/// The statistic to read from each bucket of a downsampled gauge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GaugeBucketStatistic {
    Mean,
    Min,
    Max,
}

const SOURCES: [(&str, QueriedMetricDataset); 8] = [
    ("Fine", QueriedMetricDataset::Fine),
    ("Tip", QueriedMetricDataset::States),
    ("Day", QueriedMetricDataset::Day(GaugeBucketStatistic::Mean)),
    ("DayMin", QueriedMetricDataset::Day(GaugeBucketStatistic::Min)),
    ("DayMax", QueriedMetricDataset::Day(GaugeBucketStatistic::Max)),
    ("Month", QueriedMetricDataset::Month(GaugeBucketStatistic::Mean)),
    ("MonthMin", QueriedMetricDataset::Month(GaugeBucketStatistic::Min)),
    ("MonthMax", QueriedMetricDataset::Month(GaugeBucketStatistic::Max)),
];

/// A filter that selects time series by their labels. If a series lacks a label, every comparison with that
/// label is false, even `NotEq`.
#[derive(Debug, Clone)]
pub enum SeriesLabelFilter {
    Eq(String, String),
    NotEq(String, String),
    Matches(String, Regex),
    Has(String),
    And(Box<[SeriesLabelFilter; 2]>),
    Or(Box<[SeriesLabelFilter; 2]>),
    Not(Box<SeriesLabelFilter>),
}

/// The samples that a query takes from each series.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuerySampleSelector {
    /// The latest value.
    Latest,
    /// The change over the given number of samples.
    Difference(usize),
    /// The given number of most recent samples.
    Samples(usize),
    /// The samples of the given time span.
    Time(Duration),
}

/// A function that transforms the series in a query result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeriesTransformFunction {
    /// The rate of change per second.
    Derivative,
    /// The sum of all series.
    Sum,
    /// One sum of series for each distinct value of the given label. If the flag is `true`, the result also
    /// contains the sum of all series.
    SumBy(String, bool),
}

impl ParsedMetricQuery {
    /// Parses a query from JSON. The error message describes the invalid part.
    pub fn parse(json: &Json, budget: &MetricQueryBudget) -> Result<ParsedMetricQuery, String> {
        let series = json.get("series").ok_or("\"series\" is missing")?;
        let source = SOURCES
            .iter()
            .find(|(name, _)| series.get("source").is_some_and(|source| source == name));
        let &(_, source) = source.ok_or(
            "\"source\" must be \"Fine\" (numbers), \"Tip\" (states), \"Day\", \"DayMin\", \"DayMax\", \
             \"Month\", \"MonthMin\" or \"MonthMax\"",
        )?;
        let functions = json.get("functions").and_then(Json::as_array);
        Ok(ParsedMetricQuery {
            source,
            condition: parse_condition(series.get("condition").ok_or("\"condition\" is missing")?, budget)?,
            extract: parse_sample_selection(json.get("extract").ok_or("\"extract\" is missing")?)?,
            functions: functions
                .ok_or(
                    "\"functions\" is missing or is not a list; to apply no functions, write \
                    \"functions\": []",
                )?
                .iter()
                .map(parse_function)
                .collect::<Result<_, _>>()?,
        })
    }

    /// Returns the JSON that [`Self::parse`] reads.
    pub fn to_json(&self) -> Json {
        let source = SOURCES.iter().find(|(_, source)| *source == self.source);
        let extract = match self.extract {
            QuerySampleSelector::Latest => json!(["Tip"]),
            QuerySampleSelector::Difference(samples) => json!(["DiffToAtMost", samples]),
            QuerySampleSelector::Samples(samples) => json!(["HistoryByNum", samples]),
            QuerySampleSelector::Time(span) => json!(["HistoryByTime", millis(span)]),
        };
        let functions = self.functions.iter().map(|function| match function {
            SeriesTransformFunction::Derivative => json!(["NonNegativeDerivative"]),
            SeriesTransformFunction::Sum => json!(["Sum", "Ignore"]),
            SeriesTransformFunction::SumBy(label, total) => json!(["SumBy", label, "Ignore", total]),
        });
        let series = json!({"source": source.map(|(name, _)| name), "condition": self.condition.to_json()});
        json!({"series": series, "extract": extract, "functions": Json::from_iter(functions)})
    }
}

/// Returns whether `rule` adds up all matching series. The other parts of the rule are not checked.
pub fn is_sum(rule: &Json) -> bool {
    let mut functions = rule["functions"].as_array().into_iter().flatten();
    functions.any(|function| parse_function(function) == Ok(SeriesTransformFunction::Sum))
}

/// Splits a JSON array `["Name", argument, …]` into its name and arguments.
fn split_call(json: &Json) -> Option<(&str, &[Json])> {
    let (name, arguments) = json.as_array()?.split_first()?;
    Some((name.as_str()?, arguments))
}

fn invalid_value_message(json: &Json, expected: &str) -> String {
    format!(
        "invalid value {}; expected one of {expected}",
        truncate_json(json)
    )
}

fn truncate_json(json: &Json) -> String {
    json.to_string().chars().take(100).collect()
}

fn parse_condition(json: &Json, budget: &MetricQueryBudget) -> Result<SeriesLabelFilter, String> {
    const EXPECTED: &str = "[\"Eq\", name, value], [\"NotEq\", name, value], [\"RegexLike\", name, regex], \
         [\"Has\", name], [\"And\", a, b], [\"Or\", a, b], [\"Not\", a]";
    let invalid = || invalid_value_message(json, EXPECTED);
    let (name, arguments) = split_call(json).ok_or_else(invalid)?;
    let text = |at: usize| {
        arguments
            .get(at)
            .and_then(Json::as_str)
            .map(String::from)
            .ok_or_else(invalid)
    };
    let part = |at: usize| parse_condition(arguments.get(at).ok_or_else(invalid)?, budget);
    Ok(match (name, arguments.len()) {
        ("Eq", 2) => SeriesLabelFilter::Eq(text(0)?, text(1)?),
        ("NotEq", 2) => SeriesLabelFilter::NotEq(text(0)?, text(1)?),
        ("RegexLike", 2) => {
            budget.check_deadline()?;
            SeriesLabelFilter::regex(text(0)?, &text(1)?)?
        }
        ("Has", 1) => SeriesLabelFilter::Has(text(0)?),
        ("And", 2) => part(0)?.and(part(1)?),
        ("Or", 2) => SeriesLabelFilter::Or(Box::new([part(0)?, part(1)?])),
        ("Not", 1) => SeriesLabelFilter::Not(Box::new(part(0)?)),
        _ => return Err(invalid()),
    })
}

fn parse_sample_selection(json: &Json) -> Result<QuerySampleSelector, String> {
    const EXPECTED: &str =
        "[\"Tip\"], [\"DiffToAtMost\", samples], [\"HistoryByNum\", samples], [\"HistoryByTime\", ms]";
    let invalid = || invalid_value_message(json, EXPECTED);
    let (name, arguments) = split_call(json).ok_or_else(invalid)?;
    let number = || arguments.first().and_then(Json::as_u64).ok_or_else(invalid);
    let count = || number().map(|n| usize::try_from(n).unwrap_or(usize::MAX));
    Ok(match (name, arguments.len()) {
        ("Tip", 0) => QuerySampleSelector::Latest,
        ("DiffToAtMost", 1) => QuerySampleSelector::Difference(count()?),
        ("HistoryByNum", 1) => QuerySampleSelector::Samples(count()?),
        ("HistoryByTime", 1) => QuerySampleSelector::Time(Duration::from_millis(number()?)),
        _ => return Err(invalid()),
    })
}

fn parse_function(json: &Json) -> Result<SeriesTransformFunction, String> {
    const EXPECTED: &str = "[\"NonNegativeDerivative\"], [\"Sum\", \"Ignore\"], [\"SumBy\", label, \"Ignore\", total], \
         where total is true to add a grand total, or false";
    let invalid = || invalid_value_message(json, EXPECTED);
    match split_call(json).ok_or_else(invalid)? {
        ("NonNegativeDerivative", []) => Ok(SeriesTransformFunction::Derivative),
        ("Sum", [mode]) if mode == "Ignore" => Ok(SeriesTransformFunction::Sum),
        ("SumBy", [Json::String(name), mode, Json::Bool(total)]) if mode == "Ignore" => {
            Ok(SeriesTransformFunction::SumBy(name.clone(), *total))
        }
        _ => Err(invalid()),
    }
}

impl SeriesLabelFilter {
    pub fn regex(label: String, expression: &str) -> Result<SeriesLabelFilter, String> {
        match RegexBuilder::new(expression).size_limit(MAX_REGEX_BYTES).build() {
            Ok(regex) => Ok(SeriesLabelFilter::Matches(label, regex)),
            Err(error) => {
                // The earlier lines of the error repeat the regular expression.
                let error = error.to_string();
                let reason = error
                    .lines()
                    .last()
                    .unwrap_or_default()
                    .trim_start_matches("error: ");
                Err(format!(
                    "{} is not a valid regular expression: {reason}",
                    truncate_json(&json!(expression))
                ))
            }
        }
    }

    pub fn equals(label: &str, value: &str) -> SeriesLabelFilter {
        SeriesLabelFilter::Eq(label.into(), value.into())
    }

    pub fn and(self, other: SeriesLabelFilter) -> SeriesLabelFilter {
        SeriesLabelFilter::And(Box::new([self, other]))
    }

    fn to_json(&self) -> Json {
        match self {
            Self::Eq(name, value) => json!(["Eq", name, value]),
            Self::NotEq(name, value) => json!(["NotEq", name, value]),
            Self::Matches(name, regex) => json!(["RegexLike", name, regex.as_str()]),
            Self::Has(name) => json!(["Has", name]),
            Self::And(parts) => json!(["And", parts[0].to_json(), parts[1].to_json()]),
            Self::Or(parts) => json!(["Or", parts[0].to_json(), parts[1].to_json()]),
            Self::Not(part) => json!(["Not", part.to_json()]),
        }
    }

    /// Returns the worst-case cost of evaluating the condition, in units of one string comparison.
    pub fn cost(&self) -> usize {
        match self {
            SeriesLabelFilter::Eq(..) | SeriesLabelFilter::NotEq(..) | SeriesLabelFilter::Has(_) => 1,
            SeriesLabelFilter::Matches(..) => 64,
            SeriesLabelFilter::And(parts) | SeriesLabelFilter::Or(parts) => {
                parts.iter().map(SeriesLabelFilter::cost).sum()
            }
            SeriesLabelFilter::Not(part) => part.cost(),
        }
    }

    pub fn uses_label(&self, label: &str) -> bool {
        match self {
            Self::Eq(name, _) | Self::NotEq(name, _) | Self::Matches(name, _) | Self::Has(name) => {
                name == label
            }
            Self::And(parts) | Self::Or(parts) => parts.iter().any(|part| part.uses_label(label)),
            Self::Not(part) => part.uses_label(label),
        }
    }

    /// Returns `true` if the labels of `key` or its derived labels satisfy the condition.
    pub fn matches(&self, key: &TimeSeriesKey, release: Option<&str>) -> bool {
        let values = |name: &str| label_values(key, release, name);
        match self {
            Self::Eq(name, value) => values(name).any(|v| v == value),
            Self::NotEq(name, value) => values(name).next().is_some() && values(name).all(|v| v != value),
            Self::Matches(name, regex) => values(name).any(|v| regex.is_match(v)),
            Self::Has(name) => values(name).next().is_some(),
            Self::And(parts) => parts.iter().all(|part| part.matches(key, release)),
            Self::Or(parts) => parts.iter().any(|part| part.matches(key, release)),
            Self::Not(part) => !part.matches(key, release),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_match_labels() {
        let key = TimeSeriesKey::new(&[("metric", "rss"), ("pid", "7")]);
        for (json, expected) in [
            (json!(["Eq", "metric", "rss"]), true),
            (json!(["NotEq", "metric", "rss"]), false),
            (json!(["NotEq", "cgroup", "x"]), false),
            (json!(["Not", ["Eq", "cgroup", "x"]]), true),
            (json!(["RegexLike", "metric", "^r.s"]), true),
            (json!(["And", ["Has", "pid"], ["Has", "cgroup"]]), false),
            (json!(["Or", ["Has", "pid"], ["Has", "cgroup"]]), true),
        ] {
            let condition = parse_condition(&json, &MetricQueryBudget::default()).unwrap();
            assert_eq!(condition.matches(&key, None), expected, "{json}");
            assert_eq!(condition.to_json(), json);
        }
    }

    #[test]
    fn a_query_is_written_as_it_was_read() {
        let functions = json!([
            ["NonNegativeDerivative"],
            ["Sum", "Ignore"],
            ["SumBy", "pid", "Ignore", true]
        ]);
        let extracts = json!([
            ["Tip"],
            ["DiffToAtMost", 2],
            ["HistoryByNum", 3],
            ["HistoryByTime", 4]
        ]);
        for ((source, _), extract) in SOURCES.iter().zip(extracts.as_array().unwrap().iter().cycle()) {
            let series = json!({"source": source, "condition": ["Has", "pid"]});
            let json = json!({"series": series, "extract": extract, "functions": functions});
            assert_eq!(
                ParsedMetricQuery::parse(&json, &MetricQueryBudget::default())
                    .unwrap()
                    .to_json(),
                json
            );
        }
    }

    #[test]
    fn parse_errors_list_the_valid_forms() {
        let rule = |condition: Json, extract: Json, functions: Json| {
            let json = json!({"series": {"source": "Fine", "condition": condition}, "extract": extract, "functions": functions});
            ParsedMetricQuery::parse(&json, &MetricQueryBudget::default())
                .map(drop)
                .unwrap_err()
        };
        let has = || json!(["Has", "pid"]);
        for (error, part) in [
            (
                rule(json!(["Is", "x"]), json!(["Tip"]), json!([])),
                "expected one of [\"Eq\", name, value]",
            ),
            (
                rule(json!(["RegexLike", "a", "("]), json!(["Tip"]), json!([])),
                "not a valid regular expression",
            ),
            (
                rule(
                    json!(["RegexLike", "a", "(x{999}){999}"]),
                    json!(["Tip"]),
                    json!([]),
                ),
                "not a valid regular expression",
            ),
            (
                rule(has(), json!(["HistoryByNum", -1]), json!([])),
                "[\"HistoryByNum\", samples]",
            ),
            (
                rule(has(), json!(["Tip"]), json!([["Expect", 1]])),
                "NonNegativeDerivative",
            ),
            (rule(has(), json!(["Tip"]), json!(5)), "\"functions\" is missing"),
        ] {
            assert!(error.contains(part), "{error}");
        }
    }
}

//! Translates the command-line arguments of `cantal query` and `cantal watch` into a metric query for the
//! agent's `/v2/query` endpoint.

use std::time::Duration;

use common::cli::ParsedArgs;
use common::config::duration;
use serde_json::{Value as Json, json};
use sys::time::millis;

use super::CantalCliOption;
use super::client::CantalAgentClient;

/// Time range that the agent keeps at full resolution.
const FULL_RESOLUTION: Duration = Duration::from_secs(3600);
const HALF_MINUTE_RESOLUTION: Duration = Duration::from_secs(86_400);
/// Default time range of a chart.
const DEFAULT_RANGE: Duration = Duration::from_secs(300);
/// A time series that has had no sample for this many metric scans is considered to have ended.
const MAX_SAMPLE_AGE_SCANS: u64 = 3;

/// A metric query built from command-line arguments.
pub struct CliMetricQuery {
    condition: Json,
    range: Option<Duration>,
    is_rate: bool,
    functions: Vec<Json>,
}

impl CliMetricQuery {
    /// Builds the query from the parsed arguments. Errors are user-facing messages.
    pub fn new(parsed: &ParsedArgs<CantalCliOption>) -> Result<CliMetricQuery, String> {
        let mut words = parsed.positionals.iter().skip(1);
        let metric = words.next().map_or("", String::as_str);
        let mut condition = json!(["RegexLike", "metric", format!("^(?:{metric})$")]);
        for word in words {
            let (name, value) = word
                .split_once('=')
                .ok_or_else(|| format!("invalid label filter {word}: expected NAME=VALUE"))?;
            condition = json!(["And", condition, ["Eq", name, value]]);
        }
        let time = parsed
            .last(CantalCliOption::Last)
            .map(duration::parse)
            .transpose()
            .map_err(|e| format!("--last: {e}"))?;
        let mut functions = Vec::new();
        if parsed.has(CantalCliOption::Rate) {
            functions.push(json!(["NonNegativeDerivative"]));
        }
        if let Some(name) = parsed.last(CantalCliOption::By) {
            functions.push(json!(["SumBy", name, "Ignore", false]));
        } else if parsed.has(CantalCliOption::Sum) {
            functions.push(json!(["Sum", "Ignore"]));
        }
        Ok(CliMetricQuery {
            condition,
            range: time,
            is_rate: parsed.has(CantalCliOption::Rate),
            functions,
        })
    }

    /// Sets the default time range, unless `--last` was given.
    pub fn with_default_range(self) -> CliMetricQuery {
        CliMetricQuery {
            range: self.range.or(Some(DEFAULT_RANGE)),
            ..self
        }
    }

    fn rule(&self) -> Json {
        let extract = match self.range {
            Some(time) => json!(["HistoryByTime", millis(time)]),
            // Without a time range, request only the latest value. A rate also needs a few earlier samples.
            None if self.functions.is_empty() => json!(["Tip"]),
            None => json!(["HistoryByNum", if self.is_rate { 6 } else { 1 }]),
        };
        let source = match self.range {
            Some(time) if time > HALF_MINUTE_RESOLUTION => "Month",
            Some(time) if time > FULL_RESOLUTION => "Day",
            _ => "Fine",
        };
        json!({"series": {"source": source, "condition": self.condition}, "extract": extract, "functions": self.functions})
    }

    /// Sends the query to the agent and returns its result.
    pub fn execute(&self, agent: &CantalAgentClient) -> Result<Json, String> {
        let empty_selection = json!({"source": "Fine", "condition": ["Has", ""]});
        let scans = json!({"series": empty_selection, "extract": ["HistoryByNum", MAX_SAMPLE_AGE_SCANS], "functions": []});
        let response = agent.post(
            "/v2/query",
            &json!({"rules": {"it": self.rule(), "scans": scans}}),
        );
        // The agent prefixes errors with the query's name in the request, which is `it`. Remove that prefix,
        // because it means nothing to the user.
        let mut response = response.map_err(|message| message.trim_start_matches("it: ").to_string())?;
        let oldest = response["values"]["scans"]["times"]
            .as_array()
            .and_then(|times| times.last()?.as_u64());
        let mut response = response["values"]["it"].take();
        // Drop series that have ended. The agent still returns their last values.
        if let Some(Json::Array(tips)) = response.get_mut("tips") {
            tips.retain(|tip| tip["time"].as_u64() >= oldest);
        }
        Ok(response)
    }
}

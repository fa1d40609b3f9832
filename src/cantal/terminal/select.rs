//! Which series are asked for, and what is done with them: from the command line to a rule of `/query.json`.

use serde_json::{json, Value as Json};

use super::ask::Agent;
use super::Key;
use crate::cli::Parsed;
use crate::config::duration;

/// What is kept whole, milliseconds.
const HOUR: u64 = 3_600_000;
/// Time of a drawing, if nothing else is said, milliseconds.
const USUAL: u64 = 300_000;
/// What has no value of so many scans has ended.
const FRESH: u64 = 3;

/// See the module.
pub struct Select {
    condition: Json,
    time: Option<u64>,
    is_rate: bool,
    functions: Vec<Json>,
}

impl Select {
    /// Errors are for the user.
    pub fn new(parsed: &Parsed<Key>) -> Result<Select, String> {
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
            .last(Key::Last)
            .map(duration::parse)
            .transpose()
            .map_err(|e| format!("--last: {e}"))?;
        let mut functions = Vec::new();
        if parsed.has(Key::Rate) {
            functions.push(json!(["NonNegativeDerivative"]));
        }
        if let Some(name) = parsed.last(Key::By) {
            functions.push(json!(["SumBy", name, "Ignore", false]));
        } else if parsed.has(Key::Sum) {
            functions.push(json!(["Sum", "Ignore"]));
        }
        Ok(Select {
            condition,
            time: time.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            is_rate: parsed.has(Key::Rate),
            functions,
        })
    }

    /// Some minutes, if nothing else was said.
    pub fn with_time(self) -> Select {
        Select {
            time: self.time.or(Some(USUAL)),
            ..self
        }
    }

    fn rule(&self) -> Json {
        let extract = match self.time {
            Some(time) => json!(["HistoryByTime", time]),
            // The newest value alone; a change needs some before it.
            None if self.functions.is_empty() => json!(["Tip"]),
            None => json!(["HistoryByNum", if self.is_rate { 6 } else { 1 }]),
        };
        let source = if self.time.is_some_and(|time| time > HOUR) {
            "Day"
        } else {
            "Fine"
        };
        json!({"series": {"source": source, "condition": self.condition}, "extract": extract, "functions": self.functions})
    }

    /// The answer of the agent.
    pub fn ask(&self, agent: &Agent) -> Result<Json, String> {
        let nothing = json!({"source": "Fine", "condition": ["Has", ""]});
        let scans = json!({"series": nothing, "extract": ["HistoryByNum", FRESH], "functions": []});
        let answer = agent.post(
            "/query.json",
            &json!({"rules": {"it": self.rule(), "scans": scans}}),
        );
        // The agent names the rule, which the user has not.
        let mut answer = answer.map_err(|why| why.trim_start_matches("it: ").to_string())?;
        let oldest = answer["values"]["scans"]["times"]
            .as_array()
            .and_then(|times| times.last()?.as_u64());
        let mut answer = answer["values"]["it"].take();
        // The agent has the last values of what has ended, too.
        if let Some(Json::Array(tips)) = answer.get_mut("tips") {
            tips.retain(|tip| tip["time"].as_u64() >= oldest);
        }
        Ok(answer)
    }
}

//! Parses the JSON query language for the metric history. Enum values are written as arrays: `["Name",
//! argument, …]`.
//!
//! ```json
//! {"series": {"source": "Fine", "condition": ["And", ["Eq", "metric", "rss"], ["Has", "cgroup"]]},
//!  "extract": ["HistoryByNum", 150],
//!  "functions": [["SumBy", "cgroup", "Ignore", true]]}
//! ```

use regex::{Regex, RegexBuilder};
use serde_json::{json, Value as Json};

use super::Budget;
use crate::cantal::history::{Key, Of};

/// Memory limit for a compiled regular expression. Any client can submit one.
const REGEX_SIZE: usize = 1 << 20;

/// A parsed query against the metric history.
#[derive(Debug)]
pub struct Rule {
    /// The data set to query.
    pub source: Source,
    /// The filter that selects series by their labels.
    pub condition: Condition,
    /// The samples to take from each selected series.
    pub extract: Extract,
    /// Functions to apply to the result, in order.
    pub functions: Vec<Function>,
}

/// The data set that a query reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Full-resolution metrics of the last hour.
    Fine,
    /// State metrics of applications.
    States,
    /// Metrics of the last day, with one value per 30 seconds.
    Day(Of),
}

/// A filter on the labels of a series. Every comparison with a missing label is false, including `NotEq`.
#[derive(Debug)]
pub enum Condition {
    Eq(String, String),
    NotEq(String, String),
    Matches(String, Regex),
    Has(String),
    And(Box<[Condition; 2]>),
    Or(Box<[Condition; 2]>),
    Not(Box<Condition>),
}

/// The samples that a query takes from each series.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extract {
    /// The latest value.
    Tip,
    /// The change over the given number of samples.
    Difference(usize),
    /// The given number of most recent samples.
    Samples(usize),
    /// The samples of the given time span, in milliseconds.
    Time(u64),
}

/// A function that transforms the series in a query result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Function {
    /// The rate of change per second.
    Derivative,
    /// The sum of all series.
    Sum,
    /// One sum for each value of the given label. If the flag is `true`, a grand total is added.
    SumBy(String, bool),
}

impl Rule {
    /// Parses a query from JSON. The error message describes the invalid part.
    pub fn parse(json: &Json, budget: &Budget) -> Result<Rule, String> {
        let series = json.get("series").ok_or("\"series\" is missing")?;
        let source = match series.get("source").and_then(Json::as_str) {
            Some("Fine") => Source::Fine,
            Some("Tip") => Source::States,
            Some("Day") => Source::Day(Of::Mean),
            Some("DayMin") => Source::Day(Of::Min),
            Some("DayMax") => Source::Day(Of::Max),
            _ => return Err(
                "\"source\" must be \"Fine\" (numbers), \"Tip\" (states), \"Day\", \"DayMin\" or \"DayMax\""
                    .into(),
            ),
        };
        let functions = json.get("functions").and_then(Json::as_array);
        Ok(Rule {
            source,
            condition: condition(series.get("condition").ok_or("\"condition\" is missing")?, budget)?,
            extract: extract(json.get("extract").ok_or("\"extract\" is missing")?)?,
            functions: functions
                .ok_or("\"functions\" is missing; specify a list, which may be empty")?
                .iter()
                .map(function)
                .collect::<Result<_, _>>()?,
        })
    }
}

/// Splits a JSON array `["Name", argument, …]` into its name and arguments.
fn call(json: &Json) -> Option<(&str, &[Json])> {
    let (name, arguments) = json.as_array()?.split_first()?;
    Some((name.as_str()?, arguments))
}

fn wrong(json: &Json, known: &str) -> String {
    format!("invalid value {}; expected one of {known}", short(json))
}

fn short(json: &Json) -> String {
    json.to_string().chars().take(100).collect()
}

fn condition(json: &Json, budget: &Budget) -> Result<Condition, String> {
    const KNOWN: &str = "[\"Eq\", name, value], [\"NotEq\", name, value], [\"RegexLike\", name, regex], \
         [\"Has\", name], [\"And\", a, b], [\"Or\", a, b], [\"Not\", a]";
    let wrong = || wrong(json, KNOWN);
    let (name, arguments) = call(json).ok_or_else(wrong)?;
    let text = |at: usize| {
        arguments
            .get(at)
            .and_then(Json::as_str)
            .map(String::from)
            .ok_or_else(wrong)
    };
    let part = |at: usize| condition(arguments.get(at).ok_or_else(wrong)?, budget);
    Ok(match (name, arguments.len()) {
        ("Eq", 2) => Condition::Eq(text(0)?, text(1)?),
        ("NotEq", 2) => Condition::NotEq(text(0)?, text(1)?),
        ("RegexLike", 2) => {
            let expression = text(1)?;
            budget.check()?;
            let built = RegexBuilder::new(&expression).size_limit(REGEX_SIZE).build();
            let wrong = |e: regex::Error| {
                // Use only the last line of the error, because the earlier lines repeat the expression.
                let why = e.to_string();
                let why = why
                    .lines()
                    .last()
                    .unwrap_or_default()
                    .trim_start_matches("error: ");
                format!(
                    "{} is not a valid regular expression: {why}",
                    short(&json!(expression))
                )
            };
            Condition::Matches(text(0)?, built.map_err(wrong)?)
        }
        ("Has", 1) => Condition::Has(text(0)?),
        ("And", 2) => Condition::And(Box::new([part(0)?, part(1)?])),
        ("Or", 2) => Condition::Or(Box::new([part(0)?, part(1)?])),
        ("Not", 1) => Condition::Not(Box::new(part(0)?)),
        _ => return Err(wrong()),
    })
}

fn extract(json: &Json) -> Result<Extract, String> {
    const KNOWN: &str =
        "[\"Tip\"], [\"DiffToAtMost\", samples], [\"HistoryByNum\", samples], [\"HistoryByTime\", ms]";
    let wrong = || wrong(json, KNOWN);
    let (name, arguments) = call(json).ok_or_else(wrong)?;
    let number = || arguments.first().and_then(Json::as_u64).ok_or_else(wrong);
    let count = || number().map(|n| usize::try_from(n).unwrap_or(usize::MAX));
    Ok(match (name, arguments.len()) {
        ("Tip", 0) => Extract::Tip,
        ("DiffToAtMost", 1) => Extract::Difference(count()?),
        ("HistoryByNum", 1) => Extract::Samples(count()?),
        ("HistoryByTime", 1) => Extract::Time(number()?),
        _ => return Err(wrong()),
    })
}

fn function(json: &Json) -> Result<Function, String> {
    const KNOWN: &str =
        "[\"NonNegativeDerivative\"], [\"Sum\", \"Ignore\"], [\"SumBy\", label, \"Ignore\", total], \
         where total is true to add a grand total, or false";
    let wrong = || wrong(json, KNOWN);
    match call(json).ok_or_else(wrong)? {
        ("NonNegativeDerivative", []) => Ok(Function::Derivative),
        ("Sum", [mode]) if mode == "Ignore" => Ok(Function::Sum),
        ("SumBy", [Json::String(name), mode, Json::Bool(total)]) if mode == "Ignore" => {
            Ok(Function::SumBy(name.clone(), *total))
        }
        _ => Err(wrong()),
    }
}

impl Condition {
    /// Returns the worst-case cost of evaluating the condition, in units of one string comparison.
    pub fn weight(&self) -> usize {
        match self {
            Condition::Eq(..) | Condition::NotEq(..) | Condition::Has(_) => 1,
            Condition::Matches(..) => 64,
            Condition::And(parts) | Condition::Or(parts) => parts.iter().map(Condition::weight).sum(),
            Condition::Not(part) => part.weight(),
        }
    }

    /// Returns `true` if `key` satisfies the condition.
    pub fn holds(&self, key: &Key) -> bool {
        match self {
            Condition::Eq(name, value) => key.get(name).is_some_and(|v| v == value),
            Condition::NotEq(name, value) => key.get(name).is_some_and(|v| v != value),
            Condition::Matches(name, regex) => key.get(name).is_some_and(|v| regex.is_match(v)),
            Condition::Has(name) => key.get(name).is_some(),
            Condition::And(parts) => parts.iter().all(|part| part.holds(key)),
            Condition::Or(parts) => parts.iter().any(|part| part.holds(key)),
            Condition::Not(part) => !part.holds(key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_hold_for_keys() {
        let key = Key::new(&[("metric", "rss"), ("pid", "7")]);
        for (json, expected) in [
            (json!(["Eq", "metric", "rss"]), true),
            (json!(["NotEq", "metric", "rss"]), false),
            (json!(["NotEq", "cgroup", "x"]), false),
            (json!(["Not", ["Eq", "cgroup", "x"]]), true),
            (json!(["RegexLike", "metric", "^r.s"]), true),
            (json!(["And", ["Has", "pid"], ["Has", "cgroup"]]), false),
            (json!(["Or", ["Has", "pid"], ["Has", "cgroup"]]), true),
        ] {
            assert_eq!(
                condition(&json, &Budget::new()).unwrap().holds(&key),
                expected,
                "{json}"
            );
        }
    }

    #[test]
    fn wrong_questions_are_answered_with_the_right_ones() {
        let rule = |condition: Json, extract: Json, functions: Json| {
            let json = json!({"series": {"source": "Fine", "condition": condition}, "extract": extract, "functions": functions});
            Rule::parse(&json, &Budget::new()).map(drop).unwrap_err()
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

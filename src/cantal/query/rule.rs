//! Questions to the history as they are sent, in JSON: enumerations are lists `["Name", argument, …]`.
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

/// Memory of a compiled expression, bytes: expressions come from any client.
const REGEX_SIZE: usize = 1 << 20;

/// A question.
#[derive(Debug)]
pub struct Rule {
    /// Where from.
    pub source: Source,
    /// Which series.
    pub condition: Condition,
    /// What of them.
    pub extract: Extract,
    /// What is done with it, from the first to the last.
    pub functions: Vec<Function>,
}

/// What there is to ask.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Numbers of the last hour.
    Fine,
    /// States of programs.
    States,
    /// Numbers of the last day, each half minute one.
    Day(Of),
}

/// Which series. A comparison with a name that the key lacks is false, also [`Condition::NotEq`].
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

/// What of a series.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extract {
    /// The newest value.
    Tip,
    /// How much it has changed over so many samples.
    Difference(usize),
    /// So many samples.
    Samples(usize),
    /// The samples of so many milliseconds.
    Time(u64),
}

/// What is done with the result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Function {
    /// Change per second.
    Derivative,
    /// The sum of all.
    Sum,
    /// The sums of those with the same value of a name, and that of all if wanted.
    SumBy(String, bool),
}

impl Rule {
    /// Reads a question. Errors say what is wrong with it.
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

/// Name and arguments of a list.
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
                // The lines before repeat the expression.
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
    /// How long it takes at most, with a comparison as the unit.
    pub fn weight(&self) -> usize {
        match self {
            Condition::Eq(..) | Condition::NotEq(..) | Condition::Has(_) => 1,
            Condition::Matches(..) => 64,
            Condition::And(parts) | Condition::Or(parts) => parts.iter().map(Condition::weight).sum(),
            Condition::Not(part) => part.weight(),
        }
    }

    /// Whether it is true for a key.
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

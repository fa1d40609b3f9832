//! Parses simulator scripts, which have one statement per line.

use std::fmt;

use serde_json::Value;

/// A condition on the number of running instances, such as `shop/web >= 2`.
#[derive(Debug, Clone, PartialEq)]
pub struct Condition {
    /// The role or daemon to count, as `ROLE` or `ROLE/DAEMON`.
    pub what: String,
    pub relation: Relation,
    pub number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    AtLeast,
    Equal,
    AtMost,
}

/// The parameters of a `random` statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Histories {
    pub count: u64,
    /// The seed of the first scenario. Each further scenario uses the next number.
    pub seed: Option<u64>,
    /// The maximum number of nodes that are stopped or partitioned at a time. `None` allows as many as
    /// possible without losing quorum.
    pub down: Option<usize>,
}

/// A statement of a simulator script. Node names are stored as written, so a range such as `rack{1..9}` is a
/// single entry.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Declares the nodes of the cluster.
    Machines(Vec<String>),
    /// Lets every partition schedule, even without a quorum.
    AllowMinority,
    /// Starts (true) or stops (false) the named nodes.
    Switch(Vec<String>, bool),
    /// Partitions the network into the listed groups and one group of all other nodes.
    Split(Vec<Vec<String>>),
    /// Ends the network partition.
    Heal,
    /// Submits an operator action.
    Action(Value),
    /// Merges additional runtime metadata into the metadata of the configuration.
    Runtime(Value),
    /// Advances the simulated time by this number of seconds.
    Wait(u64),
    /// Asserts that a condition holds now.
    Expect(Condition),
    /// Asserts that a condition holds after every following statement.
    Always(Condition),
    /// Asserts that a condition never holds from here on, not even temporarily. With this statement,
    /// simulated nodes take time to stop instances.
    Never(Condition),
    /// Applies an event and runs the scheduler only once. The script continues even if some nodes have not
    /// received the new schedule.
    Quick(Box<Step>),
    /// Allows an event in random scenarios. A `split` without names partitions random nodes.
    Perhaps(Box<Step>),
    /// Runs random scenarios, each starting from the current state.
    Random(Histories),
}

impl Condition {
    /// Returns true if the count `actual` satisfies the condition.
    pub fn holds(&self, is: u64) -> bool {
        match self.relation {
            Relation::AtLeast => is >= self.number,
            Relation::Equal => is == self.number,
            Relation::AtMost => is <= self.number,
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let relation = match self.relation {
            Relation::AtLeast => ">=",
            Relation::Equal => "=",
            Relation::AtMost => "<=",
        };
        write!(f, "{} {relation} {}", self.what, self.number)
    }
}

/// Formats the statement in script syntax.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = |word: &str, names: &[String]| {
            f.write_str(word)?;
            names.iter().try_for_each(|name| write!(f, " {name}"))
        };
        match self {
            Step::Machines(names) => words("machines", names),
            Step::AllowMinority => write!(f, "allow-minority-cluster"),
            Step::Switch(names, true) => words("start", names),
            Step::Switch(names, false) => words("stop", names),
            Step::Split(sides) => words("split", &sides.join(&"|".to_string())),
            Step::Heal => write!(f, "heal"),
            Step::Action(action) => write!(f, "action {action}"),
            Step::Runtime(more) => write!(f, "runtime {more}"),
            Step::Wait(seconds) => write!(f, "wait {seconds}"),
            Step::Expect(condition) => write!(f, "expect {condition}"),
            Step::Always(condition) => write!(f, "always {condition}"),
            Step::Never(condition) => write!(f, "never {condition}"),
            Step::Quick(step) => write!(f, "quick {step}"),
            Step::Perhaps(step) => write!(f, "perhaps {step}"),
            Step::Random(Histories { count, seed, down }) => {
                write!(f, "random {count}")?;
                seed.map_or(Ok(()), |seed| write!(f, " seed {seed}"))?;
                down.map_or(Ok(()), |down| write!(f, " down {down}"))
            }
        }
    }
}

/// Parses a script into statements with their line numbers. An error names the line and the expected syntax.
pub fn parse(text: &str) -> Result<Vec<(usize, Step)>, String> {
    let lines = text.trim_start_matches('\u{feff}').lines().enumerate();
    let mut steps = Vec::new();
    for (index, line) in lines {
        // A `#` inside JSON does not start a comment.
        let is_json = line
            .split_whitespace()
            .take(2)
            .any(|word| matches!(word, "action" | "runtime"));
        let comment = line.find(" #").filter(|_| !(is_json && line.contains('{')));
        let line = comment.and_then(|at| line.get(..at)).unwrap_or(line).trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let step = step(line).map_err(|e| format!("{}: {e}", index + 1))?;
        if !matches!(step, Step::Machines(_)) && steps.is_empty() {
            return Err(format!(
                "{}: the first line must declare the nodes, for example: machines alpha beta gamma",
                index + 1
            ));
        }
        steps.push((index + 1, step));
    }
    Ok(steps)
}

fn step(line: &str) -> Result<Step, String> {
    let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let rest = rest.trim();
    let names = |text: &str| -> Result<Vec<String>, String> {
        let names: Vec<_> = text.split_whitespace().map(String::from).collect();
        if names.is_empty() {
            return Err(format!("{word}: expected node names"));
        }
        names.iter().try_for_each(|name| expand(name).map(drop))?;
        Ok(names)
    };
    let json = || serde_json::from_str(rest).map_err(|e| format!("{word}: expected JSON: {e}"));
    Ok(match word {
        "machines" => Step::Machines(names(rest)?),
        "allow-minority-cluster" if !rest.is_empty() => {
            return Err(format!("{word} applies to all nodes and takes no arguments"));
        }
        "allow-minority-cluster" => Step::AllowMinority,
        "stop" => Step::Switch(names(rest)?, false),
        "start" => Step::Switch(names(rest)?, true),
        "split" => Step::Split(rest.split('|').map(names).collect::<Result<_, _>>()?),
        "heal" => Step::Heal,
        "action" => Step::Action(json()?),
        "runtime" => Step::Runtime(json()?),
        "wait" => Step::Wait(number(word, rest)?),
        "expect" => Step::Expect(condition(rest)?),
        "always" => Step::Always(condition(rest)?),
        "never" => Step::Never(condition(rest)?),
        "quick" => Step::Quick(event(word, rest)?.into()),
        "perhaps" if rest == "split" => Step::Perhaps(Step::Split(Vec::new()).into()),
        "perhaps" => Step::Perhaps(event(word, rest)?.into()),
        "random" => Step::Random(histories(rest)?),
        _ => {
            let known = "machines, stop, start, split, heal, action, runtime, wait, expect, always, perhaps, random, \
                         allow-minority-cluster, never, quick";
            return Err(format!("unknown statement {word:?}; expected one of {known}"));
        }
    })
}

/// Parses the event that follows the modifier `word` (`quick` or `perhaps`). Fails if the statement is not an
/// event.
fn event(word: &str, text: &str) -> Result<Step, String> {
    match step(text)? {
        Step::Machines(_)
        | Step::AllowMinority
        | Step::Expect(_)
        | Step::Always(_)
        | Step::Never(_)
        | Step::Quick(_)
        | Step::Perhaps(_)
        | Step::Random(_) => Err(format!(
            "expected an event such as stop, split or action after `{word}`"
        )),
        event => Ok(event),
    }
}

fn number<N: std::str::FromStr>(word: &str, text: &str) -> Result<N, String> {
    text.parse()
        .map_err(|_| format!("{word}: expected a number (digits only, no unit), found {text:?}"))
}

fn histories(text: &str) -> Result<Histories, String> {
    let wrong = || "expected: random COUNT [seed NUMBER] [down NODES]".to_string();
    let mut words = text.split_whitespace();
    let mut histories = Histories {
        count: number("random", words.next().ok_or_else(wrong)?)?,
        seed: None,
        down: None,
    };
    while let Some(word) = words.next() {
        let value = words.next().ok_or_else(wrong)?;
        match word {
            "seed" => histories.seed = Some(number(word, value)?),
            "down" => histories.down = Some(number(word, value)?),
            _ => return Err(wrong()),
        }
    }
    Ok(histories)
}

fn condition(text: &str) -> Result<Condition, String> {
    let wrong =
        || format!("{text:?}: expected a condition such as ROLE >= 2 or ROLE/DAEMON = 4; <= also works");
    let words: Vec<_> = text.split_whitespace().collect();
    let [what, relation, number] = words[..] else {
        return Err(wrong());
    };
    Ok(Condition {
        what: what.into(),
        relation: match relation {
            ">=" => Relation::AtLeast,
            "=" | "==" => Relation::Equal,
            "<=" => Relation::AtMost,
            _ => return Err(wrong()),
        },
        number: number.parse().map_err(|_| wrong())?,
    })
}

/// The maximum number of nodes in a name range.
const MOST: usize = 100_000;

/// Expands a name range as a shell does, so `rack{1..3}` becomes `rack1`, `rack2` and `rack3`. Fails if the
/// braces do not contain a valid range.
pub fn expand(name: &str) -> Result<Vec<String>, String> {
    let Some((before, rest)) = name.split_once('{') else {
        return Ok(vec![name.into()]);
    };
    let parts = rest.split_once('}').and_then(|(range, after)| {
        let (first, last) = range.split_once("..")?;
        let range = first.parse::<usize>().ok()?..=last.parse::<usize>().ok()?;
        Some((range, after))
    });
    match parts {
        Some((range, after)) if !range.is_empty() && range.end() - range.start() < MOST => {
            Ok(range.map(|number| format!("{before}{number}{after}")).collect())
        }
        _ => Err(format!("{name:?}: expected a range such as rack{{1..20}}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_and_wrong_ones_named() {
        let steps = parse(
            "\u{feff}# a cluster\r\nmachines a b\r\n\r\nalways shop/web >= 2  # instances\nrandom 5 seed 9",
        )
        .unwrap();
        assert_eq!(steps.len(), 3);
        let Step::Random(histories) = &steps[2].1 else {
            panic!("{steps:?}")
        };
        assert_eq!((steps[2].0, histories.count, histories.seed), (5, 5, Some(9)));
        let Step::Always(condition) = &steps[1].1 else {
            panic!("{steps:?}")
        };
        assert!(condition.holds(2) && !condition.holds(1));
        for (text, part) in [
            ("stop a", "1: the first line"),
            ("machines a\nstop", "2: stop: expected node names"),
            ("machines a\nexpect shop > 2", "ROLE >= 2"),
            ("machines a\naction {", "expected JSON"),
            ("machines a\nkill a", "one of machines, stop"),
            ("machines a\nwait long", "expected a number"),
            ("machines a\nsplit a |", "2: split: expected node names"),
            ("machines a\nrandom 5 seed", "random COUNT"),
            ("machines a\nperhaps expect a = 1", "expected an event"),
            ("machines a\nquick quick stop a", "expected an event"),
            ("machines a{1..}", "a range such as"),
            ("machines a{1..999999999}", "a range such as"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn a_line_is_written_as_it_is_read() {
        let text = "machines rack{1..20} spare\nallow-minority-cluster\nalways shop >= 2\nexpect a/b <= 1\nstop rack3\n\
                    start rack3\nsplit rack1  # cut off\nsplit rack1 rack2 | spare\nheal\nwait 5\naction {\"a\":1}\nruntime {\"b\":\" # \"}\nperhaps split\n\
                    never shop/db >= 2\nquick action {\"c\":\" # \"}\nperhaps action {\"a\":2}\nrandom 5 seed 9 down 2\nrandom 7";
        let written: Vec<_> = parse(text)
            .unwrap()
            .iter()
            .map(|(_, step)| step.to_string())
            .collect();
        assert_eq!(written.join("\n"), text.replace("  # cut off", ""));
        assert_eq!(
            expand("a{9..11}.example").unwrap(),
            ["a9.example", "a10.example", "a11.example"]
        );
    }
}

//! Parses simulator scripts, which have one statement per line.

use std::fmt;
use std::time::Duration;

use serde_json::Value;

/// A condition on the number of running instances, such as `shop/web >= 2`.
#[derive(Debug, Clone, PartialEq)]
pub struct InstanceCountCondition {
    /// The application or service whose instances are counted, written as `ROLE` or `ROLE/DAEMON`.
    pub target: String,
    pub relation: InstanceCountOperator,
    pub number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstanceCountOperator {
    AtLeast,
    Equal,
    AtMost,
}

/// The parameters of a `random` statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RandomScenarioParams {
    pub count: u64,
    /// The seed of the first scenario. Each further scenario uses the next number.
    pub seed: Option<u64>,
    /// The maximum number of nodes that may be stopped or cut off by a network partition at the same time.
    /// `None` selects the largest number at which the cluster still has a quorum.
    pub max_down: Option<usize>,
}

/// A statement of a simulator script. Node names are stored as written, so a range such as `rack{1..9}` is a
/// single entry.
#[derive(Debug, Clone, PartialEq)]
pub enum SimulatorStatement {
    /// Declares the nodes of the cluster.
    DeclareNodes(Vec<String>),
    /// Lets every network partition elect a leader and run the scheduler, even without a quorum.
    AllowMinority,
    /// Starts (true) or stops (false) the named nodes.
    SetPower(Vec<String>, bool),
    /// Partitions the network into the listed groups and one group of all other nodes.
    Split(Vec<Vec<String>>),
    /// Ends the network partition.
    Heal,
    /// Submits an operator action.
    Action(Value),
    /// Adds application metadata. The value is merged into the metadata from the configuration's `runtime/`
    /// directory.
    Runtime(Value),
    /// Advances the simulated time by this number of seconds.
    Wait(Duration),
    /// Asserts that a condition holds now.
    Expect(InstanceCountCondition),
    /// Asserts that a condition holds after every following statement.
    Always(InstanceCountCondition),
    /// Asserts that a condition is never true from this statement on, not even temporarily. In a script with
    /// this statement, simulated nodes take time to stop instances. The simulator can then detect that an old
    /// and a new instance briefly run at the same time.
    Never(InstanceCountCondition),
    /// Applies an event and runs the scheduler only once, instead of waiting for the schedule to stop
    /// changing. The script continues even if some nodes have not received the new schedule.
    Quick(Box<SimulatorStatement>),
    /// Adds the given event to the events that random scenarios may generate. A `split` event without node
    /// names cuts off a random set of nodes.
    Perhaps(Box<SimulatorStatement>),
    /// Runs random scenarios, each starting from the current state.
    Random(RandomScenarioParams),
}

impl InstanceCountCondition {
    /// Returns true if the count `actual` satisfies the condition.
    pub fn holds(&self, actual: u64) -> bool {
        match self.relation {
            InstanceCountOperator::AtLeast => actual >= self.number,
            InstanceCountOperator::Equal => actual == self.number,
            InstanceCountOperator::AtMost => actual <= self.number,
        }
    }
}

impl fmt::Display for InstanceCountCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let relation = match self.relation {
            InstanceCountOperator::AtLeast => ">=",
            InstanceCountOperator::Equal => "=",
            InstanceCountOperator::AtMost => "<=",
        };
        write!(f, "{} {relation} {}", self.target, self.number)
    }
}

/// Formats the statement in script syntax.
impl fmt::Display for SimulatorStatement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut write_statement = |word: &str, names: &[String]| {
            f.write_str(word)?;
            names.iter().try_for_each(|name| write!(f, " {name}"))
        };
        match self {
            SimulatorStatement::DeclareNodes(names) => write_statement("machines", names),
            SimulatorStatement::AllowMinority => write!(f, "allow-minority-cluster"),
            SimulatorStatement::SetPower(names, true) => write_statement("start", names),
            SimulatorStatement::SetPower(names, false) => write_statement("stop", names),
            SimulatorStatement::Split(partitions) => {
                write_statement("split", &partitions.join(&"|".to_string()))
            }
            SimulatorStatement::Heal => write!(f, "heal"),
            SimulatorStatement::Action(action) => write!(f, "action {action}"),
            SimulatorStatement::Runtime(more) => write!(f, "runtime {more}"),
            SimulatorStatement::Wait(duration) => write!(f, "wait {}", duration.as_secs()),
            SimulatorStatement::Expect(condition) => write!(f, "expect {condition}"),
            SimulatorStatement::Always(condition) => write!(f, "always {condition}"),
            SimulatorStatement::Never(condition) => write!(f, "never {condition}"),
            SimulatorStatement::Quick(step) => write!(f, "quick {step}"),
            SimulatorStatement::Perhaps(step) => write!(f, "perhaps {step}"),
            SimulatorStatement::Random(RandomScenarioParams {
                count,
                seed,
                max_down: down,
            }) => {
                write!(f, "random {count}")?;
                seed.map_or(Ok(()), |seed| write!(f, " seed {seed}"))?;
                down.map_or(Ok(()), |down| write!(f, " down {down}"))
            }
        }
    }
}

/// Parses a script into statements with their line numbers. An error names the line and the expected syntax.
pub fn parse(text: &str) -> Result<Vec<(usize, SimulatorStatement)>, String> {
    let lines = text.lines().enumerate();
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
        let step = parse_statement(line).map_err(|e| format!("{}: {e}", index + 1))?;
        if !matches!(step, SimulatorStatement::DeclareNodes(_)) && steps.is_empty() {
            return Err(format!(
                "{}: the first line must declare the nodes, for example: machines alpha beta gamma",
                index + 1
            ));
        }
        steps.push((index + 1, step));
    }
    Ok(steps)
}

fn parse_statement(line: &str) -> Result<SimulatorStatement, String> {
    let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let rest = rest.trim();
    let names = |text: &str| -> Result<Vec<String>, String> {
        let names: Vec<_> = text.split_whitespace().map(String::from).collect();
        if names.is_empty() {
            return Err(format!("{word}: expected node names"));
        }
        names.iter().try_for_each(|name| expand_range(name).map(drop))?;
        Ok(names)
    };
    let json = || serde_json::from_str(rest).map_err(|e| format!("{word}: expected JSON: {e}"));
    Ok(match word {
        "machines" => SimulatorStatement::DeclareNodes(names(rest)?),
        "allow-minority-cluster" if !rest.is_empty() => {
            return Err(format!("{word} applies to all nodes and takes no arguments"));
        }
        "allow-minority-cluster" => SimulatorStatement::AllowMinority,
        "stop" => SimulatorStatement::SetPower(names(rest)?, false),
        "start" => SimulatorStatement::SetPower(names(rest)?, true),
        "split" => SimulatorStatement::Split(rest.split('|').map(names).collect::<Result<_, _>>()?),
        "heal" => SimulatorStatement::Heal,
        "action" => SimulatorStatement::Action(json()?),
        "runtime" => SimulatorStatement::Runtime(json()?),
        "wait" => SimulatorStatement::Wait(Duration::from_secs(parse_number(word, rest)?)),
        "expect" => SimulatorStatement::Expect(parse_condition(rest)?),
        "always" => SimulatorStatement::Always(parse_condition(rest)?),
        "never" => SimulatorStatement::Never(parse_condition(rest)?),
        "quick" => SimulatorStatement::Quick(parse_event(word, rest)?.into()),
        "perhaps" if rest == "split" => {
            SimulatorStatement::Perhaps(SimulatorStatement::Split(Vec::new()).into())
        }
        "perhaps" => SimulatorStatement::Perhaps(parse_event(word, rest)?.into()),
        "random" => SimulatorStatement::Random(parse_random_params(rest)?),
        _ => {
            let keywords = "machines, stop, start, split, heal, action, runtime, wait, expect, always, perhaps, random, \
                         allow-minority-cluster, never, quick";
            return Err(format!("unknown statement {word:?}; expected one of {keywords}"));
        }
    })
}

/// Parses the event that follows the modifier `word` (`quick` or `perhaps`). Fails if the statement is not an
/// event.
fn parse_event(word: &str, text: &str) -> Result<SimulatorStatement, String> {
    match parse_statement(text)? {
        SimulatorStatement::DeclareNodes(_)
        | SimulatorStatement::AllowMinority
        | SimulatorStatement::Expect(_)
        | SimulatorStatement::Always(_)
        | SimulatorStatement::Never(_)
        | SimulatorStatement::Quick(_)
        | SimulatorStatement::Perhaps(_)
        | SimulatorStatement::Random(_) => Err(format!(
            "expected an event such as stop, split or action after `{word}`"
        )),
        event => Ok(event),
    }
}

fn parse_number<N: std::str::FromStr>(word: &str, text: &str) -> Result<N, String> {
    text.parse()
        .map_err(|_| format!("{word}: expected a number (digits only, no unit), found {text:?}"))
}

fn parse_random_params(text: &str) -> Result<RandomScenarioParams, String> {
    let syntax_error = || "expected: random COUNT [seed NUMBER] [down NODES]".to_string();
    let mut words = text.split_whitespace();
    let mut params = RandomScenarioParams {
        count: parse_number("random", words.next().ok_or_else(syntax_error)?)?,
        seed: None,
        max_down: None,
    };
    while let Some(word) = words.next() {
        let value = words.next().ok_or_else(syntax_error)?;
        match word {
            "seed" => params.seed = Some(parse_number(word, value)?),
            "down" => params.max_down = Some(parse_number(word, value)?),
            _ => return Err(syntax_error()),
        }
    }
    Ok(params)
}

fn parse_condition(text: &str) -> Result<InstanceCountCondition, String> {
    let syntax_error =
        || format!("{text:?}: expected a condition such as ROLE >= 2 or ROLE/DAEMON = 4; <= also works");
    let words: Vec<_> = text.split_whitespace().collect();
    let [target, relation, number] = words[..] else {
        return Err(syntax_error());
    };
    Ok(InstanceCountCondition {
        target: target.into(),
        relation: match relation {
            ">=" => InstanceCountOperator::AtLeast,
            "=" | "==" => InstanceCountOperator::Equal,
            "<=" => InstanceCountOperator::AtMost,
            _ => return Err(syntax_error()),
        },
        number: number.parse().map_err(|_| syntax_error())?,
    })
}

/// The maximum number of nodes in a name range.
const MAX_RANGE_NODES: usize = 100_000;

/// Expands a name range as a shell does, so `rack{1..3}` becomes `rack1`, `rack2` and `rack3`. Fails if the
/// braces do not contain a valid range.
pub fn expand_range(name: &str) -> Result<Vec<String>, String> {
    let Some((before, rest)) = name.split_once('{') else {
        return Ok(vec![name.into()]);
    };
    let parts = rest.split_once('}').and_then(|(range, after)| {
        let (first, last) = range.split_once("..")?;
        let range = first.parse::<usize>().ok()?..=last.parse::<usize>().ok()?;
        Some((range, after))
    });
    match parts {
        Some((range, after)) if !range.is_empty() && range.end() - range.start() < MAX_RANGE_NODES => {
            Ok(range.map(|number| format!("{before}{number}{after}")).collect())
        }
        _ => Err(format!("{name:?}: expected a range such as rack{{1..20}}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_statements_and_reports_invalid_lines() {
        let steps =
            parse("# a cluster\r\nmachines a b\r\n\r\nalways shop/web >= 2  # instances\nrandom 5 seed 9")
                .unwrap();
        assert_eq!(steps.len(), 3);
        let SimulatorStatement::Random(params) = &steps[2].1 else {
            panic!("{steps:?}")
        };
        assert_eq!((steps[2].0, params.count, params.seed), (5, 5, Some(9)));
        let SimulatorStatement::Always(condition) = &steps[1].1 else {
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
    fn statements_round_trip_through_display() {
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
            expand_range("a{9..11}.example").unwrap(),
            ["a9.example", "a10.example", "a11.example"]
        );
    }
}

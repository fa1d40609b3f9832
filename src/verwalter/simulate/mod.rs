//! The `verwalter_simulate` command, which runs a scheduler against a simulated cluster whose nodes fail and
//! recover.
//!
//! The `script` module parses the events, `world` applies them and runs the scheduler, and `scenarios`
//! generates random event sequences.

pub mod flags;
mod histories;
mod machines;
mod script;
mod world;

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::path::Path;

use serde_json::{json, Map, Value};

use self::flags::{Opt, FAILED, TOOL};
use self::histories::{check, Rules};
use self::script::{Condition, Histories, Step};
use self::world::World;
use super::roles;
use super::schedule::difference::{changes, text};
use super::scheduler::trial::Trial;
use super::scheduler::worker::Report;
use super::scheduler::Limits;
use crate::cli::output::{complain, print, replace_line};

/// The output format of the simulator.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Text,
    Quiet,
    Json,
}

/// A failed expectation or a scheduler error in a simulation.
#[derive(Default)]
struct Failure {
    line: usize,
    why: String,
    /// For a random scenario, its seed and a script that reproduces the failure.
    history: Option<(u64, String)>,
}

/// Runs `verwalter_simulate` and returns its exit code.
pub fn main() -> i32 {
    TOOL.run(|parsed| -> Result<i32, String> {
        let config = Path::new(parsed.last(Opt::Config).unwrap_or("/etc/verwalter"));
        let file = parsed.positionals.first().map_or("", String::as_str);
        let script = std::fs::read_to_string(file).map_err(|e| format!("{file}: {e}"))?;
        let mut steps = script::parse(&script).map_err(|e| format!("{file}:{e}"))?;
        if let Some(seed) = parsed.last(Opt::Seed) {
            let seed = seed.parse().map_err(|_| format!("--seed: expected a number, found {seed:?}"))?;
            plant(&mut steps, seed);
        }
        let output = match (parsed.has(Opt::Json), parsed.has(Opt::Quiet)) {
            (true, _) => Output::Json,
            (false, true) => Output::Quiet,
            (false, false) => Output::Text,
        };
        let mut story = Story::new(config, output);
        let result = steps.iter().try_for_each(|(line, step)| {
            story.tell(*line, step).map_err(|failure| Failure { line: *line, ..failure })
        });
        let failure = result.err();
        if output == Output::Json {
            let value = json!({ "ok": failure.is_none(), "lines": story.lines, "failure": failure.as_ref().map(Failure::json) });
            print(&format!("{value:#}\n")).map_err(|e| e.to_string())?;
        } else if let Some(failure) = &failure {
            complain(&format!("{file}:{}", failure.text()));
        }
        Ok(failure.map_or(0, |_| FAILED))
    })
}

/// Sets the seed of every `random` statement that does not specify one.
fn plant(steps: &mut [(usize, Step)], number: u64) {
    for (_, step) in steps {
        if let Step::Random(Histories {
            seed: seed @ None, ..
        }) = step
        {
            *seed = Some(number);
        }
    }
}

impl From<String> for Failure {
    fn from(why: String) -> Failure {
        Failure {
            why,
            ..Failure::default()
        }
    }
}

impl Failure {
    fn text(&self) -> String {
        let Failure { line, why, history } = self;
        match history {
            None => format!("{line}: {why}\n"),
            Some((seed, script)) => {
                format!("{line}: {why}, after this scenario (random 1 seed {seed}):\n{script}")
            }
        }
    }

    fn json(&self) -> Value {
        let history = self.history.as_ref();
        json!({
            "line": self.line,
            "error": self.why,
            "seed": history.map(|(seed, _)| seed),
            "script": history.map(|(_, script)| script),
        })
    }
}

/// Runs the scheduler. An error means that the worker is unusable, so a new worker replaces it.
fn run(trial: &mut Trial, config: &Path, state: &str) -> Result<Report, String> {
    let report = trial.run(state);
    if report.is_err() {
        *trial = Trial::new(config, Limits::default())?;
    }
    report
}

/// The state of a simulation script while it runs.
struct Story<'a> {
    config: &'a Path,
    output: Output,
    /// The scheduler and the simulated cluster. `None` before the first `machines` statement.
    place: Option<(Trial, World)>,
    always: Vec<Condition>,
    perhaps: Vec<Step>,
    /// The events that led to the current state of the cluster.
    past: Vec<Step>,
    /// The results of the executed statements, for `--json` output.
    lines: Vec<Value>,
    printed_warnings: BTreeSet<String>,
}

impl Story<'_> {
    fn new(config: &Path, output: Output) -> Story<'_> {
        Story {
            config,
            output,
            place: None,
            always: Vec::new(),
            perhaps: Vec::new(),
            past: Vec::new(),
            lines: Vec::new(),
            printed_warnings: BTreeSet::new(),
        }
    }

    fn tell(&mut self, line: usize, step: &Step) -> Result<(), Failure> {
        if let Step::Machines(names) = step {
            let trial = Trial::new(self.config, Limits::default())?;
            trial
                .problems
                .lines()
                .for_each(|problem| complain(&format!("{problem}\n")));
            let world = World::new(names, &trial.runtime)?;
            self.place = Some((trial, world));
            self.past.clear();
        }
        let before = self.in_force();
        let Some((trial, world)) = &mut self.place else {
            return Ok(());
        };
        match step {
            Step::Expect(condition) => check(world, condition)?,
            Step::Always(condition) => self.always.push(condition.clone()),
            Step::Perhaps(event) => {
                world.clone().begin(event)?;
                self.perhaps.push((**event).clone());
            }
            Step::Random(histories) => return self.random(line, histories),
            event => {
                world.happen(event, &mut |state| run(trial, self.config, state))?;
                if let Some(why) = world.misfit() {
                    complain(&(why + "\n"));
                }
                for warning in roles::missing_templates(&world.in_force(), self.config) {
                    if self.printed_warnings.insert(warning.clone()) {
                        complain(&(warning + "\n"));
                    }
                }
                self.past.push(event.clone());
                self.show(line, step, &before)?;
            }
        }
        let rules = Rules {
            always: &self.always,
            perhaps: &self.perhaps,
        };
        let world = self.place.as_ref().map(|(_, world)| world);
        Ok(world.map_or(Ok(()), |world| rules.check(world))?)
    }

    /// Runs random scenarios that start from the current state. The simulated cluster itself is not modified.
    fn random(&mut self, line: usize, histories: &Histories) -> Result<(), Failure> {
        let Some((trial, world)) = &mut self.place else {
            return Ok(());
        };
        let rules = Rules {
            always: &self.always,
            perhaps: &self.perhaps,
        };
        let is_seen = std::io::stderr().is_terminal();
        let mut progress = |done| {
            if is_seen {
                replace_line(&format!("{done} of {} scenarios", histories.count));
            }
        };
        let mut run = |state: &str| run(trial, self.config, state);
        let result = rules.play(world, histories, &mut run, &mut progress);
        if is_seen {
            replace_line("");
        }
        let Err(broken) = result else {
            let step = Step::Random(*histories);
            if self.output == Output::Text {
                print(&format!("{line}: {step}\n")).map_err(|e| e.to_string())?;
            }
            self.lines.push(json!({ "line": line, "text": step.to_string() }));
            return Ok(());
        };
        let always = self.always.iter().cloned().map(Step::Always);
        let script = self.past.iter().cloned().chain(always).chain(broken.lines);
        Err(Failure {
            why: broken.why,
            history: Some((broken.seed, script.map(|step| format!("{step}\n")).collect())),
            ..Failure::default()
        })
    }

    fn in_force(&self) -> Map<String, Value> {
        if self.output == Output::Quiet {
            return Map::new();
        }
        self.place
            .as_ref()
            .map(|(_, world)| world.in_force())
            .unwrap_or_default()
    }

    /// Reports the changes that a statement caused.
    fn show(&mut self, line: usize, step: &Step, before: &Map<String, Value>) -> Result<(), String> {
        let changes = changes(before, &self.in_force());
        match self.output {
            Output::Quiet => Ok(()),
            Output::Text => {
                let undecided = self.place.as_ref().and_then(|(_, world)| world.undecided());
                let undecided = undecided.map(|why| why + "\n").unwrap_or_default();
                let problems: String = self
                    .place
                    .iter()
                    .flat_map(|(_, world)| world.problems())
                    .collect();
                print(&format!(
                    "{line}: {step}\n{}{problems}{undecided}",
                    text(&changes)
                ))
                .map_err(|e| e.to_string())
            }
            Output::Json => {
                self.lines
                    .push(json!({ "line": line, "text": step.to_string(), "changes": changes }));
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests;

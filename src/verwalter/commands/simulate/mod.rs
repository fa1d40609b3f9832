//! The `verwalter_simulate` command, which runs a scheduler against a simulated cluster whose nodes fail and
//! recover.
//!
//! The `script` module parses the simulation script. `world` applies the script's events to the simulated
//! cluster and runs the scheduler. `scenarios` generates random event sequences.

pub mod flags;
mod nodes;
mod scenarios;
mod script;
mod world;

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::path::Path;

use common::cli::output::{print, print_stderr, replace_line, stdout_error};
use serde_json::{Map, Value, json};
use verwalter_model::failure::{check_exit_code, run_command};
use verwalter_model::schedule::diff::{diff_schedules, format_changes};
use verwalter_model::schedule::roles;
use verwalter_node::scheduler::SchedulerResourceLimits;
use verwalter_node::scheduler::standalone::StandaloneScheduler;
use verwalter_node::scheduler::worker::SchedulerRunReport;

use self::flags::{EXIT_FAILED, SimulateOptions, TOOL};
use self::scenarios::{RandomScenarioRules, check_condition};
use self::script::{InstanceCountCondition, RandomScenarioParams, SimulatorStatement};
use self::world::SimulatedCluster;

/// The output format of the simulator.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SimulatorOutputFormat {
    Text,
    Quiet,
    Json,
}

/// A failed expectation or a scheduler error in a simulation.
#[derive(Default)]
struct SimulationFailure {
    line: usize,
    reason: String,
    /// If the failure occurred in a random scenario, the scenario's seed and a simulator script that
    /// reproduces the failure.
    scenario: Option<(u64, String)>,
}

/// Runs `verwalter_simulate` and returns its exit code.
pub fn main() -> i32 {
    run_command(&TOOL, |options: SimulateOptions| {
        let file = &options.script;
        let script = std::fs::File::open(file)
            .and_then(common::text::read)
            .map_err(|e| format!("cannot read {file}: {e}"))?;
        let mut steps = script::parse(&script).map_err(|e| format!("{file}:{e}"))?;
        if let Some(seed) = options.seed {
            let seed = seed
                .parse()
                .map_err(|_| format!("--seed: expected a number, found {seed:?}"))?;
            set_default_seed(&mut steps, seed);
        }
        let output = match (options.json, options.quiet) {
            (true, _) => SimulatorOutputFormat::Json,
            (false, true) => SimulatorOutputFormat::Quiet,
            (false, false) => SimulatorOutputFormat::Text,
        };
        let mut simulation = SimulationScriptRunner::new(&options.config_dir, output);
        let result = steps.iter().try_for_each(|(line, step)| {
            simulation
                .execute(*line, step)
                .map_err(|failure| SimulationFailure {
                    line: *line,
                    ..failure
                })
        });
        let failure = result.err();
        if output == SimulatorOutputFormat::Json {
            let value = json!({ "ok": failure.is_none(), "lines": simulation.lines, "failure": failure.as_ref().map(SimulationFailure::json) });
            print(&format!("{value:#}\n")).map_err(stdout_error)?;
        } else if let Some(failure) = &failure {
            print_stderr(&format!("{file}:{}", failure.text()));
        }
        check_exit_code(failure.map_or(0, |_| EXIT_FAILED))
    })
}

/// Sets the seed of every `random` statement that does not specify one.
fn set_default_seed(steps: &mut [(usize, SimulatorStatement)], default_seed: u64) {
    for (_, step) in steps {
        if let SimulatorStatement::Random(RandomScenarioParams {
            seed: seed @ None, ..
        }) = step
        {
            *seed = Some(default_seed);
        }
    }
}

impl From<String> for SimulationFailure {
    fn from(reason: String) -> SimulationFailure {
        SimulationFailure {
            reason,
            ..SimulationFailure::default()
        }
    }
}

impl SimulationFailure {
    fn text(&self) -> String {
        let SimulationFailure {
            line,
            reason,
            scenario,
        } = self;
        match scenario {
            None => format!("{line}: {reason}\n"),
            Some((seed, script)) => {
                format!("{line}: {reason}, after this scenario (random 1 seed {seed}):\n{script}")
            }
        }
    }

    fn json(&self) -> Value {
        let scenario = self.scenario.as_ref();
        json!({
            "line": self.line,
            "error": self.reason,
            "seed": scenario.map(|(seed, _)| seed),
            "script": scenario.map(|(_, script)| script),
        })
    }
}

/// Runs the scheduler with the JSON input `state`. After an error, the scheduler's worker process is
/// unusable, so this function replaces it with a new one.
fn run_scheduler(
    scheduler: &mut StandaloneScheduler,
    config: &Path,
    state: &str,
) -> Result<SchedulerRunReport, String> {
    let report = scheduler.run(state);
    if report.is_err() {
        *scheduler = StandaloneScheduler::new(config, SchedulerResourceLimits::default())?;
    }
    report
}

/// The state of a simulation script while it runs.
struct SimulationScriptRunner<'a> {
    config: &'a Path,
    output: SimulatorOutputFormat,
    /// The scheduler and the simulated cluster. `None` until the script declares the nodes with a `machines`
    /// statement.
    cluster: Option<(StandaloneScheduler, SimulatedCluster)>,
    invariants: Vec<InstanceCountCondition>,
    optional_events: Vec<SimulatorStatement>,
    /// The events that led to the current state of the cluster.
    applied_events: Vec<SimulatorStatement>,
    /// The results of the executed statements, for `--json` output.
    lines: Vec<Value>,
    printed_warnings: BTreeSet<String>,
}

impl SimulationScriptRunner<'_> {
    fn new(config: &Path, output: SimulatorOutputFormat) -> SimulationScriptRunner<'_> {
        SimulationScriptRunner {
            config,
            output,
            cluster: None,
            invariants: Vec::new(),
            optional_events: Vec::new(),
            applied_events: Vec::new(),
            lines: Vec::new(),
            printed_warnings: BTreeSet::new(),
        }
    }

    fn execute(&mut self, line: usize, step: &SimulatorStatement) -> Result<(), SimulationFailure> {
        if let SimulatorStatement::DeclareNodes(names) = step {
            let scheduler = StandaloneScheduler::new(self.config, SchedulerResourceLimits::default())?;
            scheduler
                .problems
                .lines()
                .for_each(|problem| print_stderr(&format!("{problem}\n")));
            let world = SimulatedCluster::new(names, &scheduler.runtime)?;
            self.cluster = Some((scheduler, world));
            self.applied_events.clear();
        }
        let before = self.active_schedule();
        let Some((scheduler, world)) = &mut self.cluster else {
            return Ok(());
        };
        match step {
            SimulatorStatement::Expect(condition) => check_condition(world, condition)?,
            SimulatorStatement::Always(condition) => self.invariants.push(condition.clone()),
            SimulatorStatement::Perhaps(event) => {
                world.clone().apply(event)?;
                self.optional_events.push((**event).clone());
            }
            SimulatorStatement::Random(params) => return self.run_random_scenarios(line, params),
            event => {
                world.apply_and_schedule(event, &mut |state| run_scheduler(scheduler, self.config, state))?;
                if let Some(reason) = world.structure_warning() {
                    print_stderr(&(reason + "\n"));
                }
                for warning in roles::missing_templates(&world.active_schedule(), self.config) {
                    if self.printed_warnings.insert(warning.clone()) {
                        print_stderr(&(warning + "\n"));
                    }
                }
                self.applied_events.push(event.clone());
                self.report_changes(line, step, &before)?;
            }
        }
        let rules = RandomScenarioRules {
            invariants: &self.invariants,
            optional_events: &self.optional_events,
        };
        let world = self.cluster.as_ref().map(|(_, world)| world);
        Ok(world.map_or(Ok(()), |world| rules.check(world))?)
    }

    /// Runs random scenarios that start from the current state. The simulated cluster itself is not modified.
    fn run_random_scenarios(
        &mut self,
        line: usize,
        params: &RandomScenarioParams,
    ) -> Result<(), SimulationFailure> {
        let Some((scheduler, world)) = &mut self.cluster else {
            return Ok(());
        };
        let rules = RandomScenarioRules {
            invariants: &self.invariants,
            optional_events: &self.optional_events,
        };
        let show_progress = std::io::stderr().is_terminal();
        let mut progress = |done| {
            if show_progress {
                replace_line(&format!("{done} of {} scenarios", params.count));
            }
        };
        let mut run = |state: &str| run_scheduler(scheduler, self.config, state);
        let result = rules.run_scenarios(world, params, &mut run, &mut progress);
        if show_progress {
            replace_line("");
        }
        let Err(failing) = result else {
            let step = SimulatorStatement::Random(*params);
            if self.output == SimulatorOutputFormat::Text {
                print(&format!("{line}: {step}\n")).map_err(stdout_error)?;
            }
            self.lines.push(json!({ "line": line, "text": step.to_string() }));
            return Ok(());
        };
        let always = self.invariants.iter().cloned().map(SimulatorStatement::Always);
        let script = self
            .applied_events
            .iter()
            .cloned()
            .chain(always)
            .chain(failing.events);
        Err(SimulationFailure {
            reason: failing.error,
            scenario: Some((failing.seed, script.map(|step| format!("{step}\n")).collect())),
            ..SimulationFailure::default()
        })
    }

    fn active_schedule(&self) -> Map<String, Value> {
        if self.output == SimulatorOutputFormat::Quiet {
            return Map::new();
        }
        self.cluster
            .as_ref()
            .map(|(_, world)| world.active_schedule())
            .unwrap_or_default()
    }

    /// Reports the changes that a statement caused.
    fn report_changes(
        &mut self,
        line: usize,
        step: &SimulatorStatement,
        before: &Map<String, Value>,
    ) -> Result<(), String> {
        let changes = diff_schedules(before, &self.active_schedule());
        match self.output {
            SimulatorOutputFormat::Quiet => Ok(()),
            SimulatorOutputFormat::Text => {
                let quorum_error = self.cluster.as_ref().and_then(|(_, world)| world.quorum_error());
                let quorum_error = quorum_error.map(|reason| reason + "\n").unwrap_or_default();
                let problems: String = self
                    .cluster
                    .iter()
                    .flat_map(|(_, world)| world.problems())
                    .collect();
                print(&format!(
                    "{line}: {step}\n{}{problems}{quorum_error}",
                    format_changes(&changes)
                ))
                .map_err(stdout_error)
            }
            SimulatorOutputFormat::Json => {
                self.lines
                    .push(json!({ "line": line, "text": step.to_string(), "changes": changes }));
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests;

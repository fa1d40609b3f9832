//! The `vagga top` command and its alias `stats`, which show the resource usage and states of services.

mod processes;

use std::time::Duration;

use common::application::activity::{ApplicationActivity, InstanceActivity, table};
use common::cli::refresh::print_or_refresh;
use common::cli::{flag, options};

use self::processes::ContainerSample;
use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, ps};
use crate::table::JSON;

/// The time over which CPU usage is measured.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

options! {
    struct Options {
        json: bool = JSON,
        /// Print once, even on a terminal
        no_stream: bool = flag(&["--no-stream"]),
        names: Vec<String> = ps::NAMES,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "top",
    "Show the CPU usage and memory of services, and what they are waiting for",
    &Handler::Project(run),
)
.examples(&["vagga top", "vagga top --no-stream worker", "vagga top --on shop"])
.details(include_str!("help.txt"))
.uncommon()
.overridable();

pub const STATS: BuiltinCommand = BuiltinCommand {
    name: "stats",
    about: "Alias of top",
    examples: &["vagga stats --no-stream"],
    ..COMMAND
};

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    print_or_refresh(options.json || options.no_stream, VaggaError::new, || {
        let activity = measure(project, &options.names)?;
        if options.json {
            return Ok(format!("{:#}\n", serde_json::json!(activity)));
        }
        if activity.instances.is_empty() && options.names.is_empty() {
            return Ok("no services are running here; for a deployed application, add --on APP\n".into());
        }
        let problems: String = activity
            .problems
            .iter()
            .map(|problem| problem.clone() + "\n")
            .collect();
        Ok(problems + &table::render(&table::LOCAL_COLUMNS, &activity.instances))
    })?;
    Ok(0)
}

fn measure(project: &VaggaProject, names: &[String]) -> Result<ApplicationActivity, VaggaError> {
    let (mut rows, failure) = ps::list(project, names, false)?;
    if let Some(failure) = failure {
        return Err(failure);
    }
    rows.retain(|row| !row.is_unselected);
    let has_several_groups = rows.windows(2).any(|pair| pair[0].command != pair[1].command);
    let earlier = Vec::from_iter(rows.iter().map(|row| ContainerSample::take(row.pid?)));
    if earlier.iter().any(Option::is_some) {
        std::thread::sleep(SAMPLE_INTERVAL);
    }
    let mut activity = ApplicationActivity::default();
    for (row, earlier) in rows.into_iter().zip(earlier) {
        let mut instance = InstanceActivity {
            service: match row.service {
                Some(service) if has_several_groups => format!("{}/{service}", row.command),
                Some(service) => service,
                None => row.command,
            },
            status: row.state.to_string(),
            restarts: Some(row.restarts),
            ..InstanceActivity::default()
        };
        if let Some(sample) = row.pid.and_then(ContainerSample::take) {
            instance.cpu_percent = earlier.map(|earlier| sample.cpu_percent_since(&earlier));
            instance.memory_bytes = sample.memory_bytes();
            match sample.waits() {
                Ok(waits) => instance.waits = waits,
                Err(reason) => activity
                    .problems
                    .push(format!("the waits of {} are unknown: {reason}", instance.service)),
            }
            match sample.states() {
                Ok(states) => instance.states = Some(states),
                Err(e) => activity.problems.push(format!(
                    "the states of {} are unknown: cannot read its metric files: {e}",
                    instance.service
                )),
            }
        }
        activity.instances.push(instance);
    }
    Ok(activity)
}

//! Runs the built-in scheduler of a cluster without `main.lua`.

use serde_json::Value;
use verwalter_decisions::applications::ApplicationScheduler;

use super::outcome::{OperatorActionResponses, SchedulerResultAndOutput, parse_input};
use super::unhandled_actions::LuaSourceWords;

/// The caller checks the size of the schedule, when it has serialized the result.
pub fn run(scheduler: &mut ApplicationScheduler, state: &str) -> SchedulerResultAndOutput {
    let mut responses = OperatorActionResponses::new();
    let mut log = String::new();
    let schedule = parse_input(state).and_then(|input| {
        let (schedule, lines) = scheduler.schedule(&input)?;
        log.extend(lines.into_iter().map(|line| line + "\n"));
        let Value::Object(schedule) = schedule else {
            return Err(
                "the built-in scheduler returned no schedule; this is a bug, please report it".into(),
            );
        };
        LuaSourceWords::toolbox_only().reject_unhandled(&input, &schedule, &mut responses);
        Ok(schedule)
    });
    SchedulerResultAndOutput {
        schedule,
        responses,
        log,
    }
}

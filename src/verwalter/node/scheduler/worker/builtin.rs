//! Runs the built-in scheduler of a cluster without `main.lua`.

use verwalter_decisions::applications::ApplicationScheduler;

use super::outcome::{OperatorActionResponses, SchedulerResultAndOutput, parse_input, validate_schedule};
use super::unhandled_actions::LuaSourceWords;

pub fn run(scheduler: &mut ApplicationScheduler, state: &str) -> SchedulerResultAndOutput {
    let mut responses = OperatorActionResponses::new();
    let mut log = String::new();
    let schedule = parse_input(state).and_then(|input| {
        let (schedule, lines) = scheduler.schedule(&input)?;
        log.extend(lines.into_iter().map(|line| line + "\n"));
        let schedule = validate_schedule(schedule)?;
        LuaSourceWords::toolbox_only().reject_unhandled(&input, &schedule, &mut responses);
        Ok(schedule)
    });
    SchedulerResultAndOutput {
        schedule,
        responses,
        log,
    }
}

//! Runs the built-in scheduler of a cluster without `main.lua`.

use serde_json::{Map, Value};
use verwalter_decisions::applications::ApplicationScheduler;
use verwalter_model::schedule::canonical;

use super::SchedulerRunReport;
use super::outcome::{OperatorActionResponses, SchedulerResultAndOutput, check_schedule_size, parse_input};
use super::unhandled_actions::LuaSourceWords;

#[derive(Default)]
pub struct BuiltinScheduler {
    applications: ApplicationScheduler,
    /// The last schedule with its JSON text. It is most of the next input, which then needs little parsing.
    last: Option<(String, Map<String, Value>)>,
}

impl BuiltinScheduler {
    /// The size of the schedule is not checked before [`Self::encode`].
    pub fn run(&mut self, state: &str) -> SchedulerResultAndOutput {
        let mut responses = OperatorActionResponses::new();
        let mut log = String::new();
        let input = self.continue_from_last(state);
        let schedule = input.map_or_else(|| parse_input(state), Ok).and_then(|input| {
            let (schedule, lines) = self.applications.schedule(&input)?;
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

    /// Returns the parsed `state` if its newest schedule is the last result.
    fn continue_from_last(&mut self, state: &str) -> Option<Value> {
        const PARENTS: &str = r#""parents":["#;
        let (text, schedule) = self.last.take()?;
        let (head, tail) = state.split_once(PARENTS)?;
        let mut input = parse_input(&[head, PARENTS, "null", tail.strip_prefix(&text)?].concat()).ok()?;
        *input
            .pointer_mut("/parents/0")
            .filter(|parent| parent.is_null())? = schedule.into();
        Some(input)
    }

    /// Returns `report` as JSON, and keeps its schedule for the next run.
    pub fn encode(&mut self, mut report: SchedulerRunReport) -> String {
        let Some(schedule) = report.schedule.take() else {
            return canonical::to_json(&report);
        };
        let text = canonical::to_json(&schedule);
        if let Err(reason) = check_schedule_size(&text) {
            report.error = Some(reason);
            return canonical::to_json(&report);
        }
        // The schedule is the first field.
        let encoded = canonical::to_json(&report).replacen("null", &text, 1);
        self.last = Some((text, schedule));
        encoded
    }
}

//! The last step of an application, which stands in for the next one while its input stays the same.
//!
//! A step depends only on its input, the time and the placer's responses. Every new schedule makes the nodes'
//! confirmations pending for a moment, also for the applications that it does not change. An idle application waits for
//! no confirmation, so those do not count as a change.

use std::time::Duration;

use verwalter_model::application::health::ServiceState;

use super::StepResult;
use crate::releases::input::StepInput;
use crate::releases::output::StepOutput;
use crate::releases::placement::{PlacementRequest, ServicePlacement};

/// Periods of a day or longer, such as the retention of a backup's release, end without a `next_run_at`.
const MAX_IDLE_PERIOD: Duration = Duration::from_secs(60);

pub(super) struct LastStep {
    /// The input without `previous`.
    pub input: StepInput,
    /// Whether the step has left the schedule as it was.
    pub is_stable: bool,
    pub output: StepOutput,
    pub placements: Vec<(PlacementRequest, ServicePlacement)>,
    pub result: StepResult,
}

impl LastStep {
    /// Returns whether a step with `input` would repeat this one, provided that the placer responds as before.
    pub fn is_repeated_by(&self, input: &StepInput) -> bool {
        let start = self.input.now;
        let due_at = self.output.effects.next_run_at;
        if !(start..start + MAX_IDLE_PERIOD).contains(&input.now)
            || due_at.is_some_and(|time| time <= input.now)
            || !self.is_stable
            || !self.is_idle()
        {
            return false;
        }
        let mut confirmed = StepInput {
            now: start,
            is_replicated: true,
            ..input.clone()
        };
        for node in confirmed.nodes.values_mut().filter(|node| node.is_up) {
            node.is_applied = true;
            node.is_network_applied = true;
        }
        confirmed == self.input
    }

    fn is_idle(&self) -> bool {
        // A removed application has no status, and is idle once its network is gone.
        let is_gone = self.output.schedule.network.is_none();
        self.output.status.as_ref().map_or(is_gone, |status| {
            let mut states = status.services.values().map(|service| service.state);
            !status.is_changing()
                && !self.result.stored.has_rollout()
                && states.all(|state| matches!(state, ServiceState::Healthy | ServiceState::Stopped))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::applications::ApplicationScheduler;

    /// Runs the scheduler after `millis`, and returns the applications that it has stepped.
    fn run(scheduler: &mut ApplicationScheduler, input: &mut Value, millis: u64) -> String {
        let now = input["now"].as_u64().unwrap() + millis;
        input["now"] = now.into();
        let (schedule, _) = scheduler.schedule(input).unwrap();
        assert_eq!(
            schedule,
            ApplicationScheduler::default().schedule(input).unwrap().0
        );
        input["parents"] = json!([schedule]);
        let stepped = scheduler
            .last_steps
            .iter()
            .filter(|(_, last)| last.input.now.as_millis() == now);
        Vec::from_iter(stepped.map(|(name, _)| name.as_str())).join(" ")
    }

    #[test]
    fn only_an_application_whose_input_has_changed_is_stepped() {
        let sandbox =
            |number: u8| json!({"network": format!("10.{number}.0.0/16"), "bridge": format!("app-{number}")});
        let mut input = json!({
            "now": 0, "current_host": "a", "current_id": "id-a", "applied": true, "wireguard": {"key": "key"},
            "parent_stamps": [{"hash": "new"}], "applications": {"blog": sandbox(201), "shop": sandbox(202)},
            "runtime": {"blog": {"v1": {"processes": {"web": {"image": "blog.1", "instances": 1, "port": 8000}}}}},
            "services": {"blog": {"web": {"ready": 1}}},
        });
        let mut scheduler = ApplicationScheduler::default();
        for _ in 0..20 {
            run(&mut scheduler, &mut input, 1000);
        }
        assert_eq!(
            input["parents"][0]["application_status"]["blog"]["state"],
            "healthy"
        );
        assert_eq!(run(&mut scheduler, &mut input, 1000), "");
        input["applications"]["shop"]["maintenance"] = "Back soon".into();
        input["applied"] = false.into();
        assert_eq!(run(&mut scheduler, &mut input, 1000), "shop");
        input["applied"] = true.into();
        assert_eq!(run(&mut scheduler, &mut input, 60_000), "blog shop");
        input["services"]["blog"]["web"] = json!({"failing": 1});
        assert_eq!(run(&mut scheduler, &mut input, 1000), "blog");
    }
}

//! Computes the changes that a scheduler run would make, without applying them.
//!
//! The scheduler worker process compares the two schedules, and the daemon only forwards the result. The
//! comparison therefore cannot delay the daemon's event loop.

use serde_derive::Deserialize;
use serde_json::{Map, Value};
use verwalter_model::api::ActionPreview;
use verwalter_model::schedule::diff::diff_schedules;

use super::outcome::SchedulerResultAndOutput;

/// The part of the scheduler input that a preview needs. The first entry of `parents`, the list of previous
/// schedules, is the active schedule.
#[derive(Deserialize)]
struct ActionPreviewParams {
    parents: Vec<Map<String, Value>>,
}

/// Returns the differences between the active schedule in `state` and the new schedule, as JSON. If the run
/// failed, returns the scheduler's error.
pub fn build_preview(state: &str, outcome: SchedulerResultAndOutput) -> Result<String, String> {
    let after = outcome.schedule?;
    let state: ActionPreviewParams = serde_json::from_str(state).map_err(|e| e.to_string())?;
    let before = state.parents.into_iter().next().unwrap_or_default();
    let notes = after.get("changes").and_then(Value::as_array);
    let preview = ActionPreview {
        changes: diff_schedules(&before, &after),
        notes: notes.cloned().unwrap_or_default(),
        answer: outcome.responses.into_values().next(),
        log: outcome.log,
    };
    serde_json::to_string(&preview).map_err(|e| e.to_string())
}

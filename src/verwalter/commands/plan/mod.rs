//! The `verwalter_plan` command, which shows what a scheduler would change without applying anything.

pub mod flags;

use std::path::Path;

use cluster::api_client::DaemonApiError;
use common::cli::output::print_stderr;
use serde_json::{Map, Value, json};
use sys::time::UnixTime;
use verwalter_model::failure::{CommandFailure, print_json, print_text, run_command};
use verwalter_model::remote;
use verwalter_model::schedule::diff::{
    ScheduledRoleChange, diff_schedules, format_changes, sanitize_for_terminal,
};
use verwalter_model::schedule::roles;
use verwalter_node::host::daemon_dirs::node_client;
use verwalter_node::scheduler::runtime::cache::RuntimeMetadataCache;
use verwalter_node::scheduler::standalone::{self, StandaloneScheduler};
use verwalter_node::scheduler::worker::unread::UNREAD_FIELD;
use verwalter_node::scheduler::{SchedulerResourceLimits, runtime};

use self::flags::{EXIT_CHANGES, PlanOptions, TOOL};

/// Runs `verwalter_plan` and returns its exit code.
pub fn main() -> i32 {
    run_command(&TOOL, |options: PlanOptions| {
        let config = options.config_dir.as_path();
        let source = options.state.as_deref().unwrap_or("127.0.0.1:8379");
        let mut state = load_scheduler_input(source)?;
        add_actions(&mut state, &options.actions)?;
        load_runtime_metadata(&mut state, config);
        let report =
            StandaloneScheduler::new(config, SchedulerResourceLimits::default())?.run(&state.to_string())?;
        print_stderr(&report.log);
        if let Some(error) = report.error {
            return Err(error.into());
        }
        let new_schedule = report.schedule.unwrap_or_default();
        if let Some(reason) = roles::structure_warning(&new_schedule) {
            print_stderr(&(reason + "\n"));
        }
        for warning in roles::missing_templates(&new_schedule, config) {
            print_stderr(&(warning + "\n"));
        }
        for (subject, reason) in roles::problems(&new_schedule) {
            print_stderr(&format!(
                "{}\n",
                sanitize_for_terminal(&format!("{subject}: {reason}"))
            ));
        }
        let role_changes = diff_schedules(&active_schedule(&state), &new_schedule);
        if options.json {
            print_json(&json!({ "changes": role_changes, "schedule": new_schedule }))?;
        } else {
            print_text(&(format_changes(&role_changes) + &summary(&role_changes)))?;
        }
        if role_changes.is_empty() {
            Ok(())
        } else {
            Err(CommandFailure::reported(EXIT_CHANGES))
        }
    })
}

/// Adds `actions` to the scheduler input, as if they had just been submitted.
fn add_actions(state: &mut Value, actions: &[String]) -> Result<(), String> {
    if actions.is_empty() {
        return Ok(());
    }
    let Some(state) = state.as_object_mut() else {
        return Ok(());
    };
    let now = state.get("now").and_then(Value::as_u64).unwrap_or_default();
    let mut actions_by_id = Map::new();
    for (action, id) in actions.iter().zip(now..) {
        let action = serde_json::from_str(action).map_err(|e| {
            format!(r#"--action: expected JSON such as {{"button": {{"role": "shop"}}}}: {e}"#)
        })?;
        actions_by_id.insert(id.to_string(), action);
    }
    state.insert("actions".into(), actions_by_id.into());
    Ok(())
}

/// Replaces the application metadata in the scheduler input `state` with the metadata from the `runtime/`
/// directory in `config`, if there is any. The leader would read the same metadata from the same files.
fn load_runtime_metadata(state: &mut Value, config: &Path) {
    let root = runtime::open(config);
    if matches!(root, Ok(None)) {
        return;
    }
    let Some(state) = state.as_object_mut() else {
        return;
    };
    let previous = state.remove("runtime");
    let previous = previous.and_then(|tree| tree.as_object().cloned());
    let scan = runtime::read(
        &root,
        &RuntimeMetadataCache::from_tree(previous.unwrap_or_default()),
        UnixTime::ZERO,
    );
    scan.problems
        .iter()
        .chain(&scan.warnings)
        .for_each(|problem| print_stderr(&format!("{problem}\n")));
    state.insert("runtime".into(), scan.cache.tree.into());
    state.insert(UNREAD_FIELD.into(), json!(scan.unread));
}

fn summary(role_changes: &[ScheduledRoleChange]) -> String {
    match role_changes.len() {
        0 => "No changes.\n".into(),
        1 => "1 role would be rendered.\n".into(),
        count => format!("{count} roles would be rendered.\n"),
    }
}

/// Returns the active schedule from the scheduler input `state`. This is the newest entry of `parents`, the
/// input's list of previous schedules.
fn active_schedule(state: &Value) -> Map<String, Value> {
    let parent = state.get("parents").and_then(|parents| parents.get(0));
    parent.and_then(Value::as_object).cloned().unwrap_or_default()
}

/// Loads the scheduler input from a file, from standard input (`-`), or from the leader at the address
/// `source`.
fn load_scheduler_input(source: &str) -> Result<Value, String> {
    if let Some(address) = remote::parse_address(source) {
        let mut remote = node_client(remote::REQUEST_TIMEOUT)?;
        let explain = |error| match error {
            DaemonApiError::Other(message) => format!("{source}: {message}"),
            connection_error => remote::explain_error(connection_error),
        };
        let mut fetch = |path| remote.get(address, path).map_err(explain);
        let mut state = fetch("/v1/scheduler_input")?;
        // The leader returns the input of its last scheduler run. Update it to the input of the next run,
        // which starts from the current schedule and has no actions yet.
        state["parents"] = json!([fetch("/v1/schedule")?["data"]]);
        state["actions"] = json!({});
        return Ok(state);
    }
    let source_exists = source == "-" || Path::new(source).exists();
    if !source_exists {
        return Err(format!(
            "{source}: no such file; check the path, or pass the leader's IP or IP:PORT to fetch the \
             scheduler input from it"
        ));
    }
    standalone::read_input(source.as_ref()).map_err(|e| format!("{source}: {e}"))
}

//! The `verwalter_plan` command, which shows what a scheduler would change without applying anything.

pub mod flags;

use std::path::Path;

use serde_json::{json, Map, Value};

use self::flags::{Opt, CHANGES, TOOL};
use super::runtime::{self, known::Known};
use super::schedule::difference::{changes, plain, text, Change};
use super::scheduler::trial::{self, Trial};
use super::scheduler::worker::unread::FIELD;
use super::scheduler::Limits;
use super::{remote, roles};
use crate::cli::output::{complain, print};
use crate::cluster::remote::Remote;
use crate::cluster::Key;

/// Runs `verwalter_plan` and returns its exit code.
pub fn main() -> i32 {
    TOOL.run(|parsed| {
        let config = parsed.last(Opt::Config).unwrap_or("/etc/verwalter");
        let source = parsed
            .positionals
            .first()
            .map_or("127.0.0.1:8379", String::as_str);
        let mut state = state(source)?;
        press(&mut state, &parsed.values(Opt::Action))?;
        look(&mut state, config.as_ref());
        let report = Trial::new(config.as_ref(), Limits::default())?.run(&state.to_string())?;
        complain(&report.log);
        if let Some(error) = report.error {
            return Err(error);
        }
        let after = report.schedule.unwrap_or_default();
        if let Some(why) = roles::misfit(&after) {
            complain(&(why + "\n"));
        }
        for warning in roles::missing_templates(&after, config.as_ref()) {
            complain(&(warning + "\n"));
        }
        for (subject, why) in roles::problems(&after) {
            complain(&format!("{}\n", plain(&format!("{subject}: {why}"))));
        }
        let found = changes(&present(&state), &after);
        let shown = match parsed.has(Opt::Json) {
            true => format!("{:#}\n", json!({ "changes": found, "schedule": after })),
            false => text(&found) + &summary(&found),
        };
        print(&shown).map_err(|e| e.to_string())?;
        Ok(if found.is_empty() { 0 } else { CHANGES })
    })
}

/// Adds `actions` to the scheduler input, as if they had just been submitted.
fn press(state: &mut Value, actions: &[String]) -> Result<(), String> {
    if actions.is_empty() {
        return Ok(());
    }
    let Some(state) = state.as_object_mut() else {
        return Ok(());
    };
    let now = state.get("now").and_then(Value::as_u64).unwrap_or_default();
    let mut all = Map::new();
    for (action, id) in actions.iter().zip(now..) {
        let action = serde_json::from_str(action).map_err(|e| {
            format!(r#"--action: expected JSON such as {{"button": {{"role": "shop"}}}}: {e}"#)
        })?;
        all.insert(id.to_string(), action);
    }
    state.insert("actions".into(), all.into());
    Ok(())
}

/// Replaces the runtime metadata in the scheduler input with the metadata in the configuration directory, if
/// there is any. The leader would read the same metadata from the same files.
fn look(state: &mut Value, config: &Path) {
    let root = runtime::open(config);
    if matches!(root, Ok(None)) {
        return;
    }
    let Some(state) = state.as_object_mut() else {
        return;
    };
    let before = state.remove("runtime");
    let before = before.and_then(|tree| tree.as_object().cloned());
    let found = runtime::read(&root, &Known::of(before.unwrap_or_default()), 0);
    found
        .problems
        .iter()
        .chain(&found.remarks)
        .for_each(|problem| complain(&format!("{problem}\n")));
    state.insert("runtime".into(), found.known.tree.into());
    state.insert(FIELD.into(), json!(found.unread));
}

fn summary(found: &[Change]) -> String {
    match found.len() {
        0 => "No changes.\n".into(),
        1 => "1 role would be rendered.\n".into(),
        count => format!("{count} roles would be rendered.\n"),
    }
}

/// Returns the active schedule, which is the newest parent in the scheduler input.
fn present(state: &Value) -> Map<String, Value> {
    let parent = state.get("parents").and_then(|parents| parents.get(0));
    parent.and_then(Value::as_object).cloned().unwrap_or_default()
}

/// Loads the scheduler input from a file, from standard input (`-`), or from the leader at the address
/// `source`.
fn state(source: &str) -> Result<Value, String> {
    if let Some(address) = remote::address(source) {
        let mut remote = Remote::new(Key::find(None)?, remote::PATIENCE)?;
        // Error messages from the server do not include its address.
        let explain = |e: String| match e.starts_with(source) {
            true => remote::explained(e),
            false => format!("{source}: {e}"),
        };
        let mut ask = |path| remote.get(address, path).map_err(explain);
        let mut state = ask("/v1/scheduler_input")?;
        // The leader returns the input of its last run. The next run continues from the resulting schedule
        // and has no actions yet.
        state["parents"] = json!([ask("/v1/schedule")?["data"]]);
        state["actions"] = json!({});
        return Ok(state);
    }
    let is_there = source == "-" || Path::new(source).exists();
    if !is_there {
        return Err(format!(
            "{source}: no such file; to query a leader, pass its IP or IP:PORT"
        ));
    }
    trial::read(source.as_ref()).map_err(|e| format!("{source}: {e}"))
}

//! `verwalter_plan`: what a scheduler would change, before it is let loose.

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

/// Entry point; returns the exit code.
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

/// Adds actions to a state, as if they came now.
fn press(state: &mut Value, actions: &[String]) -> Result<(), String> {
    let Some(state) = state.as_object_mut().filter(|_| !actions.is_empty()) else {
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

/// Gives a state the metadata of the configuration directory, if there is any: what the leader will read when it has
/// the same files.
fn look(state: &mut Value, config: &Path) {
    let root = runtime::open(config);
    let Some(state) = state.as_object_mut().filter(|_| !matches!(root, Ok(None))) else {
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

/// The schedule in force: the newest parent.
fn present(state: &Value) -> Map<String, Value> {
    let parent = state.get("parents").and_then(|parents| parents.get(0));
    parent.and_then(Value::as_object).cloned().unwrap_or_default()
}

/// From a file, standard input (`-`), or the leader that listens at an address.
fn state(source: &str) -> Result<Value, String> {
    if let Some(address) = remote::address(source) {
        let mut remote = Remote::new(Key::find(None)?, remote::PATIENCE)?;
        // What the other side says does not name it.
        let explain = |e: String| match e.starts_with(source) {
            true => remote::explained(e),
            false => format!("{source}: {e}"),
        };
        let mut ask = |path| remote.get(address, path).map_err(explain);
        let mut state = ask("/v1/scheduler_input")?;
        // It is what the last run began with; the next one goes on from its result, and has no actions yet.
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

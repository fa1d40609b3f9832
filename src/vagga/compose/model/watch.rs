//! The rules under `develop.watch` of a Compose service.

use crate::load::paths::project_relative;
use crate::load::tree::{ComposeYamlNode, string_list};
use crate::{Checked, words};

pub const WATCH_KEY: &str = "develop.watch";

#[derive(Debug)]
pub struct WatchRule {
    /// The watched path, relative to the project.
    pub path: String,
    /// The path in the container to which changed files are copied.
    pub target: Option<String>,
    /// The action after a change. It is `None` for a rule that only copies files.
    pub action: Option<WatchAction>,
    pub ignore: Option<Vec<String>>,
    pub include: Option<Vec<String>>,
    pub syncs_at_start: bool,
}

#[derive(Debug)]
pub enum WatchAction {
    Rebuild,
    Restart,
    Exec(Vec<String>),
}

impl WatchRule {
    pub(super) fn read(rule: &ComposeYamlNode) -> Checked<WatchRule> {
        let warning = |reason| rule.warning(format!("develop: this watch rule cannot be applied: {reason}"));
        parse(rule).map_err(|reason| warning(reason).unsupported(WATCH_KEY, rule.get_text("path")))
    }
}

fn parse(rule: &ComposeYamlNode) -> Result<WatchRule, String> {
    let path = rule
        .get_text("path")
        .filter(|path| !path.contains('*'))
        .and_then(project_relative);
    let path = path.ok_or("`path` must be a file or directory in the project")?;
    let action = rule.get_text("action").unwrap_or_default();
    let mut target = None;
    if action.starts_with("sync") {
        let absolute = rule.get_string("target").filter(|target| target.starts_with('/'));
        target = Some(absolute.ok_or("`target` must be an absolute path")?);
    }
    let action = match action {
        "sync" => None,
        "rebuild" => Some(WatchAction::Rebuild),
        "restart" | "sync+restart" => Some(WatchAction::Restart),
        "sync+exec" => {
            let exec = rule.get("exec").filter(|exec| exec.entries().len() == 1);
            let command = exec
                .and_then(|exec| exec.get("command"))
                .ok_or("`exec` must have `command` as its only key")?;
            let argv = command
                .text()
                .map_or_else(|| Ok(string_list(Some(command))), words::split)?;
            Some(WatchAction::Exec(argv))
        }
        _ => return Err("`action` must be sync, sync+restart, sync+exec, restart or rebuild".into()),
    };
    let patterns = |key| rule.get(key).map(|patterns| string_list(Some(patterns)));
    let initial_sync = rule.get("initial_sync").or(rule.get("x-initialSync"));
    Ok(WatchRule {
        path: path
            .to_str()
            .filter(|path| !path.is_empty())
            .unwrap_or(".")
            .into(),
        target,
        action,
        ignore: patterns("ignore"),
        include: patterns("include"),
        syncs_at_start: initial_sync.is_some_and(ComposeYamlNode::is_true),
    })
}

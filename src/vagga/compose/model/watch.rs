//! The rules under `develop.watch` of a Compose service.

use common::service::ServiceWatchRule;

use crate::load::paths::project_relative;
use crate::load::tree::{ComposeYamlNode, string_list};
use crate::{Checked, words};

pub const WATCH_KEY: &str = "develop.watch";

pub(super) fn read_rule(rule: &ComposeYamlNode) -> Checked<ServiceWatchRule> {
    let warning = |reason| rule.warning(format!("develop: this watch rule cannot be applied: {reason}"));
    parse(rule).map_err(|reason| warning(reason).unsupported(WATCH_KEY, rule.get_text("path")))
}

fn parse(rule: &ComposeYamlNode) -> Result<ServiceWatchRule, String> {
    let path = rule
        .get_text("path")
        .filter(|path| !path.contains('*'))
        .and_then(project_relative);
    let path = path.ok_or("`path` must be a file or directory in the project")?;
    let action = rule.get_text("action").unwrap_or_default();
    let mut target = None;
    if action.starts_with("sync") {
        let absolute = rule.get_string("target").filter(|target| target.starts_with('/'));
        target = Some(absolute.ok_or("`target` must be an absolute path")?.into());
    }
    let exec = match action {
        "sync" | "rebuild" | "restart" | "sync+restart" => Vec::new(),
        "sync+exec" => {
            let exec = rule.get("exec").filter(|exec| exec.entries().len() == 1);
            let command = exec
                .and_then(|exec| exec.get("command"))
                .ok_or("`exec` must have `command` as its only key")?;
            command
                .text()
                .map_or_else(|| Ok(string_list(Some(command))), words::split)?
        }
        _ => return Err("`action` must be sync, sync+restart, sync+exec, restart or rebuild".into()),
    };
    let initial_sync = rule.get("initial_sync").or(rule.get("x-initialSync"));
    Ok(ServiceWatchRule {
        path: if path.as_os_str().is_empty() {
            ".".into()
        } else {
            path
        },
        target,
        ignore: string_list(rule.get("ignore")),
        include: string_list(rule.get("include")),
        initial_sync: initial_sync.is_some_and(ComposeYamlNode::is_true),
        exec,
        restart: action.ends_with("restart"),
        rebuild: action == "rebuild",
    })
}

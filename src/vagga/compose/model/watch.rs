//! Translates `develop.watch` of a Compose service.

use vagga_base::yaml::GeneratedYamlValue;

use crate::load::tree::ComposeYamlNode;
use crate::translate::service::string_list;
use crate::translate::volumes::project_relative;
use crate::{words, ConfigImportWarning};

pub fn translate(
    service: &ComposeYamlNode,
    notes: &mut Vec<ConfigImportWarning>,
) -> Option<GeneratedYamlValue> {
    let mut rules = Vec::new();
    for rule in service.get("develop")?.get("watch")?.list() {
        match translate_rule(rule) {
            Ok(value) => rules.push(value),
            Err(reason) => notes.push(ConfigImportWarning::new(
                &rule.location,
                format!("develop: this watch rule was skipped: {reason}"),
            )),
        }
    }
    (!rules.is_empty()).then_some(GeneratedYamlValue::List(rules))
}

fn translate_rule(rule: &ComposeYamlNode) -> Result<GeneratedYamlValue, String> {
    let path = rule
        .get_text("path")
        .filter(|path| !path.contains('*'))
        .and_then(project_relative);
    let path = path.ok_or("`path` must be a file or directory in the project")?;
    let path = path.to_str().filter(|path| !path.is_empty()).unwrap_or(".");
    let mut keys = vec![("path", GeneratedYamlValue::text(path))];
    let action = rule.get_text("action").unwrap_or_default();
    if action.starts_with("sync") {
        let target = rule.get_text("target").filter(|target| target.starts_with('/'));
        keys.push((
            "target",
            GeneratedYamlValue::text(target.ok_or("`target` must be an absolute path")?),
        ));
    }
    match action {
        "sync" => {}
        "rebuild" => keys.push(("rebuild", GeneratedYamlValue::boolean(true))),
        "restart" | "sync+restart" => keys.push(("restart", GeneratedYamlValue::boolean(true))),
        "sync+exec" => {
            let exec = rule.get("exec").filter(|exec| exec.entries().len() == 1);
            let command = exec
                .and_then(|exec| exec.get("command"))
                .ok_or("`exec` must have `command` as its only key")?;
            let argv = command
                .text()
                .map_or_else(|| Ok(string_list(Some(command))), words::split)?;
            keys.push(("exec", GeneratedYamlValue::texts(argv)));
        }
        _ => return Err("`action` must be sync, sync+restart, sync+exec, restart or rebuild".into()),
    }
    for key in ["ignore", "include"] {
        keys.extend(
            rule.get(key)
                .map(|patterns| (key, GeneratedYamlValue::texts(string_list(Some(patterns))))),
        );
    }
    if rule
        .get("initial_sync")
        .or(rule.get("x-initialSync"))
        .is_some_and(ComposeYamlNode::is_true)
    {
        keys.push(("initial-sync", GeneratedYamlValue::boolean(true)));
    }
    Ok(GeneratedYamlValue::map(keys))
}

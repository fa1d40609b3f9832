//! Writes values into a deploy file, and keeps its comments and line endings.

use std::collections::BTreeMap;

use common::config::line_editor::YamlLineEditor;
use serde_json::{Value, json};
use vagga_base::failure::VaggaError;
use vagga_project::config::CommandScriptOrArgv;

use super::{ApplicationDeployConfig, ApplicationDeployFile};

/// The lines of each entry of a mapping, without the mapping's indentation.
type RenderedEntries = BTreeMap<String, Vec<String>>;

/// Writes the settings that `secret` or the answer to a question has changed in `config`.
pub fn save(file: &ApplicationDeployFile, config: &ApplicationDeployConfig) -> Result<(), VaggaError> {
    let mut editor = YamlLineEditor::new(file.text.as_deref().unwrap_or_default());
    let mut changes = String::new();
    for ((key, old), (_, new)) in render(&file.config).into_iter().zip(render(config)) {
        for name in old.keys().filter(|name| !new.contains_key(*name)) {
            set_entry(&mut editor, key, name, &new);
        }
        for (name, entry) in new.iter().filter(|(name, entry)| old.get(*name) != Some(entry)) {
            set_entry(&mut editor, key, name, &new);
            changes += &format!("\n{key}:\n  {}", entry.join("\n  "));
        }
    }
    for ((key, old), (_, new)) in single_values(&file.config).into_iter().zip(single_values(config)) {
        if old != new {
            let entry = format!("{key}: {}", flow(&new));
            editor.set(&[key], if new.is_null() { "" } else { &entry });
            changes += &format!("\n{entry}");
        }
    }
    let text = editor.to_string();
    if file.parse(text.as_bytes()).ok().as_ref() != Some(config) {
        return Err(VaggaError::new(format!("cannot edit {}", file.name))
            .with_hint(format!("add these entries yourself:{changes}")));
    }
    file.write(&text)
}

/// Returns the keys that are written on one line.
fn single_values(config: &ApplicationDeployConfig) -> [(&'static str, Value); 8] {
    let include = Vec::from_iter(config.include.iter().map(|path| path.to_string_lossy()));
    [
        ("group", json!(config.group)),
        ("compose", json!(config.compose)),
        ("public", json!(config.public)),
        ("ignore", json!(config.ignore)),
        ("include", json!(include)),
        ("setup", json!(config.setup)),
        ("jobs", json!(config.jobs)),
        ("setup-after-jobs", json!(config.setup_after_jobs)),
    ]
}

/// Renders `value` in YAML's flow style.
pub fn flow(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(flow)).join(", ")),
        Value::Object(entries) => {
            let entries = entries.iter().filter(|(_, value)| **value != json!([]));
            format!(
                "{{{}}}",
                Vec::from_iter(entries.map(|(key, value)| format!("{key}: {}", flow(value)))).join(", ")
            )
        }
        scalar => scalar.to_string(),
    }
}

fn render(config: &ApplicationDeployConfig) -> [(&'static str, RenderedEntries); 11] {
    let key = |name: &str| match name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "_./-".contains(c))
    {
        true => name.to_owned(),
        false => json!(name).to_string(),
    };
    let line = |name: &str, value: &Value| format!("{}: {value}", key(name));
    let flat = |values: Value| {
        values
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, value)| (name.clone(), vec![line(name, value)]))
            .collect()
    };
    let env_files = config.env_files.iter().map(|(path, values)| {
        let mut lines = vec![key(path) + if values.is_empty() { ": {}" } else { ":" }];
        lines.extend(
            values
                .iter()
                .map(|(name, value)| format!("  {}", line(name, &json!(value)))),
        );
        (path.clone(), lines)
    });
    let texts = config.env_file_texts.iter().map(|(path, text)| {
        let lines = vec![
            format!("{}:", key(path)),
            format!("  digest: {}", json!(text.digest)),
            format!("  parts: {}", flow(&json!(text.parts))),
        ];
        (path.clone(), lines)
    });
    let commands = config.run.iter().map(|(name, run)| {
        let value = match run {
            CommandScriptOrArgv::Shell(script) => json!(script),
            CommandScriptOrArgv::Command(argv) => json!(argv),
            // No answer writes this form. If its entry has to be rewritten, `save` reports that it cannot.
            CommandScriptOrArgv::Image(_) => Value::Null,
        };
        (name.clone(), vec![format!("{}: {}", key(name), flow(&value))])
    });
    [
        ("run", commands.collect()),
        ("instances", flat(json!(config.instances))),
        ("ports", flat(json!(config.ports))),
        ("mounts", flat(json!(config.mounts))),
        ("volume-names", flat(json!(config.volume_names))),
        ("environ", flat(json!(config.environ))),
        ("secrets", flat(json!(config.secrets))),
        ("extra-variables", flat(json!(config.extra_variables))),
        ("secret-files", flat(json!(config.secret_files))),
        ("env-files", env_files.collect()),
        ("env-file-texts", texts.collect()),
    ]
}

/// Sets or removes the entry `name` of the top-level mapping `key`, whose entries are `entries`.
fn set_entry(editor: &mut YamlLineEditor, key: &str, name: &str, entries: &RenderedEntries) {
    if editor.has_inline_value(&[key]) {
        // A mapping in flow style becomes a block.
        let block = String::from_iter(entries.values().flatten().map(|line| format!("\n  {line}")));
        editor.set(&[key], &format!("{key}:{block}"));
    } else {
        let entry = entries.get(name).map(|lines| lines.join("\n"));
        editor.set(&[key, name], &entry.unwrap_or_default());
    }
}

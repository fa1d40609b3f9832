//! Writes values into a deploy file, and keeps its comments and line endings.

use std::collections::BTreeMap;

use serde_json::{json, Value};
use vagga_base::failure::VaggaError;
use vagga_project::config::CommandScriptOrArgv;

use super::{ApplicationDeployConfig, ApplicationDeployFile};

/// The lines of each entry of a mapping, without the mapping's indentation.
type RenderedEntries = BTreeMap<String, Vec<String>>;

/// Writes the settings that `_secret` or the answer to a question has changed in `config`.
pub fn save(file: &ApplicationDeployFile, config: &ApplicationDeployConfig) -> Result<(), VaggaError> {
    let text = file.text.as_deref().unwrap_or_default();
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let (bom, text) = text.split_at(text.len() - text.trim_start_matches('\u{feff}').len());
    let mut lines: Vec<String> = text.lines().map(String::from).collect();
    let mut changes = String::new();
    for ((key, old), (_, new)) in render(&file.config).into_iter().zip(render(config)) {
        for name in old.keys().filter(|name| !new.contains_key(*name)) {
            set_entry(&mut lines, key, name, &new);
        }
        for (name, entry) in new.iter().filter(|(name, entry)| old.get(*name) != Some(entry)) {
            set_entry(&mut lines, key, name, &new);
            changes += &format!("\n{key}:\n  {}", entry.join("\n  "));
        }
    }
    for ((key, old), (_, new)) in single_values(&file.config).into_iter().zip(single_values(config)) {
        if old != new {
            set_value(&mut lines, key, &new);
            changes += &format!("\n{key}: {}", flow(&new));
        }
    }
    let text = format!("{bom}{}{newline}", lines.join(newline));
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
fn flow(value: &Value) -> String {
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

/// Replaces the top-level `key`, or removes it if `value` is null. The comments of a block move above the key.
fn set_value(lines: &mut Vec<String>, key: &str, value: &Value) {
    let header = find_or_add_key(lines, &format!("{key}:"));
    let content = (header + 1..lines.len()).filter(|index| is_content(&lines[*index]));
    let last = content
        .take_while(|index| lines[*index].starts_with([' ', '-', ']', '}']))
        .last()
        .unwrap_or(header);
    let comments = lines[header + 1..last + 1]
        .iter()
        .map(|line| if is_content(line) { comment(line) } else { line }.trim());
    let mut new = Vec::from_iter(comments.filter(|text| !text.is_empty()).map(String::from));
    new.extend((!value.is_null()).then(|| format!("{key}: {}{}", flow(value), comment(&lines[header]))));
    lines.splice(header..=last, new);
}

/// Returns the index of the line that starts with `key`, which ends with a colon.
fn find_or_add_key(lines: &mut Vec<String>, key: &str) -> usize {
    lines
        .iter()
        .position(|line| line.replace('_', "-").starts_with(key))
        .unwrap_or_else(|| {
            lines.push(key.into());
            lines.len() - 1
        })
}

fn render(config: &ApplicationDeployConfig) -> [(&'static str, RenderedEntries); 9] {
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
        ("environ", flat(json!(config.environ))),
        ("secrets", flat(json!(config.secrets))),
        ("extra-variables", flat(json!(config.extra_variables))),
        ("secret-files", flat(json!(config.secret_files))),
        ("env-files", env_files.collect()),
    ]
}

fn is_content(line: &str) -> bool {
    !line.trim().is_empty() && !line.trim().starts_with('#')
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

/// Returns the comment at the end of `line`, with the spaces before it.
fn comment(line: &str) -> &str {
    let mut starts = line.match_indices(" #").map(|(at, _)| &line[..at]);
    let content = starts.find(|before| before.matches('"').count() % 2 == 0);
    content.map_or("", |content| &line[content.trim_end().len()..])
}

/// Returns the indices of the content lines that are nested below the line `parent`.
fn nested_lines(lines: &[String], parent: usize) -> Vec<usize> {
    let content = (parent + 1..lines.len()).filter(|index| is_content(&lines[*index]));
    content
        .take_while(|index| indentation(&lines[*index]) > indentation(&lines[parent]))
        .collect()
}

/// Sets or removes the entry `name` of the top-level mapping `key`, whose entries are `entries`.
fn set_entry(lines: &mut Vec<String>, key: &str, name: &str, entries: &RenderedEntries) {
    let key = format!("{key}:");
    let header = find_or_add_key(lines, &key);
    let body = nested_lines(lines, header);
    let last = body.last().copied().unwrap_or(header);
    if is_content(&lines[header][key.len()..]) {
        // A mapping in flow style becomes a block.
        let mut block = vec![format!("{key}{}", comment(&lines[header]))];
        block.extend(entries.values().flatten().map(|line| format!("  {line}")));
        lines.splice(header..=last, block);
        return;
    }
    let indent = body.first().map_or(2, |first| indentation(&lines[*first]));
    let mut entry = Vec::from_iter(
        entries
            .get(name)
            .into_iter()
            .flatten()
            .map(|line| " ".repeat(indent) + line),
    );
    let has_name = |index: &usize| {
        let key = lines[*index].split(':').next().unwrap_or_default();
        indentation(key) == indent && key.trim().trim_matches(['"', '\'']) == name
    };
    let replaced = match body.into_iter().find(has_name) {
        Some(first) => {
            if let Some(line) = entry.first_mut() {
                *line += comment(&lines[first]);
            }
            first..nested_lines(lines, first).last().unwrap_or(&first) + 1
        }
        None => last + 1..last + 1,
    };
    lines.splice(replaced, entry);
}

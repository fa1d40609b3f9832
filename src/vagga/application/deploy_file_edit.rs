//! Writes values into a deploy file, and keeps its comments and line endings.

use std::collections::BTreeMap;

use super::deploy_file::{ApplicationDeployConfig, ApplicationDeployFile};
use super::production_values::ValuesByName;
use crate::failure::VaggaError;

/// The lines of each entry of a mapping, without the mapping's indentation.
type RenderedEntries = BTreeMap<String, Vec<String>>;

/// Writes the new and changed entries of `environ`, `secrets`, `secret-files` and `env-files` in `config`.
pub fn save(file: &ApplicationDeployFile, config: &ApplicationDeployConfig) -> Result<(), VaggaError> {
    let text = file.text.as_deref().unwrap_or_default();
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let (bom, text) = text.split_at(text.len() - text.trim_start_matches('\u{feff}').len());
    let mut lines: Vec<String> = text.lines().map(String::from).collect();
    let mut changes = String::new();
    for ((key, old), (_, new)) in render(&file.config).into_iter().zip(render(config)) {
        for (name, entry) in new.iter().filter(|(name, entry)| old.get(*name) != Some(entry)) {
            set_entry(&mut lines, key, name, &new);
            changes += &format!("\n{key}:\n  {}", entry.join("\n  "));
        }
    }
    let text = format!("{bom}{}{newline}", lines.join(newline));
    if file.parse(text.as_bytes()).ok().as_ref() != Some(config) {
        return Err(VaggaError::new(format!("cannot edit {}", file.name))
            .with_hint(format!("add these entries yourself:{changes}")));
    }
    file.write(&text)
}

fn render(config: &ApplicationDeployConfig) -> [(&'static str, RenderedEntries); 4] {
    let key = |name: &str| match name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "_./-".contains(c))
    {
        true => name.to_owned(),
        false => serde_json::json!(name).to_string(),
    };
    let line = |name: &str, value: &str| format!("{}: {}", key(name), serde_json::json!(value));
    let flat = |values: &ValuesByName| {
        values
            .iter()
            .map(|(name, value)| (name.clone(), vec![line(name, value)]))
            .collect()
    };
    let env_files = config.env_files.iter().map(|(path, values)| {
        let mut lines = vec![key(path) + if values.is_empty() { ": {}" } else { ":" }];
        lines.extend(
            values
                .iter()
                .map(|(name, value)| format!("  {}", line(name, value))),
        );
        (path.clone(), lines)
    });
    [
        ("environ", flat(&config.environ)),
        ("secrets", flat(&config.secrets)),
        ("secret-files", flat(&config.secret_files)),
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

/// Sets the entry `name` of the top-level mapping `key`, whose entries are `entries`.
fn set_entry(lines: &mut Vec<String>, key: &str, name: &str, entries: &RenderedEntries) {
    let key = format!("{key}:");
    let header = lines
        .iter()
        .position(|line| line.replace('_', "-").starts_with(&key))
        .unwrap_or_else(|| {
            lines.push(key.clone());
            lines.len() - 1
        });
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
    let mut entry = Vec::from_iter(entries[name].iter().map(|line| " ".repeat(indent) + line));
    let has_name = |index: &usize| {
        let key = lines[*index].split(':').next().unwrap_or_default();
        indentation(key) == indent && key.trim().trim_matches(['"', '\'']) == name
    };
    let replaced = match body.into_iter().find(has_name) {
        Some(first) => {
            entry[0] += comment(&lines[first]);
            first..nested_lines(lines, first).last().unwrap_or(&first) + 1
        }
        None => last + 1..last + 1,
    };
    lines.splice(replaced, entry);
}

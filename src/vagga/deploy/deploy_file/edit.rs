//! Writes values into a deploy file, and keeps its comments and line endings.

use common::config::ConfigValueSchema;
use common::config::line_editor::YamlLineEditor;
use common::config::reference::dashed;
use common::config::write::{flow, flow_as};
use serde_json::{Value, json};
use vagga_base::failure::VaggaError;

use super::{ApplicationDeployConfig, ApplicationDeployFile};

/// Writes the settings that `secret` or the answer to a question has changed in `config`.
pub fn save(file: &ApplicationDeployFile, config: &ApplicationDeployConfig) -> Result<(), VaggaError> {
    let mut editor = YamlLineEditor::new(file.text.as_deref().unwrap_or_default());
    let mut changes = String::new();
    let to_value = |config| {
        serde_json::to_value(config).map_err(|e| VaggaError::new(format!("cannot edit {}: {e}", file.name)))
    };
    let before = to_value(&file.config)?;
    let after = to_value(config)?;
    for schema in ApplicationDeployConfig::KEYS
        .iter()
        .filter(|key| before[key.name] != after[key.name])
    {
        let key = &*dashed(schema.name);
        let old = &before[schema.name];
        let new = &after[schema.name];
        let ConfigValueSchema::Map(_, kind) = schema.kind else {
            let entry = format!("{key}: {}", flow_as(new, &schema.kind));
            editor.set(&[key], if new.is_null() { "" } else { &entry });
            changes += &format!("\n{entry}");
            continue;
        };
        if editor.has_inline_value(&[key]) {
            // A mapping in flow style becomes a block.
            let block =
                String::from_iter(entries(new).map(|(name, value)| indent(&format_entry(name, value, kind))));
            editor.set(&[key], &format!("{key}:{block}"));
        }
        for (name, _) in entries(old).filter(|(name, _)| new.get(name).is_none()) {
            editor.set(&[key, name], "");
        }
        for (name, value) in entries(new).filter(|(name, value)| old.get(name) != Some(value)) {
            let entry = format_entry(name, value, kind);
            editor.set(&[key, name], &entry);
            changes += &format!("\n{key}:{}", indent(&entry));
        }
    }
    let text = editor.to_string();
    if file.parse(text.as_bytes()).ok().as_ref() != Some(config) {
        return Err(VaggaError::new(format!("cannot edit {}", file.name))
            .with_hint(format!("add these entries yourself:{changes}")));
    }
    file.write(&text)
}

fn entries(mapping: &Value) -> impl Iterator<Item = (&String, &Value)> {
    mapping.as_object().into_iter().flatten()
}

/// Starts each line of `text` with a line break and one level of indentation.
fn indent(text: &str) -> String {
    text.lines().map(|line| format!("\n  {line}")).collect()
}

/// Formats an entry of a top-level mapping, whose values have the schema `kind`.
fn format_entry(name: &str, value: &Value, kind: &ConfigValueSchema) -> String {
    let is_plain = name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "_./-".contains(c));
    let key = if is_plain { name.into() } else { flow(&name.into()) };
    if let ConfigValueSchema::Map(..) | ConfigValueSchema::Structure(_) = kind
        && *value != json!({})
    {
        let lines = entries(value)
            .map(|(name, value)| indent(&format_entry(name, value, &ConfigValueSchema::Anything)));
        return format!("{key}:{}", String::from_iter(lines));
    }
    // A command line is an enum, of which the file has only the content.
    let command_line = entries(value).next().map(|(_, content)| content);
    format!("{key}: {}", flow(command_line.unwrap_or(value)))
}

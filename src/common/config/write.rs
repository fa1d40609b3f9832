//! Writes a configuration type as YAML that its schema accepts.
//!
//! The first two levels of mappings have one line per key, and deeper values use flow style. Strings are always
//! quoted. A key that has its default value is omitted, unless its schema says `always_written`.
//!
//! The text depends only on the value, and **the text of a value must never change**. A container file is part of its
//! image's hash, so another spelling would restart the service.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;
use serde_json::{Map, Value};

use super::keys::HasConfigSchema;
use super::reference::dashed;
use super::schema::{ConfigKeySchema, ConfigValueSchema, YamlMappingKeyConstraint};

/// A top-level list of larger structs has one line per item.
const MAX_INLINE_ITEM_KEYS: usize = 3;

/// A key of a mapping, with its value and the schema of that value.
pub type Entry<'a> = (String, &'a Value, &'a ConfigValueSchema);

/// Returns the text of a configuration file. Fails if a path is not valid UTF-8.
pub fn to_yaml<T: HasConfigSchema + Serialize>(config: &T) -> Result<String, String> {
    to_yaml_with_anchors(config, &[])
}

/// Like [`to_yaml`], but writes each of the `shared` sets of entries only once. A nested mapping that includes such a
/// set refers to it with a merge key.
pub fn to_yaml_with_anchors<T: HasConfigSchema + Serialize>(
    config: &T,
    shared: &[&BTreeMap<String, String>],
) -> Result<String, String> {
    let value = serde_json::to_value(config).map_err(|e| format!("cannot write the configuration: {e}"))?;
    let mut writer = YamlWriter {
        shared,
        anchors: Vec::new(),
    };
    let kind = T::KIND;
    let mut entries = entries(&value, &kind);
    let position = |name: &str| T::WRITE_ORDER.iter().position(|key| dashed(key) == name);
    entries.sort_by_key(|(name, ..)| position(name).unwrap_or(usize::MAX));
    if entries.is_empty() {
        return Ok("{}\n".into());
    }
    Ok(entries.into_iter().map(|entry| writer.block(entry)).collect())
}

/// Formats `value` on one line, for an edit of a user's file.
pub fn flow(value: &Value) -> String {
    flow_as(value, &ConfigValueSchema::Anything)
}

/// Like [`flow`], for a value that has a schema.
pub fn flow_as(value: &Value, kind: &ConfigValueSchema) -> String {
    YamlWriter::default().flow(value, kind)
}

/// Formats a mapping key, with quotes only if the plain form could be ambiguous.
fn format_key(key: &str) -> String {
    let is_plain = key.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/' || c == '_')
        && key
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "/_-.".contains(c));
    if is_plain { key.into() } else { quoted(key) }
}

#[derive(Default)]
struct YamlWriter<'a> {
    shared: &'a [&'a BTreeMap<String, String>],
    /// The positions in `shared` of the sets that are already written.
    anchors: Vec<usize>,
}

impl YamlWriter<'_> {
    /// Formats a top-level entry.
    fn block(&mut self, (name, value, kind): Entry) -> String {
        let name = format_key(&name);
        let lines: Vec<String> = match (kind, value) {
            (
                ConfigValueSchema::List(item @ ConfigValueSchema::Structure(structure)),
                Value::Array(items),
            ) if structure.iter().count() > MAX_INLINE_ITEM_KEYS => {
                let lines = items
                    .iter()
                    .map(|value| format!("- {}\n", self.flow(value, item)));
                lines.collect()
            }
            _ => {
                let entries = entries(value, kind).into_iter();
                entries.map(|entry| format!("  {}\n", self.pair(entry))).collect()
            }
        };
        if lines.is_empty() {
            return format!("{name}: {}\n", self.flow(value, kind));
        }
        format!("{name}:\n{}", lines.concat())
    }

    fn pair(&mut self, (name, value, kind): Entry) -> String {
        format!("{}: {}", format_key(&name), self.flow(value, kind))
    }

    fn flow(&mut self, value: &Value, kind: &ConfigValueSchema) -> String {
        let number = |value: &Value| value.as_u64().unwrap_or_default();
        match (kind, value) {
            (_, Value::Null) => "null".into(),
            (ConfigValueSchema::Mode { .. }, _) => format!("0o{:o}", number(value)),
            (ConfigValueSchema::Seconds { .. } | ConfigValueSchema::Duration { .. }, _) => {
                match number(value) {
                    millis if millis % 1000 == 0 => (millis / 1000).to_string(),
                    millis => format!("{millis}ms"),
                }
            }
            (ConfigValueSchema::IdRange, _) => match (number(&value["start"]), number(&value["end"])) {
                (start, end) if end > start + 1 => format!("\"{start}-{}\"", end - 1),
                (start, _) => format!("\"{start}\""),
            },
            (ConfigValueSchema::Choice(_), Value::String(word)) => dashed(word),
            (ConfigValueSchema::Text, _) if let Some(word) = value["keyword"].as_str() => word.into(),
            (ConfigValueSchema::Tagged { .. }, Value::String(tag)) => format!("!{tag} "),
            (ConfigValueSchema::Tagged { variants, .. }, _)
                if let Some(variant) = variants.iter().find(|variant| value.get(variant.tag).is_some()) =>
            {
                format!(
                    "!{} {}",
                    variant.tag,
                    self.flow(&value[variant.tag], &variant.kind)
                )
            }
            (_, Value::Array(items)) => {
                let item = match kind {
                    ConfigValueSchema::List(item) | ConfigValueSchema::NonEmptyList(item) => *item,
                    _ => &ConfigValueSchema::Anything,
                };
                let items = Vec::from_iter(items.iter().map(|value| self.flow(value, item)));
                format!("[{}]", items.join(", "))
            }
            (ConfigValueSchema::Map(..), Value::Object(mapping)) if !self.shared.is_empty() => {
                self.merged_mapping(mapping.clone(), kind)
            }
            (_, Value::Object(_)) => self.mapping(value, kind),
            (_, Value::String(text)) => quoted(text),
            _ => value.to_string(),
        }
    }

    fn mapping(&mut self, value: &Value, kind: &ConfigValueSchema) -> String {
        let pairs = Vec::from_iter(entries(value, kind).into_iter().map(|entry| self.pair(entry)));
        format!("{{{}}}", pairs.join(", "))
    }

    fn merged_mapping(&mut self, mut rest: Map<String, Value>, kind: &ConfigValueSchema) -> String {
        let mut parts = Vec::new();
        for (position, set) in self.shared.iter().enumerate() {
            let is_included =
                |(name, text): (&String, &String)| rest.get(name).is_some_and(|own| own == text);
            if !set.iter().all(is_included) {
                continue;
            }
            let removed: Value = set.keys().filter_map(|name| rest.remove_entry(name)).collect();
            if self.anchors.contains(&position) {
                parts.push(format!("*set{position}"));
            } else {
                self.anchors.push(position);
                parts.push(format!("&set{position} {}", self.mapping(&removed, kind)));
            }
        }
        let rest = self.mapping(&rest.into(), kind);
        if parts.is_empty() {
            return rest;
        }
        format!("{{<<: [{}, {rest}]}}", parts.join(", "))
    }
}

/// Returns the entries to write, in order. A value that is not a plain mapping has none.
pub fn entries<'a>(value: &'a Value, kind: &'a ConfigValueSchema) -> Vec<Entry<'a>> {
    let (rule, item) = match kind {
        ConfigValueSchema::Structure(structure) => {
            let written = |key: &'static ConfigKeySchema| {
                let value = value.get(key.name)?;
                (key.is_always_written || key.default_value().as_ref() != Some(value))
                    .then(|| (dashed(key.name), value, &key.kind))
            };
            return structure.iter().filter_map(written).collect();
        }
        ConfigValueSchema::Map(rule, item) => (*rule, *item),
        ConfigValueSchema::Anything => (YamlMappingKeyConstraint::Any, kind),
        _ => return Vec::new(),
    };
    let mapping = value.as_object().into_iter().flatten();
    let mut entries = Vec::from_iter(mapping.map(|(name, value)| (name.clone(), value, item)));
    if let YamlMappingKeyConstraint::Path(_) = rule {
        entries.sort_by(|a, b| Path::new(&a.0).cmp(Path::new(&b.0)));
    }
    entries
}

fn quoted(text: &str) -> String {
    let mut quoted = String::new();
    for character in Value::from(text).to_string().chars() {
        // JSON leaves these characters unescaped, but YAML rejects them or reads them as line breaks.
        match character {
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                quoted += &format!("\\u{:04x}", u32::from(character));
            }
            _ => quoted.push(character),
        }
    }
    quoted
}

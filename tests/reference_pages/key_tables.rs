//! Formats configuration keys as the Markdown tables of the reference pages.

use common::config::reference::{dashed, describe_default, describe_type};
use common::config::schema::{
    ConfigKeyDefault, ConfigKeySchema, ConfigPathConstraint, ConfigValueSchema, YamlMappingKeyConstraint,
    YamlTagSchema,
};

/// Header rows of every Markdown table of keys.
pub const TABLE_HEADER: &str = "| Key | Type | Default | Description |\n|---|---|---|---|\n";

/// Returns the Markdown table rows for a tag and its keys.
pub fn tag_rows(variant: &YamlTagSchema) -> String {
    let default = match variant.kind {
        ConfigValueSchema::PathDefault(path) => format!("`{path}`"),
        _ => String::new(),
    };
    let name = format!("**`!{}`**", variant.tag);
    let tag_row = row(&name, &variant.kind, &default, variant.doc);
    match &variant.kind {
        ConfigValueSchema::Structure(structure) => tag_row + &key_rows("", structure.iter()),
        _ => tag_row,
    }
}

/// Returns a Markdown table row for each configuration key and for its nested keys. `prefix` is prepended to
/// each key name to show the parent key, for example `ready: `.
pub fn key_rows(prefix: &str, keys: impl Iterator<Item = &'static ConfigKeySchema>) -> String {
    keys.map(|key| {
        let name = format!("{prefix}{}", dashed(key.name));
        let default = match (&key.default, describe_default(key)) {
            (ConfigKeyDefault::Required, _) => "required".into(),
            (ConfigKeyDefault::Bool(_) | ConfigKeyDefault::Number(_), Some(text))
                if !text.contains(char::is_alphabetic) =>
            {
                text
            }
            (ConfigKeyDefault::Bool(_), Some(text)) => text,
            (_, Some(text)) => format!("`{text}`"),
            (_, None) => String::new(),
        };
        row(&format!("`{name}`"), &key.kind, &default, key.doc) + &inner_rows(&name, &key.kind)
    })
    .collect()
}

/// Returns the Markdown table rows for the keys or tags that are nested in the value of the key `name`. Only
/// nested keys and tags that no other reference table documents get a row.
fn inner_rows(name: &str, kind: &ConfigValueSchema) -> String {
    match kind {
        ConfigValueSchema::Structure(structure) => key_rows(&format!("{name}: "), structure.iter()),
        ConfigValueSchema::Map(
            YamlMappingKeyConstraint::Path(ConfigPathConstraint::Relative),
            ConfigValueSchema::Structure(structure),
        ) => key_rows(&format!("{name}: NAME: "), structure.iter()),
        ConfigValueSchema::Tagged { variants, .. } => variants
            .iter()
            .map(|v| row(&format!("`{name}: !{}`", v.tag), &v.kind, "", v.doc))
            .collect(),
        _ => String::new(),
    }
}

fn row(name: &str, kind: &ConfigValueSchema, default: &str, meaning: &str) -> String {
    let value = describe_type(kind).replace('|', "\\|");
    format!("| {name} | {value} | {default} | {meaning} |\n")
}

//! Describes configuration keys for users: short descriptions of types and defaults, and the Markdown tables
//! of the reference pages.

use super::schema::{ConfigKeyDefault, ConfigKeySchema, ConfigPathConstraint, ConfigValueSchema};
use super::schema::{YamlMappingKeyConstraint, YamlTagSchema};

/// Header rows of every Markdown table of keys.
pub const TABLE_HEADER: &str = "| Key | Type | Default | Description |\n|---|---|---|---|\n";

/// Returns a short description of the type `kind`, such as "list of string".
pub fn describe_type(kind: &ConfigValueSchema) -> String {
    match kind {
        ConfigValueSchema::Text => "string".into(),
        ConfigValueSchema::Bool => "true or false".into(),
        ConfigValueSchema::Number { .. }
        | ConfigValueSchema::Integer { .. }
        | ConfigValueSchema::Seconds { .. }
        | ConfigValueSchema::Digits => "number".into(),
        ConfigValueSchema::Mode { .. } => "mode".into(),
        ConfigValueSchema::IpAddress => "IP address".into(),
        ConfigValueSchema::IpNetwork => "IP address with prefix".into(),
        ConfigValueSchema::Anything => "anything".into(),
        ConfigValueSchema::Duration { .. } => "duration".into(),
        ConfigValueSchema::Path(ConfigPathConstraint::Absolute) => "absolute path".into(),
        ConfigValueSchema::Path(ConfigPathConstraint::Home) => {
            "absolute path, or path starting with ~/".into()
        }
        ConfigValueSchema::Path(ConfigPathConstraint::Relative) => "relative path".into(),
        ConfigValueSchema::Path(ConfigPathConstraint::Any) | ConfigValueSchema::PathDefault(_) => {
            "path".into()
        }
        ConfigValueSchema::IdRange => "N or N-M".into(),
        ConfigValueSchema::Choice(words) => {
            let words: Vec<String> = words.iter().map(|word| dashed(word)).collect();
            words.join(" | ")
        }
        ConfigValueSchema::List(kind) | ConfigValueSchema::NonEmptyList(kind) => {
            format!("list of {}", describe_type(kind))
        }
        ConfigValueSchema::Map(_, kind) => format!("mapping to {}", describe_type(kind)),
        ConfigValueSchema::Nullable(kind) => format!("{}, or null", describe_type(kind)),
        ConfigValueSchema::ShellOrCommand => "string or list of strings".into(),
        ConfigValueSchema::Or(kind, variants) => {
            let tags = variants.iter().map(|variant| format!(", or !{}", variant.tag));
            describe_type(kind) + &tags.collect::<String>()
        }
        ConfigValueSchema::Structure(structure) => match structure.scalar {
            Some(key) => format!("mapping, or just the value of {}", dashed(key)),
            None => "mapping".into(),
        },
        ConfigValueSchema::Tagged { .. } => "tag".into(),
        ConfigValueSchema::Nothing => "nothing".into(),
    }
}

/// Returns the default of `key` as a user would write it, or `None` if the default is absent or empty.
pub fn describe_default(key: &ConfigKeySchema) -> Option<String> {
    Some(match &key.default {
        ConfigKeyDefault::Number(number) => match key.kind {
            ConfigValueSchema::Duration { .. } | ConfigValueSchema::Seconds { .. } if number % 1000 == 0 => {
                format!("{}s", number / 1000)
            }
            ConfigValueSchema::Duration { .. } | ConfigValueSchema::Seconds { .. } => format!("{number}ms"),
            ConfigValueSchema::Mode { .. } => format!("0o{number:o}"),
            _ => quantity(*number),
        },
        ConfigKeyDefault::Text("") => return None,
        // Join the lines so that the default fits into a table cell.
        ConfigKeyDefault::Text(text) | ConfigKeyDefault::TextOrNull(text) => {
            text.trim_end().replace('\n', "; ")
        }
        ConfigKeyDefault::Tag(word) => match key.kind {
            ConfigValueSchema::Tagged { .. } => format!("!{word}"),
            _ => dashed(word),
        },
        ConfigKeyDefault::Bool(flag) => flag.to_string(),
        ConfigKeyDefault::Ids(end) => format!("[0-{}]", end.saturating_sub(1)),
        ConfigKeyDefault::Words(words) => format!("[{}]", words.join(", ")),
        ConfigKeyDefault::Required
        | ConfigKeyDefault::Null
        | ConfigKeyDefault::List
        | ConfigKeyDefault::Map => return None,
    })
}

/// Formats `number` with a `Gi` or `Mi` suffix if it is an exact multiple of that unit.
fn quantity(number: i64) -> String {
    match (number % (1 << 30), number % (1 << 20)) {
        _ if number == 0 => "0".into(),
        (0, _) => format!("{}Gi", number >> 30),
        (_, 0) => format!("{}Mi", number >> 20),
        _ => number.to_string(),
    }
}

/// Returns `name` with dashes instead of underscores, as the manual spells it.
pub fn dashed(name: &str) -> String {
    name.replace('_', "-")
}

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

//! Describes configuration keys for users: short descriptions of types and defaults, and the Markdown tables
//! of the reference pages.

use super::schema::{KeyDefault, KeySchema, PathConstraint, ValueSchema};
#[cfg(any(test, feature = "internals"))]
use super::schema::{MapKeyConstraint, YamlTagSchema};

/// Header rows of every Markdown table of keys.
#[cfg(any(test, feature = "internals"))]
pub const TABLE_HEADER: &str = "| Key | Type | Default | Description |\n|---|---|---|---|\n";

/// Returns a short description of the type `kind`, such as "list of string".
pub fn describe_type(kind: &ValueSchema) -> String {
    match kind {
        ValueSchema::Text => "string".into(),
        ValueSchema::Bool => "true or false".into(),
        ValueSchema::Number { .. }
        | ValueSchema::Integer { .. }
        | ValueSchema::Seconds { .. }
        | ValueSchema::Digits => "number".into(),
        ValueSchema::Mode { .. } => "mode".into(),
        ValueSchema::IpAddress => "IP address".into(),
        ValueSchema::IpNetwork => "IP address with prefix".into(),
        ValueSchema::Anything => "anything".into(),
        ValueSchema::Duration { .. } => "duration".into(),
        ValueSchema::Path(PathConstraint::Absolute) => "absolute path".into(),
        ValueSchema::Path(PathConstraint::Home) => "absolute path, or path starting with ~/".into(),
        ValueSchema::Path(PathConstraint::Relative) => "relative path".into(),
        ValueSchema::Path(PathConstraint::Any) | ValueSchema::PathDefault(_) => "path".into(),
        ValueSchema::IdRange => "N or N-M".into(),
        ValueSchema::Choice(words) => {
            let words: Vec<String> = words.iter().map(|word| dashed(word)).collect();
            words.join(" | ")
        }
        ValueSchema::List(kind) | ValueSchema::NonEmptyList(kind) => {
            format!("list of {}", describe_type(kind))
        }
        ValueSchema::Map(_, kind) => format!("mapping to {}", describe_type(kind)),
        ValueSchema::Nullable(kind) => format!("{}, or null", describe_type(kind)),
        ValueSchema::ShellOrCommand => "string or list of strings".into(),
        ValueSchema::Or(kind, variants) => {
            let tags = variants.iter().map(|variant| format!(", or !{}", variant.tag));
            describe_type(kind) + &tags.collect::<String>()
        }
        ValueSchema::Structure(structure) => match structure.scalar {
            Some(key) => format!("mapping, or just the value of {}", dashed(key)),
            None => "mapping".into(),
        },
        ValueSchema::Tagged { .. } => "tag".into(),
        ValueSchema::Nothing => "nothing".into(),
    }
}

/// Returns the default of `key` as a user would write it, or `None` if the default is absent or empty.
pub fn describe_default(key: &KeySchema) -> Option<String> {
    Some(match &key.default {
        KeyDefault::Number(number) => match key.kind {
            ValueSchema::Duration { .. } | ValueSchema::Seconds { .. } if number % 1000 == 0 => {
                format!("{}s", number / 1000)
            }
            ValueSchema::Duration { .. } | ValueSchema::Seconds { .. } => format!("{number}ms"),
            ValueSchema::Mode { .. } => format!("0o{number:o}"),
            _ => quantity(*number),
        },
        KeyDefault::Text("") => return None,
        // Join the lines so that the default fits into a table cell.
        KeyDefault::Text(text) | KeyDefault::TextOrNull(text) => text.trim_end().replace('\n', "; "),
        KeyDefault::Tag(word) => match key.kind {
            ValueSchema::Tagged { .. } => format!("!{word}"),
            _ => dashed(word),
        },
        KeyDefault::Bool(flag) => flag.to_string(),
        KeyDefault::Ids(end) => format!("[0-{}]", end.saturating_sub(1)),
        KeyDefault::Words(words) => format!("[{}]", words.join(", ")),
        KeyDefault::Required | KeyDefault::Null | KeyDefault::List | KeyDefault::Map => return None,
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
#[cfg(any(test, feature = "internals"))]
pub fn tag_rows(variant: &YamlTagSchema) -> String {
    let default = match variant.kind {
        ValueSchema::PathDefault(path) => format!("`{path}`"),
        _ => String::new(),
    };
    let name = format!("**`!{}`**", variant.tag);
    let tag_row = row(&name, &variant.kind, &default, variant.doc);
    match &variant.kind {
        ValueSchema::Structure(structure) => tag_row + &key_rows("", structure.iter()),
        _ => tag_row,
    }
}

/// Returns a Markdown table row for each key and its nested keys. `prefix` is prepended to the names, as in
/// `ready: `.
#[cfg(any(test, feature = "internals"))]
pub fn key_rows(prefix: &str, keys: impl Iterator<Item = &'static KeySchema>) -> String {
    keys.map(|key| {
        let name = format!("{prefix}{}", dashed(key.name));
        let default = match (&key.default, describe_default(key)) {
            (KeyDefault::Required, _) => "required".into(),
            (KeyDefault::Bool(_) | KeyDefault::Number(_), Some(text))
                if !text.contains(char::is_alphabetic) =>
            {
                text
            }
            (KeyDefault::Bool(_), Some(text)) => text,
            (_, Some(text)) => format!("`{text}`"),
            (_, None) => String::new(),
        };
        row(&format!("`{name}`"), &key.kind, &default, key.doc) + &inner_rows(&name, &key.kind)
    })
    .collect()
}

/// Returns the Markdown table rows for the keys or tags that are nested in the value of the key `name`. Only
/// nested keys and tags that no other reference table documents get a row.
#[cfg(any(test, feature = "internals"))]
fn inner_rows(name: &str, kind: &ValueSchema) -> String {
    match kind {
        ValueSchema::Structure(structure) => key_rows(&format!("{name}: "), structure.iter()),
        ValueSchema::Map(
            MapKeyConstraint::Path(PathConstraint::Relative),
            ValueSchema::Structure(structure),
        ) => key_rows(&format!("{name}: NAME: "), structure.iter()),
        ValueSchema::Tagged { variants, .. } => variants
            .iter()
            .map(|v| row(&format!("`{name}: !{}`", v.tag), &v.kind, "", v.doc))
            .collect(),
        _ => String::new(),
    }
}

#[cfg(any(test, feature = "internals"))]
fn row(name: &str, kind: &ValueSchema, default: &str, meaning: &str) -> String {
    let value = describe_type(kind).replace('|', "\\|");
    format!("| {name} | {value} | {default} | {meaning} |\n")
}

//! Describes configuration keys for users: short descriptions of types and defaults, and the Markdown tables
//! of the reference pages.

use super::schema::{Default, Key, Kind, PathRule};
#[cfg(any(test, feature = "internals"))]
use super::schema::{KeyRule, Variant};

/// Header rows of every Markdown table of keys.
#[cfg(any(test, feature = "internals"))]
pub const HEAD: &str = "| Key | Type | Default | Description |\n|---|---|---|---|\n";

/// Returns a short description of the type `kind`, such as "list of string".
pub fn value(kind: &Kind) -> String {
    match kind {
        Kind::Text => "string".into(),
        Kind::Bool => "true or false".into(),
        Kind::Number { .. } | Kind::Integer { .. } | Kind::Seconds { .. } | Kind::Digits => "number".into(),
        Kind::Mode { .. } => "mode".into(),
        Kind::IpAddress => "IP address".into(),
        Kind::IpNetwork => "IP address with prefix".into(),
        Kind::Anything => "anything".into(),
        Kind::Duration { .. } => "duration".into(),
        Kind::Path(PathRule::Absolute) => "absolute path".into(),
        Kind::Path(PathRule::Home) => "absolute path, or path starting with ~/".into(),
        Kind::Path(PathRule::Relative) => "relative path".into(),
        Kind::Path(PathRule::Any) | Kind::PathDefault(_) => "path".into(),
        Kind::IdRange => "N or N-M".into(),
        Kind::Choice(words) => {
            let words: Vec<String> = words.iter().map(|word| dashed(word)).collect();
            words.join(" | ")
        }
        Kind::List(kind) | Kind::FilledList(kind) => format!("list of {}", value(kind)),
        Kind::Map(_, kind) => format!("mapping to {}", value(kind)),
        Kind::Nullable(kind) => format!("{}, or null", value(kind)),
        Kind::ShellOrCommand => "string or list of strings".into(),
        Kind::Or(kind, variants) => {
            let tags = variants.iter().map(|variant| format!(", or !{}", variant.tag));
            value(kind) + &tags.collect::<String>()
        }
        Kind::Structure(structure) => match structure.scalar {
            Some(key) => format!("mapping, or just the value of {}", dashed(key)),
            None => "mapping".into(),
        },
        Kind::Tagged { .. } => "tag".into(),
        Kind::Nothing => "nothing".into(),
    }
}

/// Returns the default of `key` as a user would write it, or `None` if the default is absent or empty.
pub fn default(key: &Key) -> Option<String> {
    Some(match &key.default {
        Default::Number(number) => match key.kind {
            Kind::Duration { .. } | Kind::Seconds { .. } if number % 1000 == 0 => {
                format!("{}s", number / 1000)
            }
            Kind::Duration { .. } | Kind::Seconds { .. } => format!("{number}ms"),
            Kind::Mode { .. } => format!("0o{number:o}"),
            _ => quantity(*number),
        },
        Default::Text("") => return None,
        // Join the lines so that the default fits into a table cell.
        Default::Text(text) | Default::TextOrNull(text) => text.trim_end().replace('\n', "; "),
        Default::Tag(word) => match key.kind {
            Kind::Tagged { .. } => format!("!{word}"),
            _ => dashed(word),
        },
        Default::Bool(flag) => flag.to_string(),
        Default::Ids(end) => format!("[0-{}]", end.saturating_sub(1)),
        Default::Words(words) => format!("[{}]", words.join(", ")),
        Default::Required | Default::Null | Default::List | Default::Map => return None,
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
pub fn tag_rows(variant: &Variant) -> String {
    let default = match variant.kind {
        Kind::PathDefault(path) => format!("`{path}`"),
        _ => String::new(),
    };
    let name = format!("**`!{}`**", variant.tag);
    let own = row(&name, &variant.kind, &default, variant.doc);
    match &variant.kind {
        Kind::Structure(structure) => own + &key_rows("", structure.iter()),
        _ => own,
    }
}

/// Returns a Markdown table row for each key and its nested keys. `prefix` is prepended to the names, as in
/// `ready: `.
#[cfg(any(test, feature = "internals"))]
pub fn key_rows(above: &str, keys: impl Iterator<Item = &'static Key>) -> String {
    keys.map(|key| {
        let name = format!("{above}{}", dashed(key.name));
        let default = match (&key.default, default(key)) {
            (Default::Required, _) => "required".into(),
            (Default::Bool(_) | Default::Number(_), Some(text)) if !text.contains(char::is_alphabetic) => {
                text
            }
            (Default::Bool(_), Some(text)) => text,
            (_, Some(text)) => format!("`{text}`"),
            (_, None) => String::new(),
        };
        row(&format!("`{name}`"), &key.kind, &default, key.doc) + &inner_rows(&name, &key.kind)
    })
    .collect()
}

/// Returns the rows for the nested keys or tags of the key `name` that no other table documents.
#[cfg(any(test, feature = "internals"))]
fn inner_rows(name: &str, kind: &Kind) -> String {
    match kind {
        Kind::Structure(structure) => key_rows(&format!("{name}: "), structure.iter()),
        Kind::Map(KeyRule::Path(PathRule::Relative), Kind::Structure(structure)) => {
            key_rows(&format!("{name}: NAME: "), structure.iter())
        }
        Kind::Tagged { variants, .. } => variants
            .iter()
            .map(|v| row(&format!("`{name}: !{}`", v.tag), &v.kind, "", v.doc))
            .collect(),
        _ => String::new(),
    }
}

#[cfg(any(test, feature = "internals"))]
fn row(name: &str, kind: &Kind, default: &str, meaning: &str) -> String {
    let value = value(kind).replace('|', "\\|");
    format!("| {name} | {value} | {default} | {meaning} |\n")
}

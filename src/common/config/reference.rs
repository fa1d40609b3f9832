//! Describes configuration keys for users: short descriptions of types and defaults.

use super::schema::{ConfigKeyDefault, ConfigKeySchema, ConfigPathConstraint, ConfigValueSchema};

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

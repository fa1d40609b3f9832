//! A minimal YAML writer for lithos configuration.
//!
//! Top-level mappings use block style, nested values use flow style, and all strings are quoted.

use std::fmt::Write;

/// A YAML value to write into a lithos configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum YamlOutputValue {
    /// A string, which is always quoted.
    Text(String),
    /// A decimal integer.
    Number(u64),
    /// An octal integer, used for permission bits.
    Octal(u32),
    Bool(bool),
    List(Vec<YamlOutputValue>),
    /// A mapping that keeps the order of its keys.
    Map(Vec<(String, YamlOutputValue)>),
    /// A value with a YAML tag, such as `!Tmpfs`.
    Tagged(&'static str, Box<YamlOutputValue>),
    /// An unquoted scalar, such as the name of an enum variant.
    Word(&'static str),
}

impl YamlOutputValue {
    pub fn text(text: impl Into<String>) -> YamlOutputValue {
        YamlOutputValue::Text(text.into())
    }

    /// Creates a list of strings.
    pub fn texts(list: impl IntoIterator<Item = String>) -> YamlOutputValue {
        YamlOutputValue::List(list.into_iter().map(YamlOutputValue::Text).collect())
    }

    /// Creates a mapping with a YAML tag.
    pub fn tagged(tag: &'static str, keys: Vec<(&str, YamlOutputValue)>) -> YamlOutputValue {
        let keys = keys.into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
        YamlOutputValue::Tagged(tag, Box::new(YamlOutputValue::Map(keys)))
    }

    fn is_empty(&self) -> bool {
        match self {
            YamlOutputValue::List(list) => list.is_empty(),
            YamlOutputValue::Map(map) => map.is_empty(),
            _ => false,
        }
    }
}

/// Formats a YAML document with one line per key for the first two levels. Omits empty lists and mappings.
pub fn document(keys: &[(String, YamlOutputValue)]) -> String {
    let mut out = String::new();
    for (key, node) in keys.iter().filter(|(_, node)| !node.is_empty()) {
        match node {
            YamlOutputValue::Map(inner) => {
                let _ = writeln!(out, "{}:", key_text(key));
                for (key, node) in inner.iter().filter(|(_, node)| !node.is_empty()) {
                    let _ = writeln!(out, "  {}: {}", key_text(key), flow_style(node));
                }
            }
            node => drop(writeln!(out, "{}: {}", key_text(key), flow_style(node))),
        }
    }
    out
}

fn flow_style(node: &YamlOutputValue) -> String {
    match node {
        YamlOutputValue::Text(text) => quoted(text),
        YamlOutputValue::Number(n) => n.to_string(),
        YamlOutputValue::Octal(n) => format!("0o{n:o}"),
        YamlOutputValue::Bool(b) => b.to_string(),
        YamlOutputValue::Word(word) => (*word).to_owned(),
        YamlOutputValue::Tagged(tag, inner) if inner.is_empty() => format!("!{tag} {{}}"),
        YamlOutputValue::Tagged(tag, inner) => format!("!{tag} {}", flow_style(inner)),
        YamlOutputValue::List(list) => {
            format!("[{}]", list.iter().map(flow_style).collect::<Vec<_>>().join(", "))
        }
        YamlOutputValue::Map(map) => {
            let pairs = map
                .iter()
                .map(|(k, v)| format!("{}: {}", key_text(k), flow_style(v)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
    }
}

/// Formats a mapping key, quoting it only if the plain form could be ambiguous.
fn key_text(key: &str) -> String {
    let plain = key.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/' || c == '_')
        && key
            .bytes()
            .all(|c| c.is_ascii_alphanumeric() || b"/_-.".contains(&c));
    match plain {
        true => key.to_owned(),
        false => quoted(key),
    }
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_block_mappings_flow_values_and_tags() {
        let keys = [
            ("kind".to_string(), YamlOutputValue::Word("Daemon")),
            ("none".to_string(), YamlOutputValue::List(vec![])),
            (
                "arguments".to_string(),
                YamlOutputValue::texts(["a: b".into(), "x\n\"y\"".into()]),
            ),
            (
                "volumes".to_string(),
                YamlOutputValue::Map(vec![
                    (
                        "/tmp".into(),
                        YamlOutputValue::tagged("Tmpfs", vec![("mode", YamlOutputValue::Octal(0o1777))]),
                    ),
                    ("a b".into(), YamlOutputValue::tagged("Statedir", vec![])),
                ]),
            ),
        ];
        assert_eq!(
            document(&keys),
            "kind: Daemon\narguments: [\"a: b\", \"x\\n\\\"y\\\"\"]\nvolumes:\n  /tmp: !Tmpfs {mode: 0o1777}\n  \"a b\": !Statedir {}\n"
        );
    }
}

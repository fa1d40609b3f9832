//! The compact YAML layout, used for lithos configuration.
//!
//! Top-level mappings use block style, nested values use flow style, and all strings are quoted.

use std::fmt::Write;

use super::{GeneratedYamlValue, quoted};

/// Formats a YAML document with one line per key for the first two levels. Omits empty lists and mappings.
pub fn render_compact_document(keys: &[(String, GeneratedYamlValue)]) -> String {
    let mut out = String::new();
    for (key, node) in keys.iter().filter(|(_, node)| !node.is_empty()) {
        match node {
            GeneratedYamlValue::Map(inner) => {
                let _ = writeln!(out, "{}:", key_text(key));
                for entry in inner.iter().filter(|entry| !entry.value.is_empty()) {
                    let _ = writeln!(out, "  {}: {}", key_text(&entry.key), flow_style(&entry.value));
                }
            }
            node => drop(writeln!(out, "{}: {}", key_text(key), flow_style(node))),
        }
    }
    out
}

fn flow_style(node: &GeneratedYamlValue) -> String {
    match node {
        GeneratedYamlValue::Text(text) => quoted(text),
        GeneratedYamlValue::Plain(text) => text.clone(),
        GeneratedYamlValue::Alias(name) => format!("*{name}"),
        GeneratedYamlValue::Tagged(tag, inner) if inner.is_empty() => format!("!{tag} {{}}"),
        GeneratedYamlValue::Tagged(tag, inner) => format!("!{tag} {}", flow_style(inner)),
        GeneratedYamlValue::List(list) => {
            format!("[{}]", list.iter().map(flow_style).collect::<Vec<_>>().join(", "))
        }
        GeneratedYamlValue::Map(map) => {
            let pairs = map
                .iter()
                .map(|entry| format!("{}: {}", key_text(&entry.key), flow_style(&entry.value)));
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
    if plain { key.to_owned() } else { quoted(key) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_block_mappings_flow_values_and_tags() {
        let keys = [
            ("kind".to_string(), GeneratedYamlValue::plain("Daemon")),
            ("none".to_string(), GeneratedYamlValue::List(vec![])),
            (
                "arguments".to_string(),
                GeneratedYamlValue::texts(["a: b", "x\n\"y\""]),
            ),
            (
                "volumes".to_string(),
                GeneratedYamlValue::map(vec![
                    (
                        "/tmp",
                        GeneratedYamlValue::tagged_map(
                            "Tmpfs",
                            vec![("mode", GeneratedYamlValue::octal(0o1777))],
                        ),
                    ),
                    ("a b", GeneratedYamlValue::tagged_map("Statedir", vec![])),
                ]),
            ),
        ];
        assert_eq!(
            render_compact_document(&keys),
            "kind: Daemon\narguments: [\"a: b\", \"x\\n\\\"y\\\"\"]\nvolumes:\n  /tmp: !Tmpfs {mode: 0o1777}\n  \"a b\": !Statedir {}\n"
        );
    }
}

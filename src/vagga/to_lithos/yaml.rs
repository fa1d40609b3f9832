//! A minimal YAML writer for lithos configuration.
//!
//! Top-level mappings use block style, nested values use flow style, and all strings are quoted.

use std::fmt::Write;

/// A YAML value to write into a lithos configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Node {
    /// A string, which is always quoted.
    Text(String),
    /// A decimal integer.
    Number(u64),
    /// An octal integer, used for permission bits.
    Octal(u32),
    Bool(bool),
    List(Vec<Node>),
    /// A mapping that keeps the order of its keys.
    Map(Vec<(String, Node)>),
    /// A value with a YAML tag, such as `!Tmpfs`.
    Tagged(&'static str, Box<Node>),
    /// An unquoted scalar, such as the name of an enum variant.
    Word(&'static str),
}

impl Node {
    pub fn text(text: impl Into<String>) -> Node {
        Node::Text(text.into())
    }

    /// Creates a list of strings.
    pub fn texts(list: impl IntoIterator<Item = String>) -> Node {
        Node::List(list.into_iter().map(Node::Text).collect())
    }

    /// Creates a mapping with a YAML tag.
    pub fn tagged(tag: &'static str, keys: Vec<(&str, Node)>) -> Node {
        let keys = keys.into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
        Node::Tagged(tag, Box::new(Node::Map(keys)))
    }

    fn is_empty(&self) -> bool {
        match self {
            Node::List(list) => list.is_empty(),
            Node::Map(map) => map.is_empty(),
            _ => false,
        }
    }
}

/// Formats a YAML document with one line per key for the first two levels. Omits empty lists and mappings.
pub fn document(keys: &[(String, Node)]) -> String {
    let mut out = String::new();
    for (key, node) in keys.iter().filter(|(_, node)| !node.is_empty()) {
        match node {
            Node::Map(inner) => {
                let _ = writeln!(out, "{}:", key_text(key));
                for (key, node) in inner.iter().filter(|(_, node)| !node.is_empty()) {
                    let _ = writeln!(out, "  {}: {}", key_text(key), line(node));
                }
            }
            node => drop(writeln!(out, "{}: {}", key_text(key), line(node))),
        }
    }
    out
}

fn line(node: &Node) -> String {
    match node {
        Node::Text(text) => quoted(text),
        Node::Number(n) => n.to_string(),
        Node::Octal(n) => format!("0o{n:o}"),
        Node::Bool(b) => b.to_string(),
        Node::Word(word) => (*word).to_owned(),
        Node::Tagged(tag, inner) if inner.is_empty() => format!("!{tag} {{}}"),
        Node::Tagged(tag, inner) => format!("!{tag} {}", line(inner)),
        Node::List(list) => format!("[{}]", list.iter().map(line).collect::<Vec<_>>().join(", ")),
        Node::Map(map) => {
            let pairs = map.iter().map(|(k, v)| format!("{}: {}", key_text(k), line(v)));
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
    fn blocks_lines_and_tags() {
        let keys = [
            ("kind".to_string(), Node::Word("Daemon")),
            ("none".to_string(), Node::List(vec![])),
            (
                "arguments".to_string(),
                Node::texts(["a: b".into(), "x\n\"y\"".into()]),
            ),
            (
                "volumes".to_string(),
                Node::Map(vec![
                    (
                        "/tmp".into(),
                        Node::tagged("Tmpfs", vec![("mode", Node::Octal(0o1777))]),
                    ),
                    ("a b".into(), Node::tagged("Statedir", vec![])),
                ]),
            ),
        ];
        assert_eq!(
            document(&keys),
            "kind: Daemon\narguments: [\"a: b\", \"x\\n\\\"y\\\"\"]\nvolumes:\n  /tmp: !Tmpfs {mode: 0o1777}\n  \"a b\": !Statedir {}\n"
        );
    }
}

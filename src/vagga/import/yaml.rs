//! Writes a human-readable `vagga.yaml`, with block style for long values, flow style for short ones, and
//! comments above their keys.

use std::fmt::Write;

/// Maximum width of a value, including indentation, that is written on one line.
const WIDE: usize = 96;

/// A YAML value to be written to a generated `vagga.yaml`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Yaml {
    /// A string scalar.
    Text(String),
    /// A sequence.
    List(Vec<Yaml>),
    /// A mapping, whose entries are written in order.
    Map(Vec<Entry>),
    /// A value with a `!Tag`.
    Tagged(&'static str, Box<Yaml>),
    /// An alias (`*NAME`) that refers to an anchor.
    Alias(&'static str),
}

/// One key and value of a YAML mapping.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Comment lines written above the key.
    pub comments: Vec<String>,
    pub key: String,
    /// The anchor (`&NAME`) written after the key.
    pub anchor: Option<String>,
    pub value: Yaml,
}

impl Entry {
    /// Creates an entry without comments or an anchor.
    pub fn new(key: impl Into<String>, value: Yaml) -> Entry {
        Entry {
            comments: Vec::new(),
            key: key.into(),
            anchor: None,
            value,
        }
    }
}

impl Yaml {
    /// Creates a string scalar.
    pub fn text(text: impl Into<String>) -> Yaml {
        Yaml::Text(text.into())
    }

    /// Creates a sequence of strings.
    pub fn texts(list: impl IntoIterator<Item = impl Into<String>>) -> Yaml {
        Yaml::List(list.into_iter().map(Yaml::text).collect())
    }

    /// Creates a mapping with string values.
    pub fn pairs(pairs: impl IntoIterator<Item = (String, String)>) -> Yaml {
        Yaml::Map(
            pairs
                .into_iter()
                .map(|(key, value)| Entry::new(key, Yaml::Text(value)))
                .collect(),
        )
    }

    /// Creates a value with the tag `!tag`.
    pub fn tagged(tag: &'static str, value: Yaml) -> Yaml {
        Yaml::Tagged(tag, Box::new(value))
    }

    fn is_empty(&self) -> bool {
        match self {
            Yaml::List(list) => list.is_empty(),
            Yaml::Map(map) => map.is_empty(),
            _ => false,
        }
    }
}

/// Renders `entries` as the top-level mapping of a YAML document.
pub fn document(entries: &[Entry]) -> String {
    let mut out = String::new();
    map(&mut out, entries, 0);
    out
}

fn map(out: &mut String, entries: &[Entry], depth: usize) {
    let indent = "  ".repeat(depth);
    for entry in entries {
        for line in entry.comments.iter().flat_map(|comment| comment.lines()) {
            let _ = writeln!(out, "{indent}{}", format!("# {line}").trim_end());
        }
        let key = match entry.value {
            // A quoted merge key (`<<`) would be read as an ordinary key.
            Yaml::Alias(_) => entry.key.clone(),
            _ => scalar(&entry.key, true),
        };
        let _ = write!(out, "{indent}{key}:");
        if let Some(anchor) = &entry.anchor {
            let _ = write!(out, " &{anchor}");
        }
        value(out, &entry.value, depth, depth + 1);
    }
}

/// Writes the value that follows a colon or a dash, including the final newline. List items are indented to
/// the level of their key.
fn value(out: &mut String, yaml: &Yaml, list_depth: usize, depth: usize) {
    if let Some(line) = line(yaml, false).filter(|line| line.chars().count() + 2 * depth <= WIDE) {
        let blank = if line.is_empty() { "" } else { " " };
        let _ = writeln!(out, "{blank}{line}");
        return;
    }
    match yaml {
        Yaml::Tagged(tag, inner) => {
            let _ = write!(out, " !{tag}");
            value(out, inner, list_depth, depth);
        }
        Yaml::Map(entries) => {
            out.push('\n');
            map(out, entries, depth);
        }
        Yaml::List(items) => {
            out.push('\n');
            for item in items {
                let _ = write!(out, "{}-", "  ".repeat(list_depth));
                value(out, item, list_depth + 1, list_depth + 1);
            }
        }
        Yaml::Text(text) if block(text).is_some() => {
            let (sign, lines) = block(text).unwrap_or_default();
            let _ = writeln!(out, " {sign}");
            let indent = "  ".repeat(depth);
            for line in lines.split('\n') {
                let _ = match line {
                    "" => writeln!(out),
                    line => writeln!(out, "{indent}{line}"),
                };
            }
        }
        other => {
            let _ = writeln!(out, " {}", line(other, false).unwrap_or_default());
        }
    }
}

/// Formats a value on one line, or returns `None` if block style suits it better. `in_flow` is true inside
/// brackets or braces.
fn line(yaml: &Yaml, inside: bool) -> Option<String> {
    Some(match yaml {
        Yaml::Alias(name) => format!("*{name}"),
        Yaml::Text(text) if block(text).is_some() => return None,
        Yaml::Text(text) => scalar(text, inside),
        Yaml::Tagged(tag, inner) if inner.is_empty() && !inside => format!("!{tag}"),
        Yaml::Tagged(tag, inner) => format!("!{tag} {}", line(inner, inside)?).trim_end().to_string(),
        Yaml::List(items) => {
            let items: Option<Vec<String>> = items
                .iter()
                .map(|item| match item {
                    Yaml::Text(_) => line(item, true),
                    _ => None,
                })
                .collect();
            format!("[{}]", items?.join(", "))
        }
        Yaml::Map(entries) => {
            let small = entries.len() <= 4
                && entries
                    .iter()
                    .all(|e| e.comments.is_empty() && e.anchor.is_none());
            let pair = |entry: &Entry| {
                let is_flat = !matches!(entry.value, Yaml::Tagged(..));
                let value = line(&entry.value, true).filter(|_| is_flat)?;
                Some(format!("{}: {value}", scalar(&entry.key, true)))
            };
            let pairs: Option<Vec<String>> = entries.iter().filter(|_| small).map(pair).collect();
            match (small, entries.is_empty()) {
                (_, true) => "{}".into(),
                (true, _) => format!("{{ {} }}", pairs?.join(", ")),
                (false, _) => return None,
            }
        }
    })
}

/// Returns the block scalar indicator and the body for a multi-line string such as a script, or `None` if
/// `text` cannot be written as a block.
fn block(text: &str) -> Option<(&'static str, &str)> {
    let (sign, lines) = match text.strip_suffix('\n') {
        Some(lines) => ("|", lines),
        None => ("|-", text),
    };
    let fits = lines.contains('\n')
        && lines.chars().all(|c| c == '\n' || !c.is_control())
        && !lines.starts_with([' ', '\n'])
        && !lines.ends_with('\n');
    fits.then_some((sign, lines))
}

/// Formats a string as a plain scalar if that is unambiguous, and in quotes otherwise.
fn scalar(text: &str, inside: bool) -> String {
    let first = |c: char| c.is_ascii_alphanumeric() || "/_.".contains(c);
    let fits = |c: char| first(c) || "-+@".contains(c) || (!inside && "=: ".contains(c));
    let plain = text.starts_with(first)
        && text.chars().all(fits)
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !["null", "Null", "NULL"].contains(&text);
    match plain {
        true => text.into(),
        false => serde_json::Value::from(text).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Document;

    #[test]
    fn short_things_are_on_one_line_and_long_ones_are_blocks() {
        let long = "x".repeat(60);
        let mut web = Entry::new(
            "web",
            Yaml::tagged(
                "Command",
                Yaml::Map(vec![
                    Entry::new("run", Yaml::tagged("Image", Yaml::Map(vec![]))),
                    Entry::new(
                        "a",
                        Yaml::pairs([("B".into(), "5 $ \"x\"".into()), ("C".into(), "".into())]),
                    ),
                    Entry::new("b", Yaml::texts([long.clone(), long.clone()])),
                    Entry::new(
                        "c",
                        Yaml::pairs([("D".into(), long.clone()), ("E".into(), long.clone())]),
                    ),
                    Entry::new("d", Yaml::text("postgres:16")),
                ]),
            ),
        );
        web.comments.push("why\n\nnot".into());
        web.anchor = Some("w".into());
        let steps = Yaml::List(vec![
            Yaml::tagged("FromImage", Yaml::text("a:b")),
            Yaml::text("-x"),
        ]);
        let text = document(&[Entry::new("setup", steps), web]);
        assert_eq!(
            text,
            format!(
                "setup:\n- !FromImage a:b\n- \"-x\"\n# why\n#\n# not\nweb: &w !Command\n  run: !Image\n  a: {{ B: \"5 $ \\\"x\\\"\", C: \"\" }}\n  \
                 b:\n  - {long}\n  - {long}\n  c:\n    D: {long}\n    E: {long}\n  d: postgres:16\n"
            )
        );
        assert!(Document::parse("t", &text).is_parsed());
    }

    #[test]
    fn scripts_keep_their_lines() {
        let script = "set -e\nif a; then\n  b # c\n\nfi\n";
        let command = Yaml::texts(["sh", "-c", script, "x\ny", " a\nb", "a\n\n"]);
        let text = document(&[Entry::new("run", command), Entry::new("x", Yaml::text("a\nb"))]);
        assert_eq!(
            text,
            "run:\n- sh\n- \"-c\"\n- |\n  set -e\n  if a; then\n    b # c\n\n  fi\n- |-\n  x\n  y\n- \" a\\nb\"\n\
             - \"a\\n\\n\"\nx: |-\n  a\n  b\n"
        );
        assert!(Document::parse("t", &text).is_parsed());
    }
}

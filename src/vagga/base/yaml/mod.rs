//! Writes a `vagga.yaml` that the user will edit, with block style for long values, flow style for short ones, and
//! comments above their keys.

mod from_config;

use std::fmt::Write;

/// Maximum width, including indentation, up to which a YAML value is written on one line.
const MAX_INLINE_WIDTH: usize = 96;

/// A YAML value to be written to a generated file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GeneratedYamlValue {
    /// A string scalar.
    Text(String),
    /// A scalar that is never quoted, such as a number or the name of an enum variant.
    Plain(String),
    /// A sequence.
    List(Vec<GeneratedYamlValue>),
    /// A mapping, whose entries are written in order.
    Map(Vec<GeneratedYamlMappingEntry>),
    /// A value with a `!Tag`.
    Tagged(&'static str, Box<GeneratedYamlValue>),
    /// An alias (`*NAME`) that refers to an anchor.
    Alias(&'static str),
}

/// One key and value of a YAML mapping.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GeneratedYamlMappingEntry {
    /// Comment lines written above the key.
    pub comments: Vec<String>,
    pub key: String,
    /// The anchor (`&NAME`) written after the key.
    pub anchor: Option<String>,
    pub value: GeneratedYamlValue,
}

impl GeneratedYamlMappingEntry {
    /// Creates an entry without comments or an anchor.
    pub fn new(key: impl Into<String>, value: GeneratedYamlValue) -> GeneratedYamlMappingEntry {
        GeneratedYamlMappingEntry {
            comments: Vec::new(),
            key: key.into(),
            anchor: None,
            value,
        }
    }
}

impl GeneratedYamlValue {
    /// Creates a string scalar.
    pub fn text(text: impl Into<String>) -> GeneratedYamlValue {
        GeneratedYamlValue::Text(text.into())
    }

    pub fn boolean(value: bool) -> GeneratedYamlValue {
        GeneratedYamlValue::Plain(value.to_string())
    }

    /// Creates a mapping without comments or anchors.
    pub fn map(
        pairs: impl IntoIterator<Item = (impl Into<String>, GeneratedYamlValue)>,
    ) -> GeneratedYamlValue {
        let entries = pairs
            .into_iter()
            .map(|(key, value)| GeneratedYamlMappingEntry::new(key, value));
        GeneratedYamlValue::Map(entries.collect())
    }

    /// Creates a sequence of strings.
    pub fn texts(list: impl IntoIterator<Item = impl Into<String>>) -> GeneratedYamlValue {
        GeneratedYamlValue::List(list.into_iter().map(GeneratedYamlValue::text).collect())
    }

    /// Creates a mapping with string values.
    pub fn pairs(pairs: impl IntoIterator<Item = (String, String)>) -> GeneratedYamlValue {
        GeneratedYamlValue::Map(
            pairs
                .into_iter()
                .map(|(key, value)| GeneratedYamlMappingEntry::new(key, GeneratedYamlValue::Text(value)))
                .collect(),
        )
    }

    /// Creates a value with the tag `!tag`.
    pub fn tagged(tag: &'static str, value: GeneratedYamlValue) -> GeneratedYamlValue {
        GeneratedYamlValue::Tagged(tag, Box::new(value))
    }

    /// Returns whether the value is an empty sequence or mapping.
    pub fn is_empty(&self) -> bool {
        match self {
            GeneratedYamlValue::List(list) => list.is_empty(),
            GeneratedYamlValue::Map(map) => map.is_empty(),
            _ => false,
        }
    }
}

/// Renders `entries` as the top-level mapping of a YAML document.
pub fn render_document(entries: &[GeneratedYamlMappingEntry]) -> String {
    let mut out = String::new();
    write_map(&mut out, entries, 0);
    out
}

fn write_map(out: &mut String, entries: &[GeneratedYamlMappingEntry], depth: usize) {
    let indent = "  ".repeat(depth);
    for entry in entries {
        for line in entry.comments.iter().flat_map(|comment| comment.lines()) {
            let _ = writeln!(out, "{indent}{}", format!("# {line}").trim_end());
        }
        let key = match entry.value {
            // A quoted merge key (`<<`) would be read as an ordinary key.
            GeneratedYamlValue::Alias(_) => entry.key.clone(),
            _ => format_scalar(&entry.key, true),
        };
        let _ = write!(out, "{indent}{key}:");
        if let Some(anchor) = &entry.anchor {
            let _ = write!(out, " &{anchor}");
        }
        write_value(out, &entry.value, depth, depth + 1);
    }
}

/// Writes the value that follows a colon or a dash, including the final newline. List items are indented to
/// the level of their key.
fn write_value(out: &mut String, yaml: &GeneratedYamlValue, list_depth: usize, depth: usize) {
    if let Some(line) =
        format_inline(yaml, false).filter(|line| line.chars().count() + 2 * depth <= MAX_INLINE_WIDTH)
    {
        let blank = if line.is_empty() { "" } else { " " };
        let _ = writeln!(out, "{blank}{line}");
        return;
    }
    match yaml {
        GeneratedYamlValue::Tagged(tag, inner) => {
            let _ = write!(out, " !{tag}");
            write_value(out, inner, list_depth, depth);
        }
        GeneratedYamlValue::Map(entries) => {
            out.push('\n');
            write_map(out, entries, depth);
        }
        GeneratedYamlValue::List(items) => {
            out.push('\n');
            for item in items {
                let _ = write!(out, "{}-", "  ".repeat(list_depth));
                write_value(out, item, list_depth + 1, list_depth + 1);
            }
        }
        GeneratedYamlValue::Text(text) if block_scalar(text).is_some() => {
            let (indicator, lines) = block_scalar(text).unwrap_or_default();
            let _ = writeln!(out, " {indicator}");
            let indent = "  ".repeat(depth);
            for line in lines.split('\n') {
                let _ = match line {
                    "" => writeln!(out),
                    line => writeln!(out, "{indent}{line}"),
                };
            }
        }
        other => {
            let _ = writeln!(out, " {}", format_inline(other, false).unwrap_or_default());
        }
    }
}

/// Formats a value on one line, or returns `None` if block style suits it better. `in_flow` is true inside
/// brackets or braces.
fn format_inline(yaml: &GeneratedYamlValue, in_flow: bool) -> Option<String> {
    Some(match yaml {
        GeneratedYamlValue::Plain(text) => text.clone(),
        GeneratedYamlValue::Alias(name) => format!("*{name}"),
        GeneratedYamlValue::Text(text) if block_scalar(text).is_some() => return None,
        GeneratedYamlValue::Text(text) => format_scalar(text, in_flow),
        GeneratedYamlValue::Tagged(tag, inner) if inner.is_empty() && !in_flow => format!("!{tag}"),
        GeneratedYamlValue::Tagged(tag, inner) => format!("!{tag} {}", format_inline(inner, in_flow)?)
            .trim_end()
            .to_string(),
        GeneratedYamlValue::List(items) => {
            let items: Option<Vec<String>> = items
                .iter()
                .map(|item| match item {
                    GeneratedYamlValue::Text(_) | GeneratedYamlValue::Plain(_) => format_inline(item, true),
                    _ => None,
                })
                .collect();
            format!("[{}]", items?.join(", "))
        }
        GeneratedYamlValue::Map(entries) => {
            let small = entries.len() <= 4
                && entries
                    .iter()
                    .all(|e| e.comments.is_empty() && e.anchor.is_none());
            let pair = |entry: &GeneratedYamlMappingEntry| {
                let is_flat = !matches!(entry.value, GeneratedYamlValue::Tagged(..));
                let value = format_inline(&entry.value, true).filter(|_| is_flat)?;
                Some(format!("{}: {value}", format_scalar(&entry.key, true)))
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
fn block_scalar(text: &str) -> Option<(&'static str, &str)> {
    let (indicator, lines) = match text.strip_suffix('\n') {
        Some(lines) => ("|", lines),
        None => ("|-", text),
    };
    let is_representable = lines.contains('\n')
        && lines.chars().all(|c| c == '\n' || !c.is_control())
        && !lines.starts_with([' ', '\n'])
        && !lines.trim_end_matches(' ').ends_with('\n');
    is_representable.then_some((indicator, lines))
}

/// Formats a string as a plain scalar if that is unambiguous, and in quotes otherwise.
fn format_scalar(text: &str, in_flow: bool) -> String {
    let is_safe_first_char = |c: char| c.is_ascii_alphanumeric() || "/_.".contains(c);
    let is_safe_char =
        |c: char| is_safe_first_char(c) || "-+@".contains(c) || (!in_flow && "=: ".contains(c));
    let plain = text.starts_with(is_safe_first_char)
        && text.chars().all(is_safe_char)
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !["null", "Null", "NULL"].contains(&text);
    if plain { text.into() } else { quoted(text) }
}

/// Formats a double-quoted scalar. Every JSON string is one.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use common::config::YamlDocument;

    use super::*;

    #[test]
    fn short_values_are_inline_and_long_values_are_blocks() {
        let long = "x".repeat(60);
        let mut web = GeneratedYamlMappingEntry::new(
            "web",
            GeneratedYamlValue::tagged(
                "Command",
                GeneratedYamlValue::Map(vec![
                    GeneratedYamlMappingEntry::new(
                        "run",
                        GeneratedYamlValue::tagged("Image", GeneratedYamlValue::Map(vec![])),
                    ),
                    GeneratedYamlMappingEntry::new(
                        "a",
                        GeneratedYamlValue::pairs([
                            ("B".into(), "5 $ \"x\"".into()),
                            ("C".into(), "".into()),
                        ]),
                    ),
                    GeneratedYamlMappingEntry::new(
                        "b",
                        GeneratedYamlValue::texts([long.clone(), long.clone()]),
                    ),
                    GeneratedYamlMappingEntry::new(
                        "c",
                        GeneratedYamlValue::pairs([("D".into(), long.clone()), ("E".into(), long.clone())]),
                    ),
                    GeneratedYamlMappingEntry::new("d", GeneratedYamlValue::text("postgres:16")),
                ]),
            ),
        );
        web.comments.push("why\n\nnot".into());
        web.anchor = Some("w".into());
        let steps = GeneratedYamlValue::List(vec![
            GeneratedYamlValue::tagged("FromImage", GeneratedYamlValue::text("a:b")),
            GeneratedYamlValue::text("-x"),
        ]);
        let text = render_document(&[GeneratedYamlMappingEntry::new("setup", steps), web]);
        assert_eq!(
            text,
            format!(
                "setup:\n- !FromImage a:b\n- \"-x\"\n# why\n#\n# not\nweb: &w !Command\n  run: !Image\n  a: {{ B: \"5 $ \\\"x\\\"\", C: \"\" }}\n  \
                 b:\n  - {long}\n  - {long}\n  c:\n    D: {long}\n    E: {long}\n  d: postgres:16\n"
            )
        );
        assert!(YamlDocument::parse("t", &text).is_parsed());
    }

    #[test]
    fn multiline_strings_become_block_scalars() {
        let script = "set -e\nif a; then\n  b # c\n\nfi\n";
        let command = GeneratedYamlValue::texts(["sh", "-c", script, "x\ny", " a\nb", "a\n\n"]);
        let text = render_document(&[
            GeneratedYamlMappingEntry::new("run", command),
            GeneratedYamlMappingEntry::new("x", GeneratedYamlValue::text("a\nb")),
        ]);
        assert_eq!(
            text,
            "run:\n- sh\n- \"-c\"\n- |\n  set -e\n  if a; then\n    b # c\n\n  fi\n- |-\n  x\n  y\n- \" a\\nb\"\n\
             - \"a\\n\\n\"\nx: |-\n  a\n  b\n"
        );
        assert!(YamlDocument::parse("t", &text).is_parsed());
    }
}

//! Parses the YAML of a Compose file.
//!
//! The dialect of our configuration files tolerates the same wrong indentation as Docker Compose, and has better
//! error messages than a strict parser. It lacks core tags such as `!!str`, explicit keys and multiple documents.
//! A file that it refuses is therefore read again as standard YAML, within the same limits.

use std::collections::{HashMap, HashSet};
use std::str::Chars;

use common::config::guard::{MAX_DEPTH, MAX_FILE_BYTES, MAX_NODES};
use common::config::node::{LocatedYamlNode, YamlNodeContent};
use common::config::source::{ConfigSourceLocation, ConfigSourceMap};
use common::config::YamlDocument;
use yaml_rust2::parser::{Event, Parser, Tag};
use yaml_rust2::scanner::{Marker, TScalarStyle};

/// Towards `MAX_NODES`, a string counts as one more value for each `BYTES_PER_NODE` bytes.
const BYTES_PER_NODE: usize = 64;
const CORE_TAG_PREFIX: &str = "tag:yaml.org,2002:";
const CORE_TAGS: [&str; 8] = ["bool", "float", "int", "map", "merge", "null", "seq", "str"];
const COMPOSE_TAGS: [&str; 2] = ["override", "reset"];

/// Returns the documents in `text`, which is the content of `file`.
pub fn parse_documents(file: &str, text: &str) -> Result<(Vec<LocatedYamlNode>, ConfigSourceMap), String> {
    let problems = match YamlDocument::parse(file, text).into_node() {
        Ok((node, sources)) => return Ok((vec![node], sources)),
        Err(problems) => problems,
    };
    // yaml-rust2 would take a NUL character for the end of the file.
    if text.len() <= MAX_FILE_BYTES && !text.contains('\0') {
        let mut reader = StandardYamlReader::new(text);
        match reader.documents() {
            Ok(documents) => return Ok((documents, problems.sources)),
            // The dialect's error would blame valid syntax.
            Err(reason) if reader.has_extended_syntax => {
                return Err(format!("{file}:{}: {reason}", reader.location.line))
            }
            Err(_) => {}
        }
    }
    Err(problems.to_string().trim_end().to_string())
}

struct StandardYamlReader<'a> {
    parser: Parser<Chars<'a>>,
    /// The location of the last event or syntax error.
    location: ConfigSourceLocation,
    anchors: HashMap<usize, LocatedYamlNode>,
    /// The number of values so far, including the copies for anchors and aliases.
    node_count: usize,
    /// Whether a core tag or a second document has been read.
    has_extended_syntax: bool,
}

impl<'a> StandardYamlReader<'a> {
    fn new(text: &'a str) -> StandardYamlReader<'a> {
        StandardYamlReader {
            parser: Parser::new_from_str(text.trim_start_matches('\u{feff}')),
            location: common::config::source::FILE_START,
            anchors: HashMap::new(),
            node_count: 0,
            has_extended_syntax: false,
        }
    }

    fn next_event(&mut self) -> Result<Event, String> {
        let (result, marker): (_, Marker) = match self.parser.next_token() {
            Ok((event, marker)) => (Ok(event), marker),
            Err(e) => (Err(format!("invalid YAML: {}", e.info())), *e.marker()),
        };
        self.location.line = marker.line();
        self.location.column = marker.col() + 1;
        result
    }

    fn documents(&mut self) -> Result<Vec<LocatedYamlNode>, String> {
        let mut documents = Vec::new();
        loop {
            match self.next_event()? {
                Event::StreamEnd => return Ok(documents),
                Event::DocumentStart => self.has_extended_syntax |= !documents.is_empty(),
                Event::StreamStart | Event::DocumentEnd => {}
                event => {
                    let document = self.node(event, 0)?;
                    if document.content != YamlNodeContent::Null {
                        documents.push(document);
                    }
                }
            }
        }
    }

    /// Reads the value that starts with `event`.
    fn node(&mut self, event: Event, depth: usize) -> Result<LocatedYamlNode, String> {
        count(&mut self.node_count, 1, depth)?;
        let location = self.location;
        let (tag, content, anchor) = match event {
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor);
                let node = node
                    .ok_or("the alias refers to a value that contains it; remove the circular reference")?;
                count_copy(&mut self.node_count, node, depth)?;
                return Ok(node.clone());
            }
            Event::Scalar(text, style, anchor, tag) => {
                let content = scalar(text, style, tag.as_ref());
                (self.compose_tag(tag)?, content, anchor)
            }
            Event::SequenceStart(anchor, tag) => (self.compose_tag(tag)?, self.sequence(depth + 1)?, anchor),
            Event::MappingStart(anchor, tag) => (self.compose_tag(tag)?, self.mapping(depth + 1)?, anchor),
            _ => return Err("invalid YAML: expected a value".into()),
        };
        let node = LocatedYamlNode {
            location,
            tag,
            content,
        };
        if anchor != 0 {
            count_copy(&mut self.node_count, &node, depth)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    /// Returns the tag if it controls the merging of files. The model keeps scalars as text, so it needs no core tags.
    fn compose_tag(&mut self, tag: Option<Tag>) -> Result<Option<String>, String> {
        let Some(Tag { handle, suffix }) = tag else {
            return Ok(None);
        };
        if handle == CORE_TAG_PREFIX {
            self.has_extended_syntax = true;
            if CORE_TAGS.contains(&suffix.as_str()) {
                return Ok(None);
            }
        } else if COMPOSE_TAGS.contains(&suffix.as_str()) {
            return Ok(Some(suffix));
        }
        Err(format!(
            "the YAML tag {suffix:?} is not supported; write the value without it"
        ))
    }

    fn sequence(&mut self, depth: usize) -> Result<YamlNodeContent, String> {
        let mut items = Vec::new();
        loop {
            match self.next_event()? {
                Event::SequenceEnd => return Ok(YamlNodeContent::List(items)),
                event => items.push(self.node(event, depth)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<YamlNodeContent, String> {
        let mut entries = Vec::new();
        let mut merged = Vec::new();
        let mut keys = HashSet::new();
        loop {
            let key = match self.next_event()? {
                Event::MappingEnd => break,
                event => self.node(event, depth)?,
            };
            let YamlNodeContent::Text { text: name, quoted } = key.content else {
                return Err("a key must be a string; put it in quotes".into());
            };
            if !keys.insert(name.clone()) {
                return Err(format!(
                    "{name:?} is defined twice; remove one of the definitions"
                ));
            }
            let event = self.next_event()?;
            let mut value = self.node(event, depth)?;
            value.location = key.location;
            if name == "<<" && !quoted {
                add_merged_entries(&mut merged, value)?;
            } else {
                entries.push((name, value));
            }
        }
        merged.retain(|(name, _)| keys.insert(name.clone()));
        merged.append(&mut entries);
        Ok(YamlNodeContent::Map(merged))
    }
}

fn scalar(text: String, style: TScalarStyle, tag: Option<&Tag>) -> YamlNodeContent {
    let quoted = match tag.map(|tag| tag.suffix.as_str()) {
        Some("str") => true,
        Some("null" | "merge") => false,
        _ => style != TScalarStyle::Plain,
    };
    if !quoted && ["", "~", "null", "Null", "NULL"].contains(&text.as_str()) {
        return YamlNodeContent::Null;
    }
    YamlNodeContent::Text { text, quoted }
}

/// Adds the entries that `value`, the value of a merge key, supplies.
fn add_merged_entries(
    merged: &mut Vec<(String, LocatedYamlNode)>,
    value: LocatedYamlNode,
) -> Result<(), String> {
    match value.content {
        YamlNodeContent::Map(entries) => merged.extend(entries),
        YamlNodeContent::List(items) => {
            for item in items {
                add_merged_entries(merged, item)?;
            }
        }
        _ => return Err("`<<` needs a mapping or a list of mappings".into()),
    }
    Ok(())
}

/// Adds `nodes` values at `depth` to `total`, and enforces the limits.
fn count(total: &mut usize, nodes: usize, depth: usize) -> Result<(), String> {
    *total += nodes;
    if depth >= MAX_DEPTH {
        return Err(format!(
            "nested deeper than {MAX_DEPTH} levels; flatten the structure"
        ));
    }
    if *total > MAX_NODES {
        return Err(format!(
            "more than {MAX_NODES} values after expanding aliases; use fewer aliases or split the file"
        ));
    }
    Ok(())
}

/// Counts a copy of `node` before it is made.
fn count_copy(total: &mut usize, node: &LocatedYamlNode, depth: usize) -> Result<(), String> {
    count(total, 1, depth)?;
    match &node.content {
        YamlNodeContent::Null => Ok(()),
        YamlNodeContent::Text { text, .. } => count(total, text.len() / BYTES_PER_NODE, depth),
        YamlNodeContent::List(items) => items
            .iter()
            .try_for_each(|item| count_copy(total, item, depth + 1)),
        YamlNodeContent::Map(entries) => entries.iter().try_for_each(|(key, value)| {
            count(total, key.len() / BYTES_PER_NODE, depth)?;
            count_copy(total, value, depth + 1)
        }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{json, Value};

    use super::*;

    fn parse(text: &str) -> Result<Value, String> {
        let (documents, sources) = parse_documents("compose.yaml", text)?;
        let to_json = |node| YamlDocument::from_node(node, sources.clone()).json_view();
        Ok(documents.into_iter().map(to_json).collect())
    }

    #[test]
    fn accepts_syntax_that_the_dialect_lacks() {
        for (text, expected) in [
            (
                "a: !!str 1\nb: !!str null\nc:\n",
                json!([{"a": "1", "b": "null", "c": null}]),
            ),
            ("? a\n: b\n? c\n", json!([{"a": "b", "c": null}])),
            ("a: b\n---\nc: d\n---\n", json!([{"a": "b"}, {"c": "d"}])),
            (
                "a: 1\n!!merge <<: [&x {a: 2, b: 2}, {b: 3}]\nc: *x\n",
                json!([{"a": 1, "b": 2, "c": {"a": 2, "b": 2}}]),
            ),
        ] {
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn an_error_after_a_core_tag_names_its_own_line() {
        for (line, reason) in [
            ("a: 2", "\"a\" is defined twice"),
            ("b: c: d", "invalid YAML"),
            ("b: !!binary YQ==", "the YAML tag \"binary\""),
            ("b: &b [*b]", "the alias refers to a value that contains it"),
            (
                &format!("b: {}{}", "[".repeat(150), "]".repeat(150)),
                "nested deeper",
            ),
        ] {
            let error = parse(&format!("a: !!str 1\n{line}\n")).unwrap_err();
            assert!(error.starts_with(&format!("compose.yaml:2: {reason}")), "{error}");
        }
    }

    #[test]
    fn aliases_cannot_exceed_the_limits() {
        for (copies, reason) in [(10, "after expanding aliases"), (1, "nested deeper")] {
            let mut text = "a0: &a0 !!str x\n".to_string();
            for level in 1..200 {
                text += &format!(
                    "a{level}: &a{level} [{}]\n",
                    format!("*a{}, ", level - 1).repeat(copies)
                );
            }
            assert!(parse(&text).unwrap_err().contains(reason));
        }
    }
}

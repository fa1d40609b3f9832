//! Parses the YAML of a Compose file, and resolves its aliases and merge keys.

use std::collections::{HashMap, HashSet};

use common::config::guard::{MAX_DEPTH, MAX_NODES};
use granit_parser::{Event, Marker, Parser, ScalarStyle, StrInput, Tag};

use super::tree::{ComposeYamlNode, ComposeYamlValue};

/// Towards `MAX_NODES`, a string counts as one more value for each `BYTES_PER_NODE` bytes.
const BYTES_PER_NODE: usize = 64;
/// The model keeps scalars as text, so these tags need no conversion.
const CORE_TAGS: [&str; 8] = ["bool", "float", "int", "map", "merge", "null", "seq", "str"];

/// Returns the documents in `text`, which is the content of `file`.
///
/// Errors have the form `FILE:LINE:COLUMN: REASON`.
pub fn parse_documents(file: &str, text: &str) -> Result<Vec<ComposeYamlNode>, String> {
    // These options select the behavior of Docker Compose's parser.
    let options = granit_parser::options! {
        block_scalar_eof_without_line_feed: true,
    };
    let mut reader = YamlReader {
        file,
        parser: Parser::new_from_str_with_options(text, options),
        position: Marker::new(0, 1, 0),
        anchors: HashMap::new(),
        node_count: 0,
    };
    reader.documents().map_err(|reason| {
        let position = reader.position;
        format!("{file}:{}:{}: {reason}", position.line(), position.col() + 1)
    })
}

struct YamlReader<'a> {
    file: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    /// The position of the last event or syntax error.
    position: Marker,
    anchors: HashMap<usize, ComposeYamlNode>,
    /// The number of values so far, including the copies for anchors and aliases.
    node_count: usize,
}

impl<'a> YamlReader<'a> {
    fn next_event(&mut self) -> Result<Event<'a>, String> {
        match self.parser.next().ok_or("invalid YAML: the file is incomplete")? {
            Ok((event, span)) => {
                self.position = span.start;
                Ok(event)
            }
            Err(e) => {
                self.position = *e.marker();
                Err(format!("invalid YAML: {}", e.info()))
            }
        }
    }

    fn documents(&mut self) -> Result<Vec<ComposeYamlNode>, String> {
        let mut documents = Vec::new();
        loop {
            match self.next_event()? {
                Event::StreamEnd { .. } => return Ok(documents),
                event if event.is_node() => {
                    let document = self.node(event, 0)?;
                    if document.value != ComposeYamlValue::Null {
                        documents.push(document);
                    }
                }
                _ => {}
            }
        }
    }

    /// Reads the value that starts with `event`.
    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<ComposeYamlNode, String> {
        count(&mut self.node_count, 1, depth)?;
        if let Some(anchor) = event.alias_id() {
            let node = self.anchors.get(&anchor);
            let node =
                node.ok_or("the alias refers to a value that contains it; remove the circular reference")?;
            count_copy(&mut self.node_count, node, depth)?;
            return Ok(node.clone());
        }
        let node = ComposeYamlNode {
            location: format!("{}:{}", self.file, self.position.line()).into(),
            tag: local_tag(event.tag())?,
            value: match &event {
                Event::Scalar { value, style, .. } => scalar(value, *style, event.tag()),
                Event::SequenceStart { .. } => self.sequence(depth + 1)?,
                Event::MappingStart { .. } => self.mapping(depth + 1)?,
                _ => return Err("invalid YAML: expected a value".into()),
            },
            references: None,
        };
        if let Some(anchor) = event.anchor_id() {
            count_copy(&mut self.node_count, &node, depth)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn sequence(&mut self, depth: usize) -> Result<ComposeYamlValue, String> {
        let mut items = Vec::new();
        loop {
            match self.next_event()? {
                Event::SequenceEnd { .. } => return Ok(ComposeYamlValue::List(items)),
                event => items.push(self.node(event, depth)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<ComposeYamlValue, String> {
        let mut entries = Vec::new();
        let mut merged = Vec::new();
        let mut keys = HashSet::new();
        loop {
            let event = self.next_event()?;
            if matches!(event, Event::MappingEnd { .. }) {
                break;
            }
            let is_merge_key = matches!(event.scalar(), Some(("<<", ScalarStyle::Plain { .. })));
            let key = self.node(event, depth)?;
            let ComposeYamlValue::Text(name) = key.value else {
                return Err("a key must be a string; put it in quotes".into());
            };
            if !keys.insert(name.clone()) {
                return Err(if is_merge_key {
                    "`<<` is used twice; merge several anchors as in `<<: [*a, *b]`".into()
                } else {
                    format!("{name:?} is defined twice; remove one of the definitions")
                });
            }
            let event = self.next_event()?;
            let mut value = self.node(event, depth)?;
            value.location = key.location;
            if is_merge_key {
                add_merged_entries(&mut merged, value)?;
            } else {
                entries.push((name, value));
            }
        }
        merged.retain(|(name, _)| keys.insert(name.clone()));
        merged.append(&mut entries);
        Ok(ComposeYamlValue::Map(merged))
    }
}

/// Returns the name of a tag such as `!reset`.
fn local_tag(tag: Option<&Tag>) -> Result<Option<String>, String> {
    let Some(tag) = tag else {
        return Ok(None);
    };
    if tag.handle() == "!" {
        return Ok(Some(tag.suffix().into()));
    }
    if CORE_TAGS.contains(&tag.suffix()) {
        return Ok(None);
    }
    Err(format!(
        "the YAML tag {:?} is not supported; write the value without it",
        tag.suffix()
    ))
}

fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> ComposeYamlValue {
    let is_string = match tag.map(Tag::suffix) {
        Some("str") => true,
        Some("null") => false,
        _ => !matches!(style, ScalarStyle::Plain { .. }),
    };
    if !is_string && ["", "~", "null", "Null", "NULL"].contains(&text) {
        return ComposeYamlValue::Null;
    }
    ComposeYamlValue::Text(text.into())
}

/// Adds the entries that `value`, the value of a merge key, supplies.
fn add_merged_entries(
    merged: &mut Vec<(String, ComposeYamlNode)>,
    value: ComposeYamlNode,
) -> Result<(), String> {
    match value.value {
        ComposeYamlValue::Map(entries) => merged.extend(entries),
        ComposeYamlValue::List(items) => {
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
fn count_copy(total: &mut usize, node: &ComposeYamlNode, depth: usize) -> Result<(), String> {
    count(total, 1, depth)?;
    match &node.value {
        ComposeYamlValue::Null => Ok(()),
        ComposeYamlValue::Text(text) => count(total, text.len() / BYTES_PER_NODE, depth),
        ComposeYamlValue::List(items) => items
            .iter()
            .try_for_each(|item| count_copy(total, item, depth + 1)),
        ComposeYamlValue::Map(entries) => entries.iter().try_for_each(|(key, value)| {
            count(total, key.len() / BYTES_PER_NODE, depth)?;
            count_copy(total, value, depth + 1)
        }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{json, Value};

    use super::*;

    fn to_json(node: &ComposeYamlNode) -> Value {
        match &node.value {
            ComposeYamlValue::Null => Value::Null,
            ComposeYamlValue::Text(text) => text.as_str().into(),
            ComposeYamlValue::List(items) => items.iter().map(to_json).collect(),
            ComposeYamlValue::Map(entries) => entries
                .iter()
                .map(|(key, item)| (key.clone(), to_json(item)))
                .collect(),
        }
    }

    fn parse(text: &str) -> Result<Value, String> {
        Ok(parse_documents("compose.yaml", text)?
            .iter()
            .map(to_json)
            .collect())
    }

    #[test]
    fn reads_tags_explicit_keys_merges_and_several_documents() {
        for (text, expected) in [
            ("", json!([])),
            (
                "a: !!str 1\nb: !!str null\nc:\nd: !!str\n",
                json!([{"a": "1", "b": "null", "c": null, "d": ""}]),
            ),
            ("? a\n: b\n? c\n", json!([{"a": "b", "c": null}])),
            ("a: b\n---\nc: d\n---\n", json!([{"a": "b"}, {"c": "d"}])),
            (
                "a: 1\n!!merge <<: [&x {a: 2, b: 2}, {b: 3}]\nc: *x\n",
                json!([{"a": "1", "b": "2", "c": {"a": "2", "b": "2"}}]),
            ),
        ] {
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
    }

    /// The results are those of `docker compose config`.
    #[test]
    fn accepts_the_same_wrong_indentation_as_docker_compose() {
        for (value, expected) in [
            ("[\n    a,\n    b\n  ]\n", json!(["a", "b"])),
            ("[a,\nb]\n", json!(["a", "b"])),
            ("{\n  a: b\n  }\n", json!({"a": "b"})),
            ("\"a\n  b\"\n", json!("a b")),
            ("'\n    a\n  '\n", json!(" a ")),
            ("\ta\t# comment\n", json!("a")),
            ("|\r\n    a\r\n    b", json!("a\nb")),
        ] {
            let text = format!("web:\n  command: {value}");
            assert_eq!(
                parse(&text),
                Ok(json!([{"web": {"command": expected}}])),
                "{text}"
            );
        }
    }

    #[test]
    fn an_error_names_its_line() {
        for (line, reason) in [
            ("a: 2", "\"a\" is defined twice"),
            ("b: {<<: {}, <<: {}}", "`<<: [*a, *b]`"),
            ("b: c: d", "invalid YAML"),
            ("b: c\0d", "invalid YAML"),
            ("b: !!binary YQ==", "the YAML tag \"binary\""),
            ("b: &b [*b]", "the alias refers to a value that contains it"),
            (
                &format!("b: {}{}", "[".repeat(150), "]".repeat(150)),
                "nested deeper",
            ),
        ] {
            let error = parse(&format!("a: 1\n{line}\n")).unwrap_err();
            assert!(
                error.starts_with("compose.yaml:2:") && error.contains(reason),
                "{error}"
            );
        }
    }

    #[test]
    fn aliases_cannot_exceed_the_limits() {
        for (copies, reason) in [(10, "after expanding aliases"), (1, "nested deeper")] {
            let mut text = "a0: &a0 x\n".to_string();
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

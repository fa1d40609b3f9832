//! Converts YAML 1.2, as written by build tools, to JSON values.
//!
//! The limits on size, depth and number of values that [`common::config::guard`] defines apply after aliases
//! are expanded. The checking code of that module is not used here, because it also enforces the restricted
//! YAML dialect of configuration files.

use std::collections::HashMap;

use common::config::guard::{MAX_DEPTH, MAX_NODES};
use granit_parser::{Event, Marker, Parser, ScalarStyle, Tag};
use serde_json::{Map, Number, Value};
use verwalter_model::schedule::canonical;

/// `MAX_NODES` limits the number of values in a YAML document. A string counts as one value, plus one more
/// value for each `BYTES_PER_NODE` bytes of its length.
const BYTES_PER_NODE: usize = 64;

/// Parses a YAML document and discards any warning about duplicate keys. Used for tests and fuzzing.
pub fn read(text: &str) -> Result<Value, String> {
    parse_with_warning(text).map(|(value, _)| value)
}

/// Parses the first YAML document. Empty input yields null.
///
/// Also returns a warning for the first duplicate key. YAML forbids duplicate keys, but such files exist in
/// practice. Warnings and errors have the form `LINE:COLUMN: message`.
pub(super) fn parse_with_warning(text: &str) -> Result<(Value, Option<String>), String> {
    let mut warning = None;
    let mut builder = YamlToJsonBuilder::default();
    for parsed in Parser::new_from_str(text) {
        let (event, span) = parsed.map_err(|e| format_with_position(e.marker(), &e.info()))?;
        let at = span.start;
        if matches!(event, Event::DocumentEnd { .. }) {
            break;
        }
        builder
            .handle_event(event)
            .map_err(|e| format_with_position(&at, &e))?;
        if let Some(key) = builder.duplicate_key.take().filter(|_| warning.is_none()) {
            warning = Some(format_with_position(&at, &super::duplicate_key_warning(&key)));
        }
    }
    Ok((builder.result, warning))
}

fn format_with_position(at: &Marker, message: &str) -> String {
    format!("{}:{}: {}", at.line(), at.col() + 1, message.replace('\n', " "))
}

/// A YAML sequence or mapping whose end has not been parsed yet.
struct UnfinishedYamlCollection {
    anchor: usize,
    /// The size of this collection's contents, as a number of values. A long string counts as several values.
    /// The size is checked against the document size limit, `MAX_NODES`.
    weight: usize,
    items: YamlCollectionItems,
}

enum YamlCollectionItems {
    List(Vec<Value>),
    /// The entries of a YAML mapping that have been parsed so far, and a key whose value has not been parsed
    /// yet.
    Mapping(Map<String, Value>, Option<String>),
}

#[derive(Default)]
struct YamlToJsonBuilder {
    open: Vec<UnfinishedYamlCollection>,
    /// The values that have a YAML anchor, by anchor ID. Each value is paired with its size, as a number of
    /// nested values. The size is added to the document size each time an alias refers to the anchor.
    anchors: HashMap<usize, (Value, usize)>,
    /// The size of the document parsed so far, as a number of values. A long string counts as several values,
    /// and an alias has the size of the value that it refers to. The total must not exceed `MAX_NODES`.
    total_weight: usize,
    /// The mapping key that was just parsed, if it is a duplicate of an earlier key in the same mapping.
    duplicate_key: Option<String>,
    result: Value,
}

impl YamlToJsonBuilder {
    fn handle_event(&mut self, event: Event<'_>) -> Result<(), String> {
        match event {
            Event::Scalar {
                value,
                style,
                anchor_id: anchor,
                tag,
                ..
            } => {
                let text = value.into_owned();
                let weight = 1 + text.len() / BYTES_PER_NODE;
                // Mapping keys always become strings. If a key is a YAML keyword such as `TRUE` or `Null`,
                // keep its original spelling.
                let is_keyword = ["True", "TRUE", "False", "FALSE", "Null", "NULL"].contains(&&*text);
                let value = if is_keyword && self.expects_key() {
                    Value::String(text)
                } else {
                    parse_scalar(text, style, tag.as_deref())?
                };
                self.add_scalar(value, weight, anchor)
            }
            Event::Alias {
                anchor_id: anchor, ..
            } => {
                let anchored = self.anchors.get(&anchor);
                let (_, weight) = anchored
                    .ok_or("the alias refers to a value that contains it; remove the circular reference")?;
                // Check the document size limit before copying the value that the alias refers to.
                self.add_weight(*weight)?;
                let (value, weight) = self.anchors.get(&anchor).cloned().unwrap_or_default();
                self.push_value(value, weight)
            }
            Event::SequenceStart {
                anchor_id: anchor, ..
            } => self.begin_collection(anchor, YamlCollectionItems::List(Vec::new())),
            Event::MappingStart {
                anchor_id: anchor, ..
            } => self.begin_collection(anchor, YamlCollectionItems::Mapping(Map::new(), None)),
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.end_collection(),
            _ => Ok(()),
        }
    }

    fn expects_key(&self) -> bool {
        matches!(
            self.open.last().map(|open| &open.items),
            Some(YamlCollectionItems::Mapping(_, None))
        )
    }

    fn begin_collection(&mut self, anchor: usize, items: YamlCollectionItems) -> Result<(), String> {
        if self.open.len() >= MAX_DEPTH {
            return Err(format!(
                "nested deeper than {MAX_DEPTH} levels; flatten the structure"
            ));
        }
        if self.expects_key() {
            return Err(
                "a list or mapping cannot be a key; if the key is meant as a string, put it in \
                quotes"
                    .into(),
            );
        }
        self.open.push(UnfinishedYamlCollection {
            anchor,
            weight: 0,
            items,
        });
        Ok(())
    }

    fn end_collection(&mut self) -> Result<(), String> {
        let Some(open) = self.open.pop() else {
            return Ok(());
        };
        let value = match open.items {
            YamlCollectionItems::List(items) => Value::Array(items),
            YamlCollectionItems::Mapping(items, _) => Value::Object(items),
        };
        // The items of the sequence or mapping were already added to the document size when they were parsed.
        // Add only 1 for the collection itself.
        self.add_weight(1)?;
        self.store_anchor(&value, open.weight + 1, open.anchor);
        self.push_value(value, open.weight + 1)
    }

    fn add_scalar(&mut self, value: Value, weight: usize, anchor: usize) -> Result<(), String> {
        self.add_weight(weight)?;
        self.store_anchor(&value, weight, anchor);
        self.push_value(value, weight)
    }

    fn add_weight(&mut self, weight: usize) -> Result<(), String> {
        self.total_weight += weight;
        if self.total_weight > MAX_NODES {
            Err(format!(
                "more than {MAX_NODES} values after expanding aliases; use fewer aliases or split the \
                 file"
            ))
        } else {
            Ok(())
        }
    }

    fn store_anchor(&mut self, value: &Value, weight: usize, anchor: usize) {
        if anchor != 0 {
            self.anchors.insert(anchor, (value.clone(), weight));
        }
    }

    /// Adds `value` to the innermost YAML sequence or mapping that is still being parsed. If there is none,
    /// `value` becomes the result of the whole document.
    fn push_value(&mut self, value: Value, weight: usize) -> Result<(), String> {
        let Some(open) = self.open.last_mut() else {
            self.result = value;
            return Ok(());
        };
        open.weight += weight;
        match &mut open.items {
            YamlCollectionItems::List(items) => items.push(value),
            YamlCollectionItems::Mapping(items, key) => match key.take() {
                Some(key) => drop(items.insert(key, value)),
                None => {
                    *key = Some(key_text(value)?);
                    self.duplicate_key = key.as_ref().filter(|key| items.contains_key(*key)).cloned();
                }
            },
        }
        Ok(())
    }
}

fn key_text(value: Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text),
        Value::Bool(_) | Value::Number(_) => Ok(canonical::to_json(&value)),
        Value::Null => Err("null cannot be a key; put it in quotes".into()),
        Value::Array(_) | Value::Object(_) => {
            Err("a list or mapping cannot be a key; if the key is meant as \
            a string, put it in quotes"
                .into())
        }
    }
}

/// Converts a YAML scalar to JSON. Quoted, block and tagged scalars are always strings.
fn parse_scalar(text: String, style: ScalarStyle, tag: Option<&Tag>) -> Result<Value, String> {
    if !matches!(style, ScalarStyle::Plain { .. }) || tag.is_some() {
        return Ok(Value::String(text));
    }
    match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" => Ok(Value::Null),
        "true" | "True" | "TRUE" => Ok(Value::Bool(true)),
        "false" | "False" | "FALSE" => Ok(Value::Bool(false)),
        _ => parse_number(&text).map(|number| number.unwrap_or(Value::String(text))),
    }
}

/// Parses a YAML number. Returns `None` if `text` is not a number.
fn parse_number(text: &str) -> Result<Option<Value>, String> {
    let unsigned = text.trim_start_matches(['-', '+', '.']);
    if matches!(unsigned, "inf" | "Inf" | "INF" | "nan" | "NaN" | "NAN") && text.contains('.') {
        return Err(format!("{text} cannot be represented in JSON; put it in quotes"));
    }
    let radix = |prefix, radix| {
        let digits = text.strip_prefix(prefix)?;
        i64::from_str_radix(digits.strip_prefix('+').map_or(digits, |_| ""), radix).ok()
    };
    let integer = radix("0x", 16)
        .or_else(|| radix("0o", 8))
        .or_else(|| text.parse().ok());
    if let Some(integer) = integer {
        return Ok(Some(integer.into()));
    }
    if !text.bytes().all(|b| b.is_ascii_digit() || b"+-.eE".contains(&b)) {
        return Ok(None);
    }
    let Ok(float) = text.parse::<f64>() else {
        return Ok(None);
    };
    let number =
        Number::from_f64(float).ok_or(format!("{text} is too large for a number; put it in quotes"))?;
    Ok(Some(number.into()))
}

//! YAML 1.2 as build tools write it, to JSON values.
//!
//! Size, depth and number of values have the limits of all YAML ([`crate::config::guard`]), with aliases
//! expanded. The guard itself stands before another reader, whose dialect it enforces.

use std::collections::HashMap;

use serde_json::{Map, Number, Value};
use yaml_rust2::parser::{Event, Parser, Tag};
use yaml_rust2::scanner::{Marker, TScalarStyle};

use crate::config::guard::{MAX_DEPTH, MAX_NODES};
use crate::verwalter::schedule::canonical;

/// Bytes of text that count as one value.
const TEXT: usize = 64;

/// Only the value, for tests and fuzzing.
#[cfg(any(test, feature = "internals"))]
pub fn read(text: &str) -> Result<Value, String> {
    read_with_remark(text).map(|(value, _)| value)
}

/// The first document; nothing at all is null. The remark is about the first key that stands twice: YAML forbids that, but such files
/// are in use.
///
/// Remark and errors: `LINE:COLUMN: what`.
pub(super) fn read_with_remark(text: &str) -> Result<(Value, Option<String>), String> {
    let mut remark = None;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut parser = Parser::new_from_str(text);
    let mut builder = Builder::default();
    loop {
        let (event, at) = parser.next_token().map_err(|e| place(e.marker(), e.info()))?;
        if matches!(event, Event::DocumentEnd | Event::StreamEnd) {
            return Ok((builder.result, remark));
        }
        builder.event(event).map_err(|e| place(&at, &e))?;
        if let Some(key) = builder.twice.take().filter(|_| remark.is_none()) {
            remark = Some(place(&at, &super::twice(&key)));
        }
    }
}

fn place(at: &Marker, what: &str) -> String {
    format!("{}:{}: {}", at.line(), at.col() + 1, what.replace('\n', " "))
}

/// A list or mapping that has begun.
struct Open {
    anchor: usize,
    /// Values within, see [`Builder::add`].
    weight: usize,
    items: Items,
}

enum Items {
    List(Vec<Value>),
    /// With the key whose value comes next.
    Mapping(Map<String, Value>, Option<String>),
}

#[derive(Default)]
struct Builder {
    open: Vec<Open>,
    /// Values that aliases stand for, with their weight.
    anchors: HashMap<usize, (Value, usize)>,
    /// Weight of everything so far, aliases expanded.
    total: usize,
    /// The key that was just read is there already.
    twice: Option<String>,
    result: Value,
}

impl Builder {
    fn event(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let weight = 1 + text.len() / TEXT;
                // Keys become texts anyway: `TRUE` and `Null` are found as they are written.
                let is_word = ["True", "TRUE", "False", "FALSE", "Null", "NULL"].contains(&&*text);
                let value = match is_word && self.awaits_key() {
                    true => Value::String(text),
                    false => scalar(text, style, tag.as_ref())?,
                };
                self.add(value, weight, anchor)
            }
            Event::Alias(anchor) => {
                let found = self.anchors.get(&anchor);
                let (_, weight) = found
                    .ok_or("the alias refers to a value that contains it; remove the circular reference")?;
                // Before it is copied.
                self.count(*weight)?;
                let (value, weight) = self.anchors.get(&anchor).cloned().unwrap_or_default();
                self.put(value, weight)
            }
            Event::SequenceStart(anchor, _) => self.begin(anchor, Items::List(Vec::new())),
            Event::MappingStart(anchor, _) => self.begin(anchor, Items::Mapping(Map::new(), None)),
            Event::SequenceEnd | Event::MappingEnd => self.end(),
            _ => Ok(()),
        }
    }

    fn awaits_key(&self) -> bool {
        matches!(
            self.open.last().map(|open| &open.items),
            Some(Items::Mapping(_, None))
        )
    }

    fn begin(&mut self, anchor: usize, items: Items) -> Result<(), String> {
        if self.open.len() >= MAX_DEPTH {
            return Err(format!(
                "nested deeper than {MAX_DEPTH} levels; flatten the structure"
            ));
        }
        if self.awaits_key() {
            return Err("a list or mapping cannot be a key".into());
        }
        self.open.push(Open {
            anchor,
            weight: 0,
            items,
        });
        Ok(())
    }

    fn end(&mut self) -> Result<(), String> {
        let Some(open) = self.open.pop() else {
            return Ok(());
        };
        let value = match open.items {
            Items::List(items) => Value::Array(items),
            Items::Mapping(items, _) => Value::Object(items),
        };
        // What is within has been counted.
        self.count(1)?;
        self.remember(&value, open.weight + 1, open.anchor);
        self.put(value, open.weight + 1)
    }

    fn add(&mut self, value: Value, weight: usize, anchor: usize) -> Result<(), String> {
        self.count(weight)?;
        self.remember(&value, weight, anchor);
        self.put(value, weight)
    }

    fn count(&mut self, weight: usize) -> Result<(), String> {
        self.total += weight;
        match self.total > MAX_NODES {
            true => Err(format!(
                "more than {MAX_NODES} values after expanding aliases; use fewer aliases or split the \
                 file"
            )),
            false => Ok(()),
        }
    }

    fn remember(&mut self, value: &Value, weight: usize, anchor: usize) {
        if anchor != 0 {
            self.anchors.insert(anchor, (value.clone(), weight));
        }
    }

    /// Puts a value where the next one belongs.
    fn put(&mut self, value: Value, weight: usize) -> Result<(), String> {
        let Some(open) = self.open.last_mut() else {
            self.result = value;
            return Ok(());
        };
        open.weight += weight;
        match &mut open.items {
            Items::List(items) => items.push(value),
            Items::Mapping(items, key) => match key.take() {
                Some(key) => drop(items.insert(key, value)),
                None => {
                    *key = Some(key_text(value)?);
                    self.twice = key.as_ref().filter(|key| items.contains_key(*key)).cloned();
                }
            },
        }
        Ok(())
    }
}

fn key_text(value: Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text),
        Value::Bool(_) | Value::Number(_) => Ok(canonical::text(&value)),
        Value::Null => Err("null cannot be a key; put it in quotes".into()),
        Value::Array(_) | Value::Object(_) => Err("a list or mapping cannot be a key".into()),
    }
}

/// Whatever has quotes, a block sign or a tag is a text.
fn scalar(text: String, style: TScalarStyle, tag: Option<&Tag>) -> Result<Value, String> {
    if style != TScalarStyle::Plain || tag.is_some() {
        return Ok(Value::String(text));
    }
    match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" => Ok(Value::Null),
        "true" | "True" | "TRUE" => Ok(Value::Bool(true)),
        "false" | "False" | "FALSE" => Ok(Value::Bool(false)),
        _ => number(&text).map(|number| number.unwrap_or(Value::String(text))),
    }
}

/// `None`: no number.
fn number(text: &str) -> Result<Option<Value>, String> {
    let unsigned = text.trim_start_matches(['-', '+', '.']);
    if matches!(unsigned, "inf" | "Inf" | "INF" | "nan" | "NaN" | "NAN") && text.contains('.') {
        return Err(format!("{text} cannot be represented in JSON; put it in quotes"));
    }
    let radix = |prefix, radix| {
        let digits = text.strip_prefix(prefix)?;
        i64::from_str_radix(digits.strip_prefix('+').map_or(digits, |_| ""), radix).ok()
    };
    let whole = radix("0x", 16)
        .or_else(|| radix("0o", 8))
        .or_else(|| text.parse().ok());
    if let Some(whole) = whole {
        return Ok(Some(whole.into()));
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

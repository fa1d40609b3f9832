//! Converts YAML 1.2, as written by build tools, to JSON values.

use common::yaml::{self, YamlError, YamlNode, YamlOptions, YamlReader, YamlValue};
use serde_json::{Map, Number, Value};
use verwalter_model::schedule::canonical;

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
    let document = YamlReader::new(text, YamlOptions::default()).next_document();
    let value = document.and_then(|document| match document {
        Some(document) => to_json(&document, &mut warning),
        None => Ok(Value::Null),
    });
    let value = value.map_err(|e| e.to_string())?;
    Ok((value, warning))
}

fn to_json(node: &YamlNode, warning: &mut Option<String>) -> Result<Value, YamlError> {
    match &node.value {
        YamlValue::Scalar { text, is_plain: true } if node.tag.is_none() => {
            parse_plain_scalar(text).map_err(|reason| node.error(&reason))
        }
        YamlValue::Scalar { text, .. } => Ok(text.as_str().into()),
        YamlValue::List(items) => items.iter().map(|item| to_json(item, warning)).collect(),
        YamlValue::Map(entries) => {
            let mut object = Map::new();
            for (key, value) in entries {
                let name = key_text(key)?;
                if object.contains_key(&name) {
                    warning
                        .get_or_insert_with(|| key.error(&super::duplicate_key_warning(&name)).to_string());
                }
                object.insert(name, to_json(value, warning)?);
            }
            Ok(object.into())
        }
    }
}

fn key_text(key: &YamlNode) -> Result<String, YamlError> {
    let YamlValue::Scalar { text, .. } = &key.value else {
        return Err(
            key.error("a list or mapping cannot be a key; if the key is meant as a string, put it in quotes")
        );
    };
    if ["True", "TRUE", "False", "FALSE", "Null", "NULL"].contains(&text.as_str()) {
        return Ok(text.clone());
    }
    match to_json(key, &mut None)? {
        Value::String(text) => Ok(text),
        Value::Null => Err(key.error("null cannot be a key; put it in quotes")),
        value => Ok(canonical::to_json(&value)),
    }
}

fn parse_plain_scalar(text: &str) -> Result<Value, String> {
    match text {
        _ if yaml::is_null(text) => Ok(Value::Null),
        "true" | "True" | "TRUE" => Ok(Value::Bool(true)),
        "false" | "False" | "FALSE" => Ok(Value::Bool(false)),
        _ => Ok(parse_number(text)?.unwrap_or(text.into())),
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

//! Prints the canonical form as YAML. Unlike in `vagga.yaml`, a string that resembles a number or a boolean needs quotes.

use serde_json::Value;

/// The words that YAML 1.1 reads as a boolean or as null.
const RESERVED_WORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

pub fn to_yaml(value: &Value) -> String {
    lines(value).join("\n") + "\n"
}

fn lines(value: &Value) -> Vec<String> {
    let mut output = Vec::new();
    match value {
        Value::Object(entries) if !entries.is_empty() => {
            for (key, item) in entries {
                let key = format_string(key);
                if is_block(item) {
                    output.push(format!("{key}:"));
                    output.extend(lines(item).iter().map(|line| format!("  {line}")));
                } else {
                    output.push(format!("{key}: {}", lines(item).concat()));
                }
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (index, line) in items.iter().flat_map(|item| lines(item).into_iter().enumerate()) {
                output.push(format!("{} {line}", if index == 0 { '-' } else { ' ' }));
            }
        }
        Value::String(text) => output.push(format_string(text)),
        _ => output.push(value.to_string()),
    }
    output
}

fn is_block(value: &Value) -> bool {
    value.as_object().is_some_and(|entries| !entries.is_empty())
        || value.as_array().is_some_and(|items| !items.is_empty())
}

/// Every JSON string is also a double-quoted scalar of YAML.
fn format_string(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "/_.-:@=".contains(c))
        && !text.ends_with(':')
        && !RESERVED_WORDS.contains(&text.to_ascii_lowercase().as_str());
    if is_plain {
        text.into()
    } else {
        Value::from(text).to_string()
    }
}

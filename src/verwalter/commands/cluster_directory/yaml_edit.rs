//! Changes one nested key of a YAML file that its owner also edits, and keeps the other lines with their comments.

use common::config::YamlDocument;
use serde_json::{json, Value};

/// Returns `text` with the key at `path` set to `value`, or without that key if `value` is `None`.
pub fn with_value(text: &str, path: &[&str], value: Option<Value>) -> Result<String, String> {
    let parse = |text: &str| YamlDocument::parse("file", text).json_view();
    let before = parse(text);
    let mut expected = before.clone();
    set(&mut expected, path, value);
    if expected == before {
        return Ok(text.into());
    }
    let edited = edit_block(&Vec::from_iter(text.lines()), path, &expected);
    // Anchors, includes and other layouts that the line editor does not understand fail this comparison.
    if before.is_object() && parse(&edited) == expected {
        return Ok(edited);
    }
    Err(format!(
        "cannot change the key {} in this YAML layout; edit the file, and run `verwalter apply`",
        path.join(".")
    ))
}

fn set(parent: &mut Value, path: &[&str], value: Option<Value>) {
    if parent.is_null() && value.is_some() {
        *parent = json!({});
    }
    let (Some(mapping), Some((&key, rest))) = (parent.as_object_mut(), path.split_first()) else {
        return;
    };
    match value {
        Some(value) if rest.is_empty() => drop(mapping.insert(key.into(), value)),
        None if rest.is_empty() => drop(mapping.remove(key)),
        None if !mapping.contains_key(key) => {}
        value => set(mapping.entry(key).or_insert(Value::Null), rest, value),
    }
}

/// Makes the entry at `path` of the block mapping in `lines` match that of `expected`.
fn edit_block(lines: &[&str], path: &[&str], expected: &Value) -> String {
    let join = |lines: &[&str]| String::from_iter(lines.iter().map(|line| format!("{line}\n")));
    let (key, rest) = (path[0], &path[1..]);
    let indent = lines.iter().find_map(|line| indentation(line)).unwrap_or(0);
    let replacement = expected
        .get(key)
        .map_or(String::new(), |value| format_entry(indent, key, value));
    let found = lines.iter().enumerate().find_map(|(index, line)| {
        let (name, inline) = line.split_once(':')?;
        (indentation(line) == Some(indent) && name.trim().trim_matches(['"', '\'']) == key)
            .then_some((index, inline))
    });
    let Some((start, inline)) = found else {
        return join(lines) + &replacement;
    };
    let mut end = start + 1;
    for (index, line) in lines.iter().enumerate().skip(start + 1) {
        match indentation(line) {
            Some(depth) if depth > indent || line[depth..].starts_with(['-', ']', '}']) => end = index + 1,
            Some(_) => break,
            None => {}
        }
    }
    let is_block = indentation(inline).is_none() && end > start + 1;
    let entry = if is_block && !rest.is_empty() && expected[key] != json!({}) {
        join(&lines[start..=start]) + &edit_block(&lines[start + 1..end], rest, &expected[key])
    } else {
        replacement
    };
    join(&lines[..start]) + &entry + &join(&lines[end..])
}

/// Returns `None` for an empty line or a comment.
fn indentation(line: &str) -> Option<usize> {
    let content = line.trim_start();
    (!content.is_empty() && !content.starts_with('#')).then_some(line.len() - content.len())
}

fn format_entry(indent: usize, key: &str, value: &Value) -> String {
    // Domains are always quoted, because a wildcard would be a YAML alias.
    let is_setting = indent <= 2 && key.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let key = if is_setting { key.into() } else { yaml_string(key) };
    let value = match value {
        Value::Object(entries) if !entries.is_empty() => {
            let entries = entries
                .iter()
                .map(|(key, value)| format_entry(indent + 2, key, value));
            format!("\n{}", String::from_iter(entries))
        }
        Value::Array(items) => format!(
            " [{}]\n",
            Vec::from_iter(items.iter().map(Value::to_string)).join(", ")
        ),
        value => format!(" {value}\n"),
    };
    format!("{:indent$}{key}:{value}", "")
}

/// Formats `text` as a YAML string.
pub fn yaml_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

pub fn yaml_list(items: &[String]) -> String {
    let items: Vec<String> = items.iter().map(|item| yaml_string(item)).collect();
    format!("[{}]", items.join(", "))
}

/// Sets the top-level `key` of the YAML document `text`, and keeps all other lines with their comments.
/// `value` is the text after the colon.
pub fn with_yaml_key(text: &str, key: &str, value: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let is_key = |line: &&str| line.split(':').next().unwrap_or_default().replace('_', "-") == key;
    let start = lines.iter().position(is_key).unwrap_or(lines.len());
    let is_nested = |line: &&str| line.starts_with([' ', '-', ']', '}']);
    let rest = lines.get(start + 1..).unwrap_or_default();
    let block_len = rest
        .iter()
        .take_while(|line| is_nested(line) || line.is_empty() || line.starts_with('#'))
        .count();
    let value_len = rest[..block_len]
        .iter()
        .rposition(is_nested)
        .map_or(0, |last| last + 1);
    let entry = format!("{key}:{value}");
    [&lines[..start], &[entry.as_str()], &rest[value_len..]]
        .concat()
        .join("\n")
        + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_a_key_keeps_the_other_lines() {
        for (before, after) in [
            ("", "a-b: 1\n"),
            ("# note\nc: {a-b: 2}", "# note\nc: {a-b: 2}\na-b: 1\n"),
            (
                "a_b:\n- x\n# inner\n- y\n\n# note\nc: 2\n",
                "a-b: 1\n\n# note\nc: 2\n",
            ),
        ] {
            assert_eq!(with_yaml_key(before, "a-b", " 1"), after);
        }
    }

    #[test]
    fn only_the_lines_of_the_key_change() {
        let one = || Some(json!(1));
        for (before, value, after) in [
            ("z: 0", one(), "z: 0\na:\n  b: 1\n"),
            (
                "a: # x\n c: 2 # y\n\n# z\nz: 0\n",
                one(),
                "a: # x\n c: 2 # y\n b: 1\n\n# z\nz: 0\n",
            ),
            (
                "a: {b: 0,\n  c: [x]}\nz: 0\n",
                one(),
                "a:\n  b: 1\n  c: [\"x\"]\nz: 0\n",
            ),
            (
                "a:\n  'b':\n  - x\n  # y\n  c: |\n    b: 2\n",
                None,
                "a:\n  # y\n  c: |\n    b: 2\n",
            ),
            ("a:\n  b: 0\n", None, "a: {}\n"),
            ("z: 0", None, "z: 0"),
        ] {
            assert_eq!(with_value(before, &["a", "b"], value).as_deref(), Ok(after));
        }
    }

    #[test]
    fn an_edit_that_would_change_other_keys_is_refused() {
        for text in ["a:\n  b: &x 0\nz: *x\n", "{a: {b: 0}}", "a: ["] {
            assert!(with_value(text, &["a", "b"], Some(json!(1))).is_err(), "{text}");
        }
    }
}

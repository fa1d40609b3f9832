//! Changes one nested key of a YAML file that its owner also edits, and keeps the other lines with their comments.

use common::config::YamlDocument;
use common::config::line_editor::YamlLineEditor;
use common::config::write::flow;
use serde_json::{Value, json};

/// Returns `text` with the key at `path` set to `value`, or without that key if `value` is `None`.
pub fn with_value(text: &str, path: &[&str], value: Option<Value>) -> Result<String, String> {
    let parse = |text: &str| YamlDocument::parse("file", text).json_view();
    let before = parse(text);
    let mut expected = before.clone();
    set(&mut expected, path, value);
    if expected == before {
        return Ok(text.into());
    }
    let edited = edit(text, path, &expected);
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

/// Rewrites the smallest entry on `path` that makes `text` match `expected`.
fn edit(text: &str, path: &[&str], expected: &Value) -> String {
    let mut editor = YamlLineEditor::new(text);
    let mut parent = expected;
    for (depth, key) in path.iter().enumerate() {
        let entry_path = &path[..=depth];
        let value = parent.get(key);
        let is_block = editor.contains(entry_path) && !editor.has_inline_value(entry_path);
        if entry_path == path || !is_block || value == Some(&json!({})) {
            editor.set(
                entry_path,
                &value.map_or(String::new(), |value| format_entry(depth, key, value)),
            );
            break;
        }
        parent = &parent[key];
    }
    editor.to_string()
}

fn format_entry(depth: usize, key: &str, value: &Value) -> String {
    // Domains are always quoted, because a wildcard would be a YAML alias.
    let is_setting = depth <= 1 && key.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let key = if is_setting { key.into() } else { flow(&key.into()) };
    let value = match value {
        Value::Object(entries) if !entries.is_empty() => {
            let entries = entries
                .iter()
                .map(|(key, value)| format_entry(depth + 1, key, value));
            let block = String::from_iter(entries);
            String::from_iter(block.lines().map(|line| format!("\n  {line}"))) + "\n"
        }
        value => format!(" {}\n", flow(value)),
    };
    format!("{key}:{value}")
}

#[cfg(test)]
mod tests {
    use super::*;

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

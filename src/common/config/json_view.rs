//! Converts a YAML document to JSON, in the way that a text editor does before it validates the document
//! against a JSON Schema.
//!
//! Includes, merges and aliases are resolved, tags are removed, and scalars get the types of the YAML core
//! schema.

use quire::ast::{Ast, ScalarKind};
use serde_json::{Map, Number, Value as Json, json};

/// Converts a YAML tree to JSON, dropping its tags.
pub fn json_view(ast: &Ast) -> Json {
    match ast {
        Ast::Map(_, _, map) => {
            let entry = |(key, value): (&String, _)| (key.clone(), json_view(value));
            Json::Object(map.iter().map(entry).collect::<Map<_, _>>())
        }
        Ast::Seq(_, _, items) => items.iter().map(json_view).collect(),
        Ast::Scalar(_, _, ScalarKind::Plain, text) => plain(text),
        Ast::Scalar(_, _, _, text) => json!(text),
        Ast::Null(..) => Json::Null,
    }
}

/// Converts a plain scalar to null, a boolean, a number or a string according to the YAML core schema.
fn plain(text: &str) -> Json {
    match text {
        "null" | "Null" | "NULL" | "~" | "" => return Json::Null,
        "true" | "True" | "TRUE" => return json!(true),
        "false" | "False" | "FALSE" => return json!(false),
        _ => {}
    }
    let prefixed = |prefix, radix| {
        let digits: &str = text.strip_prefix(prefix)?;
        u64::from_str_radix(digits, radix).ok()
    };
    if let Some(number) = prefixed("0o", 8).or_else(|| prefixed("0x", 16)) {
        return json!(number);
    }
    let digits = text.trim_start_matches(['-', '+']);
    let numeric = digits.starts_with(|c: char| c.is_ascii_digit() || c == '.')
        && text.chars().all(|c| c.is_ascii_digit() || "+-.eE".contains(c));
    if let (Ok(number), true) = (text.parse::<i64>(), numeric) {
        return json!(number);
    }
    let float = text
        .parse::<f64>()
        .ok()
        .filter(|_| numeric)
        .and_then(Number::from_f64);
    float.map_or_else(|| json!(text), Json::Number)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::config::YamlDocument;

    #[test]
    fn scalars_are_typed_and_tags_are_removed() {
        let text =
            "a: !X {n: 0o17, f: 1.10, b: true, t: 1_000, q: \"5\", e: , v: v1.2, d: 1.2.3}\nl: [!Y z, ~]\n";
        let view = YamlDocument::parse("t", text).json_view();
        let expected = json!({
            "a": {"n": 15, "f": 1.1, "b": true, "t": "1_000", "q": "5", "e": null, "v": "v1.2", "d": "1.2.3"},
            "l": ["z", null],
        });
        assert_eq!(view, expected);
    }
}

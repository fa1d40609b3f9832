//! Parses the YAML of a Compose file, and resolves its merge keys.

use std::collections::HashSet;

use common::config::problem::{ConfigDiagnostic, ConfigDiagnosticList, ConfigErrorStage};
use common::config::source::{ConfigSourceMap, ConfigSourceText};
use common::yaml::{self, YamlError, YamlNode, YamlOptions, YamlReader, YamlValue};

use super::tree::{ComposeYamlNode, ComposeYamlValue};

/// The model keeps scalars as text, so these tags need no conversion.
const CORE_TAGS: [&str; 8] = ["bool", "float", "int", "map", "merge", "null", "seq", "str"];
/// Docker Compose passes these values in lower case.
const BOOLEANS: [&str; 4] = ["True", "TRUE", "False", "FALSE"];

/// Returns the documents in `text`, which is the content of `file`.
///
/// An error names the file, line and column, and shows that line.
pub fn parse_documents(file: &str, text: &str) -> Result<Vec<ComposeYamlNode>, String> {
    read_documents(file, text).map_err(|error| describe(file, text, error))
}

fn describe(file: &str, text: &str, error: YamlError) -> String {
    let mut sources = ConfigSourceMap::default();
    let source = sources.add(ConfigSourceText {
        name: file.into(),
        base: None,
        text: text.replace("\r\n", "\n").replace('\r', "\n"),
        shifts: Vec::new(),
        checkpoints: Default::default(),
    });
    let location = sources.location_at(source, error.line, error.column);
    let problem = ConfigDiagnostic::syntax_error(ConfigErrorStage::Parse, location, &error.message, &sources);
    let list = vec![problem];
    ConfigDiagnosticList { sources, list }.to_string()
}

fn read_documents(file: &str, text: &str) -> Result<Vec<ComposeYamlNode>, YamlError> {
    let mut options = YamlOptions::default();
    // Docker Compose's parser differs from the standard here.
    options.block_scalar_eof_without_line_feed = true;
    let mut reader = YamlReader::new(text, options);
    let mut documents = Vec::new();
    while let Some(node) = reader.next_document()? {
        documents.push(convert(file, &node)?);
    }
    documents.retain(|document| document.value != ComposeYamlValue::Null);
    Ok(documents)
}

fn convert(file: &str, node: &YamlNode) -> Result<ComposeYamlNode, YamlError> {
    let tag = node.tag.as_ref().map(|tag| tag.suffix());
    let is_core_tag = tag.is_some_and(|tag| CORE_TAGS.contains(&tag));
    if let Some(tag) = node
        .tag
        .as_ref()
        .filter(|tag| !is_core_tag && tag.handle() != "!")
    {
        let name = tag.suffix();
        return Err(node.error(&format!(
            "the YAML tag {name:?} is not supported; write the value without it"
        )));
    }
    let value = match &node.value {
        YamlValue::Scalar { .. } if tag == Some("null") => ComposeYamlValue::Null,
        YamlValue::Scalar { text, is_plain: true } if tag != Some("str") && yaml::is_null(text) => {
            ComposeYamlValue::Null
        }
        YamlValue::Scalar { text, is_plain: true } if tag != Some("str") && BOOLEANS.contains(&&**text) => {
            ComposeYamlValue::Text(text.to_lowercase())
        }
        YamlValue::Scalar { text, .. } => ComposeYamlValue::Text(text.clone()),
        YamlValue::List(items) => ComposeYamlValue::List(
            items
                .iter()
                .map(|item| convert(file, item))
                .collect::<Result<_, _>>()?,
        ),
        YamlValue::Map(entries) => convert_mapping(file, entries)?,
    };
    Ok(ComposeYamlNode {
        location: format!("{file}:{}", node.line()).into(),
        tag: tag.filter(|_| !is_core_tag).map(String::from),
        value,
        references: None,
        is_ambiguous_number: tag != Some("str")
            && matches!(&node.value, YamlValue::Scalar { text, is_plain: true } if is_ambiguous_number(text)),
    })
}

/// Returns whether Docker Compose reads the unquoted `text` as a number or a date, and spells that differently.
fn is_ambiguous_number(text: &str) -> bool {
    if !text
        .trim_start_matches(['+', '-', '.'])
        .starts_with(|c: char| c.is_ascii_digit())
    {
        return false;
    }
    let digits = text.replace('_', "");
    if let Ok(integer) = digits.parse::<i128>() {
        return integer.to_string() != text
            || !(i128::from(i64::MIN)..=i128::from(u64::MAX)).contains(&integer);
    }
    if let Ok(float) = digits.parse::<f64>() {
        // Go uses an exponent outside this range.
        return float.is_finite() && (float.to_string() != text || !(1e-4..1e6).contains(&float.abs()));
    }
    let has_radix = |(prefix, radix): (&str, u32)| {
        let rest = digits.strip_prefix(prefix);
        rest.is_some_and(|rest| u64::from_str_radix(rest, radix).is_ok())
    };
    let date = text.split('T').next().unwrap_or_default().split('-');
    let lengths = Vec::from_iter(date.map(|part| part.parse::<u16>().map_or(0, |_| part.len())));
    [("0x", 16), ("0o", 8), ("0b", 2)].into_iter().any(has_radix) || matches!(lengths[..], [4, 1..=2, 1..=2])
}

fn convert_mapping(file: &str, source: &[(YamlNode, YamlNode)]) -> Result<ComposeYamlValue, YamlError> {
    let mut entries = Vec::new();
    let mut merged = Vec::new();
    let mut names = HashSet::new();
    for (key, value) in source {
        let YamlValue::Scalar { text: name, is_plain } = &key.value else {
            return Err(key.error("a key must be a string; put it in quotes"));
        };
        let is_merge_key = *is_plain && name == "<<";
        if !names.insert(name.clone()) {
            return Err(if is_merge_key {
                key.error("`<<` is used twice; merge several anchors as in `<<: [*a, *b]`")
            } else {
                key.error(&format!(
                    "{name:?} is defined twice; remove one of the definitions"
                ))
            });
        }
        let mut value = convert(file, value)?;
        value.location = format!("{file}:{}", key.line()).into();
        if is_merge_key {
            let location = value.location.clone();
            add_merged_entries(&mut merged, value).map_err(|reason| key.error(reason))?;
            // Each service that merges the anchor gets its own warnings.
            for (_, entry) in &mut merged {
                entry.location = location.clone();
            }
        } else {
            entries.push((name.clone(), value));
        }
    }
    merged.retain(|(name, _)| names.insert(name.clone()));
    merged.append(&mut entries);
    Ok(ComposeYamlValue::Map(merged))
}

/// Adds the entries that `value`, the value of a merge key, supplies.
fn add_merged_entries(
    merged: &mut Vec<(String, ComposeYamlNode)>,
    value: ComposeYamlNode,
) -> Result<(), &'static str> {
    match value.value {
        ComposeYamlValue::Map(entries) => merged.extend(entries),
        ComposeYamlValue::List(items) => {
            for item in items {
                add_merged_entries(merged, item)?;
            }
        }
        _ => return Err("`<<` needs a mapping or a list of mappings"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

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
    fn reads_hand_typed_forms_as_docker_compose_does() {
        for (value, expected) in [
            ("\"80:80\"# web", json!("80:80")),
            ("'a'# note", json!("a")),
            ("[a,# note\n    b]# note", json!(["a", "b"])),
            ("{a: b}# note", json!({"a": "b"})),
            ("># note\n    a", json!("a\n")),
            ("[a#b, \"c#d\"]", json!(["a#b", "c#d"])),
            (
                "[gunicorn, --access-logfile, -, app:app]",
                json!(["gunicorn", "--access-logfile", "-", "app:app"]),
            ),
            (
                "[-, a-, b -, \"-,\", {c: -}, -]",
                json!(["-", "a-", "b -", "-,", {"c": "-"}, "-"]),
            ),
            ("-,a-]", json!("-,a-]")),
            ("{data:, other:}", json!({"data": null, "other": null})),
            (
                "[True, FALSE, 'True', !!str True, tRue]",
                json!(["true", "false", "True", "True", "tRue"]),
            ),
        ] {
            let text = format!("web:\n  command: {value}\n");
            assert_eq!(
                parse(&text),
                Ok(json!([{"web": {"command": expected}}])),
                "{text}"
            );
        }
    }

    #[test]
    fn finds_the_numbers_that_docker_compose_rewrites() {
        for text in "1.10 1.0 010 089 0x10 0o17 1_000 1e3 +1 .5 1000000.5 12345678901234567890123 2024-01-01"
            .split(' ')
        {
            assert!(is_ambiguous_number(text), "{text}");
        }
        for text in "0 -1 8080 1.5 0.25 1.2.3 10.0.0.1 512m 80:80 1-5 +inf nan 0xg 1e999 3000-3005".split(' ')
        {
            assert!(!is_ambiguous_number(text), "{text}");
        }
    }

    #[test]
    fn an_error_names_its_line() {
        for (line, reason) in [
            ("a: 2", "\"a\" is defined twice"),
            ("b: {<<: {}, <<: {}}", "`<<: [*a, *b]`"),
            ("b: c: d", "\n    b: c: d\n        ^"),
            ("b: c\0d", "Parse Error"),
            ("b:\u{a0}c: d: e", "U+00A0"),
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
    fn common_mistakes_have_a_hint() {
        for (text, hint) in [
            ("web:\n  ports: [\"80\"\n  user: a\n", "the bracket in line 2"),
            ("web:\n\tuser: a\n", "indent with spaces"),
            ("web:\n  image: a\n\tuser: a\n", "with spaces"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(hint), "{error}");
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

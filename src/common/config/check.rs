//! Validates a YAML tree against a schema, fills in defaults and converts scalars to typed values.
//!
//! The result is the JSON form of the configuration's Rust type. A YAML tag becomes the name of an enum variant.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quire::Pos;
use quire::ast::{Ast, NullKind, ScalarKind, Tag};
use serde_json::{Map, Value, json};

use super::compose_hints;
use super::duration;
use super::hints::{example_keys, kind_name, missing_tag_hint, suggest_list};
use super::number;
use super::problem::{ConfigDiagnostic, ConfigErrorStage};
use super::scalar_formats::{duration_millis, file_name_error, has_tag, id_range, is_network, path_error};
use super::schema::{
    ConfigKeyDefault, ConfigKeySchema, ConfigStructSchema, ConfigValueSchema, YamlMappingKeyConstraint,
    YamlTagSchema,
};
use super::source::{ConfigSourceLocation, ConfigSourceMap};
use super::suggest::closest;

/// Maximum number of errors to collect from one document. More errors would not help the user, and each error
/// is expensive, because finding its location scans the source text.
const MAX_PROBLEMS: usize = 100;

/// Validates a YAML document against a schema and collects the errors.
#[derive(Debug)]
pub struct SchemaValidator<'a> {
    sources: &'a ConfigSourceMap,
    problems: Vec<ConfigDiagnostic>,
    /// Path to the current value, for messages such as `Decode error at .commands.test`.
    path: Vec<YamlPathSegment>,
}

/// One component of the path to a value in a YAML document.
#[derive(Debug)]
enum YamlPathSegment {
    Key(&'static str),
    Name(String),
    Item(usize),
}

impl<'a> SchemaValidator<'a> {
    /// Creates a validator for a document that was parsed from `sources`.
    pub fn new(sources: &'a ConfigSourceMap) -> SchemaValidator<'a> {
        SchemaValidator {
            sources,
            problems: Vec::new(),
            path: Vec::new(),
        }
    }

    /// Returns the errors found so far.
    pub fn finish(self) -> Vec<ConfigDiagnostic> {
        self.problems
    }

    /// Validates `ast` against `kind` and returns the typed value. An invalid value is reported and replaced
    /// with null.
    pub fn check(&mut self, ast: Ast, kind: &ConfigValueSchema) -> Value {
        match kind {
            ConfigValueSchema::List(element) => self.list(ast, element, false),
            ConfigValueSchema::NonEmptyList(element) => self.list(ast, element, true),
            ConfigValueSchema::Map(rule, value) => self.map(ast, *rule, value),
            ConfigValueSchema::Nullable(_) if is_null(&ast) => Value::Null,
            ConfigValueSchema::Nullable(inner) => self.check(ast, inner),
            ConfigValueSchema::PathDefault(path) if is_null(&ast) => (*path).into(),
            ConfigValueSchema::Structure(structure) => self.structure(ast, structure),
            ConfigValueSchema::Tagged { variants, default } => self.tagged(ast, variants, *default),
            ConfigValueSchema::Or(ConfigValueSchema::Tagged { variants, default }, more) => {
                self.tagged(ast, &[*variants, *more].concat(), *default)
            }
            ConfigValueSchema::Nothing => self.expect_null(ast),
            ConfigValueSchema::Anything => Value::Null,
            ConfigValueSchema::ShellOrCommand => self.shell_or_command(ast),
            ConfigValueSchema::Or(_, variants) if has_tag(ast.tag(), variants) => {
                self.tagged(ast, variants, None)
            }
            ConfigValueSchema::Or(inner, _) => self.check(ast, inner),
            scalar => match ast {
                Ast::Scalar(pos, _, _, text) => self.scalar(text, &pos, scalar),
                other => {
                    let text = match scalar {
                        ConfigValueSchema::Path(_) => "expected a path, written as a single string",
                        // YAML parses an unquoted value that contains `: `, such as `run: echo "Error:
                        // none"`, as a mapping. Suggest quoting the value.
                        _ if matches!(other, Ast::Map(..)) => {
                            "expected a single value, not a mapping; if the value contains \": \", put \
                             all of it in quotes"
                        }
                        _ => "expected a single value, such as a string or a number",
                    };
                    self.invalid_at(self.location_of(&other), text)
                }
            },
        }
    }

    fn report(&mut self, stage: ConfigErrorStage, location: ConfigSourceLocation, text: String) -> Value {
        if self.problems.len() < MAX_PROBLEMS {
            let location = self.sources.skip_whitespace(location);
            self.problems.push(ConfigDiagnostic::new(stage, location, text));
        }
        Value::Null
    }

    fn invalid(&mut self, pos: &Pos, text: impl Into<String>) -> Value {
        self.report(
            ConfigErrorStage::Validation,
            self.sources.location(pos),
            text.into(),
        )
    }

    /// Returns the location of a node. For an empty value, returns the location where the value is expected.
    fn location_of(&self, ast: &Ast) -> ConfigSourceLocation {
        let location = self.sources.location(&ast.pos());
        match ast {
            Ast::Null(..) => self.sources.missing_value_location(location),
            _ => location,
        }
    }

    fn invalid_at(&mut self, location: ConfigSourceLocation, text: impl Into<String>) -> Value {
        self.report(ConfigErrorStage::Validation, location, text.into())
    }

    /// Reports an invalid value like `invalid_at`, with `note` on a line of its own.
    fn invalid_with_note(
        &mut self,
        location: ConfigSourceLocation,
        text: String,
        note: Option<String>,
    ) -> Value {
        let index = self.problems.len();
        let value = self.invalid_at(location, text);
        if let Some(problem) = self.problems.get_mut(index) {
            problem.note = note;
        }
        value
    }

    fn decode_error(&mut self, pos: &Pos, text: String) -> Value {
        let path = self.path_text();
        self.report(ConfigErrorStage::Decode(path), self.sources.location(pos), text)
    }

    fn path_text(&self) -> String {
        let steps = self.path.iter().map(|step| match step {
            YamlPathSegment::Key(name) => format!(".{name}"),
            YamlPathSegment::Name(name) => format!(".{name}"),
            YamlPathSegment::Item(index) => format!("[{index}]"),
        });
        let text: String = steps.collect();
        if text.is_empty() { ".".into() } else { text }
    }

    fn scalar(&mut self, text: String, pos: &Pos, kind: &ConfigValueSchema) -> Value {
        match kind {
            ConfigValueSchema::Bool => match text.as_str() {
                "true" => Value::Bool(true),
                "false" => Value::Bool(false),
                _ => self.decode_error(pos, format!("invalid boolean {text:?}; write true or false")),
            },
            ConfigValueSchema::Number { min, max } => {
                self.number(number::parse(&text), &text, pos, (*min, *max))
            }
            ConfigValueSchema::Mode { max } if number::parse_mode(&text).is_ok_and(|mode| mode > *max) => {
                self.invalid(pos, format!("value must be at most 0o{max:o}"))
            }
            ConfigValueSchema::Mode { max } => self.number(number::parse_mode(&text), &text, pos, (0, *max)),
            ConfigValueSchema::Integer { min, max } => {
                if text.trim_end().trim_end_matches(['i', 'B']).ends_with(['T', 't']) {
                    self.invalid(
                        pos,
                        format!("invalid number {text:?}: unknown unit; the largest units are G and Gi"),
                    )
                } else {
                    self.number(number::parse(&text), &text, pos, (*min, *max))
                }
            }
            ConfigValueSchema::Seconds { max } => {
                match number::parse_thousandths(&text).or_else(|reason| duration_millis(&text).ok_or(reason))
                {
                    Ok(n) if n > max * 1000 => self.invalid(pos, format!("value must be at most {max}")),
                    Ok(n) if n < 0 => self.invalid(pos, "value must be at least 0"),
                    Ok(n) => n.into(),
                    Err(reason) => self.invalid(pos, format!("invalid number {text:?}: {reason}")),
                }
            }
            ConfigValueSchema::IpAddress if text.parse::<IpAddr>().is_err() => {
                self.invalid(pos, format!("{text:?} is not an IP address, such as 10.0.0.1"))
            }
            ConfigValueSchema::IpNetwork if !is_network(&text) => self.invalid(
                pos,
                format!("{text:?} is not a network in CIDR notation, such as 10.0.0.0/8"),
            ),
            ConfigValueSchema::Digits => match text.parse::<u64>() {
                Ok(number) if text.bytes().all(|b| b.is_ascii_digit()) => number.into(),
                _ => self.invalid(
                    pos,
                    format!("invalid number {text:?}: only decimal digits are allowed"),
                ),
            },
            ConfigValueSchema::Duration { min, max } => self.duration(&text, pos, *min, *max),
            ConfigValueSchema::Path(rule) => {
                if let Some(reason) = path_error(&text, *rule) {
                    self.invalid(pos, reason);
                }
                Value::String(text)
            }
            ConfigValueSchema::IdRange => match id_range(&text) {
                Ok((start, end)) => json!({"start": start, "end": end}),
                Err(reason) => self.decode_error(pos, format!("invalid range {text:?}: {reason}")),
            },
            ConfigValueSchema::Choice(words) => self.choice(&text, pos, words),
            _ => Value::String(text),
        }
    }

    fn choice(&mut self, text: &str, pos: &Pos, words: &'static [&'static str]) -> Value {
        let word = text.replace('-', "_");
        if let Some(word) = words.iter().find(|w| **w == word) {
            return (*word).into();
        }
        let known: Vec<String> = words.iter().map(|w| w.replace('_', "-")).collect();
        let text = format!("unknown value {text:?}, expected one of {}", known.join(", "));
        self.decode_error(pos, text)
    }

    fn number(
        &mut self,
        parsed: Result<i64, &'static str>,
        text: &str,
        pos: &Pos,
        (min, max): (i64, i64),
    ) -> Value {
        match parsed {
            Ok(n) if n < min => self.invalid(pos, format!("value must be at least {min}")),
            Ok(n) if n > max => self.invalid(pos, format!("value must be at most {max}")),
            Ok(n) => n.into(),
            Err(reason) => {
                let advice = if self.is_user_or_group_name(text) {
                    "; user and group names are not supported, so write the numeric ID that `id` prints"
                        .into()
                } else {
                    number::syntax_hint(text, max)
                };
                self.invalid(pos, format!("invalid number {text:?}: {reason}{advice}"))
            }
        }
    }

    /// Returns whether `text` looks like a user or group name given for a key that requires a numeric ID.
    fn is_user_or_group_name(&self, text: &str) -> bool {
        let is_id = |name: &&str| {
            ["user", "group", "uid", "gid"]
                .iter()
                .any(|part| name.contains(part))
        };
        let key = match self.path.last() {
            Some(YamlPathSegment::Key(name)) => Some(*name),
            _ => None,
        };
        key.filter(is_id).is_some() && text.starts_with(|c: char| c.is_ascii_alphabetic())
    }

    fn duration(&mut self, text: &str, pos: &Pos, min: i64, max: i64) -> Value {
        let seconds = text.parse::<u32>().map(|n| i64::from(n) * 1000);
        let millis = seconds.or_else(|_| {
            let parsed = duration::parse(text)?;
            i64::try_from(parsed.as_millis())
                .map_err(|_| format!("invalid duration {text:?}: the value is too large"))
        });
        match millis {
            Ok(n) if n < min => self.invalid(pos, format!("duration must be at least {min}ms")),
            Ok(n) if n > max => self.invalid(pos, format!("duration must be at most {}s", max / 1000)),
            Ok(n) => n.into(),
            Err(reason) => self.invalid(pos, reason),
        }
    }

    fn list(&mut self, ast: Ast, element: &ConfigValueSchema, non_empty: bool) -> Value {
        let location = self.location_of(&ast);
        let items = match ast {
            Ast::Seq(_, _, items) => items,
            Ast::Null(_, _, NullKind::Implicit) => Vec::new(),
            Ast::Scalar(_, _, _, text) => {
                let advice = suggest_list(&text).map_or(String::new(), |list| format!(": write {list}"));
                return self.invalid_at(location, format!("expected a list{advice}"));
            }
            _ => {
                return self.invalid_at(
                    location,
                    "expected a list; write [a, b], or one `- item` per line",
                );
            }
        };
        if non_empty && items.is_empty() {
            return self.invalid_at(location, "expected a list with at least one item");
        }
        let mut values = Vec::with_capacity(items.len());
        for (i, item) in items.into_iter().enumerate() {
            self.path.push(YamlPathSegment::Item(i));
            values.push(self.check(item, element));
            self.path.pop();
        }
        Value::Array(values)
    }

    fn shell_or_command(&mut self, ast: Ast) -> Value {
        match ast {
            Ast::Scalar(_, _, _, text) => tagged_value("Shell", text.into()),
            Ast::Seq(pos, _, items) if items.is_empty() => {
                let text = "`run` is an empty list; it must contain at least the program to run";
                self.invalid(&pos, text)
            }
            Ast::Seq(..) => tagged_value("Command", self.list(ast, &ConfigValueSchema::Text, false)),
            other => self.invalid_at(self.location_of(&other), "expected a string or a list"),
        }
    }

    fn expect_null(&mut self, ast: Ast) -> Value {
        if !is_null(&ast) {
            return self.invalid(
                &ast.pos(),
                format!("expected no value, found a {}; remove it", kind_name(&ast)),
            );
        }
        Value::Null
    }

    fn map(&mut self, ast: Ast, rule: YamlMappingKeyConstraint, kind: &ConfigValueSchema) -> Value {
        let (pos, items) = match ast {
            Ast::Map(pos, _, items) => (pos, items),
            Ast::Null(pos, _, NullKind::Implicit) => (pos, BTreeMap::new()),
            other => {
                return self.invalid_at(
                    self.location_of(&other),
                    "expected a mapping; write `key: value` entries",
                );
            }
        };
        let mut values = Map::new();
        for (key, item) in items {
            let name = self.map_key(&key, rule, &pos, &item);
            self.path.push(YamlPathSegment::Name(key));
            values.insert(name, self.check(item, kind));
            self.path.pop();
        }
        Value::Object(values)
    }

    /// Validates a mapping key against `rule`. Returns the key, with a port in decimal notation.
    fn map_key(&mut self, key: &str, rule: YamlMappingKeyConstraint, map: &Pos, item: &Ast) -> String {
        let error = match rule {
            YamlMappingKeyConstraint::Any => None,
            YamlMappingKeyConstraint::Path(rule) => path_error(key, rule),
            YamlMappingKeyConstraint::FileName(taken) => file_name_error(key, taken),
            YamlMappingKeyConstraint::Port => match number::parse(key) {
                Ok(port @ 1..=65535) => return port.to_string(),
                _ => Some(format!("invalid port {key:?}: expected a number from 1 to 65535")),
            },
        };
        if let Some(error) = error {
            let location = self.key_location(key, map, item);
            self.invalid_at(location, error);
        }
        key.into()
    }

    fn key_location(&self, key: &str, map: &Pos, item: &Ast) -> ConfigSourceLocation {
        let value = self.sources.location(&item.pos());
        self.sources.key_location(key, self.sources.location(map), value)
    }

    fn structure(&mut self, ast: Ast, structure: &ConfigStructSchema) -> Value {
        let location = self.location_of(&ast);
        let (pos, items) = match ast {
            Ast::Map(pos, _, items) => (pos, items),
            Ast::Null(pos, _, NullKind::Implicit) => (pos, BTreeMap::new()),
            Ast::Scalar(pos, _, kind, text) if structure.scalar.is_some() => {
                let name = structure.scalar.unwrap_or_default().to_string();
                let item = Ast::Scalar(pos.clone(), Tag::NonSpecific, kind, text);
                (pos, BTreeMap::from([(name, item)]))
            }
            other => {
                let text = format!("expected a mapping with keys such as {}", example_keys(structure));
                return self.invalid_at(self.location_of(&other), text);
            }
        };
        let mut values = Map::new();
        for (name, item) in items {
            match structure.find(&name) {
                Some(key) if !values.contains_key(key.name) => {
                    self.path.push(YamlPathSegment::Key(key.name));
                    values.insert(key.name.into(), self.member(item, key));
                    self.path.pop();
                }
                _ if name.starts_with('_') => {}
                duplicate_of => self.report_unexpected_key(&name, duplicate_of, &item, structure, &pos),
            }
        }
        for key in structure.iter() {
            if values.contains_key(key.name) {
                continue;
            }
            match key.default_value() {
                Some(Value::Null) => {}
                Some(value) => _ = values.insert(key.name.into(), value),
                None => self.report_missing_key(key, location),
            }
        }
        Value::Object(values)
    }

    fn member(&mut self, item: Ast, key: &ConfigKeySchema) -> Value {
        let nullable = matches!(
            key.default,
            ConfigKeyDefault::Null | ConfigKeyDefault::TextOrNull(_)
        );
        if nullable && (is_null(&item) || is_nil(&item, &key.kind)) {
            return Value::Null;
        }
        self.check(item, &key.kind)
    }

    /// Reports a missing required key. The message has two lines, and the second line gives the path of the
    /// enclosing mapping instead of a source excerpt.
    fn report_missing_key(&mut self, key: &ConfigKeySchema, location: ConfigSourceLocation) {
        if self.problems.len() >= MAX_PROBLEMS {
            return;
        }
        let location = self.sources.skip_whitespace(location);
        let lines = [
            (
                ConfigErrorStage::Validation,
                format!("required key {} is missing; add it", key.name.replace('_', "-")),
            ),
            (
                ConfigErrorStage::MissingKeyDetail(self.path_text()),
                format!("missing field `{}`", key.name),
            ),
        ];
        for (stage, text) in lines {
            let mut problem = ConfigDiagnostic::new(stage, location, text);
            problem.excerpt = false;
            self.problems.push(problem);
        }
    }

    fn report_unexpected_key(
        &mut self,
        name: &str,
        duplicate_of: Option<&ConfigKeySchema>,
        item: &Ast,
        structure: &ConfigStructSchema,
        map: &Pos,
    ) {
        let location = self.key_location(name, map, item);
        let mut text = format!("unknown key {name:?}");
        let mut note = None;
        let keys: Vec<String> = structure.iter().map(|k| k.name.replace('_', "-")).collect();
        if let Some(key) = duplicate_of {
            let other = key.name.replace('_', "-");
            text.push_str(&format!(" (it duplicates the key {other:?}; remove one of them)"));
        } else if let Some(hint) = compose_hints::for_key(name, structure) {
            text.push_str(&format!("; {hint}"));
        } else if let Some(suggestion) = closest(name, keys.iter().map(String::as_str)) {
            let doc = structure.find(suggestion).map_or("", |k| k.doc);
            text.push_str(&format!(" (did you mean {suggestion:?}?)"));
            note = Some(format!("{suggestion}: {doc}"));
        } else {
            text.push_str("; remove it or correct its name");
            note = (!keys.is_empty()).then(|| format!("the valid keys are {}", keys.join(", ")));
        }
        self.invalid_with_note(location, text, note);
    }

    fn tagged(&mut self, ast: Ast, variants: &[YamlTagSchema], default: Option<&str>) -> Value {
        let tag = match (ast.tag(), default) {
            (Tag::LocalTag(tag), _) => tag.as_str(),
            (_, Some(default)) => default,
            _ => {
                let tags: Vec<&str> = variants.iter().map(|v| v.tag).collect();
                let (text, note) = match missing_tag_hint(&ast, &tags) {
                    Some(advice) => (format!("this value must start with a YAML tag{advice}"), None),
                    None => (
                        "this value must start with a YAML tag; add one".into(),
                        Some(valid_tags_note(variants)),
                    ),
                };
                return self.invalid_with_note(self.location_of(&ast), text, note);
            }
        };
        let Some(variant) = variants.iter().find(|v| v.tag == tag) else {
            let mut text = format!("unknown tag !{tag}");
            let mut note = None;
            if let Some(hint) = compose_hints::for_tag(tag, variants) {
                text.push_str(&format!("; {hint}"));
            } else if let Some(suggestion) = closest(tag, variants.iter().map(|v| v.tag)) {
                let doc = variants
                    .iter()
                    .find(|v| v.tag == suggestion)
                    .map_or("", |v| v.doc);
                text.push_str(&format!(" (did you mean !{suggestion}?)"));
                note = Some(format!("!{suggestion}: {doc}"));
            } else {
                note = Some(valid_tags_note(variants));
            }
            let location = self.sources.tag_location(tag, self.sources.location(&ast.pos()));
            return self.invalid_with_note(location, text, note);
        };
        if matches!(
            (&ast, &variant.kind),
            (
                Ast::Null(..),
                ConfigValueSchema::Text | ConfigValueSchema::Path(_)
            )
        ) {
            // The YAML parser reports the position of the next token for an empty value, so point the error
            // at the tag instead.
            let location = self.sources.tag_location(tag, self.sources.location(&ast.pos()));
            let text = format!("!{tag} needs a value; write it after the tag");
            return self.invalid_with_note(location, text, Some(format!("!{tag}: {}", variant.doc)));
        }
        let value = self.check(ast, &variant.kind);
        match variant.kind {
            ConfigValueSchema::Nothing => variant.tag.into(),
            _ => tagged_value(variant.tag, value),
        }
    }
}

fn tagged_value(tag: &str, value: Value) -> Value {
    Value::from_iter([(tag, value)])
}

fn valid_tags_note(variants: &[YamlTagSchema]) -> String {
    let tags: Vec<String> = variants.iter().map(|v| format!("!{}", v.tag)).collect();
    format!("the valid tags are {}", tags.join(", "))
}

/// Returns whether `ast` is null: an empty value, `~`, `null`, `Null` or `NULL`.
///
/// The capitalized forms `Null` and `NULL` count as null only where the schema allows null. Elsewhere they
/// remain strings, for compatibility with older configurations.
fn is_null(ast: &Ast) -> bool {
    match ast {
        Ast::Null(..) => true,
        Ast::Scalar(_, _, ScalarKind::Plain, text) => text == "Null" || text == "NULL",
        _ => false,
    }
}

/// Returns whether `ast` is `nil` where a boolean is expected. The lithos documentation uses `nil` for an
/// unset boolean.
fn is_nil(ast: &Ast, kind: &ConfigValueSchema) -> bool {
    matches!((ast, kind), (Ast::Scalar(_, _, ScalarKind::Plain, text), ConfigValueSchema::Bool) if text == "nil")
}

//! Validates a YAML tree against a schema, fills in defaults and converts scalars to typed values.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quire::ast::{Ast, NullKind, ScalarKind, Tag};
use quire::Pos;

use super::compose_hints;
use super::duration;
use super::forms::{has_tag, id_range, is_network, length, name_fault, path_fault};
use super::hints::{as_list, kind_name, some_keys, without_mark};
use super::number;
use super::problem::{Problem, Stage};
use super::schema::{Default, Key, KeyRule, Kind, Structure, Variant};
use super::source::{Place, Sources};
use super::suggest::closest;
use super::value::Value;

/// Maximum number of errors to collect from one document. More would not help the user, and locating each one
/// scans the source text.
const MAX_PROBLEMS: usize = 100;

/// Validates a YAML document against a schema and collects the errors.
#[derive(Debug)]
pub struct Checker<'a> {
    sources: &'a Sources,
    problems: Vec<Problem>,
    /// Path to the current value, for messages such as `Decode error at .commands.test`.
    path: Vec<Step>,
}

/// One component of the path to a value in a YAML document.
#[derive(Debug)]
enum Step {
    Key(&'static str),
    Name(String),
    Item(usize),
}

impl<'a> Checker<'a> {
    /// Creates a validator for a document that was parsed from `sources`.
    pub fn new(sources: &'a Sources) -> Checker<'a> {
        Checker {
            sources,
            problems: Vec::new(),
            path: Vec::new(),
        }
    }

    /// Returns the errors found so far.
    pub fn finish(self) -> Vec<Problem> {
        self.problems
    }

    /// Validates `ast` against `kind` and returns the typed value. An invalid value is reported and replaced
    /// with null.
    pub fn check(&mut self, ast: Ast, kind: &Kind) -> Value {
        match kind {
            Kind::List(element) => self.list(ast, element, false),
            Kind::FilledList(element) => self.list(ast, element, true),
            Kind::Map(rule, value) => self.map(ast, *rule, value),
            Kind::Nullable(_) if is_null(&ast) => Value::Null,
            Kind::Nullable(inner) => self.check(ast, inner),
            Kind::PathDefault(path) if is_null(&ast) => Value::Word(path),
            Kind::Structure(structure) => self.structure(ast, structure),
            Kind::Tagged { variants, default } => self.tagged(ast, variants, *default),
            Kind::Nothing => self.nothing(ast),
            Kind::Anything => Value::Null,
            Kind::ShellOrCommand => self.shell_or_command(ast),
            Kind::Or(_, variants) if has_tag(ast.tag(), variants) => self.tagged(ast, variants, None),
            Kind::Or(inner, _) => self.check(ast, inner),
            scalar => match ast {
                Ast::Scalar(pos, _, _, text) => self.scalar(text, &pos, scalar),
                other => {
                    let text = match scalar {
                        Kind::Path(_) => "expected a path",
                        // YAML parses `run: echo "Error: none"` as a mapping.
                        _ if matches!(other, Ast::Map(..)) => {
                            "expected a single value, not a mapping; if the value contains \": \", put \
                             all of it in quotes"
                        }
                        _ => "expected a single value, such as a string or a number",
                    };
                    self.invalid_at(self.place_of(&other), text)
                }
            },
        }
    }

    fn problem(&mut self, stage: Stage, place: Place, text: String) -> Value {
        if self.problems.len() < MAX_PROBLEMS {
            let place = self.sources.settle(place);
            self.problems.push(Problem::new(stage, place, text));
        }
        Value::Null
    }

    fn invalid(&mut self, pos: &Pos, text: impl Into<String>) -> Value {
        self.problem(Stage::Validation, self.sources.place(pos), text.into())
    }

    /// Returns the location of a node. For an empty value, returns the location where the value is expected.
    fn place_of(&self, ast: &Ast) -> Place {
        let place = self.sources.place(&ast.pos());
        match ast {
            Ast::Null(..) => self.sources.empty_place(place),
            _ => place,
        }
    }

    fn invalid_at(&mut self, place: Place, text: impl Into<String>) -> Value {
        self.problem(Stage::Validation, place, text.into())
    }

    fn undecodable(&mut self, pos: &Pos, text: String) -> Value {
        let path = self.path_text();
        self.problem(Stage::Decode(path), self.sources.place(pos), text)
    }

    fn path_text(&self) -> String {
        let steps = self.path.iter().map(|step| match step {
            Step::Key(name) => format!(".{name}"),
            Step::Name(name) => format!(".{name}"),
            Step::Item(index) => format!("[{index}]"),
        });
        let text: String = steps.collect();
        if text.is_empty() {
            ".".into()
        } else {
            text
        }
    }

    fn scalar(&mut self, text: String, pos: &Pos, kind: &Kind) -> Value {
        match kind {
            Kind::Bool => match text.as_str() {
                "true" => Value::Bool(true),
                "false" => Value::Bool(false),
                _ => self.undecodable(pos, format!("invalid boolean {text:?}; write true or false")),
            },
            Kind::Number { min, max } => self.number(number::parse(&text), &text, pos, (*min, *max)),
            Kind::Mode { max } if number::parse_mode(&text).is_ok_and(|mode| mode > *max) => {
                self.invalid(pos, format!("value must be at most 0o{max:o}"))
            }
            Kind::Mode { max } => self.number(number::parse_mode(&text), &text, pos, (0, *max)),
            Kind::Integer { min, max } => {
                match text.trim_end().trim_end_matches(['i', 'B']).ends_with(['T', 't']) {
                    true => self.invalid(
                        pos,
                        format!("invalid number {text:?}: unknown unit; the largest units are G and Gi"),
                    ),
                    false => self.number(number::parse(&text), &text, pos, (*min, *max)),
                }
            }
            Kind::Seconds { max } => {
                match number::parse_thousandths(&text).or_else(|why| length(&text).ok_or(why)) {
                    Ok(n) if n > max * 1000 => self.invalid(pos, format!("value must be at most {max}")),
                    Ok(n) if n < 0 => self.invalid(pos, "value must be at least 0"),
                    Ok(n) => Value::Number(n),
                    Err(why) => self.invalid(pos, format!("invalid number {text:?}: {why}")),
                }
            }
            Kind::IpAddress if text.parse::<IpAddr>().is_err() => {
                self.invalid(pos, format!("{text:?} is not an IP address"))
            }
            Kind::IpNetwork if !is_network(&text) => self.invalid(
                pos,
                format!("{text:?} is not a network in CIDR notation, such as 10.0.0.0/8"),
            ),
            Kind::Digits => match text.parse::<u64>() {
                Ok(number) if text.bytes().all(|b| b.is_ascii_digit()) => Value::Natural(number),
                _ => self.invalid(
                    pos,
                    format!("invalid number {text:?}: only decimal digits are allowed"),
                ),
            },
            Kind::Duration { min, max } => self.duration(&text, pos, *min, *max),
            Kind::Path(rule) => {
                if let Some(why) = path_fault(&text, *rule) {
                    self.invalid(pos, why);
                }
                Value::Text(text)
            }
            Kind::IdRange => match id_range(&text) {
                Ok((start, end)) => Value::of_range(start, end),
                Err(why) => self.undecodable(pos, format!("invalid range {text:?}: {why}")),
            },
            Kind::Choice(words) => self.choice(&text, pos, words),
            _ => Value::Text(text),
        }
    }

    fn choice(&mut self, text: &str, pos: &Pos, words: &'static [&'static str]) -> Value {
        let word = text.replace('-', "_");
        if let Some(word) = words.iter().find(|w| **w == word) {
            return Value::Word(word);
        }
        let known: Vec<String> = words.iter().map(|w| w.replace('_', "-")).collect();
        let text = format!("unknown value {text:?}, expected one of {}", known.join(", "));
        self.undecodable(pos, text)
    }

    fn number(
        &mut self,
        read: Result<i64, &'static str>,
        text: &str,
        pos: &Pos,
        (min, max): (i64, i64),
    ) -> Value {
        match read {
            Ok(n) if n < min => self.invalid(pos, format!("value must be at least {min}")),
            Ok(n) if n > max => self.invalid(pos, format!("value must be at most {max}")),
            Ok(n) => Value::Number(n),
            Err(why) => {
                let advice = match self.is_name_of_somebody(text) {
                    true => {
                        "; user and group names are not supported, so write the numeric ID that `id` prints"
                            .into()
                    }
                    false => number::advice(text, max),
                };
                self.invalid(pos, format!("invalid number {text:?}: {why}{advice}"))
            }
        }
    }

    /// Returns whether `text` looks like a user or group name given for a key that requires a numeric ID.
    fn is_name_of_somebody(&self, text: &str) -> bool {
        let is_id = |name: &&str| {
            ["user", "group", "uid", "gid"]
                .iter()
                .any(|part| name.contains(part))
        };
        let key = match self.path.last() {
            Some(Step::Key(name)) => Some(*name),
            _ => None,
        };
        key.filter(is_id).is_some() && text.starts_with(|c: char| c.is_ascii_alphabetic())
    }

    fn duration(&mut self, text: &str, pos: &Pos, min: i64, max: i64) -> Value {
        let seconds = text.parse::<u32>().map(|n| i64::from(n) * 1000);
        let length = seconds.or_else(|_| {
            let parsed = duration::parse(text)?;
            i64::try_from(parsed.as_millis())
                .map_err(|_| format!("invalid duration {text:?}: the value is too large"))
        });
        match length {
            Ok(n) if n < min => self.invalid(pos, format!("duration must be at least {min}ms")),
            Ok(n) if n > max => self.invalid(pos, format!("duration must be at most {}s", max / 1000)),
            Ok(n) => Value::Number(n),
            Err(why) => self.invalid(pos, why),
        }
    }

    fn list(&mut self, ast: Ast, element: &Kind, filled: bool) -> Value {
        let place = self.place_of(&ast);
        let items = match ast {
            Ast::Seq(_, _, items) => items,
            Ast::Null(_, _, NullKind::Implicit) => Vec::new(),
            Ast::Scalar(_, _, _, text) => {
                let advice = as_list(&text).map_or(String::new(), |list| format!(": write {list}"));
                return self.invalid_at(place, format!("expected a list{advice}"));
            }
            _ => return self.invalid_at(place, "expected a list"),
        };
        if filled && items.is_empty() {
            return self.invalid_at(place, "expected a list with at least one item");
        }
        let mut values = Vec::with_capacity(items.len());
        for (i, item) in items.into_iter().enumerate() {
            self.path.push(Step::Item(i));
            values.push(self.check(item, element));
            self.path.pop();
        }
        Value::List(values)
    }

    fn shell_or_command(&mut self, ast: Ast) -> Value {
        match ast {
            Ast::Scalar(_, _, _, text) => Value::Tagged("Shell", Box::new(Value::Text(text))),
            Ast::Seq(pos, _, items) if items.is_empty() => {
                let text = "`run` is an empty list; it must contain at least the program to run";
                self.invalid(&pos, text)
            }
            Ast::Seq(..) => Value::Tagged("Command", Box::new(self.list(ast, &Kind::Text, false))),
            other => self.invalid_at(self.place_of(&other), "expected a string or a list"),
        }
    }

    fn nothing(&mut self, ast: Ast) -> Value {
        if !is_null(&ast) {
            return self.invalid(
                &ast.pos(),
                format!("expected no value, found {}", kind_name(&ast)),
            );
        }
        Value::Null
    }

    fn map(&mut self, ast: Ast, rule: KeyRule, kind: &Kind) -> Value {
        let (pos, items) = match ast {
            Ast::Map(pos, _, items) => (pos, items),
            Ast::Null(pos, _, NullKind::Implicit) => (pos, BTreeMap::new()),
            other => return self.invalid_at(self.place_of(&other), "expected a mapping"),
        };
        let mut values = Vec::with_capacity(items.len());
        for (key, item) in items {
            let name = self.map_key(&key, rule, &pos, &item);
            self.path.push(Step::Name(key));
            let value = self.check(item, kind);
            let key = match self.path.pop() {
                Some(Step::Name(key)) => key,
                _ => String::new(),
            };
            values.push((name.unwrap_or(Value::Text(key)), value));
        }
        Value::Map(values)
    }

    /// Validates a mapping key against `rule`. Returns the typed key if it is not a string.
    fn map_key(&mut self, key: &str, rule: KeyRule, map: &Pos, item: &Ast) -> Option<Value> {
        let fault = match rule {
            KeyRule::Any => None,
            KeyRule::Path(rule) => path_fault(key, rule),
            KeyRule::FileName(taken) => name_fault(key, taken),
            KeyRule::Port => match number::parse(key) {
                Ok(port @ 1..=65535) => return Some(Value::Number(port)),
                _ => Some(format!("invalid port {key:?}: expected a number from 1 to 65535")),
            },
        };
        if let Some(fault) = fault {
            let place = self.key_place(key, map, item);
            self.invalid_at(place, fault);
        }
        None
    }

    fn key_place(&self, key: &str, map: &Pos, item: &Ast) -> Place {
        let value = self.sources.place(&item.pos());
        self.sources.key_place(key, self.sources.place(map), value)
    }

    fn structure(&mut self, ast: Ast, structure: &Structure) -> Value {
        let place = self.place_of(&ast);
        let (pos, items) = match ast {
            Ast::Map(pos, _, items) => (pos, items),
            Ast::Null(pos, _, NullKind::Implicit) => (pos, BTreeMap::new()),
            Ast::Scalar(pos, _, kind, text) if structure.scalar.is_some() => {
                let name = structure.scalar.unwrap_or_default().to_string();
                let item = Ast::Scalar(pos.clone(), Tag::NonSpecific, kind, text);
                (pos, BTreeMap::from([(name, item)]))
            }
            other => {
                let text = format!("expected a mapping with keys such as {}", some_keys(structure));
                return self.invalid_at(self.place_of(&other), text);
            }
        };
        let mut given: Vec<&'static str> = Vec::with_capacity(items.len());
        let mut values = Vec::with_capacity(items.len() + 12);
        for (name, item) in items {
            match structure.find(&name) {
                Some(key) if !given.contains(&key.name) => {
                    given.push(key.name);
                    self.path.push(Step::Key(key.name));
                    let value = self.member(item, key);
                    self.path.pop();
                    values.push((Value::Word(key.name), value));
                }
                _ if name.starts_with('_') => {}
                known => self.unexpected_key(&name, known, &item, structure, &pos),
            }
        }
        for key in structure.iter().filter(|key| !given.contains(&key.name)) {
            match Value::of_default(&key.default) {
                Some(Value::Null) => {}
                Some(value) => values.push((Value::Word(key.name), value)),
                None => self.missing(key, place),
            }
        }
        Value::Map(values)
    }

    fn member(&mut self, item: Ast, key: &Key) -> Value {
        let nullable = matches!(key.default, Default::Null | Default::TextOrNull(_));
        if nullable && (is_null(&item) || is_nil(&item, &key.kind)) {
            return Value::Null;
        }
        self.check(item, &key.kind)
    }

    /// Reports a missing required key as two lines. The second line gives the path of the mapping instead of
    /// a source excerpt.
    fn missing(&mut self, key: &Key, place: Place) {
        let place = self.sources.settle(place);
        let lines = [
            (Stage::Validation, format!("required key {} is missing", key.name)),
            (
                Stage::Decode(self.path_text()),
                format!("missing field `{}`", key.name),
            ),
        ];
        for (stage, text) in lines {
            let mut problem = Problem::new(stage, place, text);
            problem.excerpt = false;
            self.problems.push(problem);
        }
    }

    fn unexpected_key(
        &mut self,
        name: &str,
        known: Option<&Key>,
        item: &Ast,
        structure: &Structure,
        map: &Pos,
    ) {
        let place = self.key_place(name, map, item);
        let mut text = format!("unknown key {name:?}");
        let keys: Vec<String> = structure.iter().map(|k| k.name.replace('_', "-")).collect();
        if let Some(key) = known {
            let other = key.name.replace('_', "-");
            text.push_str(&format!(" (it duplicates the key {other:?}; remove one of them)"));
        } else if let Some(hint) = compose_hints::for_key(name, structure) {
            text.push_str(&format!("; {hint}"));
        } else if let Some(close) = closest(name, keys.iter().map(String::as_str)) {
            let doc = structure.find(close).map_or("", |k| k.doc);
            text.push_str(&format!(" (did you mean {close:?}?) {close}: {doc}"));
        }
        self.invalid_at(place, text);
    }

    fn tagged(&mut self, ast: Ast, variants: &'static [Variant], default: Option<&str>) -> Value {
        let tag = match (ast.tag(), default) {
            (Tag::LocalTag(tag), _) => tag.as_str(),
            (_, Some(default)) => default,
            _ => {
                let tags: Vec<&str> = variants.iter().map(|v| v.tag).collect();
                let advice = without_mark(&ast, &tags).unwrap_or_default();
                let text = format!("expected one of the tags {tags:?}{advice}");
                return self.invalid_at(self.place_of(&ast), text);
            }
        };
        let Some(variant) = variants.iter().find(|v| v.tag == tag) else {
            let mut text = format!("unknown tag !{tag}");
            if let Some(hint) = compose_hints::for_tag(tag, variants) {
                text.push_str(&format!("; {hint}"));
            } else if let Some(close) = closest(tag, variants.iter().map(|v| v.tag)) {
                let doc = variants.iter().find(|v| v.tag == close).map_or("", |v| v.doc);
                text.push_str(&format!(" (did you mean !{close}?) !{close}: {doc}"));
            }
            let place = self.sources.tag_place(tag, self.sources.place(&ast.pos()));
            return self.invalid_at(place, text);
        };
        if matches!((&ast, &variant.kind), (Ast::Null(..), Kind::Text | Kind::Path(_))) {
            // The parser locates an empty value at the next token, so point at the tag instead.
            let place = self.sources.tag_place(tag, self.sources.place(&ast.pos()));
            return self.invalid_at(place, format!("!{tag} needs a value: {}", variant.doc));
        }
        let value = self.check(ast, &variant.kind);
        match variant.kind {
            Kind::Nothing => Value::Word(variant.tag),
            _ => Value::Tagged(variant.tag, Box::new(value)),
        }
    }
}

/// Returns whether `ast` is null: an empty value, `~`, `null`, `Null` or `NULL`.
///
/// `Null` and `NULL` only count where null is allowed. Elsewhere they remain strings, for compatibility with
/// older configurations.
fn is_null(ast: &Ast) -> bool {
    match ast {
        Ast::Null(..) => true,
        Ast::Scalar(_, _, ScalarKind::Plain, text) => text == "Null" || text == "NULL",
        _ => false,
    }
}

/// Returns whether `ast` is `nil` where a boolean is expected. The lithos documentation uses `nil` for an
/// unset boolean.
fn is_nil(ast: &Ast, kind: &Kind) -> bool {
    matches!((ast, kind), (Ast::Scalar(_, _, ScalarKind::Plain, text), Kind::Bool) if text == "nil")
}

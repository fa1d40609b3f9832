//! Parses the header of a Trimmer template, which declares the whitespace mode, validators and filters.

use regex::Regex;

use super::cursor::{fault, is_of_word, Cursor, Fault};

/// The whitespace mode of a template, declared with `## syntax:`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Syntax {
    /// Whitespace is printed unchanged.
    #[default]
    Plain,
    /// The extra indentation inside `## if` and `## for` blocks is removed.
    Indent,
    /// The output is a single line, with each run of whitespace collapsed to one space.
    Oneline,
}

/// A validator or escaping filter that is applied to a value before it is printed.
#[derive(Debug, Clone)]
pub enum Check {
    /// A validator that requires the whole value to match the regular expression.
    Matches(Regex),
    /// The `builtin.html_entities` filter, which escapes HTML special characters.
    HtmlEntities,
    /// The `builtin.quoted_shell_argument` filter, which quotes the value for a POSIX shell.
    ShellArgument,
}

/// The `## syntax`, `## validate` and `## filter` declarations at the top of a template.
#[derive(Debug, Clone, Default)]
pub struct Header {
    pub syntax: Syntax,
    /// The named validators and filters. The entry named `default` applies to expressions without an explicit
    /// filter.
    pub checks: Vec<(String, Check)>,
}

/// Name of the validator or filter that applies to expressions without an explicit filter.
pub const DEFAULT: &str = "default";

impl Header {
    /// Parses the template header, which may be empty, and advances `cursor` past it.
    pub fn read(cursor: &mut Cursor<'_>) -> Result<Header, Fault> {
        let mut header = Header::default();
        let mut has_syntax = false;
        loop {
            let line = cursor.rest().split('\n').next().unwrap_or_default();
            let Some(kind) = keyword(line) else {
                return Ok(header);
            };
            let content = line.trim_start_matches("## ");
            // The value extends to the end of the line or to a trailing comment.
            let content = content.split(" #").next().unwrap_or_default();
            let value = content.split_once(':').map(|(_, value)| value.trim());
            let Some(value) = value.filter(|v| !v.is_empty()) else {
                return fault(cursor.at, format!("expected \"## {kind}…: VALUE\""));
            };
            if kind == "syntax" {
                if std::mem::replace(&mut has_syntax, true) {
                    return fault(cursor.at, "the syntax is declared twice");
                }
                header.syntax = syntax(cursor.at, value)?;
            } else {
                let name = content.split(':').next().unwrap_or_default();
                header.add(cursor.at, kind, name.trim_start_matches(kind).trim(), value)?;
            }
            cursor.skip((line.len() + 1).min(cursor.rest().len()));
        }
    }

    fn add(&mut self, at: usize, kind: &str, name: &str, value: &str) -> Result<(), Fault> {
        if name.is_empty() || !name.chars().all(is_of_word) {
            return fault(at, format!("invalid {kind} name {name:?}"));
        }
        if self.check(name).is_some() {
            return fault(at, format!("{name:?} is defined twice"));
        }
        let check = match (kind, value) {
            ("validate", _) => Check::Matches(whole(at, value)?),
            (_, "builtin.html_entities") => Check::HtmlEntities,
            (_, "builtin.quoted_shell_argument") => Check::ShellArgument,
            _ => {
                let known = "builtin.html_entities and builtin.quoted_shell_argument";
                return fault(at, format!("unknown filter {value:?}; the filters are {known}"));
            }
        };
        self.checks.push((name.to_string(), check));
        Ok(())
    }

    /// Returns the validator or filter called `name`.
    pub fn check(&self, name: &str) -> Option<&Check> {
        self.checks
            .iter()
            .find(|(n, _)| n == name)
            .map(|(_, check)| check)
    }
}

/// Returns the keyword of `line` if the line is a header declaration.
fn keyword(line: &str) -> Option<&'static str> {
    let rest = line.strip_prefix("## ")?;
    let known = ["syntax", "validate", "filter"].into_iter();
    let mut known = known.filter(|word| rest.strip_prefix(word).is_some_and(|r| r.starts_with([':', ' '])));
    known.next()
}

fn syntax(at: usize, value: &str) -> Result<Syntax, Fault> {
    match value {
        "indent" => Ok(Syntax::Indent),
        "oneline" => Ok(Syntax::Oneline),
        _ => fault(at, format!("unknown syntax {value:?}; use indent or oneline")),
    }
}

/// Compiles `pattern` with anchors, so that every alternative has to match the whole string.
fn whole(at: usize, pattern: &str) -> Result<Regex, Fault> {
    // Compile the bare pattern first, because the anchoring group could hide unbalanced parentheses.
    let compiled = Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$")));
    compiled.or_else(|e| {
        let why = e.to_string();
        let last = why
            .lines()
            .last()
            .unwrap_or_default()
            .trim_start_matches("error: ")
            .to_string();
        fault(at, format!("invalid regular expression {pattern:?}: {last}"))
    })
}

impl Check {
    /// Returns the filtered form of `text`. Fails if a validator rejects `text`.
    pub fn apply(&self, text: &str) -> Result<String, String> {
        match self {
            Check::Matches(pattern) if pattern.is_match(text) => Ok(text.to_string()),
            Check::Matches(pattern) => {
                let pattern = pattern.as_str();
                let own = pattern.get("^(?:".len()..pattern.len().saturating_sub(")$".len()));
                Err(format!(
                    "{text:?} does not match {:?}; correct the value, or change the `validate` rule in \
                     the template's header",
                    own.unwrap_or(pattern)
                ))
            }
            Check::HtmlEntities => Ok(text.chars().fold(String::new(), entity)),
            Check::ShellArgument => Ok(format!("'{}'", text.replace('\'', "'\"'\"'"))),
        }
    }
}

fn entity(mut text: String, sign: char) -> String {
    match sign {
        '&' => text.push_str("&amp;"),
        '<' => text.push_str("&lt;"),
        '>' => text.push_str("&gt;"),
        '"' => text.push_str("&quot;"),
        '\'' => text.push_str("&#x27;"),
        '/' => text.push_str("&#x2f;"),
        '`' => text.push_str("&#x60;"),
        other => text.push(other),
    }
    text
}

//! The first lines of a template: how blanks are treated, and what printed values have to pass.

use regex::Regex;

use super::cursor::{fault, is_of_word, Cursor, Fault};

/// How the blanks of a template are printed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Syntax {
    /// As they stand.
    #[default]
    Plain,
    /// Without the indentation of blocks.
    Indent,
    /// All of it in one line, with single blanks.
    Oneline,
}

/// What a printed value passes.
#[derive(Debug, Clone)]
pub enum Check {
    /// All of it has to match.
    Matches(Regex),
    /// `builtin.html_entities`
    HtmlEntities,
    /// `builtin.quoted_shell_argument`
    ShellArgument,
}

/// The header.
#[derive(Debug, Clone, Default)]
pub struct Header {
    /// How blanks are treated.
    pub syntax: Syntax,
    /// By name; `default` is for expressions that name none.
    pub checks: Vec<(String, Check)>,
}

/// What is for expressions without a name.
pub const DEFAULT: &str = "default";

impl Header {
    /// Reads the header, if there is one. The cursor is behind it then.
    pub fn read(cursor: &mut Cursor<'_>) -> Result<Header, Fault> {
        let mut header = Header::default();
        let mut has_syntax = false;
        loop {
            let line = cursor.rest().split('\n').next().unwrap_or_default();
            let Some(kind) = keyword(line) else {
                return Ok(header);
            };
            let content = line.trim_start_matches("## ");
            // To the end of the line, or to a note.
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

    /// The check of this name.
    pub fn check(&self, name: &str) -> Option<&Check> {
        self.checks
            .iter()
            .find(|(n, _)| n == name)
            .map(|(_, check)| check)
    }
}

/// The word that makes a line one of the header.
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

/// An expression that the whole text has to match, each alternative too.
fn whole(at: usize, pattern: &str) -> Result<Regex, Fault> {
    // By itself first: a stray bracket must not be closed by ours.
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
    /// What is printed in place of the text. Errors: it may not be printed.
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

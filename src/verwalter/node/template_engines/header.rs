//! Parses the header of a Trimmer template, which declares the whitespace mode, validators and filters.

use regex::Regex;

use super::cursor::{TemplateCursor, TrimmerTemplateError, error_at, is_word_char};

/// The whitespace mode of a template, declared with `## syntax:`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TemplateWhitespaceMode {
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
pub enum TemplateOutputFilter {
    /// A validator that requires the whole value to match the regular expression.
    Matches(Regex),
    /// The `builtin.html_entities` filter, which escapes HTML special characters.
    HtmlEntities,
    /// The `builtin.quoted_shell_argument` filter, which quotes the value for a POSIX shell.
    ShellArgument,
}

/// The `## syntax`, `## validate` and `## filter` declarations at the top of a template.
#[derive(Debug, Clone, Default)]
pub struct TemplateHeader {
    pub syntax: TemplateWhitespaceMode,
    /// The validators and escaping filters that the template header declares, by name. The entry named
    /// `default` applies to expressions without an explicit filter.
    pub filters: Vec<(String, TemplateOutputFilter)>,
}

/// Name of the validator or filter that applies to expressions without an explicit filter.
pub const DEFAULT_FILTER_NAME: &str = "default";

impl TemplateHeader {
    /// Parses the template header, which may be empty, and advances `cursor` past it.
    pub fn parse(cursor: &mut TemplateCursor<'_>) -> Result<TemplateHeader, TrimmerTemplateError> {
        let mut header = TemplateHeader::default();
        let mut has_syntax = false;
        loop {
            let line = cursor.rest().split('\n').next().unwrap_or_default();
            let Some(kind) = header_keyword(line) else {
                return Ok(header);
            };
            let content = line.trim_start_matches("## ");
            // The value extends to the end of the line or to a trailing comment.
            let content = content.split(" #").next().unwrap_or_default();
            let value = content.split_once(':').map(|(_, value)| value.trim());
            let Some(value) = value.filter(|v| !v.is_empty()) else {
                return error_at(cursor.offset, format!("expected \"## {kind}…: VALUE\""));
            };
            if kind == "syntax" {
                if std::mem::replace(&mut has_syntax, true) {
                    return error_at(
                        cursor.offset,
                        "the syntax is declared twice; remove one `## syntax` line",
                    );
                }
                header.syntax = parse_whitespace_mode(cursor.offset, value)?;
            } else {
                let name = content.split(':').next().unwrap_or_default();
                header.add_filter(cursor.offset, kind, name.trim_start_matches(kind).trim(), value)?;
            }
            cursor.skip((line.len() + 1).min(cursor.rest().len()));
        }
    }

    fn add_filter(
        &mut self,
        offset: usize,
        kind: &str,
        name: &str,
        value: &str,
    ) -> Result<(), TrimmerTemplateError> {
        if name.is_empty() || !name.chars().all(is_word_char) {
            return error_at(
                offset,
                format!("invalid {kind} name {name:?}; use only letters, digits and _"),
            );
        }
        if self.find_filter(name).is_some() {
            return error_at(
                offset,
                format!("{name:?} is defined twice; remove one definition"),
            );
        }
        let filter = match (kind, value) {
            ("validate", _) => TemplateOutputFilter::Matches(compile_anchored(offset, value)?),
            (_, "builtin.html_entities") => TemplateOutputFilter::HtmlEntities,
            (_, "builtin.quoted_shell_argument") => TemplateOutputFilter::ShellArgument,
            _ => {
                let known = "builtin.html_entities and builtin.quoted_shell_argument";
                return error_at(
                    offset,
                    format!("unknown filter {value:?}; the filters are {known}"),
                );
            }
        };
        self.filters.push((name.to_string(), filter));
        Ok(())
    }

    /// Returns the validator or filter called `name`.
    pub fn find_filter(&self, name: &str) -> Option<&TemplateOutputFilter> {
        self.filters
            .iter()
            .find(|(n, _)| n == name)
            .map(|(_, filter)| filter)
    }
}

/// If `line` is a declaration in the template header, returns its keyword: `syntax`, `validate` or `filter`.
fn header_keyword(line: &str) -> Option<&'static str> {
    let rest = line.strip_prefix("## ")?;
    let known = ["syntax", "validate", "filter"].into_iter();
    let mut known = known.filter(|word| rest.strip_prefix(word).is_some_and(|r| r.starts_with([':', ' '])));
    known.next()
}

fn parse_whitespace_mode(offset: usize, value: &str) -> Result<TemplateWhitespaceMode, TrimmerTemplateError> {
    match value {
        "indent" => Ok(TemplateWhitespaceMode::Indent),
        "oneline" => Ok(TemplateWhitespaceMode::Oneline),
        _ => error_at(offset, format!("unknown syntax {value:?}; use indent or oneline")),
    }
}

/// Compiles `pattern` with anchors, so that every alternative has to match the whole string.
fn compile_anchored(offset: usize, pattern: &str) -> Result<Regex, TrimmerTemplateError> {
    // Check that the pattern compiles on its own before adding the anchors. A pattern with unbalanced
    // parentheses could compile by accident once it is wrapped in `^(?:…)$`.
    let compiled = Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$")));
    compiled.or_else(|e| {
        let message = e.to_string();
        let last = message
            .lines()
            .last()
            .unwrap_or_default()
            .trim_start_matches("error: ")
            .to_string();
        error_at(offset, format!("invalid regular expression {pattern:?}: {last}"))
    })
}

impl TemplateOutputFilter {
    /// Returns the filtered form of `text`. Fails if a validator rejects `text`.
    pub fn apply(&self, text: &str) -> Result<String, String> {
        match self {
            TemplateOutputFilter::Matches(pattern) if pattern.is_match(text) => Ok(text.to_string()),
            TemplateOutputFilter::Matches(pattern) => {
                let pattern = pattern.as_str();
                let unanchored = pattern.get("^(?:".len()..pattern.len().saturating_sub(")$".len()));
                Err(format!(
                    "{text:?} does not match {:?}; correct the value, or change the `validate` rule in \
                     the template's header",
                    unanchored.unwrap_or(pattern)
                ))
            }
            TemplateOutputFilter::HtmlEntities => Ok(text.chars().fold(String::new(), push_html_escaped)),
            TemplateOutputFilter::ShellArgument => Ok(format!("'{}'", text.replace('\'', "'\"'\"'"))),
        }
    }
}

fn push_html_escaped(mut text: String, c: char) -> String {
    match c {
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

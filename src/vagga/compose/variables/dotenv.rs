//! Parses `.env` and `env_file` files as Compose does, with quotes, trailing comments and references to
//! earlier variables.

use super::interpolate::{InterpolatedText, interpolate_variables};
use crate::variables::{InterpolationScope, VariableReference};

/// One variable assignment in a `.env` file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DotenvAssignment {
    /// Line number, starting at 1.
    pub line: usize,
    /// A quoted value can span several lines.
    pub line_count: usize,
    pub name: String,
    /// The assigned value. `None` means that the variable is inherited from the caller's environment.
    pub value: Option<String>,
    /// Whether the value contains a `$` that does not start a variable reference.
    pub has_stray_dollar: bool,
    /// The variables that were replaced with an empty string. Their names may be parts of a password.
    pub unset: Vec<String>,
    pub references: Vec<VariableReference>,
}

/// Parses a `.env` file. Values can refer to variables from `parent`, or else from earlier lines.
///
/// An error consists of the line number and a message.
pub fn parse(text: &str, parent: &InterpolationScope<'_>) -> Result<Vec<DotenvAssignment>, (usize, String)> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut rest = text.as_str();
    let mut line = 1;
    let mut assignments = Vec::new();
    let mut scope = parent.child();
    while !rest.is_empty() {
        let (first, next) = rest.split_once('\n').unwrap_or((rest, ""));
        let words = first.trim_start();
        if words.is_empty() || words.starts_with('#') {
            rest = next;
            line += 1;
            continue;
        }
        let fail = |reason: String| (line, reason);
        let words = words.strip_prefix("export ").map_or(words, str::trim_start);
        let (name, value) = match words.split_once(['=', ':']) {
            Some((name, value)) => (name, Some(value.trim_start())),
            None => (words, None),
        };
        let name = validate_name(name.trim()).map_err(fail)?;
        let (filled, lines) = match value {
            None => (None, 1),
            Some(value) if value.starts_with(['"', '\'']) => {
                // A quoted value can span several lines.
                let from = value.as_ptr() as usize - rest.as_ptr() as usize;
                let (filled, lines) = parse_quoted(rest.get(from..).unwrap_or_default(), &scope)
                    .map_err(|reason| fail(format!("invalid value of {name}: {reason}")))?;
                (Some(filled), lines)
            }
            Some(value) => (
                Some(interpolate_variables(strip_comment(value), &scope).map_err(fail)?),
                1,
            ),
        };
        let has_stray_dollar = filled.as_ref().is_some_and(|filled| filled.has_stray_dollar);
        let unset = filled
            .as_ref()
            .map(|filled| filled.unset.clone())
            .unwrap_or_default();
        let (value, references) = filled.map(|filled| (filled.text, filled.references)).unzip();
        let assignment = DotenvAssignment {
            line,
            line_count: lines,
            name,
            value,
            has_stray_dollar,
            unset,
            references: references.unwrap_or_default(),
        };
        scope.add_default(&assignment);
        assignments.push(assignment);
        for _ in 0..lines {
            rest = rest.split_once('\n').map_or("", |(_, next)| next);
        }
        line += lines;
    }
    Ok(assignments)
}

/// Parses an `env_file` with `format: raw`, in which quotes and `$` have no special meaning.
pub fn parse_raw(text: &str) -> Vec<DotenvAssignment> {
    let lines = (1..).zip(text.lines().map(str::trim_start));
    let assignments = lines.filter(|(_, text)| !text.is_empty() && !text.starts_with('#'));
    let assignment = |(line, text): (usize, &str)| {
        let (name, value) = text.split_once('=').unzip();
        DotenvAssignment {
            line,
            line_count: 1,
            name: name.unwrap_or(text).into(),
            value: value.map(String::from),
            has_stray_dollar: false,
            unset: Vec::new(),
            references: Vec::new(),
        }
    };
    assignments.map(assignment).collect()
}

/// Parses the quoted value at the start of `text`. Returns the value and the number of lines that it spans.
fn parse_quoted(text: &str, scope: &InterpolationScope<'_>) -> Result<(InterpolatedText, usize), String> {
    let quote = if text.starts_with('"') { '"' } else { '\'' };
    let text = text.get(1..).unwrap_or_default();
    let end = find_closing_quote(text, quote).ok_or_else(|| format!("the closing {quote} is missing"))?;
    let inner = text.get(..end).unwrap_or_default();
    let filled = match quote {
        '"' => interpolate_variables(&unescape(inner), scope)?,
        _ => InterpolatedText {
            text: inner.to_string(),
            ..InterpolatedText::default()
        },
    };
    Ok((filled, inner.matches('\n').count() + 1))
}

fn strip_comment(value: &str) -> &str {
    if value.starts_with('#') {
        ""
    } else {
        value.split(" #").next().unwrap_or_default().trim_end()
    }
}

fn validate_name(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    if !name.is_empty() && name.chars().all(is_allowed) {
        Ok(name.into())
    } else {
        Err(format!("expected NAME=VALUE, found {name:?}"))
    }
}

fn find_closing_quote(text: &str, quote: char) -> Option<usize> {
    let mut escaped = false;
    text.char_indices().find_map(|(at, c)| {
        let ends = c == quote && !escaped;
        escaped = c == '\\' && !escaped && quote == '"';
        ends.then_some(at)
    })
}

/// Resolves backslash escapes. `\$` becomes `$$`, which interpolation later turns into a literal dollar sign.
fn unescape(text: &str) -> String {
    let mut out = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some('n') => out.push('\n'),
                Some('r') => out.push('\r'),
                Some('t') => out.push('\t'),
                Some('$') => out.push_str("$$"),
                Some(c @ ('"' | '\\')) => out.push(c),
                Some(c) => out.extend(['\\', c]),
                None => out.push('\\'),
            },
            c => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::variables::InterpolationContext;

    fn read(text: &str) -> Vec<(usize, String, Option<String>)> {
        let mut variables = InterpolationContext::default();
        variables.host.variables.insert("OUT".into(), "side".into());
        let all = parse(text, &variables.scope()).unwrap().into_iter();
        all.map(|a| (a.line, a.name, a.value)).collect()
    }

    #[test]
    fn parses_quotes_comments_variables_and_multiline_values() {
        let text = "# note\r\nexport A=one # why\nB='$A # \"x\"'\nC=\"$A \\$A\\n\\\"q\\\"\" # c\n\nD=\"two\nlines\"\nE=${A}/$OUT\nF=\nG\nH: yaml\nI=a#b\nJ=#c\n";
        let value = |text: &str| Some(text.to_string());
        assert_eq!(
            read(text),
            [
                (2, "A".into(), value("one")),
                (3, "B".into(), value("$A # \"x\"")),
                (4, "C".into(), value("one $A\n\"q\"")),
                (6, "D".into(), value("two\nlines")),
                (8, "E".into(), value("one/side")),
                (9, "F".into(), value("")),
                (10, "G".into(), None),
                (11, "H".into(), value("yaml")),
                (12, "I".into(), value("a#b")),
                (13, "J".into(), value("")),
            ]
        );
    }

    #[test]
    fn errors_report_line_number() {
        let variables = InterpolationContext::default();
        for (text, line, part) in [
            ("A=1\nB=\"x\nC=1\n", 2, "of B: the closing \" is missing"),
            ("\nA B=1\n", 2, "NAME=VALUE"),
            ("A=${B", 1, "invalid Compose variable syntax"),
            ("=1", 1, "NAME=VALUE"),
        ] {
            let (at, reason) = parse(text, &variables.scope()).unwrap_err();
            assert!(at == line && reason.contains(part), "{text:?}: {at}: {reason}");
        }
    }
}

//! Splits Dockerfile arguments into words, and expands quotes and variables. Implements the subset of shell
//! syntax that Dockerfiles support.

use regex::Regex;
use vagga_base::expansion::{InputExpansionByteBudget, nest};

use super::release_context::SECRET_MARKER_START;

/// A callback that returns the value of a variable, or `None` if it is not set.
pub type DockerVariableLookup<'a> = &'a mut dyn FnMut(&str) -> Option<String>;

/// Splits `text` into words at unquoted whitespace. Quotes and escapes are preserved.
pub fn split(text: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (None, c) if c.is_whitespace() => {
                if !word.is_empty() {
                    all.push(std::mem::take(&mut word));
                }
                continue;
            }
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), c) if c == open => quote = None,
            (None | Some('"'), '\\') => {
                word.push(c);
                word.extend(chars.next());
                continue;
            }
            _ => {}
        }
        word.push(c);
    }
    if !word.is_empty() {
        all.push(word);
    }
    all
}

/// Removes the quotes from `text` and substitutes its variables.
///
/// Returns a user-facing error message if the syntax is invalid.
pub fn expand(
    text: &str,
    escape: char,
    budget: &InputExpansionByteBudget,
    lookup: DockerVariableLookup<'_>,
) -> Result<String, String> {
    let mut reader = DockerWordExpander {
        chars: text.chars().collect(),
        position: 0,
        depth: 0,
        escape,
        budget,
        lookup,
    };
    reader.expand_until(None)
}

/// Substitutes the variables in the body of a here-document, where quotes have no special meaning.
pub fn expand_document(
    text: &str,
    escape: char,
    budget: &InputExpansionByteBudget,
    lookup: DockerVariableLookup<'_>,
) -> Result<String, String> {
    let mut reader = DockerWordExpander {
        chars: text.chars().collect(),
        position: 0,
        depth: 0,
        escape,
        budget,
        lookup,
    };
    let mut out = String::new();
    while let Some(c) = reader.next() {
        match c {
            '$' => out.push_str(&reader.expand_variable()?),
            c if c == escape => out.extend(reader.next()),
            c => out.push(c),
        }
    }
    Ok(out)
}

struct DockerWordExpander<'a, 'b> {
    chars: Vec<char>,
    position: usize,
    /// Current nesting depth of `${…}` expressions.
    depth: u32,
    escape: char,
    budget: &'b InputExpansionByteBudget,
    lookup: &'b mut (dyn FnMut(&str) -> Option<String> + 'a),
}

impl DockerWordExpander<'_, '_> {
    fn peek(&self) -> Option<char> {
        self.chars.get(self.position).copied()
    }

    fn next(&mut self) -> Option<char> {
        let next = self.peek();
        self.position += usize::from(next.is_some());
        next
    }

    fn consume_if(&mut self, expected: char) -> bool {
        let found = self.peek() == Some(expected);
        self.position += usize::from(found);
        found
    }

    /// Expands the input up to the character `end`, which is not consumed, or to the end of the input.
    fn expand_until(&mut self, end: Option<char>) -> Result<String, String> {
        let mut out = String::new();
        while let Some(c) = self.peek() {
            if Some(c) == end {
                break;
            }
            self.position += 1;
            match c {
                '\'' => loop {
                    match self.next() {
                        Some('\'') => break,
                        Some(c) => out.push(c),
                        None => return Err("unterminated single quote; add the closing quote".into()),
                    }
                },
                '"' => self.expand_double_quoted(&mut out)?,
                '$' => out.push_str(&self.expand_variable()?),
                c if c == self.escape => out.extend(self.next()),
                c => out.push(c),
            }
        }
        Ok(out)
    }

    /// Expands a double-quoted string up to and including its closing quote.
    fn expand_double_quoted(&mut self, out: &mut String) -> Result<(), String> {
        loop {
            match self.next() {
                None => return Err("unterminated double quote; add the closing quote".into()),
                Some('"') => return Ok(()),
                Some('$') => out.push_str(&self.expand_variable()?),
                Some(c) if c == self.escape => match self.next() {
                    Some(next) if matches!(next, '"' | '$') || next == self.escape => out.push(next),
                    Some(next) => out.extend([c, next]),
                    None => return Err("unterminated double quote; add the closing quote".into()),
                },
                Some(c) => out.push(c),
            }
        }
    }

    /// Expands a variable reference whose `$` has already been consumed.
    fn expand_variable(&mut self) -> Result<String, String> {
        if !self.consume_if('{') {
            let name = self.read_name();
            return Ok(if name.is_empty() {
                "$".into()
            } else {
                self.value(&name)?.unwrap_or_default()
            });
        }
        let name = self.read_name();
        if name.is_empty() {
            return Err("missing variable name after `${`".into());
        }
        let value = self.value(&name)?;
        self.depth = nest(self.depth)?;
        let value = self.apply_modifier(&name, value)?;
        self.depth -= 1;
        if self.consume_if('}') {
            Ok(value)
        } else {
            Err(format!(
                "`${{{name}` has no closing brace or uses an unsupported modifier; expected a form such as \
                 `${{NAME}}` or `${{NAME:-default}}`"
            ))
        }
    }

    fn value(&mut self, name: &str) -> Result<Option<String>, String> {
        let value = (self.lookup)(name);
        self.budget.spend(value.as_ref().map_or(0, String::len))?;
        Ok(value)
    }

    /// Reads a variable name. As in a shell, a number or a special character such as `@` is also a name.
    fn read_name(&mut self) -> String {
        if self.peek().is_some_and(|c| "@*#?-$!".contains(c)) {
            return self.next().into_iter().collect();
        }
        let is_number = self.peek().is_some_and(|c| c.is_ascii_digit());
        let mut name = String::new();
        while let Some(c) = self.peek() {
            let is_name_char = c.is_ascii_digit() || (!is_number && (c == '_' || c.is_ascii_alphabetic()));
            if !is_name_char {
                break;
            }
            name.push(c);
            self.position += 1;
        }
        name
    }

    /// Applies the modifier that follows a variable name, such as `:-`, `:+` or `:?`. Stops before the
    /// closing brace.
    fn apply_modifier(&mut self, name: &str, value: Option<String>) -> Result<String, String> {
        let colon = self.consume_if(':');
        let is_set = value.as_ref().is_some_and(|value| !colon || !value.is_empty());
        let value = value.unwrap_or_default();
        let Some(operator) = self.peek().filter(|c| *c != '}') else {
            return if colon {
                Err(format!(
                    "`${{{name}:}}` has no modifier after the colon; remove the colon, or write \
                     `${{{name}:-default}}`"
                ))
            } else {
                Ok(value)
            };
        };
        self.position += 1;
        match operator {
            '-' | '+' | '?' => {
                let word = self.expand_until(Some('}'))?;
                match (operator, is_set) {
                    ('-', false) | ('+', true) => Ok(word),
                    ('?', false) => Err(if word.is_empty() {
                        format!(
                            "the variable {name} is not set; set it with ARG or ENV, or in `args` of the \
                             !Dockerfile step in vagga.yaml"
                        )
                    } else {
                        format!("the variable {name} is not set: {word}")
                    }),
                    ('+', false) => Ok(String::new()),
                    _ => Ok(value),
                }
            }
            '#' | '%' | '/' if value.contains(SECRET_MARKER_START) => Err(format!(
                "`${{{name}{operator}` cannot change a secret; compute the value in a RUN instruction instead"
            )),
            '#' | '%' if !colon => {
                let longest = self.consume_if(operator);
                let pattern = self.expand_until(Some('}'))?;
                strip_matching(&value, &pattern, operator == '#', longest)
            }
            '/' if !colon => {
                let all = self.consume_if('/');
                let pattern = self.expand_until(Some('/'))?;
                self.consume_if('/');
                let replacement = self.expand_until(Some('}'))?;
                let count = if all { value.matches(&pattern).count() } else { 1 };
                self.budget.spend(count.saturating_mul(replacement.len()))?;
                Ok(value.replacen(&pattern, &replacement, count))
            }
            _ => Err(format!(
                "unsupported variable substitution `${{{name}{operator}`; compute the value in a RUN \
                 instruction instead"
            )),
        }
    }
}

/// Removes a prefix (if `from_start` is set) or a suffix of `value` that matches the glob `pattern`. Removes
/// the longest match if `longest` is set, and otherwise the shortest.
fn strip_matching(value: &str, pattern: &str, from_start: bool, longest: bool) -> Result<String, String> {
    let body = pattern.chars().map(|c| match c {
        '*' => ".*".to_string(),
        '?' => ".".to_string(),
        c => regex::escape(c.encode_utf8(&mut [0; 4])),
    });
    let regex = Regex::new(&format!("(?s)^{}$", body.collect::<String>())).map_err(|_| {
        format!("the pattern {pattern:?} is too long for a variable substitution; shorten it")
    })?;
    let mut cuts: Vec<usize> = value
        .char_indices()
        .map(|(offset, _)| offset)
        .chain([value.len()])
        .collect();
    if from_start == longest {
        cuts.reverse();
    }
    let cut = cuts.into_iter().find_map(|offset| {
        let (before, after) = value.split_at(offset);
        let (part, rest) = if from_start {
            (before, after)
        } else {
            (after, before)
        };
        regex.is_match(part).then_some(rest)
    });
    Ok(cut.unwrap_or(value).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(name: &str) -> Option<String> {
        match name {
            "A" => Some("one.two.three".into()),
            "EMPTY" => Some(String::new()),
            "P" => Some("a/b/c".into()),
            "TOKEN" => Some(format!("{SECRET_MARKER_START}TOKEN")),
            _ => None,
        }
    }

    #[test]
    fn expands_variables_quotes_and_modifiers() {
        for (text, expected) in [
            ("$A/x", "one.two.three/x"),
            ("'$A' \"$A\" \\$A", "$A one.two.three $A"),
            ("\"a\\\"b\\n\"", "a\"b\\n"),
            ("a\\ b", "a b"),
            ("${NO:-x${A}}", "xone.two.three"),
            ("${EMPTY:-x}${EMPTY-y}", "x"),
            ("${A:+x}${NO+y}", "x"),
            ("${A#*.}", "two.three"),
            ("${A##*.}", "three"),
            ("${A%.*}", "one.two"),
            ("${A%%.*}", "one"),
            ("${P#*/}:${P##*/}", "b/c:c"),
            ("${A/./-}", "one-two.three"),
            ("${A//./-}", "one-two-three"),
            ("5$", "5$"),
            ("$12a$@b$$c${1:-d}", "abcd"),
        ] {
            assert_eq!(
                expand(text, '\\', &InputExpansionByteBudget::default(), &mut lookup).as_deref(),
                Ok(expected),
                "{text}"
            );
        }
        for (text, part) in [
            ("${NO:?say it}", "NO is not set: say it"),
            ("${A", "no closing brace"),
            ("${A:}", "no modifier"),
            ("${A^^}", "unsupported variable substitution"),
            ("${TOKEN#sk-}", "cannot change a secret"),
            ("'a", "single quote"),
            ("\"a", "double quote"),
            ("${}", "missing"),
        ] {
            let error = expand(text, '\\', &InputExpansionByteBudget::default(), &mut lookup).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn split_and_heredoc_expansion_preserve_quotes() {
        assert_eq!(
            split(" a=\"b c\"  'd e'\\ f\tg "),
            ["a=\"b c\"", "'d e'\\ f", "g"]
        );
        let text = expand_document(
            "'$A' \\$A \\n \"x\"",
            '\\',
            &InputExpansionByteBudget::default(),
            &mut lookup,
        );
        assert_eq!(text.as_deref(), Ok("'one.two.three' $A n \"x\""));
    }
}

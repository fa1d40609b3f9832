//! Splits Dockerfile arguments into words, and expands quotes and variables. Implements the subset of shell
//! syntax that Dockerfiles support.

use regex::Regex;

use crate::vagga::expansion::{nest, Budget};

/// A callback that returns the value of a variable, or `None` if it is not set.
pub type Lookup<'a> = &'a mut dyn FnMut(&str) -> Option<String>;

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
pub fn expand(text: &str, escape: char, budget: &Budget, lookup: Lookup<'_>) -> Result<String, String> {
    let mut reader = Reader {
        chars: text.chars().collect(),
        at: 0,
        depth: 0,
        escape,
        budget,
        lookup,
    };
    reader.until(None)
}

/// Substitutes the variables in the body of a here-document, where quotes have no special meaning.
pub fn expand_document(
    text: &str,
    escape: char,
    budget: &Budget,
    lookup: Lookup<'_>,
) -> Result<String, String> {
    let mut reader = Reader {
        chars: text.chars().collect(),
        at: 0,
        depth: 0,
        escape,
        budget,
        lookup,
    };
    let mut out = String::new();
    while let Some(c) = reader.next() {
        match c {
            '$' => out.push_str(&reader.variable()?),
            c if c == escape => match reader.next() {
                Some(next) if next == '$' || next == escape => out.push(next),
                Some(next) => out.extend([c, next]),
                None => out.push(c),
            },
            c => out.push(c),
        }
    }
    Ok(out)
}

struct Reader<'a, 'b> {
    chars: Vec<char>,
    at: usize,
    /// Current nesting depth of `${…}` expressions.
    depth: u32,
    escape: char,
    budget: &'b Budget,
    lookup: &'b mut (dyn FnMut(&str) -> Option<String> + 'a),
}

impl Reader<'_, '_> {
    fn peek(&self) -> Option<char> {
        self.chars.get(self.at).copied()
    }

    fn next(&mut self) -> Option<char> {
        let next = self.peek();
        self.at += usize::from(next.is_some());
        next
    }

    fn takes(&mut self, wanted: char) -> bool {
        let found = self.peek() == Some(wanted);
        self.at += usize::from(found);
        found
    }

    /// Expands the input up to the character `end`, which is not consumed, or to the end of the input.
    fn until(&mut self, end: Option<char>) -> Result<String, String> {
        let mut out = String::new();
        while let Some(c) = self.peek() {
            if Some(c) == end {
                break;
            }
            self.at += 1;
            match c {
                '\'' => loop {
                    match self.next() {
                        Some('\'') => break,
                        Some(c) => out.push(c),
                        None => return Err("unterminated single quote".into()),
                    }
                },
                '"' => self.quoted(&mut out)?,
                '$' => out.push_str(&self.variable()?),
                c if c == self.escape => out.extend(self.next()),
                c => out.push(c),
            }
        }
        Ok(out)
    }

    /// Expands a double-quoted string up to and including its closing quote.
    fn quoted(&mut self, out: &mut String) -> Result<(), String> {
        loop {
            match self.next() {
                None => return Err("unterminated double quote".into()),
                Some('"') => return Ok(()),
                Some('$') => out.push_str(&self.variable()?),
                Some(c) if c == self.escape => match self.next() {
                    Some(next) if matches!(next, '"' | '$') || next == self.escape => out.push(next),
                    Some(next) => out.extend([c, next]),
                    None => return Err("unterminated double quote".into()),
                },
                Some(c) => out.push(c),
            }
        }
    }

    /// Expands a variable reference whose `$` has already been consumed.
    fn variable(&mut self) -> Result<String, String> {
        if !self.takes('{') {
            let name = self.name();
            return Ok(match name.is_empty() {
                true => "$".into(),
                false => self.value(&name)?.unwrap_or_default(),
            });
        }
        let name = self.name();
        if name.is_empty() {
            return Err("missing variable name after `${`".into());
        }
        let value = self.value(&name)?;
        self.depth = nest(self.depth)?;
        let value = self.modified(&name, value)?;
        self.depth -= 1;
        match self.takes('}') {
            true => Ok(value),
            false => Err(format!(
                "`${{{name}` has no closing brace or uses an unsupported modifier; expected a form such as \
                 `${{NAME}}` or `${{NAME:-default}}`"
            )),
        }
    }

    fn value(&mut self, name: &str) -> Result<Option<String>, String> {
        let value = (self.lookup)(name);
        self.budget.spend(value.as_ref().map_or(0, String::len))?;
        Ok(value)
    }

    fn name(&mut self) -> String {
        let mut name = String::new();
        while let Some(c) = self.peek() {
            let fits = c == '_' || c.is_ascii_alphabetic() || (!name.is_empty() && c.is_ascii_digit());
            if !fits {
                break;
            }
            name.push(c);
            self.at += 1;
        }
        name
    }

    /// Applies the modifier that follows a variable name, such as `:-`, `:+` or `:?`. Stops before the
    /// closing brace.
    fn modified(&mut self, name: &str, value: Option<String>) -> Result<String, String> {
        let colon = self.takes(':');
        let is_set = value.as_ref().is_some_and(|value| !colon || !value.is_empty());
        let value = value.unwrap_or_default();
        let Some(sign) = self.peek().filter(|c| *c != '}') else {
            return match colon {
                true => Err(format!(
                    "`${{{name}:}}` has no modifier after the colon; remove the colon, or write \
                     `${{{name}:-default}}`"
                )),
                false => Ok(value),
            };
        };
        self.at += 1;
        match sign {
            '-' | '+' | '?' => {
                let word = self.until(Some('}'))?;
                match (sign, is_set) {
                    ('-', false) | ('+', true) => Ok(word),
                    ('?', false) => Err(match word.is_empty() {
                        true => format!(
                            "the variable {name} is not set; set it with ARG or ENV, or in `args` of \
                             !Dockerfile"
                        ),
                        false => format!("the variable {name} is not set: {word}"),
                    }),
                    ('+', false) => Ok(String::new()),
                    _ => Ok(value),
                }
            }
            '#' | '%' if !colon => {
                let longest = self.takes(sign);
                let pattern = self.until(Some('}'))?;
                without(&value, &pattern, sign == '#', longest)
            }
            '/' if !colon => {
                let all = self.takes('/');
                let pattern = self.until(Some('/'))?;
                self.takes('/');
                let other = self.until(Some('}'))?;
                let count = if all { value.matches(&pattern).count() } else { 1 };
                self.budget.spend(count.saturating_mul(other.len()))?;
                Ok(value.replacen(&pattern, &other, count))
            }
            _ => Err(format!(
                "unsupported variable substitution `${{{name}{sign}`; compute the value in a RUN \
                 instruction instead"
            )),
        }
    }
}

/// Removes the shortest or `longest` prefix or suffix of `value` that matches the glob `pattern`.
fn without(value: &str, pattern: &str, start: bool, longest: bool) -> Result<String, String> {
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
        .map(|(at, _)| at)
        .chain([value.len()])
        .collect();
    if start == longest {
        cuts.reverse();
    }
    let cut = cuts.into_iter().find_map(|at| {
        let (before, behind) = value.split_at(at);
        let (part, rest) = if start { (before, behind) } else { (behind, before) };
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
            _ => None,
        }
    }

    #[test]
    fn variables_quotes_and_what_stands_behind_names() {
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
            ("$1", "$1"),
        ] {
            assert_eq!(
                expand(text, '\\', &Budget::default(), &mut lookup).as_deref(),
                Ok(expected),
                "{text}"
            );
        }
        for (text, part) in [
            ("${NO:?say it}", "NO is not set: say it"),
            ("${A", "no closing brace"),
            ("${A:}", "no modifier"),
            ("${A^^}", "unsupported variable substitution"),
            ("'a", "single quote"),
            ("\"a", "double quote"),
            ("${}", "missing"),
        ] {
            let error = expand(text, '\\', &Budget::default(), &mut lookup).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn words_keep_their_quotes() {
        assert_eq!(
            split(" a=\"b c\"  'd e'\\ f\tg "),
            ["a=\"b c\"", "'d e'\\ f", "g"]
        );
        let text = expand_document("'$A' \\$A \\n \"x\"", '\\', &Budget::default(), &mut lookup);
        assert_eq!(text.as_deref(), Ok("'one.two.three' $A \\n \"x\""));
    }
}

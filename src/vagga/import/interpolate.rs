//! Interpolation of `${NAME}` references in Compose files and `.env` files.

use std::collections::BTreeMap;

use crate::vagga::expansion::{nest, InputExpansionByteBudget};

/// A source of variable values for interpolation.
pub trait InterpolationVariableLookup {
    /// Returns the value of the variable `name`, or `None` if it is not set.
    fn get(&self, name: &str) -> Option<&str>;

    /// Returns the byte counter that limits the total size of the text produced by substituting these
    /// variables.
    fn budget(&self) -> &InputExpansionByteBudget;
}

/// A variable source backed by a map.
#[derive(Debug, Default)]
pub struct InterpolationVariableMap {
    /// Variable values, keyed by name.
    pub values: BTreeMap<String, String>,
    budget: InputExpansionByteBudget,
}

impl InterpolationVariableLookup for InterpolationVariableMap {
    fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    fn budget(&self) -> &InputExpansionByteBudget {
        &self.budget
    }
}

/// The result of interpolating the variables in a string.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InterpolatedText {
    /// The string with all variable references replaced.
    pub text: String,
    /// Names of the variables whose values were substituted.
    pub used: Vec<String>,
    /// Names of the referenced variables that have neither a value nor a default.
    pub unset: Vec<String>,
    /// Whether the string contains a `$` that does not start a variable reference. Such a `$` is kept
    /// literally.
    pub has_stray_dollar: bool,
}

/// Replaces the variable references in `text`. `$$` produces a literal dollar sign.
///
/// Fails on a syntax error, or with the message of a `${NAME:?…}` whose variable is not set.
pub fn interpolate_variables(
    text: &str,
    variables: &dyn InterpolationVariableLookup,
) -> Result<InterpolatedText, String> {
    let mut reader = InterpolationParser {
        rest: text,
        depth: 0,
        variables,
        out: InterpolatedText::default(),
    };
    let text = reader.expand_until(None)?;
    Ok(InterpolatedText { text, ..reader.out })
}

struct InterpolationParser<'a> {
    rest: &'a str,
    /// Number of `${` expressions that are currently open.
    depth: u32,
    variables: &'a dyn InterpolationVariableLookup,
    out: InterpolatedText,
}

impl<'a> InterpolationParser<'a> {
    fn expand_until(&mut self, end: Option<char>) -> Result<String, String> {
        let mut text = String::new();
        while let Some(c) = self.rest.chars().next() {
            if Some(c) == end {
                break;
            }
            self.rest = self.rest.get(c.len_utf8()..).unwrap_or_default();
            match c {
                '$' => text.push_str(&self.expand_variable()?),
                c => text.push(c),
            }
        }
        Ok(text)
    }

    fn consume(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn parse_name(&mut self) -> &'a str {
        let is_name_char =
            |(n, c): (usize, char)| c == '_' || c.is_ascii_alphabetic() || (n > 0 && c.is_ascii_digit());
        let end = self
            .rest
            .char_indices()
            .find(|pair| !is_name_char(*pair))
            .map_or(self.rest.len(), |(n, _)| n);
        let (name, rest) = self.rest.split_at(end);
        self.rest = rest;
        name
    }

    fn expand_variable(&mut self) -> Result<String, String> {
        if self.consume("$") {
            return Ok("$".into());
        }
        let braces = self.consume("{");
        let name = self.parse_name();
        if name.is_empty() {
            return if braces {
                Err("expected a variable name after `${`".into())
            } else {
                self.out.has_stray_dollar = true;
                Ok("$".into())
            };
        }
        let variables = self.variables;
        let value = variables.get(name);
        variables.budget().spend(value.map_or(0, str::len))?;
        if !braces {
            return Ok(self.record_use(name, value));
        }
        let colon = self.consume(":");
        let is_set = value.is_some_and(|value| !colon || !value.is_empty());
        let result = match self.rest.chars().next() {
            Some('}') if !colon => self.record_use(name, value),
            Some(operator @ ('-' | '+' | '?')) => {
                self.rest = self.rest.get(1..).unwrap_or_default();
                let (used, unset, had_stray_dollar) = (
                    self.out.used.len(),
                    self.out.unset.len(),
                    self.out.has_stray_dollar,
                );
                self.depth = nest(self.depth)?;
                let word = self.expand_until(Some('}'))?;
                self.depth -= 1;
                match (operator, is_set) {
                    ('-', false) | ('+', true) => word,
                    ('?', false) => return Err(format!("required variable {name} is not set: {word}")),
                    _ => {
                        // The operand of this `${…}` expression is not used, so discard the variable names
                        // that were recorded while expanding it.
                        self.out.used.truncate(used);
                        self.out.unset.truncate(unset);
                        self.out.has_stray_dollar = had_stray_dollar;
                        match operator {
                            '+' => String::new(),
                            _ => self.record_use(name, value),
                        }
                    }
                }
            }
            _ => {
                return Err(format!(
                    "invalid Compose variable syntax after `${{{name}`; expected `}}` or a modifier \
                     such as `:-default}}`"
                ))
            }
        };
        if self.consume("}") {
            Ok(result)
        } else {
            Err(format!("`${{{name}` has no closing brace"))
        }
    }

    fn record_use(&mut self, name: &str, record_use: Option<&str>) -> String {
        let list = match record_use {
            Some(_) => &mut self.out.used,
            None => &mut self.out.unset,
        };
        if !list.iter().any(|recorded| recorded == name) {
            list.push(name.into());
        }
        record_use.unwrap_or_default().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables() -> InterpolationVariableMap {
        let values = [("A", "one"), ("EMPTY", ""), ("B", "two")].map(|(k, v)| (k.into(), v.into()));
        InterpolationVariableMap {
            values: values.into(),
            budget: InputExpansionByteBudget::default(),
        }
    }

    #[test]
    fn expands_values_defaults_and_unset_variables() {
        for (text, expected) in [
            ("$A-${B}", "one-two"),
            ("$$A $${B}", "$A ${B}"),
            ("${NO:-x}${EMPTY:-y}${EMPTY-z}", "xy"),
            ("${NO:-${A}/${NO-${B}}}", "one/two"),
            ("${A:+x}${NO+y}${A:-no}", "xone"),
            ("${A:?say}", "one"),
            ("${NO}.", "."),
        ] {
            assert_eq!(
                interpolate_variables(text, &variables())
                    .map(|f| f.text)
                    .as_deref(),
                Ok(expected),
                "{text}"
            );
        }
        let filled = interpolate_variables("$NO ${A:-$OTHER} ${NO}", &variables()).unwrap();
        assert_eq!(
            (filled.used, filled.unset, filled.has_stray_dollar),
            (vec!["A".to_string()], vec!["NO".to_string()], false)
        );
        // Passwords and password hashes often contain a literal `$`.
        let filled = interpolate_variables("5$ ${NO:-$2a$14$x}", &variables()).unwrap();
        assert_eq!(
            (filled.text.as_str(), filled.has_stray_dollar),
            ("5$ $2a$14", true)
        );
    }

    #[test]
    fn errors_describe_the_problem() {
        for (text, part) in [
            (
                "${NO:?it is secret}",
                "required variable NO is not set: it is secret",
            ),
            ("${A", "invalid Compose variable syntax"),
            ("${A:-x", "no closing brace"),
            ("${}", "expected a variable name"),
            ("${A!}", "invalid Compose variable syntax"),
        ] {
            let error = interpolate_variables(text, &variables()).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}

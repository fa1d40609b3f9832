//! Interpolation of `${NAME}` references in Compose files and `.env` files.

use std::collections::BTreeSet;

use vagga_base::expansion::nest;

use crate::variables::{InterpolationScope, ReferenceForm, VariableReference, missing_names};

/// Limits the search for a colon after each reference, which would otherwise take quadratic time.
const MAX_PORT_MAPPING_BYTES: usize = 128;

/// The result of interpolating the variables in a string.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InterpolatedText {
    /// The string with all variable references replaced.
    pub text: String,
    /// Names of the referenced variables that have neither a value nor a default.
    pub unset: Vec<String>,
    /// Whether the string contains a `$` that does not start a variable reference. Such a `$` is kept
    /// literally.
    pub has_stray_dollar: bool,
    /// The references that contributed to `text`.
    pub references: Vec<VariableReference>,
}

/// Replaces the variable references in `text`. `$$` produces a literal dollar sign.
///
/// Fails on a syntax error, or with the message of a `${NAME:?…}` whose variable is not set.
pub fn interpolate_variables(
    text: &str,
    variables: &InterpolationScope<'_>,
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
    variables: &'a InterpolationScope<'a>,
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
        let reference_count = self.out.references.len();
        let mut missing = variables.missing_for(name);
        if !braces {
            let text = self.substitute(name, value);
            return self.record(name, ReferenceForm::Plain, value.is_some(), text, missing);
        }
        let colon = self.consume(":");
        let is_set = value.is_some_and(|value| !colon || !value.is_empty());
        let form = match self.rest.chars().next() {
            Some('}') => ReferenceForm::Plain,
            Some('?') => ReferenceForm::Required,
            _ => ReferenceForm::Optional,
        };
        let result = match self.rest.chars().next() {
            Some('}') if !colon => self.substitute(name, value),
            Some(operator @ ('-' | '+' | '?')) => {
                self.rest = self.rest.get(1..).unwrap_or_default();
                let unset = self.out.unset.len();
                let had_stray_dollar = self.out.has_stray_dollar;
                self.depth = nest(self.depth)?;
                let word = self.expand_until(Some('}'))?;
                self.depth -= 1;
                match (operator, is_set) {
                    ('-', false) | ('+', true) => {
                        missing = missing_names(&self.out.references[reference_count..]);
                        word
                    }
                    ('?', false) if variables.context.host.is_deployment => {
                        self.out.references.truncate(reference_count);
                        if missing.is_empty() {
                            missing.insert(name.into());
                        }
                        String::new()
                    }
                    ('?', false) => return Err(format!("required variable {name} is not set: {word}")),
                    _ => {
                        // The operand of this `${…}` expression is not used, so discard the variable names
                        // that were recorded while expanding it.
                        self.out.unset.truncate(unset);
                        self.out.references.truncate(reference_count);
                        self.out.has_stray_dollar = had_stray_dollar;
                        match operator {
                            '+' => {
                                missing.clear();
                                String::new()
                            }
                            _ => self.substitute(name, value),
                        }
                    }
                }
            }
            _ => {
                return Err(format!(
                    "invalid Compose variable syntax after `${{{name}`; expected `}}` or a modifier \
                     such as `:-default}}`"
                ));
            }
        };
        if self.consume("}") {
            self.record(name, form, is_set, result, missing)
        } else {
            Err(format!("`${{{name}` has no closing brace"))
        }
    }

    /// Records that the reference to `name` has expanded to `text`, and returns `text`.
    fn record(
        &mut self,
        name: &str,
        form: ReferenceForm,
        is_set: bool,
        text: String,
        missing: BTreeSet<String>,
    ) -> Result<String, String> {
        let budget = self.variables.budget();
        budget.spend(size_of::<VariableReference>() + if self.depth > 0 { text.len() } else { 0 })?;
        budget.spend(missing.iter().map(|name| size_of::<String>() + name.len()).sum())?;
        self.out.references.push(VariableReference {
            name: name.into(),
            form,
            is_set,
            text: text.clone(),
            missing,
            precedes_colon: self
                .rest
                .bytes()
                .take(MAX_PORT_MAPPING_BYTES)
                .any(|byte| byte == b':'),
        });
        Ok(text)
    }

    fn substitute(&mut self, name: &str, value: Option<&str>) -> String {
        let is_reported = value.is_none() && !self.variables.context.host.is_deployment;
        if is_reported && !self.out.unset.iter().any(|recorded| recorded == name) {
            self.out.unset.push(name.into());
        }
        value.unwrap_or_default().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::variables::InterpolationContext;

    fn variables() -> InterpolationContext {
        let values = [("A", "one"), ("EMPTY", ""), ("B", "two")].map(|(k, v)| (k.into(), v.into()));
        let mut context = InterpolationContext::default();
        context.host.variables = values.into();
        context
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
                interpolate_variables(text, &variables().scope())
                    .map(|f| f.text)
                    .as_deref(),
                Ok(expected),
                "{text}"
            );
        }
        let filled = interpolate_variables("$NO ${A:-$OTHER} ${NO}", &variables().scope()).unwrap();
        assert_eq!(
            (filled.unset, filled.has_stray_dollar),
            (vec!["NO".to_string()], false)
        );
        // Passwords and password hashes often contain a literal `$`.
        let filled = interpolate_variables("5$ ${NO:-$2a$14$x}", &variables().scope()).unwrap();
        assert_eq!(
            (filled.text.as_str(), filled.has_stray_dollar),
            ("5$ $2a$14", true)
        );
    }

    #[test]
    fn a_deployment_records_the_unset_variables_that_a_text_needs() {
        let mut context = variables();
        context.host.is_deployment = true;
        context.host.optional_variables.insert("OPTIONAL".into());
        for (text, expected) in [
            ("$A ${NO:-x} ${NO:+$OTHER} ${A:-$OTHER} $OPTIONAL", ""),
            ("$NO ${EMPTY:?$IGNORED}", "EMPTY NO"),
            ("${NO:-${OTHER}}", "OTHER"),
        ] {
            let filled = interpolate_variables(text, &context.scope()).unwrap();
            assert_eq!(
                Vec::from_iter(missing_names(&filled.references)).join(" "),
                expected,
                "{text}"
            );
        }
        let chain = crate::variables::dotenv::parse("X=$NO\nY=a$X\nA=$NO\nZ=$A", &context.scope()).unwrap();
        let counts = chain.iter().map(|entry| missing_names(&entry.references).len());
        assert_eq!(Vec::from_iter(counts), [1, 1, 1, 0]);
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
            let error = interpolate_variables(text, &variables().scope()).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}

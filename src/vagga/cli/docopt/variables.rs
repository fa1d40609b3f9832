//! Converts parsed arguments into environment variables for the command.

use super::element::{DocoptElement, DocoptElementKind, DocoptElementTable};

/// Returns the environment variables `VAGGAOPT_NAME` and `VAGGACLI_NAME` for every option, argument and
/// literal word of the docopt text. If two of these elements map to the same `NAME`, the element that has a
/// value is used.
pub(super) fn variables(elements: &DocoptElementTable, values: &[Vec<String>]) -> Vec<(String, String)> {
    let mut entries: Vec<(String, String, String)> = Vec::new();
    for (element, values) in elements.0.iter().zip(values) {
        let name = variable_name(element);
        let (plain, shell) = (plain_value(element, values), shell_value(element, values));
        match entries.iter_mut().find(|(n, ..)| *n == name) {
            Some(slot) if slot.1.is_empty() && slot.2.is_empty() => *slot = (name, plain, shell),
            Some(_) => {}
            None => entries.push((name, plain, shell)),
        }
    }
    let pair = |(name, plain, shell)| {
        [
            (format!("VAGGAOPT_{name}"), plain),
            (format!("VAGGACLI_{name}"), shell),
        ]
    };
    entries.into_iter().flat_map(pair).collect()
}

/// Returns the `NAME` part of the environment variables for a docopt option or argument: its name in upper
/// case. Dashes and characters that are invalid in environment variable names become underscores.
fn variable_name(element: &DocoptElement) -> String {
    let name = match &element.kind {
        DocoptElementKind::Option { long: Some(long), .. } => long.clone(),
        DocoptElementKind::Option { short, .. } => short.map(String::from).unwrap_or_default(),
        DocoptElementKind::Positional(name) | DocoptElementKind::Word(name) => name.clone(),
    };
    name.to_uppercase().replace(['-', '=', '\0'], "_")
}

/// Returns the long form of an option, or the short form if there is no long one.
fn canonical_form(element: &DocoptElement) -> String {
    element.spellings().pop().unwrap_or_default()
}

/// Returns the value of the environment variable `VAGGAOPT_NAME` for a docopt option or argument: the
/// space-separated values, a repetition count or `true`. The value is empty if the option or argument was not
/// given.
fn plain_value(element: &DocoptElement, values: &[String]) -> String {
    match (&element.kind, values.len()) {
        (_, 0) => String::new(),
        (
            DocoptElementKind::Option {
                takes_value: true, ..
            }
            | DocoptElementKind::Positional(_),
            _,
        ) => values.join(" "),
        (_, n) if element.repeatable => n.to_string(),
        _ => "true".to_string(),
    }
}

/// Returns the value of `VAGGACLI_NAME`: shell-quoted text that `eval` turns back into the same arguments.
fn shell_value(element: &DocoptElement, values: &[String]) -> String {
    let n = values.len();
    if n == 0 {
        return String::new();
    }
    match &element.kind {
        DocoptElementKind::Option {
            takes_value: true, ..
        } => {
            let name = canonical_form(element);
            let pair = |v: &String| format!("{name} {}", escape(v));
            values.iter().map(pair).collect::<Vec<_>>().join(" ")
        }
        DocoptElementKind::Option {
            long: None, short, ..
        } => {
            format!("-{}", String::from(short.unwrap_or_default()).repeat(n))
        }
        DocoptElementKind::Option { .. } => vec![canonical_form(element); n].join(" "),
        DocoptElementKind::Positional(_) if element.repeatable => {
            values.iter().map(|v| format!(" {}", escape(v))).collect()
        }
        DocoptElementKind::Positional(_) => values.iter().map(|v| escape(v)).collect(),
        DocoptElementKind::Word(word) => vec![word.clone(); n].join(" "),
    }
}

/// Quotes `word` for a POSIX shell, unless it contains only safe characters.
pub fn escape(word: &str) -> String {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "@%+=:,./-".contains(c);
    if word.is_empty() {
        "''".to_string()
    } else if word.chars().all(is_safe) {
        word.to_string()
    } else {
        format!("'{}'", word.replace('\'', "'\"'\"'"))
    }
}

//! Implements Python's string methods for use in Jinja templates.

use minijinja::value::{Value, ValueKind};

/// Maximum width to which a string can be padded, in characters.
pub const MAX_PAD_WIDTH: usize = 1 << 16;

/// Calls the Python string method `name` on `text`. Returns `None` if the method is unknown or the arguments
/// do not match.
pub fn call_string_method(text: &str, name: &str, arguments: &[Value]) -> Option<Value> {
    let string_args: Option<Vec<&str>> = arguments.iter().map(Value::as_str).collect();
    match string_args {
        Some(string_args) => call_with_string_args(text, name, &string_args),
        None => call_with_other_args(text, name, arguments),
    }
}

fn call_with_string_args(text: &str, name: &str, string_args: &[&str]) -> Option<Value> {
    let is_stripped = |c: char| {
        string_args
            .first()
            .map_or(c.is_whitespace(), |characters| characters.contains(c))
    };
    let all = |predicate: fn(char) -> bool| Value::from(!text.is_empty() && text.chars().all(predicate));
    let char_index = |at: Option<usize>| {
        Value::from(
            at.and_then(|at| text.get(..at))
                .map_or(-1, |before| before.chars().count() as i64),
        )
    };
    Some(match (name, string_args) {
        ("upper", []) => text.to_uppercase().into(),
        ("lower", []) => text.to_lowercase().into(),
        ("strip", [] | [_]) => text.trim_matches(is_stripped).into(),
        ("lstrip", [] | [_]) => text.trim_start_matches(is_stripped).into(),
        ("rstrip", [] | [_]) => text.trim_end_matches(is_stripped).into(),
        ("removeprefix", [prefix]) => text.strip_prefix(prefix).unwrap_or(text).into(),
        ("removesuffix", [suffix]) => text.strip_suffix(suffix).unwrap_or(text).into(),
        ("split" | "rsplit", []) => text.split_whitespace().collect(),
        ("split", [separator]) if !separator.is_empty() => text.split(separator).collect(),
        ("rsplit", [separator]) if !separator.is_empty() => rsplit_in_order(text, separator, usize::MAX),
        ("splitlines", []) => text.lines().collect(),
        ("startswith", [prefix]) => text.starts_with(prefix).into(),
        ("endswith", [suffix]) => text.ends_with(suffix).into(),
        ("count", [part]) => text.matches(part).count().into(),
        ("find", [part]) => char_index(text.find(part)),
        ("rfind", [part]) => char_index(text.rfind(part)),
        ("isdigit", []) => all(|c| c.is_ascii_digit()),
        ("isalpha", []) => all(char::is_alphabetic),
        ("isalnum", []) => all(char::is_alphanumeric),
        _ => return None,
    })
}

fn call_with_other_args(text: &str, name: &str, arguments: &[Value]) -> Option<Value> {
    let padding_len = |width: &Value| {
        let width = width.as_usize().filter(|width| *width <= MAX_PAD_WIDTH)?;
        Some(width.saturating_sub(text.chars().count()))
    };
    Some(match (name, arguments) {
        ("split" | "rsplit", [separator, max_splits]) => {
            let separator = separator.as_str().filter(|separator| !separator.is_empty())?;
            let parts = usize::try_from(max_splits.as_i64()?)
                .map_or(usize::MAX, |max_splits| max_splits.saturating_add(1));
            match name {
                "split" => text.splitn(parts, separator).collect(),
                _ => rsplit_in_order(text, separator, parts),
            }
        }
        ("startswith" | "endswith", [candidates]) if candidates.kind() == ValueKind::Seq => {
            let matches_candidate =
                |candidate: Value| Some(call_with_string_args(text, name, &[candidate.as_str()?])?.is_true());
            let results: Option<Vec<bool>> = candidates.try_iter().ok()?.map(matches_candidate).collect();
            results?.contains(&true).into()
        }
        ("ljust", [width]) => format!("{text}{}", " ".repeat(padding_len(width)?)).into(),
        ("rjust", [width]) => format!("{}{text}", " ".repeat(padding_len(width)?)).into(),
        ("zfill", [width]) => {
            let (sign, digits) = text.split_at(usize::from(text.starts_with(['+', '-'])));
            format!("{sign}{}{digits}", "0".repeat(padding_len(width)?)).into()
        }
        _ => return None,
    })
}

fn rsplit_in_order(text: &str, separator: &str, max_parts: usize) -> Value {
    let parts: Vec<&str> = text.rsplitn(max_parts, separator).collect();
    parts.into_iter().rev().collect()
}

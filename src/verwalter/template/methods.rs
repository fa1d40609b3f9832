//! Implements Python's string methods for use in Jinja templates.

use minijinja::value::{Value, ValueKind};

/// Maximum width to which a string can be padded, in characters.
pub const WIDEST: usize = 1 << 16;

/// Calls the Python string method `name` on `text`. Returns `None` if the method is unknown or the arguments
/// do not match.
pub fn of_text(text: &str, name: &str, arguments: &[Value]) -> Option<Value> {
    let words: Option<Vec<&str>> = arguments.iter().map(Value::as_str).collect();
    match words {
        Some(words) => with_texts(text, name, &words),
        None => with_others(text, name, arguments),
    }
}

fn with_texts(text: &str, name: &str, words: &[&str]) -> Option<Value> {
    let is_stripped = |c: char| words.first().map_or(c.is_whitespace(), |signs| signs.contains(c));
    let all = |is: fn(char) -> bool| Value::from(!text.is_empty() && text.chars().all(is));
    let place = |at: Option<usize>| {
        Value::from(
            at.and_then(|at| text.get(..at))
                .map_or(-1, |before| before.chars().count() as i64),
        )
    };
    Some(match (name, words) {
        ("upper", []) => text.to_uppercase().into(),
        ("lower", []) => text.to_lowercase().into(),
        ("strip", [] | [_]) => text.trim_matches(is_stripped).into(),
        ("lstrip", [] | [_]) => text.trim_start_matches(is_stripped).into(),
        ("rstrip", [] | [_]) => text.trim_end_matches(is_stripped).into(),
        ("removeprefix", [begin]) => text.strip_prefix(begin).unwrap_or(text).into(),
        ("removesuffix", [end]) => text.strip_suffix(end).unwrap_or(text).into(),
        ("split" | "rsplit", []) => text.split_whitespace().collect(),
        ("split", [between]) if !between.is_empty() => text.split(between).collect(),
        ("rsplit", [between]) if !between.is_empty() => from_the_end(text, between, usize::MAX),
        ("splitlines", []) => text.lines().collect(),
        ("startswith", [begin]) => text.starts_with(begin).into(),
        ("endswith", [end]) => text.ends_with(end).into(),
        ("count", [part]) => text.matches(part).count().into(),
        ("find", [part]) => place(text.find(part)),
        ("rfind", [part]) => place(text.rfind(part)),
        ("isdigit", []) => all(|c| c.is_ascii_digit()),
        ("isalpha", []) => all(char::is_alphabetic),
        ("isalnum", []) => all(char::is_alphanumeric),
        _ => return None,
    })
}

fn with_others(text: &str, name: &str, arguments: &[Value]) -> Option<Value> {
    let missing = |width: &Value| {
        let width = width.as_usize().filter(|width| *width <= WIDEST)?;
        Some(width.saturating_sub(text.chars().count()))
    };
    Some(match (name, arguments) {
        ("split" | "rsplit", [between, most]) => {
            let between = between.as_str().filter(|between| !between.is_empty())?;
            let parts = usize::try_from(most.as_i64()?).map_or(usize::MAX, |most| most.saturating_add(1));
            match name {
                "split" => text.splitn(parts, between).collect(),
                _ => from_the_end(text, between, parts),
            }
        }
        ("startswith" | "endswith", [several]) if several.kind() == ValueKind::Seq => {
            let fits = |one: Value| Some(with_texts(text, name, &[one.as_str()?])?.is_true());
            let fit: Option<Vec<bool>> = several.try_iter().ok()?.map(fits).collect();
            fit?.contains(&true).into()
        }
        ("ljust", [width]) => format!("{text}{}", " ".repeat(missing(width)?)).into(),
        ("rjust", [width]) => format!("{}{text}", " ".repeat(missing(width)?)).into(),
        ("zfill", [width]) => {
            let (sign, digits) = text.split_at(usize::from(text.starts_with(['+', '-'])));
            format!("{sign}{}{digits}", "0".repeat(missing(width)?)).into()
        }
        _ => return None,
    })
}

fn from_the_end(text: &str, between: &str, most: usize) -> Value {
    let parts: Vec<&str> = text.rsplitn(most, between).collect();
    parts.into_iter().rev().collect()
}

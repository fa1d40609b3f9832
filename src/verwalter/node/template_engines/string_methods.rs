//! Python's methods of strings and mappings, which Ansible templates commonly call.

use minijinja::{Error, ErrorKind, State, Value};
use minijinja_contrib::pycompat;

/// Maximum width to which a string can be padded, in characters.
pub const MAX_PAD_WIDTH: usize = 1 << 16;

pub fn call_python_method(
    state: &mut State<'_, '_>,
    value: &Value,
    name: &str,
    arguments: &[Value],
) -> Result<Value, Error> {
    if let Some(result) = value
        .as_str()
        .and_then(|text| call_string_method(text, name, arguments))
    {
        return Ok(result);
    }
    pycompat::unknown_method_callback(state, value, name, arguments).map_err(|e| match e.kind() {
        ErrorKind::UnknownMethod | ErrorKind::MissingArgument | ErrorKind::TooManyArguments => Error::new(
            ErrorKind::UnknownMethod,
            format!("unknown method {name}, or wrong arguments for it"),
        ),
        _ => e,
    })
}

/// Implements the methods that `pycompat` lacks. Returns `None` if the method is another one or the arguments do not match.
fn call_string_method(text: &str, name: &str, arguments: &[Value]) -> Option<Value> {
    let padding_len = |width: &Value| {
        let width = width.as_usize().filter(|width| *width <= MAX_PAD_WIDTH)?;
        Some(width.saturating_sub(text.chars().count()))
    };
    Some(match (name, arguments) {
        ("removeprefix", [prefix]) => text.trim_prefix(prefix.as_str()?).into(),
        ("removesuffix", [suffix]) => text.trim_suffix(suffix.as_str()?).into(),
        ("rsplit", []) => text.split_whitespace().collect(),
        ("rsplit", [separator]) => rsplit(text, separator, -1)?,
        ("rsplit", [separator, max_splits]) => rsplit(text, separator, max_splits.as_i64()?)?,
        ("ljust", [width]) => format!("{text}{}", " ".repeat(padding_len(width)?)).into(),
        ("rjust", [width]) => format!("{}{text}", " ".repeat(padding_len(width)?)).into(),
        ("zfill", [width]) => {
            let (sign, digits) = text.split_at(usize::from(text.starts_with(['+', '-'])));
            format!("{sign}{}{digits}", "0".repeat(padding_len(width)?)).into()
        }
        _ => return None,
    })
}

/// A negative `max_splits` means no limit.
fn rsplit(text: &str, separator: &Value, max_splits: i64) -> Option<Value> {
    let separator = separator.as_str().filter(|separator| !separator.is_empty())?;
    let max_parts = usize::try_from(max_splits).map_or(usize::MAX, |max_splits| max_splits.saturating_add(1));
    let parts: Vec<&str> = text.rsplitn(max_parts, separator).collect();
    Some(parts.into_iter().rev().collect())
}

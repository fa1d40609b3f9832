//! Jinja and Tera filters that minijinja lacks, and support for their keyword arguments.

use common::escape::percent_encode;
use minijinja::value::{Rest, Value, ValueKind, ValueOrKwargs, from_args};
use minijinja::{Environment, Error, ErrorKind, State, filters};
use serde::Serialize;

use super::string_methods::MAX_PAD_WIDTH;

/// The keyword names of a template filter's arguments, with one entry per argument. An entry has the
/// argument's name in the Jinja template language and its name in the Tera template language, separated by a
/// space.
type FilterArgumentNames = &'static [&'static str];

/// Registers the filters in `environment`.
pub fn register_filters(environment: &mut Environment<'static>) {
    let default: FilterArgumentNames = &["default_value value", "boolean"];
    let filter_table: [(&str, FilterArgumentNames, Value); 13] = [
        ("default", default, Value::from_function(filters::default)),
        ("d", default, Value::from_function(filters::default)),
        ("join", &["d sep"], Value::from_function(filters::join)),
        (
            "replace",
            &["old from", "new to"],
            Value::from_function(filters::replace),
        ),
        (
            "split",
            &["pat", "maxsplit"],
            Value::from_function(filters::split),
        ),
        ("trim", &["chars"], Value::from_function(filters::trim)),
        (
            "truncate",
            &["length", "killwords", "end", "leeway"],
            Value::from_function(truncate),
        ),
        ("center", &["width"], Value::from_function(center)),
        ("wordcount", &[], Value::from_function(wordcount)),
        ("urlencode", &[], Value::from_function(urlencode)),
        // The names of the JSON filter in Jinja, Ansible and Tera, respectively.
        ("tojson", &["indent"], Value::from_function(to_json)),
        ("to_json", &["indent"], Value::from_function(to_json)),
        ("json_encode", &["pretty"], Value::from_function(json_encode)),
    ];
    for (name, names, filter) in filter_table {
        environment.add_filter(
            name,
            move |state: &mut State<'_, '_>, args: Rest<ValueOrKwargs>| {
                filter.call(state, &resolve_keyword_args(name, names, &args.into_values())?)
            },
        );
    }
}

/// Returns true if the template that is being rendered is written for Tera, a template language that is
/// similar to Jinja.
pub fn is_tera(state: &State<'_, '_>) -> bool {
    state.name().ends_with(".tera")
}

fn invalid_operation(message: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, message)
}

/// Converts the keyword arguments of a filter call to positional arguments, which come after the value being
/// filtered. minijinja would otherwise pass all keyword arguments to the filter as one extra object.
fn resolve_keyword_args(
    filter: &str,
    names: FilterArgumentNames,
    args: &[Value],
) -> Result<Vec<Value>, Error> {
    let Some((named, positional)) = args.split_last().filter(|(last, _)| last.is_kwargs()) else {
        return Ok(args.to_vec());
    };
    let mut resolved = positional.to_vec();
    for name in named.try_iter()? {
        let matches_name = |names: &&str| names.split(' ').any(|alias| name.as_str() == Some(alias));
        let index = names.iter().position(matches_name);
        let index = 1 + index.ok_or_else(|| {
            invalid_operation(format!(
                "{filter} has no argument {name}; check the spelling of the filter's arguments"
            ))
        })?;
        resolved.resize(resolved.len().max(index + 1), ().into());
        match resolved.get_mut(index).filter(|_| index >= positional.len()) {
            Some(argument) => *argument = named.get_item(&name)?,
            None => {
                return Err(invalid_operation(format!(
                    "argument {name} of {filter} is given twice; remove one"
                )));
            }
        }
    }
    Ok(resolved)
}

fn require_defined(value: &Value) -> Result<&Value, Error> {
    if value.is_undefined() {
        Err(ErrorKind::UndefinedError.into())
    } else {
        Ok(value)
    }
}

fn to_json(value: &Value, indent: Option<usize>) -> Result<String, Error> {
    let fail = |e: serde_json::Error| Error::new(ErrorKind::BadSerialization, e.to_string());
    let Some(indent) = indent else {
        return serde_json::to_string(require_defined(value)?).map_err(fail);
    };
    let (indent, mut text) = (vec![b' '; indent.min(16)], Vec::new());
    let formatter = serde_json::ser::PrettyFormatter::with_indent(&indent);
    let mut writer = serde_json::Serializer::with_formatter(&mut text, formatter);
    require_defined(value)?.serialize(&mut writer).map_err(fail)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn json_encode(value: &Value, pretty: Option<bool>) -> Result<String, Error> {
    to_json(value, (pretty == Some(true)).then_some(2))
}

/// Implements the `truncate` filter, which shortens a string and appends the suffix `end`, such as an
/// ellipsis.
///
/// In a Jinja template, three rules apply: the suffix counts towards the length, a string that is only
/// slightly too long is kept, and the cut is made at a word boundary. In a Tera template, none of these rules
/// apply.
fn truncate(state: &State<'_, '_>, value: &Value, rest: Rest<Value>) -> Result<String, Error> {
    let (length, cuts_words, end, leeway): (Option<usize>, Option<bool>, Option<&str>, Option<usize>) =
        from_args(&rest)?;
    let (text, length, is_tera) = (
        require_defined(value)?.to_string(),
        length.unwrap_or(255),
        is_tera(state),
    );
    let end = end.unwrap_or(if is_tera { "…" } else { "..." });
    if text.chars().count() <= length.saturating_add(leeway.unwrap_or(if is_tera { 0 } else { 5 })) {
        return Ok(text);
    }
    let available = length.checked_sub(if is_tera { 0 } else { end.chars().count() });
    let available = available.ok_or_else(|| {
        invalid_operation(format!(
            "truncate: the suffix {end:?} is longer than the requested length of {length}; increase the \
             length or shorten the `end` argument"
        ))
    })?;
    let prefix: String = text.chars().take(available).collect();
    let words = prefix.rsplit_once(' ').filter(|_| !cuts_words.unwrap_or(is_tera));
    Ok(format!("{}{end}", words.map_or(&*prefix, |(words, _)| words)))
}

fn center(value: &Value, width: Option<usize>) -> Result<String, Error> {
    let (text, width) = (require_defined(value)?.to_string(), width.unwrap_or(80));
    if width > MAX_PAD_WIDTH {
        return Err(invalid_operation(format!(
            "center: width {width} exceeds the limit of {MAX_PAD_WIDTH}"
        )));
    }
    let padding = width.saturating_sub(text.chars().count());
    // If the number of padding spaces is odd, put the extra space on the same side as Python's `str.center`
    // does.
    let left = padding / 2 + (padding & width & 1);
    Ok([" ".repeat(left), text, " ".repeat(padding - left)].concat())
}

fn wordcount(value: &Value) -> Result<usize, Error> {
    let text = require_defined(value)?.to_string();
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    Ok(words.filter(|word| !word.is_empty()).count())
}

/// Percent-encodes a string as a URL path, or an object or a list of pairs as a query string.
fn urlencode(value: &Value) -> Result<String, Error> {
    let encode = |value: &Value, in_query: bool| {
        let text = require_defined(value)?.to_string();
        Ok::<String, Error>(if in_query {
            percent_encode(&text, " ").replace(' ', "+")
        } else {
            percent_encode(&text, "/")
        })
    };
    let pair = |item: Value| {
        let (key, value) = match value.kind() {
            ValueKind::Map => (item.clone(), value.get_item(&item)?),
            _ => (item.get_item_by_index(0)?, item.get_item_by_index(1)?),
        };
        Ok(format!("{}={}", encode(&key, true)?, encode(&value, true)?))
    };
    match value.kind() {
        ValueKind::Map | ValueKind::Seq | ValueKind::Iterable => Ok(value
            .try_iter()?
            .map(pair)
            .collect::<Result<Vec<_>, Error>>()?
            .join("&")),
        _ => encode(value, false),
    }
}

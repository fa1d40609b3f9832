//! Parses docopt option descriptions (lines that start with `-`), including their defaults and vagga's
//! built-in options.

use super::element::{DocoptElement, DocoptElementKind, DocoptElementTable};
use super::lexer::{self, DocoptUsageToken};

/// Parses all option descriptions in `text` and adds them to `elements`.
pub(super) fn parse_descriptions(elements: &mut DocoptElementTable, text: &str) -> Result<(), String> {
    let mut last = None;
    for line in text.lines() {
        let line = strip_header(line.trim());
        if is_option(line) {
            let id = elements.add(parse(line)?);
            check_names(elements, id)?;
            last = Some(id);
        }
        if let Some(value) = parse_default(line)? {
            set_default(elements, last, value, line)?;
        }
    }
    Ok(())
}

/// Adds vagga's built-in options to `elements`, except for option names that the user's docopt text already
/// defines.
pub(super) fn add_builtin(elements: &mut DocoptElementTable, text: &str) -> Result<(), String> {
    for line in text.lines().map(str::trim).filter(|l| is_option(l)) {
        let mut element = parse(line)?;
        element.builtin = true;
        if let DocoptElementKind::Option { short, long, .. } = &mut element.kind {
            if long.as_deref().is_some_and(|l| elements.find_long(l).is_some()) {
                continue;
            }
            *short = short.filter(|s| elements.find_short(*s).is_none());
        }
        elements.add(element);
    }
    Ok(())
}

fn strip_header(line: &str) -> &str {
    match line.get(..8) {
        Some(head) if head.eq_ignore_ascii_case("options:") => line.get(8..).unwrap_or_default().trim(),
        _ => line,
    }
}

/// Returns `true` if `line` starts with `-x` or `--x`. List items (`- x`) and horizontal rules (`-----`) do
/// not count.
fn is_option(line: &str) -> bool {
    let name = line.strip_prefix("--").or_else(|| line.strip_prefix('-'));
    name.and_then(|n| n.chars().next())
        .is_some_and(|c| c.is_alphanumeric() || matches!(c, '?' | '#' | '@' | '_'))
}

/// Parses a description line such as `-k, --keyword <expr> ...  text`.
fn parse(line: &str) -> Result<DocoptElement, String> {
    let end = [line.find("  "), line.find('\t')].into_iter().flatten().min();
    let names = line.get(..end.unwrap_or(line.len())).unwrap_or(line);
    let (mut short, mut long, mut takes_value, mut repeatable) = (None, None, false, false);
    for token in lexer::tokenize(names)? {
        let word = match token {
            DocoptUsageToken::Dots => {
                repeatable = true;
                continue;
            }
            DocoptUsageToken::Word(word) => word.trim_end_matches(','),
            _ => {
                return Err(format!(
                    "brackets are not supported in the option description {names:?}; use them only in the \
                     usage line"
                ));
            }
        };
        if let Some(rest) = word.strip_prefix("--") {
            let (name, value) = split_value(rest);
            takes_value |= check_value(value, names)?;
            set_once(&mut long, name.to_string(), "long", names)?;
        } else if let Some(rest) = word.strip_prefix('-').filter(|r| !r.is_empty()) {
            let (letter, value) = split_short(rest)?;
            takes_value |= check_value(value, names)?;
            set_once(&mut short, letter, "short", names)?;
        } else if !word.is_empty() {
            takes_value |= check_value(Some(word), names)?;
        }
    }
    let mut element = DocoptElement::option(short, long, takes_value);
    element.repeatable = repeatable;
    element.described = true;
    Ok(element)
}

/// Splits `name=<x>` into the name and the optional value.
pub(super) fn split_value(word: &str) -> (&str, Option<&str>) {
    match word.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (word, None),
    }
}

/// Splits a short option written as `x`, `x=<y>` or `x<y>` into its letter and optional value.
fn split_short(word: &str) -> Result<(char, Option<&str>), String> {
    let letter = word.chars().next().unwrap_or('-');
    check_letter(letter)?;
    let rest = word.get(letter.len_utf8()..).unwrap_or_default();
    let rest = rest.strip_prefix('=').unwrap_or(rest);
    Ok((letter, (!rest.is_empty()).then_some(rest)))
}

/// Checks that `letter` is valid as a short option: a visible ASCII character other than `-`.
pub(super) fn check_letter(letter: char) -> Result<(), String> {
    if letter.is_ascii_graphic() && letter != '-' {
        return Ok(());
    }
    Err(format!(
        "{:?} is not a valid short option; expected `-` and one ASCII character, such as -v",
        format!("-{letter}")
    ))
}

fn check_value(value: Option<&str>, names: &str) -> Result<bool, String> {
    match value {
        None => Ok(false),
        Some(word) if lexer::positional_name(word).is_some() => Ok(true),
        Some(word) => Err(format!(
            "{word:?} in the option description {names:?} is neither ARG nor <arg>; if it starts the help \
             text, put two spaces before it"
        )),
    }
}

fn set_once<T: PartialEq>(slot: &mut Option<T>, value: T, form: &str, names: &str) -> Result<(), String> {
    if slot.replace(value).is_some() {
        return Err(format!(
            "the option description {names:?} lists two {form} option names; describe each option on its own \
             line"
        ));
    }
    Ok(())
}

/// Fails if the option `id` has an empty long name, or if another option description already uses one of its
/// names.
fn check_names(elements: &DocoptElementTable, id: usize) -> Result<(), String> {
    let Some(DocoptElement {
        kind: DocoptElementKind::Option { short, long, .. },
        ..
    }) = elements.0.get(id)
    else {
        return Ok(());
    };
    let duplicate_error = |name: String| {
        Err(format!(
            "option {name:?} is described twice; remove one description"
        ))
    };
    if let Some(letter) = short
        && elements.find_short(*letter) != Some(id)
    {
        return duplicate_error(format!("-{letter}"));
    }
    if let Some(name) = long {
        if name.is_empty() {
            return Err(
                "an option needs a name after `--`, such as --verbose; check the option descriptions for a \
                 bare `--`"
                    .to_string(),
            );
        }
        if elements.find_long(name) != Some(id) {
            return duplicate_error(format!("--{name}"));
        }
    }
    Ok(())
}

/// Extracts `v` from `[default: v]` in `line`.
fn parse_default(line: &str) -> Result<Option<&str>, String> {
    const DEFAULT_PREFIX: &str = "[default:";
    let Some(at) = line.to_ascii_lowercase().find(DEFAULT_PREFIX) else {
        return Ok(None);
    };
    let value = line.get(at + DEFAULT_PREFIX.len()..).unwrap_or_default();
    match value.split_once(']') {
        Some((value, _)) => Ok(Some(value.trim())),
        None => Err(format!(
            "the closing `]` of `[default: VALUE]` is missing in {line:?}"
        )),
    }
}

fn set_default(
    elements: &mut DocoptElementTable,
    last: Option<usize>,
    value: &str,
    line: &str,
) -> Result<(), String> {
    let element = last.and_then(|id| elements.0.get_mut(id));
    let Some(DocoptElement {
        kind: DocoptElementKind::Option {
            takes_value, default, ..
        },
        ..
    }) = element
    else {
        return Err(format!(
            "a default value appears before the first option: {line:?}; move it into the description of its \
             option"
        ));
    };
    if !*takes_value {
        return Err(format!(
            "an option that takes no value cannot have a default: {line:?}; remove the default, or write \
             the option as --name=<value>"
        ));
    }
    if default.replace(value.to_string()).is_some() {
        return Err(format!(
            "the option has more than one `[default: VALUE]`; remove the extra one from \
            {line:?}"
        ));
    }
    Ok(())
}

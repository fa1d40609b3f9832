//! Splits command-line arguments into options and positional words, using `getopts`.

use common::config::suggest;
use getopts::{Fail, HasArg, Matches, Occur, Options};

use super::element::{DocoptElement, DocoptElementKind, DocoptElementTable};
use super::matcher::ProvidedDocoptOptions;

/// Command-line arguments separated into options and positional words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OptionsAndPositionalArgs {
    pub given: ProvidedDocoptOptions,
    /// All arguments that are not options.
    pub words: Vec<String>,
    /// Number of words before the `--` that ended the options, if there is one.
    pub dashes: Option<usize>,
}

/// Splits `args` into options and words. On error, returns a message for the user.
pub(super) fn split(
    elements: &DocoptElementTable,
    args: &[String],
) -> Result<OptionsAndPositionalArgs, String> {
    let mut options = Options::new();
    for (_, element) in elements.options() {
        if let DocoptElementKind::Option {
            short,
            long,
            takes_value,
            ..
        } = &element.kind
        {
            let (short, long) = getopts_names(*short, long.as_deref());
            let value = if *takes_value { HasArg::Yes } else { HasArg::No };
            options.opt(&short, &long, "", "", value, Occur::Multi);
        }
    }
    let matches = options.parse(args).map_err(|e| error_message(&e, elements))?;
    let mut given = ProvidedDocoptOptions(vec![Vec::new(); elements.0.len()]);
    for (id, element) in elements.options() {
        if let (DocoptElementKind::Option { short, long, .. }, Some(slot)) =
            (&element.kind, given.0.get_mut(id))
        {
            let (short, long) = getopts_names(*short, long.as_deref());
            let name = if long.is_empty() { short } else { long };
            *slot = occurrences(&matches, &name, elements.takes_value(id));
        }
    }
    let trailing_dashes = args
        .last()
        .is_some_and(|a| a == "--")
        .then_some(matches.free.len());
    Ok(OptionsAndPositionalArgs {
        given,
        dashes: matches.free_trailing_start().or(trailing_dashes),
        words: matches.free,
    })
}

fn occurrences(matches: &Matches, name: &str, takes_value: bool) -> Vec<String> {
    if takes_value {
        return matches.opt_strs(name);
    }
    vec![String::new(); matches.opt_count(name)]
}

/// Returns the short and long names to register with `getopts`, which treats a one-letter long name as a
/// short name.
fn getopts_names(short: Option<char>, long: Option<&str>) -> (String, String) {
    let mut short = short.map(String::from).unwrap_or_default();
    let mut long = long.unwrap_or_default().to_string();
    if long.len() == 1 {
        if short.is_empty() {
            short = std::mem::take(&mut long);
        } else {
            long.clear();
        }
    }
    (short, long)
}

fn error_message(fail: &Fail, elements: &DocoptElementTable) -> String {
    match fail {
        Fail::UnrecognizedOption(name) => {
            let known = elements.options().filter_map(|(_, e)| long_name(e));
            let message = format!("Unknown flag: '{}'", dashed(name));
            match suggest::closest(name, known).filter(|_| name.chars().count() > 2) {
                Some(suggestion) => format!("{message}. Did you mean '--{suggestion}'?"),
                None => message,
            }
        }
        Fail::ArgumentMissing(name) => format!("Flag '{}' needs a value.", dashed(name)),
        Fail::UnexpectedArgument(name) => format!("Flag '{}' does not take a value.", dashed(name)),
        Fail::OptionMissing(_) | Fail::OptionDuplicated(_) => "Invalid arguments.".to_string(),
    }
}

fn long_name(element: &DocoptElement) -> Option<&str> {
    match &element.kind {
        DocoptElementKind::Option { long, .. } => long.as_deref(),
        DocoptElementKind::Positional(_) | DocoptElementKind::Word(_) => None,
    }
}

fn dashed(name: &str) -> String {
    if name.chars().count() == 1 {
        format!("-{name}")
    } else {
        format!("--{name}")
    }
}

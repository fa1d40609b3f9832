//! Reads answers from the terminal.

use std::io::{self, IsTerminal};

use common::cli::output::print_stderr;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use crate::secrets::input as secret_input;

/// The reason why a question has no answer.
pub enum NoAnswer {
    /// The user has chosen `stop` or pressed Ctrl-D.
    Stopped,
    Failed(VaggaError),
}

impl From<VaggaError> for NoAnswer {
    fn from(error: VaggaError) -> Self {
        NoAnswer::Failed(error)
    }
}

/// Returns whether a person can answer. Some CI systems provide a terminal that nobody reads.
pub fn is_available() -> bool {
    io::stdin().is_terminal()
        && io::stderr().is_terminal()
        && std::env::var_os("CI").is_none_or(|value| value.is_empty())
}

/// Repeats the prompt until `parse` accepts a line. An empty line selects `default`.
pub fn read<T>(
    label: &str,
    default: Option<&str>,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<T, NoAnswer> {
    loop {
        print_stderr(&default.map_or(format!("{label}: "), |default| format!("{label} [{default}]: ")));
        let mut line = String::new();
        if io::stdin()
            .read_line(&mut line)
            .with_action("read the answer from the terminal")?
            == 0
        {
            common::report!("");
            return Err(NoAnswer::Stopped);
        }
        let line = line.trim();
        match parse(default.filter(|_| line.is_empty()).unwrap_or(line)) {
            Ok(value) => return Ok(value),
            Err(reason) => common::report!("{reason}"),
        }
    }
}

/// Asks a question whose default answer is no.
pub fn confirm(question: &str) -> Result<bool, VaggaError> {
    let parse = |answer: &str| Ok(["y", "yes"].contains(&answer.to_lowercase().as_str()));
    match read(&format!("{question} [y/N]"), None, parse) {
        Err(NoAnswer::Failed(error)) => Err(error),
        answer => Ok(answer.unwrap_or(false)),
    }
}

/// Lists `choices`, each with a name and a description, and returns the value of the selected one.
pub fn choose<T>(mut choices: Vec<(&str, String, T)>, default: Option<&str>) -> Result<T, NoAnswer> {
    let width = choices.iter().map(|(name, ..)| name.len()).max().unwrap_or(0);
    for (number, (name, description, _)) in (1..).zip(&choices) {
        common::report!("  {number}) {name:width$}  {description}");
    }
    let index = read("Choice", default, |answer| {
        let by_name = choices.iter().position(|(name, ..)| *name == answer);
        by_name
            .or((0..choices.len()).find(|index| answer.parse() == Ok(index + 1)))
            .ok_or(format!(
                "enter a name or a number from 1 to {}, or press Ctrl-D to stop",
                choices.len()
            ))
    })?;
    Ok(choices.swap_remove(index).2)
}

/// Reads a secret without echo, and repeats the prompt after an invalid value.
pub fn read_secret(label: &str, is_file: bool) -> Result<String, NoAnswer> {
    loop {
        match secret_input::decode(label, &secret_input::read_terminal(label, is_file)?) {
            Ok(value) => return Ok(value),
            Err(error) => common::report!("{}; enter it again, or press Ctrl-C", error.message),
        }
    }
}

/// Removes the quotes that the value would have in an environment file.
pub fn unquote(value: &str) -> &str {
    let inner = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or(inner('\'')).unwrap_or(value)
}

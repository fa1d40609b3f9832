//! Finds the program and the arguments in the `run` of a service.

use vagga_project::config::{CommandScriptOrArgv, ServiceSpec};

/// Splits a command line or script into words, also at `=`. The result is an approximation for scripts.
pub fn words(run: &CommandScriptOrArgv) -> Vec<&str> {
    let texts: Vec<&String> = match run {
        CommandScriptOrArgv::Shell(script) => vec![script],
        CommandScriptOrArgv::Command(argv) => argv.iter().collect(),
        CommandScriptOrArgv::Image(image) => {
            image.entrypoint.iter().chain(&image.command).flatten().collect()
        }
    };
    let is_separator = |c: char| c.is_whitespace() || "=;&|()'\"".contains(c);
    let words = texts.into_iter().flat_map(|text| text.split(is_separator));
    words.filter(|word| !word.is_empty()).collect()
}

/// Returns the name of the program that a command line, or the last command of a script, executes.
pub fn program(run: &CommandScriptOrArgv) -> &str {
    let first = match run {
        CommandScriptOrArgv::Shell(script) => {
            let joins_lines = |line: &&str| line.trim_end().ends_with('\\');
            let mut commands = script.trim_end().rsplit(['\n', ';', '&']);
            let last = commands.next();
            let last = commands.take_while(joins_lines).last().or(last);
            let mut words = last.unwrap_or_default().split_whitespace();
            words.find(|word| *word != "exec")
        }
        _ => words(run).first().copied(),
    };
    file_name(first.unwrap_or_default())
}

pub(super) fn file_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or_default()
}

/// Returns whether a service runs its image's own program. Official images pass a command that consists of
/// options to their server.
pub fn runs_image_command(info: &ServiceSpec) -> bool {
    matches!(info.run, CommandScriptOrArgv::Image(_))
        && words(&info.run).first().is_none_or(|word| word.starts_with('-'))
}

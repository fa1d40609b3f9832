//! The `vagga completion` command, which prints a shell completion script.

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};

use super::{BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaError, output};
use crate::completion;

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "completion",
    "Print a shell completion script",
    BuiltinCommandHandler::Standalone(|_, parsed| run(parsed)),
)
.examples(&["vagga completion bash > ~/.local/share/bash-completion/completions/vagga"])
.positionals(&[PositionalArg {
    name: "shell",
    arity: PositionalArgArity::Required,
    help: "bash, zsh or fish",
    completion: ShellCompletionKind::Words(&["bash", "zsh", "fish"]),
}])
.uncommon();

fn run(parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let shell = parsed.positional(0);
    match completion::script(shell) {
        Some(text) => output::out(text),
        None => Err(COMMAND.usage_failure(&format!("Invalid value {shell:?}: expected bash, zsh or fish"))),
    }
}

//! The `vagga _completion` command, which prints a shell completion script.

use super::{output, BuiltIn, Failure, Parsed, Work};
use crate::cli::{Arity, Offer, Positional};
use crate::vagga::cli::completion;

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_completion",
    "Print a shell completion script",
    Work::Anywhere(run),
)
.examples(&["vagga _completion bash > ~/.local/share/bash-completion/completions/vagga"])
.positionals(&[Positional {
    name: "shell",
    arity: Arity::Required,
    help: "bash, zsh or fish",
    offer: Offer::Words(&["bash", "zsh", "fish"]),
}])
.rare();

fn run(parsed: &Parsed) -> Result<u8, Failure> {
    let shell = parsed.word(0);
    match completion::script(shell) {
        Some(text) => output::out(text),
        None => Err(COMMAND.wrong(&format!("Invalid value {shell:?}: expected bash, zsh or fish"))),
    }
}

//! The `vagga completion` command, which prints a shell completion script.

use common::cli::ShellCompletionKind::Words;
use common::cli::{options, positional};

use super::{BuiltinCommand, Handler, VaggaError, output};
use crate::completion;

options! {
    struct Options {
        /// bash, zsh or fish
        shell: String = positional("shell").complete(Words(&["bash", "zsh", "fish"])),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "completion",
    "Print a shell completion script",
    &Handler::Standalone(|_, options| run(options)),
)
.examples(&["vagga completion bash > ~/.local/share/bash-completion/completions/vagga"])
.uncommon();

fn run(options: Options) -> Result<u8, VaggaError> {
    let shell = &options.shell;
    match completion::script(shell) {
        Some(text) => output::out(text),
        None => Err(COMMAND.usage_failure(&format!("Invalid value {shell:?}: expected bash, zsh or fish"))),
    }
}

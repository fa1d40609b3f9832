//! Declarative command-line interfaces.
//!
//! Each command declares its options as a type with [`options!`], and each program has a [`CliProgramSpec`]. The parser,
//! help text, man page and shell completions are generated from them.
//! This module does not depend on any specific program and does not act on the parsed options.

pub mod columns;
pub mod completion;
pub mod help_screen;
pub mod log_period;
pub mod manual;
pub mod options;
pub mod output;
mod parser;
pub mod phases;
pub mod progress;
pub mod refresh;
#[cfg(test)]
mod samples;
pub mod subcommand;
mod table;
mod tool;
pub mod units;

pub use crate::__options as options;
pub use help_screen::help_section;
pub use options::{CliOptions, CliValue, Expected, GivenOptions, ToArgs, number_in};
pub use parser::{CommandLineGrammar, EarlyExit, ParsedArgs};
pub use table::{
    CliOption, OptionValueKind, PositionalArg, PositionalArgArity, ShellCompletionKind, flag, option,
    positional,
};
pub use tool::{CliProgramSpec, CliSubcommandSpec, ManPageContent, process_args};

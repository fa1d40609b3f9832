//! Declarative command-line interfaces.
//!
//! Each program declares one [`CliProgramSpec`] table, from which the parser, help text, man page and shell completions
//! are generated. This module does not depend on any specific program and does not act on the parsed options.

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
pub use options::{CliOptions, CliValue, Expected, GivenOptions, ToArgs, number_in};
pub use parser::{CliParseResult, CommandLineGrammar, ParsedArgs};
pub use table::{
    CliOption, OptionValueKind, PositionalArg, PositionalArgArity, ShellCompletionKind, flag, option,
    positional,
};
pub use tool::{CliProgramSpec, CliSubcommandSpec, ManPageContent, help_section, process_args};

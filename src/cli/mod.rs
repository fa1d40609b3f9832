//! Command lines: a tool declares one [`Tool`] table, and parser, help, manual page and completion are made
//! of it.
//!
//! Nothing in this room knows a tool, and nothing here does what an option asks for.

pub mod columns;
pub mod completion;
pub mod manual;
pub mod output;
mod parser;
#[cfg(any(test, feature = "internals"))]
pub mod reference;
#[cfg(test)]
mod samples;
pub mod subcommand;
mod table;
mod tool;
pub mod units;

pub use parser::{Grammar, Outcome, Parsed};
pub use table::{Arity, Flag, Offer, Positional, Value};
pub use tool::{help_section, Command, Manual, Tool};

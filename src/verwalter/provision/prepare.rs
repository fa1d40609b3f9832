//! The command line of `verwalter prepare`.

use crate::cli::CliProgramSpec;

pub const TOOL: CliProgramSpec<()> = CliProgramSpec::new("verwalter prepare", "prepare");

pub fn main() -> i32 {
    TOOL.fatal(&"not implemented yet")
}

//! The command line of `verwalter setup`.

use crate::cli::CliProgramSpec;

pub const TOOL: CliProgramSpec<()> = CliProgramSpec::new("verwalter setup", "setup");

pub fn main() -> i32 {
    TOOL.fatal(&"not implemented yet")
}

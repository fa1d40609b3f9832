//! The command line of `verwalter new`.

use crate::cli::CliProgramSpec;

pub const TOOL: CliProgramSpec<()> = CliProgramSpec::new("verwalter new", "new");

pub fn main() -> i32 {
    TOOL.fatal(&"not implemented yet")
}

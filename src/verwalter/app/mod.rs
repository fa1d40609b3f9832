//! The command line of `verwalter app`.

use crate::cli::CliProgramSpec;

pub const TOOL: CliProgramSpec<()> = CliProgramSpec::new("verwalter app", "manages a deployed application");

pub fn main() -> i32 {
    TOOL.fatal(&"not implemented yet")
}

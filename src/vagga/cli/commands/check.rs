//! The `vagga check` command, which validates the configuration.

use std::path::Path;

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use common::config::problem::sanitize_for_terminal;
use vagga_base::failure::exit;

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, flag, output,
};
use crate::check::{self, ProjectCheckReport};
use crate::{dispatch, project};

const STRICT: VaggaCliOptionSpec = flag(&["--strict"], "Treat warnings as errors");

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "check",
    "Validate the configuration; exits with code 126 on errors",
    BuiltinCommandHandler::Standalone(run),
)
.examples(&["vagga check", "vagga check --strict vagga.yaml"])
.details(include_str!("check_help.txt"))
.flags(&[STRICT])
.positionals(&[PositionalArg {
    name: "file",
    arity: PositionalArgArity::Optional,
    help: "Check only this file and its mixins (default: all files of the project)",
    completion: ShellCompletionKind::Nothing,
}])
.uncommon();

/// Prints the problems to stdout and the summary to stderr.
fn run(globals: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let report = match parsed.positionals.first() {
        Some(file) => check::check_file(Path::new(file)),
        None => {
            let dir = dispatch::current_dir()?;
            check::check_project(
                &crate::compose_selection::search_dir(globals)?,
                &dispatch::env_var,
                &project::variable_source(globals, &dir)?,
            )?
        }
    };
    let ProjectCheckReport { errors, warnings, .. } = report;
    if errors + warnings > 0 {
        output::err(&format!("vagga: {errors} errors, {warnings} warnings\n"));
    }
    output::out(&sanitize_for_terminal(&report.text))?;
    let has_failed = errors > 0 || (warnings > 0 && parsed.has(STRICT.key));
    Ok(if has_failed { exit::CONFIG } else { 0 })
}

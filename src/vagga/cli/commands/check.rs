//! The `vagga check` command, which validates the configuration.

use std::path::PathBuf;

use common::cli::{flag, options, positional};
use common::config::problem::sanitize_for_terminal;
use vagga_base::failure::exit;

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, output};
use crate::check::{self, ProjectCheckReport};
use crate::{dispatch, project};

options! {
    struct Options {
        /// Treat warnings as errors
        strict: bool = flag(&["--strict"]),
        /// Check only this file and its mixins (default: all files of the project)
        file: Option<PathBuf> = positional("file"),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "check",
    "Validate the configuration; exits with code 126 on errors",
    &Handler::Standalone(run),
)
.examples(&["vagga check", "vagga check --strict vagga.yaml"])
.details(include_str!("check_help.txt"))
.uncommon();

/// Prints the problems to stdout and the summary to stderr.
fn run(globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let report = match &options.file {
        Some(file) => check::check_file(file),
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
    let has_failed = errors > 0 || (warnings > 0 && options.strict);
    Ok(if has_failed { exit::CONFIG } else { 0 })
}

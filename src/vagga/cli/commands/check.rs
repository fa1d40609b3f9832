//! The `vagga _check` command, which validates the configuration.

use std::path::Path;

use super::{flag, output, BuiltIn, Failure, Flag, Parsed, Work};
use crate::cli::{Arity, Offer, Positional};
use crate::config::problem::shown;
use crate::vagga::check::{self, Report};
use crate::vagga::cli::dispatch;
use crate::vagga::failure::exit;

const STRICT: Flag = flag(&["--strict"], "Treat warnings as errors");

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_check",
    "Validate the configuration; exits with code 126 on errors",
    Work::Anywhere(run),
)
.examples(&["vagga _check", "vagga _check --strict vagga.yaml"])
.flags(&[STRICT])
.positionals(&[Positional {
    name: "file",
    arity: Arity::Optional,
    help: "Check only this file and its mixins (default: all files of the project)",
    offer: Offer::Nothing,
}])
.rare();

/// Prints the problems to stdout and the summary to stderr.
fn run(parsed: &Parsed) -> Result<u8, Failure> {
    let report = match parsed.positionals.first() {
        Some(file) => check::file(Path::new(file)),
        None => check::project(&dispatch::current_dir()?, &dispatch::variable)?,
    };
    let Report { errors, warnings, .. } = report;
    if errors + warnings > 0 {
        output::err(&format!("vagga: {errors} errors, {warnings} warnings\n"));
    }
    output::out(&shown(&report.text))?;
    let bad = errors > 0 || (warnings > 0 && parsed.has(STRICT.key));
    Ok(if bad { exit::CONFIG } else { 0 })
}

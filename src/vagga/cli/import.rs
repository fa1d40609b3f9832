//! Code shared by `_import` and `_init` for writing the initial `vagga.yaml`. Also suggests these commands
//! when a directory has no configuration.

use std::path::Path;

use super::dispatch;
use super::output;
use super::parser::Parsed;
use super::table::{flag, Flag};
use crate::vagga::config::{load_project, lookup};
use crate::vagga::failure::Failure;
use crate::vagga::import::{self, Found, Written};
use crate::vagga::oci::Known;

/// The flag that prints the generated file instead of writing it.
pub const STDOUT: Flag = flag(&["--stdout"], "Print the file instead of writing it");

/// Writes the generated `vagga.yaml` and prints notes and next steps. With `--stdout`, only prints the file.
pub fn finish(dir: &Path, written: &Written, parsed: &Parsed) -> Result<u8, Failure> {
    if parsed.has(STDOUT.key) {
        return output::out(&written.text);
    }
    import::write(dir, &written.text)?;
    for note in &written.notes {
        output::err(&format!("{note}\n"));
    }
    if let Some(image) = &written.short_name {
        let settings = load_project(dir, &dispatch::variable).map(|project| project.settings);
        let registry = settings.ok().and_then(|settings| settings.image_registry);
        if let Err(e) = Known::of_host().places(image, registry.as_deref()) {
            output::err(&format!("Fix this before the first run: {}\n", e.report()));
        }
    }
    output::out(&format!(
        "Created vagga.yaml. To get started, run: {}\n",
        written.first
    ))
}

/// Adds a hint to run `_import` or `_init` if `dir` has no vagga configuration but has a file from which one
/// can be generated.
pub fn advised(failure: Failure, dir: &Path) -> Failure {
    if lookup::top(dir).is_some() {
        return failure;
    }
    let (name, command) = match import::found(dir) {
        Some(Found::Compose(name) | Found::Procfile(name)) => (name, "_import"),
        Some(Found::Project(name)) => (name, "_init"),
        None => return failure,
    };
    failure.with_hint(format!(
        "found {name}; run `vagga {command}` to generate a vagga.yaml from it"
    ))
}

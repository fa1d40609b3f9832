//! Code shared by `_import` and `_init` for writing the initial `vagga.yaml`. Also suggests these commands
//! when a directory has no configuration.

use std::path::Path;

use super::output;
use super::parser::ParsedVaggaArgs;
use super::table::{flag, VaggaCliOptionSpec};
use crate::check::database_dirs;
use crate::config::lookup;
use crate::failure::VaggaError;
use crate::import::{self, GeneratedVaggaConfig, ImportableProjectFile};
use crate::storage::volume_protection::hide_from_docker;

/// The flag that prints the generated file instead of writing it.
pub const STDOUT: VaggaCliOptionSpec = flag(
    &["--stdout"],
    "Print the complete configuration instead of writing a file",
);

/// Writes the generated `vagga.yaml` and prints notes and next steps. With `--stdout`, only prints the file.
pub fn write_or_print(
    dir: &Path,
    generated: &GeneratedVaggaConfig,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    if parsed.has(STDOUT.key) {
        return output::out(&generated.text);
    }
    import::write(dir, &generated.text)?;
    let project = super::dispatch::project();
    match project.as_ref().map(hide_from_docker) {
        Ok(Ok(true)) => output::err(
            "Added .vagga to .dockerignore, so that Docker does not copy vagga's images and volumes.\n",
        ),
        Ok(Err(e)) => log::warn!("cannot update .dockerignore: {e}; add the line `.vagga` to it"),
        _ => {}
    }
    let database_notes = project
        .map(|project| database_dirs::notes(&project.config, &project.root))
        .unwrap_or_default();
    for note in generated
        .notes
        .iter()
        .chain(&generated.warnings)
        .chain(&database_notes)
    {
        output::err(&format!("{note}\n"));
    }
    output::out(&format!(
        "Created vagga.yaml. To get started, run: {}\n",
        generated.first_command
    ))
}

/// Adds a hint to run `_import` or `_init` if `dir` has no vagga configuration but has a file from which one
/// can be generated.
pub fn with_import_hint(failure: VaggaError, dir: &Path) -> VaggaError {
    if lookup::find_project_root(dir).is_some() {
        return failure;
    }
    let (name, command) = match import::detect_source(dir) {
        Some(ImportableProjectFile::Compose(name) | ImportableProjectFile::Procfile(name)) => {
            (name, "_import")
        }
        Some(ImportableProjectFile::Project(name)) => (name, "_init"),
        None => return failure,
    };
    failure.with_hint(format!(
        "found {name}; run `vagga {command}` to generate a vagga.yaml from it"
    ))
}

//! Code shared by `import` and `init` for writing the initial `vagga.yaml`.

use std::path::Path;

use common::cli::{CliOption, flag};
use vagga_base::failure::VaggaError;
use vagga_project::import;
use vagga_project::import::GeneratedVaggaConfig;

use super::output;
use crate::check::database_dirs;

/// The flag that prints the generated file instead of writing it.
pub const STDOUT: CliOption =
    flag(&["--stdout"]).help("Print the complete configuration instead of writing a file");

/// Writes the generated `vagga.yaml` and prints notes and next steps. With `--stdout`, only prints the file.
pub fn write_or_print(
    dir: &Path,
    generated: &GeneratedVaggaConfig,
    only_prints: bool,
) -> Result<u8, VaggaError> {
    if only_prints {
        return output::out(&generated.text);
    }
    import::write(dir, &generated.text)?;
    let project = super::project::load_default();
    let database_notes = project
        .map(|project| database_dirs::notes(&project.config, &project.root))
        .unwrap_or_default();
    for note in generated
        .notes
        .iter()
        .chain(&generated.compose.warnings)
        .chain(&database_notes)
    {
        output::err(&format!("{note}\n"));
    }
    output::out(&format!(
        "Created vagga.yaml. To get started, run: {}\n",
        generated.first_command
    ))
}

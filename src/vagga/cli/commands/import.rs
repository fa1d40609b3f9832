//! The `vagga import` command, which converts a Docker Compose file or a Procfile.

use common::cli::ShellCompletionKind::Files;
use common::cli::{options, positional};
use sys::path::ConfinedRootDir;
use vagga_base::failure::IoErrorContextExt;
use vagga_project::config::compose::ProjectVariableSource;
use vagga_project::config::{settings_files, shell_variables};
use vagga_project::import;

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions};
use crate::dispatch;
use crate::import::{STDOUT, write_or_print};

options! {
    pub(super) struct Options {
        stdout: bool = STDOUT,
        /// Compose files, where later files override earlier ones, or a Procfile (default: search the current
        /// directory)
        files: Vec<String> = positional("file").complete(Files),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "import",
    "Create vagga.yaml from a Docker Compose file or a Procfile",
    &Handler::Standalone(run),
)
.examples(&[
    "vagga import",
    "vagga import --stdout compose.yaml compose.dev.yaml",
])
.uncommon()
.overridable();

pub(super) fn run(globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let dir = dispatch::current_dir()?;
    let settings = settings_files::read(&dir, &dispatch::env_var)?;
    let mut host = ProjectVariableSource::default().host_inputs(&settings);
    // vagga.yaml must work in every checkout, so it gets relative paths.
    let prefix = format!("{}/", dir.display());
    let relative = |file: &String| file.strip_prefix(&prefix).unwrap_or(file).to_string();
    let files: Vec<String> = globals
        .compose_files
        .iter()
        .chain(&options.files)
        .map(relative)
        .collect();
    if options.stdout {
        let root = ConfinedRootDir::open(&dir).with_path("open", &dir)?;
        let decided = shell_variables::load(
            &root,
            &files,
            host.clone(),
            Some(crate::compose_consent::decide_variables),
        )?;
        host.variables.extend(decided.allowed);
    }
    let mut generated = import::import(&dir, &files, host)?;
    if options.stdout {
        let compose = &generated.compose;
        for warning in compose.warnings.iter().chain(&compose.copied_values_warning()) {
            log::warn!("{warning}");
        }
    } else if !generated.compose.files.is_empty() {
        generated.text = import::referring_config(&files);
    }
    write_or_print(&dir, &generated, options.stdout)
}

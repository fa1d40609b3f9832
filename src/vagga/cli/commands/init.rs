//! The `vagga init` command, which creates a starter `vagga.yaml`.

use common::cli::options;
use vagga_project::{import, importable};

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions};
use crate::dispatch;
use crate::import::{STDOUT, write_or_print};

options! {
    struct Options {
        stdout: bool = STDOUT,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "init",
    "Create a starter vagga.yaml for the project's language",
    &Handler::Standalone(run),
)
.examples(&["vagga init", "vagga init --stdout"])
.uncommon()
.overridable();

fn run(globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let dir = dispatch::current_dir()?;
    // A vagga.yaml without the key `compose` would hide the project's services.
    let has_compose_file = matches!(
        importable::detect_source(&dir),
        Some(importable::ImportableProjectFile::Compose(_))
    );
    if globals.has_plain_name() && has_compose_file || !globals.compose_files.is_empty() {
        return super::import::run(
            globals,
            super::import::Options {
                stdout: options.stdout,
                files: Vec::new(),
            },
        );
    }
    write_or_print(&dir, &import::init_config(&dir)?, options.stdout)
}

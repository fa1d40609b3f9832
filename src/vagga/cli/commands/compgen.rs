//! The `vagga _compgen` command, which prints shell completion candidates.

use super::{output, BuiltinCommand, BuiltinCommandHandler};
use crate::cli::{completion, dispatch};

/// The `_compgen` command. Outside a project, it offers only built-in commands and options. It never reports
/// errors.
pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_compgen",
    "Print completion candidates (used by the shell completion scripts)",
    BuiltinCommandHandler::RawArgs(|_, args| {
        let project = dispatch::project().unwrap_or_default();
        output::out(
            &completion::application_candidates(&project, args)
                .unwrap_or_else(|| completion::candidates(&project.config, args)),
        )
    }),
)
.examples(&["vagga _compgen _build -- ap"])
.ignore_arguments()
.uncommon();

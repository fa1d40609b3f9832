//! The `vagga _compgen` command, which prints shell completion candidates.

use super::{BuiltinCommand, Handler, output};
use crate::completion;

/// The `_compgen` command. Outside a project, it offers only built-in commands and options. It never reports
/// errors.
pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "compgen",
    "Print completion candidates (used by the shell completion scripts)",
    &Handler::<()>::RawArgs(|_, args| output::out(&completion::complete(args))),
)
.examples(&["vagga _compgen _build -- ap"])
.ignore_arguments()
.uncommon();

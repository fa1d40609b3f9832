//! `vagga _compgen`

use super::{output, BuiltIn, Work};
use crate::vagga::cli::{completion, dispatch};

/// Without a project only built-ins and options are offered, and nothing is ever reported.
pub const COMMAND: BuiltIn = BuiltIn::new(
    "_compgen",
    "Print completion candidates (used by the shell completion scripts)",
    Work::Words(|_, args| {
        let config = dispatch::project().map(|p| p.config).unwrap_or_default();
        output::out(&completion::candidates(&config, args))
    }),
)
.examples(&["vagga _compgen _build -- ap"])
.lenient()
.rare();

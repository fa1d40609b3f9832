//! The `vagga _doctor` command, which checks that the host can run vagga.

use super::{BuiltinCommand, BuiltinCommandHandler};
use crate::{doctor, project};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_doctor",
    "Check that this host can run vagga, and suggest fixes",
    BuiltinCommandHandler::Standalone(|globals, _| {
        let storage = match project::load(globals) {
            Ok(p) => p.settings.storage_dir.unwrap_or_else(|| p.root.join(".vagga")),
            Err(_) => std::env::current_dir().unwrap_or_default(),
        };
        Ok(doctor::run(&storage))
    }),
)
.examples(&["vagga _doctor"])
.uncommon();

//! The `options` text of a command in `vagga.yaml`.

use super::{Document, Section};
use crate::vagga::config::MainCommand;
use crate::vagga::failure::Failure;

impl Document {
    /// The `options` text of a command, read. Errors: exit 121, only for this command.
    pub fn of(name: &str, command: &MainCommand) -> Result<Option<Document>, Failure> {
        let common = command.common();
        let Some(text) = &common.options else {
            return Ok(None);
        };
        let section = match command {
            MainCommand::Supervise(_) => Section::Supervise,
            _ => Section::Common,
        };
        Document::new(name, common.description.as_deref(), text, section)
            .map(Some)
            .map_err(|e| Failure::new(format!("invalid `options` in command {name:?}: {e}")))
    }
}

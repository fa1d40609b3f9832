//! Builds a docopt parser from the `options` key of a command in `vagga.yaml`.

use super::{Document, Section};
use crate::vagga::config::MainCommand;
use crate::vagga::failure::Failure;

impl Document {
    /// Parses the `options` text of `command`, if it has one. An invalid text fails only this command, with
    /// exit code 121.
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

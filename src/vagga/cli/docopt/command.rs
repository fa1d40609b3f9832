//! Builds a docopt parser from the `options` key of a command in `vagga.yaml`.

use vagga_base::failure::VaggaError;
use vagga_project::config::ProjectCommandConfig;

use super::{BuiltinOptionSet, DocoptSpec};

impl DocoptSpec {
    /// Parses the docopt text in the `options` key of `command`, if the key is set. An invalid text is an
    /// error with exit code 121, and does not affect other commands.
    pub fn for_command(name: &str, command: &ProjectCommandConfig) -> Result<Option<DocoptSpec>, VaggaError> {
        let common = command.common();
        let Some(text) = &common.options else {
            return Ok(None);
        };
        let section = match command {
            ProjectCommandConfig::Supervise(_) => BuiltinOptionSet::Supervise,
            _ => BuiltinOptionSet::Common,
        };
        DocoptSpec::new(name, common.description.as_deref(), text, section)
            .map(Some)
            .map_err(|e| VaggaError::new(format!("invalid `options` in command {name:?}: {e}")))
    }
}

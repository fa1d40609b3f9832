//! Plans for an application that an earlier version has deployed. [`volumes`] keeps its data attached, and
//! [`upgrade`] stops the move to the current defaults if it would change a production value or the public service.

pub mod dns;
pub mod secret_hashes;
pub mod services;
pub mod upgrade;
pub mod volumes;

use super::values::env_text;
use super::values::production_values::ValuesByName;

/// Returns the variables of `development` that `stored` lacks, as comments for the text of an environment file.
/// vagga 0.15 stored no text, and only the variables that the Compose files use.
pub(crate) fn unstored_variables(stored: &ValuesByName, development: &ValuesByName) -> String {
    let mut text = String::new();
    for (name, value) in development.iter().filter(|(name, _)| !stored.contains_key(*name)) {
        let lines = env_text::assignment(name, value);
        text.extend(lines.lines().map(|line| format!("# {line}\n")));
    }
    text
}

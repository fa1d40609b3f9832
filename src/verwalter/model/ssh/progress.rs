//! The progress of a data operation or a rehearsal. A client that asks for events gets each one as a line of JSON,
//! among the node's other output.

use std::fmt;

use common::cli::units;
use serde_derive::{Deserialize, Serialize};

/// The strings are for display only.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProgressEvent {
    /// Begins a phase with this title, and ends the previous one.
    Phase(String),
    /// Is repeated while a step lasts.
    Pending { activity: String, elapsed_secs: u64 },
    /// Describes what the operation has achieved.
    Outcome(String),
}

impl fmt::Display for ProgressEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Phase(text) | Self::Outcome(text) => f.write_str(text),
            Self::Pending {
                activity,
                elapsed_secs,
            } => write!(f, "{activity} ({})", units::seconds(*elapsed_secs)),
        }
    }
}

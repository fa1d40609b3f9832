//! The keywords of the marker lines in a container's output log.
//!
//! lithos writes a marker line for each event of a container, and verwalter uses these lines to find the output
//! of one run. The two programs can have different versions, so the keywords are a file format.

/// Precedes the quoted name of a container that starts.
pub const START_MARKER: &str = "Starting ";
/// Precedes the quoted name of a container whose process has exited or does not stop.
pub const PROCESS_MARKER: &str = "Process ";
/// Precedes the quoted name of a container whose setup has failed.
pub const START_FAILURE_MARKER: &str = "Cannot start ";
/// Follows the unquoted name of a container.
pub const READINESS_TIMEOUT_MARKER: &str = " did not become ready within its readiness timeout";
/// Starts the marker that replaces the last line that a rotation has deleted.
pub const DELETION_MARKER: &str = "Log rotation deleted older ";

/// Formats a marker for the `plain` and `prefix` formats, with its newline.
pub fn marker_line(time: &str, text: &str) -> String {
    format!("{time}: ----- {text} -----\n")
}

//! The output of services: its division into lines, the line formats of lithos' logs, and reading those logs across
//! rotations. [`crate::log_rotation`] rotates them.

mod line;
pub mod retained;
mod runs;
mod splitter;

use std::path::{Path, PathBuf};

pub use self::line::OutputLogLine;
pub use self::runs::{InstanceRun, split_into_runs};
pub use self::splitter::LineSplitter;

/// The suffix of the file that keeps the newest lines of each process from deleted rotated files.
pub const ARCHIVE_SUFFIX: &str = "archive";
/// vagga and the `prefix` format split longer lines. They cannot mark the parts, so the limit leaves space for large JSON
/// records.
pub const MAX_PREFIXED_LINE_BYTES: usize = 128 << 10;

/// Returns the path of a rotated copy of `log`.
pub fn rotated_path(log: &Path, suffix: impl ToString) -> PathBuf {
    log.with_added_extension(suffix.to_string())
}

/// Returns the paths of `LOG.1`, `LOG.2` and so on, as far as they exist.
pub fn numbered_files(log: &Path) -> Vec<PathBuf> {
    let paths = (1u32..).map(|number| rotated_path(log, number));
    paths.take_while(|path| path.symlink_metadata().is_ok()).collect()
}

/// Returns the paths that can hold the lines of `log`, oldest first.
pub fn all_files(log: &Path) -> Vec<PathBuf> {
    let mut rotated = numbered_files(log);
    if rotated.is_empty() {
        // Without rotation settings, lithos uses these names.
        rotated = vec![rotated_path(log, "previous"), rotated_path(log, "first")];
    }
    rotated.push(rotated_path(log, ARCHIVE_SUFFIX));
    rotated.into_iter().rev().chain([log.into()]).collect()
}

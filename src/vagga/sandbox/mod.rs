//! Runs processes in new user namespaces, and provides hints for hosts that refuse to create them.

mod child;
pub mod remedy;
pub mod surroundings;

use std::io;

use super::failure::Failure;

pub use child::{is_interrupted, run, GRACE};
pub use remedy::Stage;

/// Converts a failed clone(2) into a `CONTEXT: ERROR` failure with exit code 121. The hint suggests a fix, or
/// else running `vagga _doctor`.
pub fn namespaces_refused(what: &str, error: &io::Error) -> Failure {
    let hint = hint_for(Stage::Clone, error);
    Failure::new(format!("{what}: {error}")).with_hint(
        hint.unwrap_or_else(|| {
            "run `vagga _doctor` to check whether this host can run containers".to_string()
        }),
    )
}

/// Returns a hint for an `error` at `stage` of container setup, or `None` if no fix is known.
pub fn hint_for(stage: Stage, error: &io::Error) -> Option<String> {
    let errno = error.raw_os_error()?;
    remedy::remedy(stage, errno, &surroundings::Surroundings::read())
}

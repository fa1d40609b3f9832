//! Processes in user namespaces of their own, and what to do where the host refuses them.

mod child;
pub mod remedy;
pub mod surroundings;

use std::io;

use super::failure::Failure;

pub use child::{is_interrupted, run, GRACE};
pub use remedy::Stage;

/// `WHAT: ERROR` with the remedy for a failed clone(2), or the advice to ask the doctor. Exit 121.
pub fn namespaces_refused(what: &str, error: &io::Error) -> Failure {
    let hint = hint_for(Stage::Clone, error);
    Failure::new(format!("{what}: {error}")).with_hint(
        hint.unwrap_or_else(|| {
            "run `vagga _doctor` to check whether this host can run containers".to_string()
        }),
    )
}

/// The remedy when setting up a container fails at `stage` with this error; `None` when nothing is known
/// about it.
pub fn hint_for(stage: Stage, error: &io::Error) -> Option<String> {
    let errno = error.raw_os_error()?;
    remedy::remedy(stage, errno, &surroundings::Surroundings::read())
}

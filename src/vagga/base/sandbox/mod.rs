//! Runs processes in new user namespaces, and provides hints for hosts that refuse to create them.

pub mod apparmor;
mod child;
pub mod hints;
pub mod restrictions;

use std::io;

use crate::failure::VaggaError;

pub use child::{DEFAULT_GRACE_PERIOD, hold_termination_signals, is_interrupted, run};
pub use hints::ContainerSetupStage;

/// Converts an error from clone(2) into a `VaggaError` with the message `CONTEXT: ERROR` and exit code 121.
/// The hint suggests a fix if one is known, and otherwise suggests running `vagga doctor`.
pub fn namespaces_refused(context: &str, error: &io::Error) -> VaggaError {
    let hint = hint_for(ContainerSetupStage::Clone, error);
    VaggaError::new(format!("{context}: {error}")).with_hint(
        hint.unwrap_or_else(|| {
            "run `vagga doctor` to check whether this host can run containers".to_string()
        }),
    )
}

/// Returns a hint for an `error` at `stage` of container setup, or `None` if no fix is known.
pub fn hint_for(stage: ContainerSetupStage, error: &io::Error) -> Option<String> {
    let errno = error.raw_os_error()?;
    hints::suggest_fix(stage, errno, &restrictions::HostUserNamespaceRestrictions::read())
}

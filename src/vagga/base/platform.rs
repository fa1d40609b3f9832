//! The CPU architecture for which this process builds images. Only `deploy` selects one other than the host's.
//!
//! The selection is global, because it also affects code that has no project at hand, such as the serialization
//! of steps for layer keys. Builds run in forked processes, which inherit it.

use std::sync::OnceLock;

use common::image::architecture::HOST_ARCHITECTURE;

/// The start of the name of each directory that holds the images or caches of another architecture.
pub const CROSS_DIR_PREFIX: &str = ".cross-";

static TARGET: OnceLock<&'static str> = OnceLock::new();

/// Selects the architecture for the rest of the process. A project or storage that was opened earlier is still
/// that of the host.
pub fn select(architecture: &'static str) {
    assert_eq!(*TARGET.get_or_init(|| architecture), architecture);
}

/// Returns the architecture of new images, as `uname -m` prints it.
pub fn target() -> &'static str {
    TARGET.get().unwrap_or(&HOST_ARCHITECTURE)
}

/// Returns the architecture of new images if it differs from the host's.
pub fn cross_target() -> Option<&'static str> {
    Some(target()).filter(|target| *target != HOST_ARCHITECTURE)
}

//! A container toolkit that covers everything from development to a self-healing cluster: vagga, lithos,
//! cantal and verwalter.
//!
//! This library only re-exports the crates of the workspace, for the executables and the fuzz targets.
//! `ARCHITECTURE.md` describes them. **They are not a public API** and may change at any time.

pub use {common, sys};

#[cfg(feature = "cantal")]
pub use cantal;
#[cfg(any(feature = "cantal", feature = "verwalter"))]
pub use cluster;
#[cfg(feature = "lithos")]
pub use lithos;
#[cfg(feature = "vagga")]
pub use {vagga, vagga_base, vagga_project};
#[cfg(feature = "verwalter")]
pub use {verwalter_commands, verwalter_decisions, verwalter_model, verwalter_node};

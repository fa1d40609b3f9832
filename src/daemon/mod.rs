//! What every long-lived program needs, whatever it does. Nothing here knows a tool.
//!
//! | to | there is |
//! |---|---|
//! | say something | [`journal`], [`syslog`] |
//! | be the only one | [`pid_file`] |
//! | hear of signals in the loop | [`signals`]; `sys::poll::Signals` for those who fork without exec |
//! | read files that may hang or bring the reader down | [`isolated`] |
//! | go on with the configuration that worked | [`last_good`] |
//! | become a newer version of itself | [`handover`], [`program`] |
//! | show figures about itself | [`metric_files`] with `metrics::Writer` |
//! | tell what it itself takes | [`usage`] |
//! | see whether a service is ready | [`ready`] |

pub mod handover;
pub mod isolated;
pub mod journal;
pub mod last_good;
pub mod metric_files;
pub mod pid_file;
pub mod program;
pub mod ready;
#[cfg(feature = "cluster")]
pub mod signals;
pub mod syslog;
#[cfg(feature = "cluster")]
pub mod usage;

/// The environment variable in which verwalter passes a role's `once` daemons to `lithos_switch`,
/// separated by commas.
pub const ONCE_VARIABLE: &str = "LITHOS_ONCE";

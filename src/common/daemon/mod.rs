//! Building blocks for long-running programs. This module does not depend on any of the tools.
//!
//! | Task | Module |
//! |---|---|
//! | Logging | [`journal`], [`syslog`] |
//! | Running a single instance | [`pid_file`] |
//! | Handling signals in a poll loop | [`signals`], or [`sys::poll`] in programs that fork without `exec` |
//! | Reading files that may hang or crash the reader | [`worker`] |
//! | Falling back to the last valid configuration | [`last_good`] |
//! | Re-executing a newer version | [`handover`], [`executable`] |
//! | Publishing the daemon's own metrics | [`metric_files`], with [`crate::metrics`] |
//! | Reporting the daemon's resource usage | [`usage`] |
//! | Reporting the daemon's own readiness to systemd | [`service_manager`] |
//! | Checking whether a service is ready | [`crate::probe`], [`http_check`], [`page_request`] |

pub mod executable;
pub mod handover;
pub mod http_check;
pub mod journal;
pub mod last_good;
pub mod metric_files;
pub mod page_request;
pub mod pid_file;
pub mod service_manager;
pub mod signals;
pub mod syslog;
pub mod usage;
pub mod worker;

/// The environment variable in which verwalter tells `lithos_switch` which daemons of a role (application)
/// are marked `once`, meaning that they run to completion. The value is a comma-separated list of daemon
/// names.
pub const ONCE_VARIABLE: &str = "LITHOS_ONCE";

//! A helper process for all reads that may block forever:
//!
//! * application metric files, whose disk may have failed
//! * command lines and environments, which are in memory that their process may have locked
//! * sensors, whose drivers access hardware
//! * disks that depend on other hosts
//! * `/proc` files that a FUSE server provides
//!
//! The agent sends its requests to the helper process in sequence, and waits only briefly for responses. If
//! the helper process stops responding, the agent kills it and starts a new one for the remaining requests.
//!
//! Both sides of every request are in this module, so it does not depend on the collectors that use it.

mod attributes;
mod client;
pub mod command_line;
pub mod metric_files;
mod request;
mod response;
mod server;

pub use attributes::{ReadSysfsAttributesRequest, SysfsDeviceId};
pub use client::{ScanHelperClient, next_backoff};
pub use request::ScanHelperRequest;
pub use response::ScanHelperResponse;
pub use server::{HELPER_PROCESS_NAME, main};

//! Declarative container root file systems. A [`plan::MountPlan`] lists mounts, devices and files, and
//! [`plan::MountPlan::enter`] applies it and makes the result the root of the process.
//!
//! This module does not depend on the tools that create mount plans. Every mount point is resolved through
//! file descriptors beneath the new root, so that symlinks in a container image cannot redirect a mount to a
//! path outside that root.

pub mod account;
pub mod dev;
pub mod enter;
pub mod overrides;
pub mod plan;
pub mod program;
pub mod rlimit;
pub mod seed;
pub mod sysctl;

pub use enter::{MountOpError, PreparedMountPlan, replace_procfs, show_descriptors_as_pid1};
pub use plan::{BindMountSource, DetachedMountSource, MountOperation, MountPlan, RootfsBaseFilesystem};

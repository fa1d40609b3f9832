//! The `vagga _check_overlayfs_support` command, which tests for rootless overlayfs.

use super::{output, BuiltIn, Work};
use crate::vagga::doctor;

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_check_overlayfs_support",
    "Check whether this host supports rootless overlayfs",
    Work::Project(|_, _, _| match doctor::overlay_support()? {
        true => output::out("supported\n"),
        false => output::out("unsupported\n").map(|_| 1),
    }),
)
.examples(&["vagga _check_overlayfs_support"])
.lenient();

//! The `vagga check_overlayfs_support` command, which tests for rootless overlayfs.

use super::{BuiltinCommand, Handler, output};
use crate::doctor;

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "check_overlayfs_support",
    "Check whether this host supports rootless overlayfs",
    &Handler::Project(|_, _, ()| {
        if doctor::overlay_support()? {
            output::out("supported\n")
        } else {
            output::out("unsupported\n").map(|_| 1)
        }
    }),
)
.examples(&["vagga check_overlayfs_support"])
.ignore_arguments();

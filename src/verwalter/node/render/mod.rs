//! Renders the templates of one role (application) and runs the
//! commands in its render files (`*.render.yaml`).
//!
//! The `input` module reads variables and arguments, `prepare` validates templates and render files, and
//! `run` applies the changes to the node. A failure before `run` leaves the node unchanged, which the exit
//! code indicates (see [`exit`]).

pub mod builtin_steps;
pub(crate) mod commands;
pub mod exit;
mod expand;
pub mod flags;
pub mod input;
pub mod prepare;
pub mod process;
mod render_file;
pub mod report;
pub mod run;

use std::env;

/// The renderer's version, in the format of the `verwalter_version` template variable.
pub const VERSION: &str = concat!("v", env!("CARGO_PKG_VERSION"));
/// The template variable that lists an application's singleton (`once`) daemons on this node. Such a daemon
/// must never run on two nodes at the same time.
pub const ONCE_DAEMONS: &str = "once_daemons";

/// A fatal error of `verwalter_render`, with the exit code that reports it.
#[derive(Debug)]
pub struct RoleRenderError {
    pub code: i32,
    pub message: String,
}

pub fn render_error<T>(code: i32, message: impl Into<String>) -> Result<T, RoleRenderError> {
    Err(RoleRenderError {
        code,
        message: message.into(),
    })
}

//! One container: from its configuration to a supervised process, and back to an exit code.
//!
//! `launch` goes through all of it: `decide` says what the container is, `make` makes it, `watch` stays with
//! its process. Nothing here knows about other containers or starts a second one.

pub mod decide;
mod launch;
pub mod make;
pub mod message;
pub(super) mod options;
mod watch;

pub use launch::main;

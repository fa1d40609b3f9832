//! Implements `lithos_knot`, which sets up and supervises a single container and reports its exit status.
//!
//! `launch` drives three stages: `planning` computes the container spec, `setup` creates the container, and
//! `supervision` monitors its process.

pub mod decide;
mod launch;
pub mod make;
pub mod message;
pub(super) mod options;
mod watch;

pub use launch::main;

//! Implements `lithos_knot`, which sets up and supervises a single container and reports its exit status.
//!
//! `launch` drives three stages: `planning` computes the container spec, `setup` creates the container, and
//! `supervision` monitors its process.

mod launch;
pub mod message;
pub(super) mod options;
pub mod planning;
pub mod setup;
mod supervision;

pub use launch::main;

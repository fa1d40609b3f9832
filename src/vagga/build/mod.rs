//! Builds container images and keeps them up to date. Contains the build lifecycle and the build steps.

pub mod alpine;
mod basis;
pub mod builder;
pub mod command;
pub mod debian;
pub mod distro;
pub mod dockerfile;
pub mod finish;
mod guest;
mod job;
pub mod keeping;
mod layering;
mod lifecycle;
mod mounts;
mod network;
pub mod progress;
mod pull;
pub mod settle;
mod snapshot;
mod speech;
mod stack;
pub mod state;
pub mod step;
mod surroundings;
mod timings;
mod tools;

pub use lifecycle::{ensure, ensure_for_commands};

//! Deploys to this node: applies the confirmed schedule and supervises the image distribution process.

mod activation;
pub mod active_schedule;
pub mod distribution_supervisor;
mod query_module;

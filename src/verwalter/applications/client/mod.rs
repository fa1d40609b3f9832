//! The workstation's side of a release: its plan, its request and the display of its verdict.

pub mod configuration;
pub mod plan;
pub mod redeploy;
pub mod verdict;

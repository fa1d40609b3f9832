//! Integration tests for configuration loading. They share one test binary because linking is slow.

#![cfg(feature = "vagga")]

mod corpus;
mod hostile;
mod project;
mod schema;
#[path = "../skip/mod.rs"]
mod skip;

//! Integration tests for configuration loading.

#![cfg(feature = "vagga")]

mod corpus;
mod hostile;
mod project;
mod schema;

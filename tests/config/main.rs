//! Reading configurations from outside of the library. One program for all, since each takes long to link.

#![cfg(feature = "vagga")]

mod corpus;
mod hostile;
mod project;
mod schema;
#[path = "../skip/mod.rs"]
mod skip;

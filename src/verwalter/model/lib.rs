//! The formats and protocols that verwalter's nodes and commands share, with their validation.
//!
//! Most of these types are stored or sent to other versions, so their serialized names must not change.

pub mod api;
pub mod application;
pub mod audit;
pub mod distribution;
pub mod error_subject;
pub mod events;
pub mod facts;
pub mod failure;
pub mod instances;
pub mod remote;
pub mod schedule;
pub mod secrets_key;
pub mod ssh;
pub mod testing;

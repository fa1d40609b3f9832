//! The rules that a release or a sandbox must satisfy before a node accepts it.

pub mod release_rules;
pub mod replica_rules;
pub mod sandbox_rules;
pub mod secret_rules;
pub mod volume_rules;

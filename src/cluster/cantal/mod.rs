//! The requests and responses of cantal's HTTP API that verwalter also uses.
//!
//! The web UI and users' scripts read them too, so the serialized names must not change.

pub mod budget;
pub mod key;
pub mod owner;
pub mod peers;
pub mod result;
pub mod rule;
pub mod silences;
pub mod status;

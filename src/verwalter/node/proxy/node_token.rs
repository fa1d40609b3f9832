//! The token with which a node tests whether an ACME challenge would reach it.
//!
//! The other nodes forward its path like any unknown challenge. The token is no secret.

use rustc_serialize::hex::ToHex;
use sha1::{Digest, Sha1};

pub struct NodeToken {
    pub path: String,
    /// Differs from the path, which an error page may repeat.
    pub body: String,
}

impl NodeToken {
    pub fn of_this_node() -> NodeToken {
        let machine_id = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
        let digest = Sha1::digest(format!("verwalter token {machine_id}")).to_hex();
        let (name, body) = digest.split_at(digest.len() / 2);
        NodeToken {
            path: format!("/.well-known/acme-challenge/verwalter-{name}"),
            body: body.into(),
        }
    }
}

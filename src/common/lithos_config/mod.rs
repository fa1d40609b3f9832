//! The parts of lithos's configuration that verwalter also reads.
//!
//! `sandbox` is the complete schema of a sandbox file, with which both tools validate it. The other readers
//! validate only the keys that they return, so an error in another key does not affect their callers.

pub mod application;
pub mod backup;
pub mod checkout;
pub mod host_resources;
pub mod ids;
pub mod images;
pub mod io;
pub mod layers;
pub mod log_markers;
pub mod master;
pub mod network;
pub mod output_log;
pub mod rlimits;
pub mod sandbox;
pub mod sandboxes;
pub mod set_aside;
pub mod sites;

use std::path::Path;

use serde::de::DeserializeOwned;

use crate::config::{ConfigValueSchema, YamlDocument};

/// Schema for a non-negative size in bytes or a count.
pub const SIZE: ConfigValueSchema = ConfigValueSchema::Integer {
    min: 0,
    max: i64::MAX,
};
/// Schema for a resource limit, which must be at least 1.
pub const POSITIVE_LIMIT: ConfigValueSchema = ConfigValueSchema::Integer {
    min: 1,
    max: i64::MAX,
};

/// Returns the value of the top-level key `name`, or `None` if it is not set. `document` is the content of the
/// file at `path`.
fn read_key<T: DeserializeOwned>(
    document: &YamlDocument,
    path: &Path,
    name: &str,
    kind: &ConfigValueSchema,
) -> Result<Option<T>, String> {
    let explain = |reason: &str| {
        format!(
            "{}: {name}: {reason}; run `lithos check` for details",
            path.display()
        )
    };
    let value = document.try_top_level_value(name, kind).map_err(explain)?;
    value
        .map(|value| value.decode().map_err(|e| explain(&e.to_string())))
        .transpose()
}

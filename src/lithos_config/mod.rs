//! The parts of lithos's configuration that verwalter also reads: where the sandbox files are, how a
//! sandbox stores its images, and which resources of the host it uses.
//!
//! lithos builds its complete schemas from the defaults and types in this module. The readers in this module
//! validate only the keys that they return, so verwalter accepts the files of a newer lithos.

pub mod application;
pub mod host_resources;
pub mod ids;
pub mod images;
pub mod log_markers;
pub mod master;
pub mod output_log;
pub mod sandboxes;

use std::path::Path;

use serde::de::DeserializeOwned;

use crate::config::{ConfigValueSchema, YamlDocument};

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

//! Loads and validates YAML configuration for all tools, and defines the value types that they share.
//!
//! A document passes through four stages:
//!
//! * [`guard`] rejects input that could exhaust or crash the parser (excessive size or depth, alias bombs,
//!   broken quoting) and rewrites standard YAML syntax that the quire parser does not support.
//! * [`document`] parses the text with quire and resolves includes, merges and unpacking.
//! * [`check`] validates the tree against a [`schema`], fills in the defaults and returns a JSON value.
//! * serde deserializes that value into the tool's own types.
//!
//! [`mod@write`] turns those types back into YAML.
//!
//! Every [`problem`] carries its position in the user's original file. This module does not depend on any
//! specific tool. Each tool defines its own schemas.

pub mod check;
mod compose_hints;
pub mod document;
pub mod duration;
pub mod fingerprint;
pub mod guard;
mod hints;
pub mod json_schema;
pub mod json_view;
pub mod keys;
pub mod line_editor;
pub mod number;
pub mod problem;
pub mod redact;
pub mod reference;
pub mod scalar_formats;
pub mod schema;
pub mod source;
pub mod suggest;
pub mod tree;
pub mod write;

use std::path::Path;

use serde::de::DeserializeOwned;

pub use document::YamlDocument;
pub use problem::{ConfigDiagnostic, ConfigDiagnosticList};
pub use schema::{
    ConfigKeyDefault, ConfigKeySchema, ConfigPathConstraint, ConfigStructSchema, ConfigValueSchema,
    YamlTagSchema,
};

/// Reads, validates and deserializes the YAML file at `path`.
///
/// On failure, returns all errors in the file, in display order.
pub fn load<T: DeserializeOwned>(path: &Path, kind: &ConfigValueSchema) -> Result<T, ConfigDiagnosticList> {
    YamlDocument::read(path).decode(kind)
}

/// Validates and deserializes YAML from a string. `name` is used as the file name in error messages.
pub fn load_text<T: DeserializeOwned>(
    name: &str,
    text: &str,
    kind: &ConfigValueSchema,
) -> Result<T, ConfigDiagnosticList> {
    YamlDocument::parse(name, text).decode(kind)
}

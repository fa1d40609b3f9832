//! The four kinds of lithos configuration file, and the other files that lithos shares with verwalter.
//!
//! Operators write two kinds of file on the host: the master file (`LithosMasterConfig`) with host-wide
//! settings, and the sandbox files (`SandboxConfig`), which limit what each application may use. An
//! orchestrator writes the processes files (`ProcessesFileConfig`), which list the services to run.
//! Developers put container files (`LithosContainerConfig`), which describe how to run one service, into the
//! image.
//!
//! This module validates one file at a time. Rules that span several files are in lithos' `policy`. vagga and
//! verwalter construct the same types, and write them with [`crate::config::write`].

pub mod application;
pub mod backup;
pub mod checkout;
pub mod container;
pub mod hook;
pub mod ids;
pub mod io;
pub mod layers;
pub mod log_markers;
pub mod master;
mod migrate;
pub mod network;
pub mod processes;
pub mod rlimits;
pub mod sandbox;
pub mod sandboxes;
pub mod set_aside;
pub mod sites;
pub mod snapshot;

use std::path::Path;

use serde::de::DeserializeOwned;

use crate::config::document::read_limited;
use crate::config::keys::{HasConfigSchema, with_defaults};
use crate::config::{ConfigDiagnosticList, ConfigValueSchema, YamlDocument};

pub use container::{
    DaemonOrCommandMode, LithosContainerConfig, LithosVolumeConfig, TcpPortConfig, TemplateVariableType,
};
pub use ids::{AllowedIdRange, IdMappingConfig, is_within};
pub use io::{IoLimitsByPath, IoRateLimits};
pub use master::LithosMasterConfig;
pub use processes::{ConfiguredProcess, ConfiguredProcessKind, ProcessesFileConfig};
pub use sandbox::SandboxConfig;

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

/// Reads and validates a configuration file on the host. An empty file is an empty mapping.
///
/// The file must be a regular file, so that reading cannot block on a FIFO or device. The error lists every
/// problem in the file with its location.
pub fn read<T: LithosConfigFileKind>(path: &Path) -> Result<T, ConfigDiagnosticList> {
    read_with_fingerprint(path).map(|(file, _)| file)
}

/// Reads and validates a configuration file on the host, like [`read`]. Also returns a fingerprint of the
/// settings that affect a container, for change detection.
pub fn read_with_fingerprint<T: LithosConfigFileKind>(path: &Path) -> Result<(T, u64), ConfigDiagnosticList> {
    match read_limited(path) {
        Ok(bytes) => parse_with_fingerprint(&path.display().to_string(), &bytes),
        // Let `YamlDocument::read` report the failure, so that the error message has the same format as for
        // other unreadable files.
        Err(e) => {
            let document = YamlDocument::read(path).without_keys(T::REMOVED_KEYS);
            let fingerprint = document.fingerprint(T::FINGERPRINT_EXCLUDED_KEYS);
            let read = document.decode(&T::KIND).map_err(|mut problems| {
                if let (std::io::ErrorKind::NotFound, Some(first)) = (e.kind(), problems.list.first_mut()) {
                    first.text.push_str(T::MISSING_FILE_HINT);
                }
                problems
            });
            read.map(|file| (file, fingerprint))
        }
    }
}

/// Parses a configuration file from `bytes`, such as a container file read from an image. `name` identifies
/// the file in error messages. Includes of other files are not supported.
pub fn parse<T: LithosConfigFileKind>(name: &str, bytes: &[u8]) -> Result<T, ConfigDiagnosticList> {
    parse_with_fingerprint(name, bytes).map(|(file, _)| file)
}

/// Parses a configuration file from `bytes`, like [`parse`]. Also returns a fingerprint of the settings that
/// affect a container, for change detection.
pub fn parse_with_fingerprint<T: LithosConfigFileKind>(
    name: &str,
    bytes: &[u8],
) -> Result<(T, u64), ConfigDiagnosticList> {
    let document = YamlDocument::parse_bytes(name, bytes).without_keys(T::REMOVED_KEYS);
    let fingerprint = document.fingerprint(T::FINGERPRINT_EXCLUDED_KEYS);
    Ok((document.decode(&T::KIND)?, fingerprint))
}

/// Parses `bytes`, the file at `path`, for a program other than lithos. Unknown keys are ignored, and an invalid key gets
/// its default unless it is one of `keys`. A typing error in one setting therefore stops no backup or deployment that
/// does not need it.
pub fn decode_valid_keys<T: LithosConfigFileKind>(
    path: &Path,
    bytes: &[u8],
    keys: &[&str],
) -> Result<T, String> {
    let file = path.display().to_string();
    let ConfigValueSchema::Structure(structure) = T::KIND else {
        return parse(&file, bytes).map_err(|problems| problems.first_line());
    };
    let document = YamlDocument::parse_bytes(&file, bytes);
    let mut values = serde_json::Map::new();
    for key in structure.iter() {
        match document.try_top_level_value(key.name, &key.kind) {
            Ok(Some(value)) => _ = values.insert(key.name.into(), value),
            Err(reason) if keys.contains(&key.name) => {
                return Err(format!(
                    "{file}: {}: {reason}; run `lithos check` for details",
                    key.name
                ));
            }
            _ => {}
        }
    }
    with_defaults(values).map_err(|e| format!("{file}: {e}"))
}

/// A kind of lithos configuration file.
pub trait LithosConfigFileKind: HasConfigSchema + DeserializeOwned {
    /// Paths of keys that are dropped before validation. See [`YamlDocument::without_keys`].
    const REMOVED_KEYS: &'static [&'static [&'static str]] = &[];
    /// Hint appended to the error message if the file does not exist.
    const MISSING_FILE_HINT: &'static str = "";
    /// Top-level keys that are left out of the hash that detects changes to the file. They do not affect how
    /// a container is set up: they configure `lithos_tree` or other tools, or only grant permissions.
    const FINGERPRINT_EXCLUDED_KEYS: &'static [&'static str] = &[];
}

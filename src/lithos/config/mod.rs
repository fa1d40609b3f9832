//! Schemas and parsers for the four kinds of lithos configuration file.
//!
//! Operators write two kinds of file on the host: the master file (`LithosMasterConfig`) with host-wide
//! settings, and the sandbox files (`SandboxConfig`), which limit what each application may use. An
//! orchestrator writes the processes files (`ProcessesFileConfig`), which list the services to run.
//! Developers put container files (`LithosContainerConfig`), which describe how to run one service, into the
//! image.
//!
//! This module validates one file at a time. Rules that span several files are in `policy`.

pub mod container;
pub mod master;
pub mod processes;
mod sandbox_file;

#[cfg(test)]
mod tests;

use std::path::Path;

use common::config::document::read_limited;
use common::config::keys::split;
use common::config::{ConfigDiagnosticList, ConfigKeySchema, ConfigValueSchema, YamlDocument};
use common::lithos_config::{POSITIVE_LIMIT, SIZE};
use serde::de::DeserializeOwned;

pub use common::lithos_config::{ids, io, rlimits, sandbox, sandboxes};
pub use container::{
    DaemonOrCommandMode, LithosContainerConfig, LithosVolumeConfig, TcpPortConfig, TemplateVariableType,
};
pub use ids::{AllowedIdRange, IdMappingConfig, is_within};
pub use io::{IoLimitsByPath, IoRateLimits};
pub use master::LithosMasterConfig;
pub use processes::{ConfiguredProcess, ConfiguredProcessKind, ProcessesFileConfig};
pub use sandbox::SandboxConfig;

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

/// Returns a copy of `keys` in which the key `name` also accepts the spelling `alias`.
const fn with_alias<const N: usize>(
    keys: &'static [ConfigKeySchema],
    name: &str,
    alias: &'static str,
) -> [ConfigKeySchema; N] {
    let mut all = [keys[0]; N];
    let mut i = 0;
    while i < N {
        all[i] = keys[i];
        i += 1;
    }
    let index = split(keys, name).0.len();
    all[index] = all[index].with_alias(alias);
    all
}

/// A kind of lithos configuration file.
pub trait LithosConfigFileKind: DeserializeOwned {
    /// The schema of the file.
    const KIND: ConfigValueSchema;
    /// Paths of keys that are dropped before validation. See [`YamlDocument::without_keys`].
    const REMOVED_KEYS: &'static [&'static [&'static str]] = &[];
    /// Hint appended to the error message if the file does not exist.
    const MISSING_FILE_HINT: &'static str = "";
    /// Top-level keys that are left out of the hash that detects changes to the file. They do not affect how
    /// a container is set up: they configure `lithos_tree` or other tools, or only grant permissions.
    const FINGERPRINT_EXCLUDED_KEYS: &'static [&'static str] = &[];
}

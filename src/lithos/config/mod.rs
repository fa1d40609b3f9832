//! Schemas and parsers for the four kinds of lithos configuration file.
//!
//! Operators write the master file (`MasterConfig`) and the sandbox files (`SandboxConfig`) on the host. An
//! orchestrator writes the processes files (`ProcessesConfig`). Developers put container files
//! (`LithosContainerConfig`) into the image.
//!
//! This module validates one file at a time. Rules that span several files are in `policy`.

pub mod container;
pub mod ids;
pub mod io;
pub mod master;
pub mod network;
pub mod processes;
pub mod sandbox;
pub mod sandboxes;

#[cfg(test)]
mod tests;

use std::path::Path;

use serde::de::DeserializeOwned;

use crate::config::document::read_limited;
use crate::config::keys::split;
use crate::config::{Document, Key, Kind, Problems};

pub use container::{Container, Role, TcpPort, VariableType, Volume};
pub use ids::{is_within, IdMap, IdRange};
pub use io::{IoCeilings, IoRates};
pub use master::Master;
pub use network::BridgedNetwork;
pub use processes::{ProcessEntry, ProcessKind, Processes};
pub use sandbox::Sandbox;

/// Reads and validates a configuration file on the host. An empty file is an empty mapping.
///
/// The file must be a regular file, so that reading cannot block on a FIFO or device. The error lists every
/// problem in the file with its location.
pub fn read<T: Level>(path: &Path) -> Result<T, Problems> {
    read_marked(path).map(|(file, _)| file)
}

/// Like [`read`], but also returns a fingerprint of the settings that affect a container, for change
/// detection.
pub fn read_marked<T: Level>(path: &Path) -> Result<(T, u64), Problems> {
    match read_limited(path) {
        Ok(bytes) => parse_marked(&path.display().to_string(), &bytes),
        // Let the document loader report the failure, so that the message matches those for other files.
        Err(e) => {
            let document = Document::read(path);
            let mark = document.mark(T::APART);
            let read = document.decode(&T::KIND).map_err(|mut problems| {
                if let (std::io::ErrorKind::NotFound, Some(first)) = (e.kind(), problems.list.first_mut()) {
                    first.text.push_str(T::IF_MISSING);
                }
                problems
            });
            read.map(|file| (file, mark))
        }
    }
}

/// Parses a configuration file from `bytes`, such as a container file read from an image. `name` identifies
/// the file in error messages. Includes of other files are not supported.
pub fn parse<T: Level>(name: &str, bytes: &[u8]) -> Result<T, Problems> {
    parse_marked(name, bytes).map(|(file, _)| file)
}

/// Like [`parse`], but also returns the same fingerprint as `read_with_fingerprint`.
pub fn parse_marked<T: Level>(name: &str, bytes: &[u8]) -> Result<(T, u64), Problems> {
    let document = Document::parse_bytes(name, bytes);
    let mark = document.mark(T::APART);
    Ok((document.decode(&T::KIND)?, mark))
}

/// Schema for a non-negative size in bytes or a count.
const SIZE: Kind = Kind::Integer {
    min: 0,
    max: i64::MAX,
};
/// Schema for a resource limit, which must be at least 1.
const CEILING: Kind = Kind::Integer {
    min: 1,
    max: i64::MAX,
};

/// Returns a copy of `keys` in which the key `name` also accepts `alias`, a spelling from older manuals.
const fn with_other_name<const N: usize>(keys: &'static [Key], name: &str, other: &'static str) -> [Key; N] {
    let mut all = [keys[0]; N];
    let mut at = 0;
    while at < N {
        all[at] = keys[at];
        at += 1;
    }
    let named = split(keys, name).0.len();
    all[named] = all[named].also(other);
    all
}

/// A kind of lithos configuration file.
pub trait Level: DeserializeOwned {
    /// The schema of the file.
    const KIND: Kind;
    /// Hint appended to the error message if the file does not exist.
    const IF_MISSING: &'static str = "";
    /// Top-level keys that are excluded from the fingerprint because they do not affect how a container is
    /// set up. They configure `lithos_tree` or other tools, or only grant permissions.
    const APART: &'static [&'static str] = &[];
}

//! Computes the version hash of a container: BLAKE2b-512 over the encoded build steps and the files that they
//! read.
//!
//! The byte encoding must not change, because it makes images portable between implementations. A step is
//! `COMMAND ␀ name ␀`, followed by `title ␀ value ␀` for each field. A list is `title ␀ element ␀ …`. Files
//! contribute their raw contents.
//!
//! Hashing runs in the launcher, outside any namespace. File owners are translated to container IDs through
//! the ID map.

mod encode;
mod memory;
mod record;
mod sink;
mod stamp;
pub mod tree;

#[cfg(test)]
pub(super) mod fixture;
#[cfg(test)]
mod oracle_tests;
#[cfg(test)]
mod vector_tests;

use std::fmt;
use std::io;

use rustc_serialize::hex::ToHex;

use super::config::{Container, Project, Step};
use super::failure::{exit, Failure};
use super::ids::IdMaps;
use super::storage::Storage;
use crate::cli::output::print_exactly;

pub use encode::{below_work, parse_json, Encoder};
pub use memory::Memory;
pub use record::Known;
pub use sink::{Digest, Dump, Listing, Sink, Stepwise};

/// Number of hex digits of the hash in the name of an image directory.
pub const SHORT: usize = 8;

/// The 64-byte BLAKE2b hash that identifies a version of a container.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Version(pub [u8; 64]);

impl Version {
    /// Returns the hash as 128 lowercase hex digits.
    pub fn hex(&self) -> String {
        self.0.to_hex()
    }

    /// Returns a random version, for an image that does not correspond to any configuration.
    pub fn of_nothing() -> io::Result<Version> {
        crate::sys::random::bytes().map(Version)
    }

    /// Returns the first 8 hex digits, as used in the name of the image directory.
    pub fn short(&self) -> String {
        let mut hex = self.hex();
        hex.truncate(SHORT);
        hex
    }
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.short())
    }
}

/// An error that prevents computing the version hash of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionError {
    /// The hash can only be computed after a build. The string describes the missing input.
    NotReady(String),
    /// The hash cannot be computed, for example because of invalid JSON, a missing requirements file or a git
    /// error.
    Failed(Failure),
}

impl VersionError {
    /// Creates a fatal error for the step that is being encoded.
    pub fn failed(message: impl Into<String>) -> VersionError {
        VersionError::Failed(Failure::new(message).with_exit(exit::SETUP))
    }

    /// Converts an error from reading `subject`. A missing file becomes `NotReady`, and any other error
    /// becomes `Failed`.
    pub fn missing_or_failed(what: impl fmt::Display, e: &io::Error) -> VersionError {
        match e.kind() {
            io::ErrorKind::NotFound => VersionError::NotReady(format!("{what} does not exist")),
            _ => VersionError::failed(format!("cannot read {what}: {e}")),
        }
    }
}

/// Computes the version hash of `container`.
///
/// Fails with exit code 121 if the container does not exist. An error in a build step has exit code 124 (in
/// `_version_hash`) and names the step.
pub fn version(
    project: &Project,
    storage: &Storage,
    ids: &IdMaps,
    container: &str,
) -> Result<Version, VersionError> {
    let mut digest = Digest::new();
    encode_container(&Memory::silent(), project, storage, ids, container, &mut digest)?;
    Ok(digest.finish())
}

/// Computes the version hash, and also returns the hasher state before each step and after the last step.
///
/// These states name the build layers. If hashing fails, they end before the first step that is not ready.
pub fn version_by_steps(
    memory: &Memory,
    project: &Project,
    storage: &Storage,
    ids: &IdMaps,
    container: &str,
) -> (Result<Version, VersionError>, Vec<Digest>) {
    let mut steps = Stepwise::default();
    let encoded = encode_container(memory, project, storage, ids, container, &mut steps);
    let (version, boundaries) = steps.finish();
    (encoded.map(|()| version), boundaries)
}

/// Returns the hasher state after adding `step` to `before`, using the current contents of the step's files.
pub fn extended(
    project: &Project,
    storage: &Storage,
    ids: &IdMaps,
    before: &Digest,
    step: &Step,
) -> Result<Digest, VersionError> {
    let (mut digest, memory) = (before.clone(), Memory::silent());
    let mut encoder = Encoder::new(&memory, project, storage, ids, &mut digest)?;
    encoder.steps(std::slice::from_ref(step))?;
    Ok(digest)
}

/// Returns the version of `container`, given the hasher state `last` after its final step (see
/// [`version_by_steps`]).
pub fn completed(
    project: &Project,
    storage: &Storage,
    ids: &IdMaps,
    container: &Container,
    last: &Digest,
) -> Result<Version, VersionError> {
    let (mut digest, memory) = (last.clone(), Memory::silent());
    end(
        &mut Encoder::new(&memory, project, storage, ids, &mut digest)?,
        container,
    );
    Ok(digest.finish())
}

/// Encodes the container settings that are hashed after the build steps.
fn end(encoder: &mut Encoder, container: &Container) {
    if !container.data_dirs.is_empty() {
        encoder.list("data_dirs", &container.data_dirs);
    }
}

/// Writes the encoded form of `container` to `sink`.
pub fn encode_container(
    memory: &Memory,
    project: &Project,
    storage: &Storage,
    ids: &IdMaps,
    container: &str,
    sink: &mut dyn Sink,
) -> Result<(), VersionError> {
    encode(&mut Encoder::new(memory, project, storage, ids, sink)?, container)
}

fn encode(encoder: &mut Encoder, container: &str) -> Result<(), VersionError> {
    let containers = &encoder.project.config.containers;
    let config = containers
        .get(container)
        .ok_or_else(|| VersionError::Failed(Failure::new(format!("container {container:?} not found"))))?;
    encoder.ranges("uids", &config.uids);
    encoder.ranges("gids", &config.gids);
    encoder.boundary();
    for step in &config.setup {
        encoder.steps(std::slice::from_ref(step))?;
        encoder.boundary();
    }
    end(encoder, config);
    Ok(())
}

/// Output options of `vagga _version_hash`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PrintOptions {
    /// Print only the first 8 hex digits (`--short`).
    pub short: bool,
    /// List the hashed items before the hash (`--debug-versioning`).
    pub debug: bool,
    /// Write the hashed bytes instead of the hash (`--dump-version-data`).
    pub dump: bool,
}

/// Implements `vagga _version_hash`. Prints the version and returns exit code 0, or 29 if the container must
/// be built first.
pub fn print(
    project: &Project,
    storage: &Storage,
    ids: &IdMaps,
    container: &str,
    options: PrintOptions,
) -> Result<u8, Failure> {
    let mut listing = Listing::default();
    let mut dump = Dump::default();
    let memory = Memory::default();
    let encode = |sink: &mut dyn Sink| encode_container(&memory, project, storage, ids, container, sink);
    let result = match options {
        PrintOptions { dump: true, .. } => encode(&mut dump),
        PrintOptions { debug: true, .. } => encode(&mut listing),
        _ => memory
            .version(project, storage, ids, container)
            .map(|v| listing.digest = Some(v)),
    };
    let written = match result {
        Ok(()) if options.dump => print_exactly(&dump.0),
        Ok(()) => print_exactly(listing.text(options.short).as_bytes()),
        Err(VersionError::NotReady(why)) => {
            log::info!("the version of container {container:?} cannot be computed before it is built: {why}");
            return Ok(exit::NOT_READY);
        }
        Err(VersionError::Failed(failure)) => return Err(failure),
    };
    written.map_err(|e| Failure::new(format!("cannot write to stdout: {e}")))?;
    Ok(0)
}

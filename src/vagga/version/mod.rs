//! The version hash of a container: BLAKE2b-512 over the encoded steps and the files they read.
//!
//! The byte encoding is fixed (it is what makes images portable between implementations): `COMMAND ␀ name ␀`,
//! then per field `title ␀ value ␀`; lists are `title ␀ element ␀ …`; files are raw contents. Everything here
//! runs in the launcher without any namespace: the owner of a file is translated to the id that it has inside
//! the container by the id map.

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

/// A version hash, BLAKE2b with 64 bytes of output.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Version(pub [u8; 64]);

impl Version {
    /// All 128 lower-case hex digits.
    pub fn hex(&self) -> String {
        self.0.to_hex()
    }

    /// One that nothing has: for what no configuration describes.
    pub fn of_nothing() -> io::Result<Version> {
        crate::sys::random::bytes().map(Version)
    }

    /// The first 8 hex digits, as in the name of the image directory.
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

/// Why there is no version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionError {
    /// It can be known only after a build; says what is missing.
    NotReady(String),
    /// It cannot be known: bad JSON, a missing requirements file, trouble with git…
    Failed(Failure),
}

impl VersionError {
    /// A hard error of the step being encoded.
    pub fn failed(message: impl Into<String>) -> VersionError {
        VersionError::Failed(Failure::new(message).with_exit(exit::SETUP))
    }

    /// For what cannot be read: missing means "not ready", everything else is an error.
    pub fn missing_or_failed(what: impl fmt::Display, e: &io::Error) -> VersionError {
        match e.kind() {
            io::ErrorKind::NotFound => VersionError::NotReady(format!("{what} does not exist")),
            _ => VersionError::failed(format!("cannot read {what}: {e}")),
        }
    }
}

/// Computes the version of a container of the project.
///
/// Errors: an unknown container is a failure with exit 121; trouble with a step has exit 124
/// (`_version_hash`) and names the step.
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

/// [`version`], and the state of the digest before every step of the container and after the last one: what
/// layers of builds are named by. Without a version it is the state before every step up to the first one
/// that is not ready.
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

/// The digest after one more step, as its files are now.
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

/// The version of a container whose steps have led to `last`, see [`version_by_steps`].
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

/// What follows the steps.
fn end(encoder: &mut Encoder, container: &Container) {
    if !container.data_dirs.is_empty() {
        encoder.list("data_dirs", &container.data_dirs);
    }
}

/// Feeds the encoded container to any sink; [`version`] with a [`Dump`] or a [`Listing`].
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

/// What `_version_hash` prints.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PrintOptions {
    /// `--short`: only 8 digits.
    pub short: bool,
    /// `--debug-versioning`: list the hashed items first.
    pub debug: bool,
    /// `--dump-version-data`: write the hashed bytes themselves instead of the digest.
    pub dump: bool,
}

/// `vagga _version_hash`: prints the version and returns the exit code (0, or 29 when it is not
/// ready).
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

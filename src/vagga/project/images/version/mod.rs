//! Computes the version hash of a container: BLAKE2b-512 over the encoded build steps and the files that they
//! read.
//!
//! The byte encoding must not change, so that other implementations of vagga compute the same hashes and can
//! use the same images. With `␀` as a NUL byte, a step is `COMMAND ␀ name ␀`, followed by `title ␀ value ␀`
//! for each field. A list is `title ␀ element ␀ …`. Files contribute their raw contents.
//!
//! Hashing runs in the main vagga process, outside any container namespace. File owners are translated to the
//! UIDs and GIDs that the container sees, using the container's ID maps.

mod cache;
mod encode;
mod large_files;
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

use common::cli::output::print_raw;
use rustc_serialize::hex::ToHex;

use crate::config::{SetupStep, VaggaContainerConfig, VaggaProject};
use crate::storage::ProjectStorage;
use vagga_base::failure::{VaggaError, exit};
use vagga_base::ids::ContainerIdMaps;
use vagga_base::platform;

pub use cache::VersionHashCache;
pub use encode::{VersionHashInputEncoder, parse_json, strip_work_prefix};
pub use large_files::is_large_file;
pub use record::{RecordFile, RecordedContainerHashes};
pub use sink::{
    ContainerVersionHasher, StepwiseVersionHasher, VersionDebugListingSink, VersionHashByteCollector,
    VersionHashInputSink,
};

/// Number of hex digits of the hash in the name of an image directory.
pub const SHORT_HASH_LEN: usize = 8;

/// The 64-byte BLAKE2b hash that identifies a version of a container.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ContainerVersionHash(pub [u8; 64]);

impl ContainerVersionHash {
    /// Returns the hash as 128 lowercase hex digits.
    pub fn hex(&self) -> String {
        self.0.to_hex()
    }

    /// Returns a random version hash, for an image that does not correspond to any configuration.
    pub fn random() -> io::Result<ContainerVersionHash> {
        sys::random::bytes().map(ContainerVersionHash)
    }

    /// Returns the first 8 hex digits, as used in the name of the image directory.
    pub fn short(&self) -> String {
        let mut hex = self.hex();
        hex.truncate(SHORT_HASH_LEN);
        hex
    }
}

impl fmt::Debug for ContainerVersionHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.short())
    }
}

/// An error that prevents computing the version hash of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionHashError {
    /// The hash can be computed only after a build has produced a missing input. The string describes that
    /// input.
    NotReady(String),
    /// The hash cannot be computed, for example because of invalid JSON, a missing requirements file or a git
    /// error.
    Failed(VaggaError),
    /// Like `Failed`, but the message already starts with the name of the failing step.
    FailedInStep(VaggaError),
}

impl VersionHashError {
    /// Creates a fatal error for the build step that is being hashed.
    pub fn failed(message: impl Into<String>) -> VersionHashError {
        VersionHashError::Failed(VaggaError::new(message).with_exit(exit::SETUP))
    }

    /// Converts an I/O error from reading the file that `subject` names. A missing file becomes `NotReady`,
    /// and any other error becomes `Failed`.
    pub fn missing_or_failed(subject: impl fmt::Display, e: &io::Error) -> VersionHashError {
        match e.kind() {
            io::ErrorKind::NotFound => VersionHashError::NotReady(format!("{subject} does not exist")),
            _ => VersionHashError::failed(format!("cannot read {subject}: {e}")),
        }
    }
}

/// Computes the version hash of `container`.
///
/// Fails with exit code 121 if the container does not exist. An error in a build step names that step, and
/// makes `vagga version_hash` exit with code 124.
pub fn version(
    project: &VaggaProject,
    storage: &ProjectStorage,
    ids: &ContainerIdMaps,
    container: &str,
) -> Result<ContainerVersionHash, VersionHashError> {
    let mut digest = ContainerVersionHasher::new();
    encode_container(
        &VersionHashCache::silent(),
        project,
        storage,
        ids,
        container,
        &mut digest,
    )?;
    Ok(digest.finish())
}

/// Computes the version hash of `container`. Also returns the state of the hasher before each build step and
/// after the last step.
///
/// The layer cache derives the keys of its layers from these hasher states. If hashing fails, the list of
/// states ends before the first step whose inputs are not available yet.
pub fn version_by_steps(
    cache: &VersionHashCache,
    project: &VaggaProject,
    storage: &ProjectStorage,
    ids: &ContainerIdMaps,
    container: &str,
) -> (
    Result<ContainerVersionHash, VersionHashError>,
    Vec<ContainerVersionHasher>,
) {
    let mut steps = StepwiseVersionHasher::default();
    let encoded = encode_container(cache, project, storage, ids, container, &mut steps);
    let (version, boundaries) = steps.finish();
    (encoded.map(|()| version), boundaries)
}

/// Adds the build step `step` to a version hash whose state is `before`, and returns the new hasher state.
/// The step's input files are read in their current state.
pub fn hash_next_step(
    cache: &VersionHashCache,
    project: &VaggaProject,
    storage: &ProjectStorage,
    ids: &ContainerIdMaps,
    before: &ContainerVersionHasher,
    step: &SetupStep,
) -> Result<ContainerVersionHasher, VersionHashError> {
    cache.clear();
    let mut digest = before.clone();
    let mut encoder = VersionHashInputEncoder::new(cache, project, storage, ids, &mut digest)?;
    encoder.steps(std::slice::from_ref(step))?;
    Ok(digest)
}

/// Returns the version hash of `container`, given the hasher state `last` after its final build step (see
/// [`version_by_steps`]).
pub fn finish_version(
    project: &VaggaProject,
    storage: &ProjectStorage,
    ids: &ContainerIdMaps,
    container: &VaggaContainerConfig,
    last: &ContainerVersionHasher,
) -> Result<ContainerVersionHash, VersionHashError> {
    let (mut digest, cache) = (last.clone(), VersionHashCache::silent());
    encode_trailer(
        &mut VersionHashInputEncoder::new(&cache, project, storage, ids, &mut digest)?,
        container,
    );
    Ok(digest.finish())
}

/// Encodes the container settings that are hashed after the build steps.
fn encode_trailer(encoder: &mut VersionHashInputEncoder, container: &VaggaContainerConfig) {
    if !container.data_dirs.is_empty() {
        encoder.list("data_dirs", &container.data_dirs);
    }
}

/// Writes the bytes from which the version hash of `container` is computed to `sink`.
pub fn encode_container(
    cache: &VersionHashCache,
    project: &VaggaProject,
    storage: &ProjectStorage,
    ids: &ContainerIdMaps,
    container: &str,
    sink: &mut dyn VersionHashInputSink,
) -> Result<(), VersionHashError> {
    encode(
        &mut VersionHashInputEncoder::new(cache, project, storage, ids, sink)?,
        container,
    )
}

fn encode(encoder: &mut VersionHashInputEncoder, container: &str) -> Result<(), VersionHashError> {
    let containers = &encoder.project.config.containers;
    let config = containers.get(container).ok_or_else(|| {
        VersionHashError::Failed(VaggaError::new(format!(
            "container {container:?} not found; check the name against `containers` in vagga.yaml"
        )))
    })?;
    encoder.ranges("uids", &config.uids);
    encoder.ranges("gids", &config.gids);
    // Hosts of different architectures may share an image cache or a project directory. The field is omitted
    // on x86-64, so that existing versions stay valid there.
    if platform::target() != "x86_64" {
        encoder.field("architecture", platform::target());
    }
    encoder.boundary();
    for step in &config.setup {
        encoder.steps(std::slice::from_ref(step))?;
        encoder.boundary();
    }
    encode_trailer(encoder, config);
    Ok(())
}

/// Output options of `vagga version_hash`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VersionHashPrintOptions {
    /// Print only the first 8 hex digits (`--short`).
    pub short: bool,
    /// List the hashed items before the hash (`--debug-versioning`).
    pub debug: bool,
    /// Write the hashed bytes instead of the hash (`--dump-version-data`).
    pub dump: bool,
}

/// Implements `vagga version_hash`. Prints the version and returns exit code 0, or 29 if the container must
/// be built first.
pub fn print(
    project: &VaggaProject,
    storage: &ProjectStorage,
    ids: &ContainerIdMaps,
    container: &str,
    options: VersionHashPrintOptions,
) -> Result<u8, VaggaError> {
    let mut listing = VersionDebugListingSink::default();
    let mut dump = VersionHashByteCollector::default();
    let cache = VersionHashCache::default();
    let encode = |sink: &mut dyn VersionHashInputSink| {
        encode_container(&cache, project, storage, ids, container, sink)
    };
    let result = match options {
        VersionHashPrintOptions { dump: true, .. } => encode(&mut dump),
        VersionHashPrintOptions { debug: true, .. } => encode(&mut listing),
        _ => cache
            .version(project, storage, ids, container)
            .map(|v| listing.digest = Some(v)),
    };
    let written = match result {
        Ok(()) if options.dump => print_raw(&dump.0),
        Ok(()) => print_raw(listing.text(options.short).as_bytes()),
        Err(VersionHashError::NotReady(reason)) => {
            log::info!(
                "the version of container {container:?} cannot be computed before it is built: {reason}"
            );
            return Ok(exit::NOT_READY);
        }
        Err(VersionHashError::Failed(failure) | VersionHashError::FailedInStep(failure)) => {
            return Err(failure);
        }
    };
    written.map_err(|e| VaggaError::new(format!("cannot write to stdout: {e}")))?;
    Ok(0)
}

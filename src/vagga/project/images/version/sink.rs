//! Destinations for the encoded input of a version hash: a hasher, a byte buffer or a human-readable listing.

use blake2::{Blake2b512, Digest as _};
use rustc_serialize::hex::ToHex;

use super::{ContainerVersionHash, SHORT_HASH_LEN};

/// A destination for the encoded bytes from which a version hash is computed.
pub trait VersionHashInputSink {
    /// Receives one complete field or list of a build step, already encoded as `title ␀ value ␀ …`, where `␀`
    /// is a NUL byte.
    fn item(&mut self, bytes: &[u8]);
    /// Receives a chunk of a file's raw contents, without a title or NUL terminator.
    fn contents(&mut self, bytes: &[u8]);
    /// Receives an input that affects the image but is not part of the version hash. Adding such inputs to
    /// the version hash would change the versions of existing images.
    fn extra_input(&mut self, _: &[u8]) {}
    /// Marks the start of a top-level build step, or the end of the last one.
    fn boundary(&mut self) {}
    /// Returns the current hasher state so that it can be cached. Returns `None` if this sink needs to
    /// receive every byte and cannot resume from a cached state.
    fn state(&self) -> Option<ContainerVersionHasher> {
        None
    }
    /// Restores a hasher state that `state` returned earlier, instead of receiving the same bytes again.
    fn resume(&mut self, _: ContainerVersionHasher) {}
}

/// Incrementally computes the version hash of a container. Inputs that affect the image but are excluded from
/// the version hash go into a second, separate hash.
#[derive(Clone)]
pub struct ContainerVersionHasher {
    version: Blake2b512,
    extra_inputs: Option<Blake2b512>,
}

impl ContainerVersionHasher {
    /// Creates an unkeyed BLAKE2b hasher with 64 bytes of output.
    pub fn new() -> ContainerVersionHasher {
        ContainerVersionHasher {
            version: Blake2b512::new(),
            extra_inputs: None,
        }
    }

    /// Returns the hash of the inputs that affect the image but are excluded from the version hash, as 32 hex
    /// digits. Returns `None` if there were no such inputs.
    pub fn extra_hash(&self) -> Option<String> {
        let mut hex = self.extra_inputs.clone()?.finalize().as_slice().to_hex();
        hex.truncate(32);
        Some(hex)
    }

    /// Returns the version hash, and the separate hash of the inputs that are excluded from the version hash.
    /// Together they identify the hasher state.
    pub fn hashes(&self) -> (ContainerVersionHash, Option<String>) {
        (self.clone().finish(), self.extra_hash())
    }

    /// Returns the version hash of all bytes received.
    pub fn finish(self) -> ContainerVersionHash {
        ContainerVersionHash(self.version.finalize().into())
    }
}

impl Default for ContainerVersionHasher {
    fn default() -> ContainerVersionHasher {
        ContainerVersionHasher::new()
    }
}

impl VersionHashInputSink for ContainerVersionHasher {
    fn item(&mut self, bytes: &[u8]) {
        self.version.update(bytes);
    }

    fn contents(&mut self, bytes: &[u8]) {
        self.version.update(bytes);
    }

    fn extra_input(&mut self, bytes: &[u8]) {
        self.extra_inputs
            .get_or_insert_with(Blake2b512::new)
            .update(bytes);
    }

    fn state(&self) -> Option<ContainerVersionHasher> {
        Some(self.clone())
    }

    fn resume(&mut self, state: ContainerVersionHasher) {
        *self = state;
    }
}

/// A version hasher that saves its state before each build step and after the last one.
#[derive(Default)]
pub struct StepwiseVersionHasher {
    digest: ContainerVersionHasher,
    /// The hasher states before each build step and after the last one.
    pub boundaries: Vec<ContainerVersionHasher>,
}

impl StepwiseVersionHasher {
    /// Returns the version hash, and the hasher states before each build step and after the last one.
    pub fn finish(self) -> (ContainerVersionHash, Vec<ContainerVersionHasher>) {
        (self.digest.finish(), self.boundaries)
    }
}

impl VersionHashInputSink for StepwiseVersionHasher {
    fn item(&mut self, bytes: &[u8]) {
        self.digest.item(bytes);
    }

    fn contents(&mut self, bytes: &[u8]) {
        self.digest.contents(bytes);
    }

    fn extra_input(&mut self, bytes: &[u8]) {
        self.digest.extra_input(bytes);
    }

    fn state(&self) -> Option<ContainerVersionHasher> {
        self.digest.state()
    }

    fn resume(&mut self, state: ContainerVersionHasher) {
        self.digest.resume(state);
    }

    fn boundary(&mut self) {
        self.boundaries.push(self.digest.clone());
    }
}

/// A sink that collects the raw hashed bytes for `--dump-version-data`.
#[derive(Debug, Default)]
pub struct VersionHashByteCollector(pub Vec<u8>);

impl VersionHashInputSink for VersionHashByteCollector {
    fn item(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn contents(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }
}

/// A sink for `--debug-versioning` that lists the hashed items, one per line, and also computes the version
/// hash.
#[derive(Default)]
pub struct VersionDebugListingSink {
    lines: String,
    file_size: u64,
    hasher: ContainerVersionHasher,
    /// A precomputed version hash to print instead of the result of `hasher`.
    pub(super) digest: Option<ContainerVersionHash>,
}

impl VersionDebugListingSink {
    /// Returns the listing followed by a line with the version hash.
    pub fn text(mut self, short: bool) -> String {
        self.end_file();
        let version = self.digest.unwrap_or_else(|| self.hasher.finish());
        let mut hex = version.hex();
        if short {
            hex.truncate(SHORT_HASH_LEN);
        }
        self.lines + &hex + "\n"
    }

    fn end_file(&mut self) {
        if self.file_size > 0 {
            self.lines
                .push_str(&format!("  contents: {} bytes\n", self.file_size));
            self.file_size = 0;
        }
    }
}

impl VersionHashInputSink for VersionDebugListingSink {
    fn item(&mut self, bytes: &[u8]) {
        self.end_file();
        self.hasher.item(bytes);
        let mut parts = bytes
            .strip_suffix(b"\0")
            .unwrap_or(bytes)
            .split(|b| *b == 0)
            .map(|part| part.escape_ascii().to_string());
        let title = parts.next().unwrap_or_default();
        let values = parts.collect::<Vec<_>>().join(" ");
        let line = match title.as_str() {
            "COMMAND" => format!("COMMAND {values}\n"),
            _ => format!("  {title}: {values}\n"),
        };
        self.lines.push_str(&line);
    }

    fn contents(&mut self, bytes: &[u8]) {
        self.hasher.contents(bytes);
        self.file_size += bytes.len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_names_items_and_ends_with_the_digest() {
        let mut l = VersionDebugListingSink::default();
        l.item(b"COMMAND\0Depends\0");
        l.item(b"filename\0/work/a\0");
        l.contents(b"hi\n");
        let mut d = ContainerVersionHasher::new();
        d.contents(b"COMMAND\0Depends\0filename\0/work/a\0hi\n");
        let expected = format!(
            "COMMAND Depends\n  filename: /work/a\n  contents: 3 bytes\n{}\n",
            d.finish().short()
        );
        assert_eq!(l.text(true), expected);
    }
}

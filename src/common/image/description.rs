//! The description of a container image. It consists of two texts: an index, which lists the files with their
//! block checksums, and an attribute list, which holds their metadata. The image ID is the BLAKE2b-256 digest
//! of the concatenated texts.
//!
//! The [index](super::index) uses blocks of 32 KiB. The attribute list has one line for each entry of the
//! index, in the same order:
//!
//! ```text
//! ATTRIBUTES.v1
//! MODE UID GID SECONDS CONTENT( NAME=VALUE)…
//!
//! MODE     the 12 permission bits in octal; 777 for symlinks
//! UID GID  the owner, as seen by the host that stores the image
//! SECONDS  the modification time
//! CONTENT  the SHA-256 of a regular file's contents, otherwise -
//! NAME     one pair per user.* or security.capability extended attribute, sorted; name and value in hex
//! ```
//!
//! A single-file image (squashfs or erofs) is recognized by a different block size. It is described as a
//! directory that contains only the image file, and `CONTENT` is the file's [content
//! digest](super::content_digest).

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::path::Path;

use blake2::digest::consts::U32;
use blake2::{Blake2b, Digest as _};
use rustc_serialize::hex::ToHex;

use super::digest::DIGEST_BYTES;
use super::index::{BLOCK_SIZE_BYTES, ImageIndexWriter};
use super::limits::{DESCRIPTION_TOO_LARGE, MAX_DESCRIPTION_BYTES, MAX_ENTRIES, TOO_MANY_ENTRIES};

/// The first line of an image's attribute list, the text that holds the mode, owner and other metadata of
/// each file.
pub(super) const ATTRIBUTES_HEADER: &str = "ATTRIBUTES.v1\n";
/// The number of hex digits of the image ID that appear in an image name.
pub const SHORT_ID_LEN: usize = 12;

pub(super) const MAX_PATH_BYTES: usize = 4095;
pub(super) const MAX_FILE_BYTES: u64 = 1 << 40;

/// The metadata of a file, directory or symlink in an image. It is stored in a separate attribute list,
/// because the image index format cannot hold it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ImageFileExtraAttributes {
    /// The 12 permission bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The modification time in seconds since the Unix epoch.
    pub mtime: i64,
    /// The names and values of the extended attributes, sorted by name.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Builds the description of an image: its index (file list with checksums) and its attribute list (file
/// metadata). Entries must be added in the order of [`sys::fs::walk()`].
#[derive(Debug)]
pub struct ImageMetadataWriter {
    index: ImageIndexWriter,
    attributes: String,
    entries: usize,
    exceeded_limit: Option<String>,
}

impl Default for ImageMetadataWriter {
    fn default() -> ImageMetadataWriter {
        ImageMetadataWriter::new(BLOCK_SIZE_BYTES)
    }
}

impl ImageMetadataWriter {
    /// Creates a writer for blocks of `block_size` bytes.
    pub fn new(block_size: u64) -> ImageMetadataWriter {
        ImageMetadataWriter {
            index: ImageIndexWriter::new(block_size),
            attributes: ATTRIBUTES_HEADER.to_string(),
            entries: 0,
            exceeded_limit: None,
        }
    }

    /// Adds a directory. `path` is relative to the image root.
    pub fn dir(&mut self, path: &Path, attributes: &ImageFileExtraAttributes) {
        self.index.dir(path);
        self.write_attribute_line(path, attributes, None);
    }

    /// Adds a regular file. `blocks` holds the digests of its blocks, and `content` is the SHA-256 of the
    /// whole file.
    pub fn file(
        &mut self,
        path: &Path,
        size: u64,
        blocks: &[[u8; DIGEST_BYTES]],
        content: &[u8],
        attributes: &ImageFileExtraAttributes,
    ) {
        if size > MAX_FILE_BYTES {
            self.exceeded_limit = Some(format!(
                "the file {path:?} is larger than 1 TiB; remove or split it"
            ));
        }
        let exec = attributes.mode & 0o100 != 0;
        self.index.file(file_name(path), exec, size, blocks);
        self.write_attribute_line(path, attributes, Some(content));
    }

    /// Adds a symlink.
    pub fn link(&mut self, path: &Path, target: &OsStr, attributes: &ImageFileExtraAttributes) {
        self.index.link(file_name(path), target);
        let attributes = ImageFileExtraAttributes {
            mode: 0o777,
            ..attributes.clone()
        };
        self.write_attribute_line(path, &attributes, None);
    }

    fn write_attribute_line(
        &mut self,
        path: &Path,
        attributes: &ImageFileExtraAttributes,
        content: Option<&[u8]>,
    ) {
        self.entries += 1;
        if path.as_os_str().len() > MAX_PATH_BYTES {
            let start: String = path.to_string_lossy().chars().take(100).collect();
            self.exceeded_limit = Some(format!(
                "the path that starts with {start:?} is longer than 4095 bytes; shorten or remove it"
            ));
        }
        let content = content.map_or("-".to_string(), ToHex::to_hex);
        // Writing to a `String` cannot fail.
        let _ = write!(
            self.attributes,
            "{:o} {} {} {} {content}",
            attributes.mode, attributes.uid, attributes.gid, attributes.mtime
        );
        for (name, value) in &attributes.xattrs {
            let _ = write!(self.attributes, " {}={}", name.to_hex(), value.to_hex());
        }
        self.attributes.push('\n');
    }

    /// Removes and returns the index lines and the attribute lines that were added since the last call.
    pub(super) fn take_lines(&mut self) -> [String; 2] {
        [self.index.take_lines(), std::mem::take(&mut self.attributes)]
    }

    /// Returns the finished description.
    pub fn finish(self) -> ImageIndexAndAttributes {
        let mut description = ImageIndexAndAttributes {
            index: self.index.finish(None),
            attributes: self.attributes,
            exceeded_limit: self.exceeded_limit,
        };
        if self.entries > MAX_ENTRIES {
            description.exceeded_limit = Some(TOO_MANY_ENTRIES.into());
        }
        if description.index.len() + description.attributes.len() > MAX_DESCRIPTION_BYTES {
            description.exceeded_limit = Some(DESCRIPTION_TOO_LARGE.into());
        }
        description
    }
}

fn file_name(path: &Path) -> &OsStr {
    path.file_name().unwrap_or_default()
}

/// The two texts that describe an image: the index (file list with block checksums) and the attribute list
/// (file metadata).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageIndexAndAttributes {
    /// The index, in the format of an `index.ds1` file.
    pub index: String,
    /// The attribute list, in the `ATTRIBUTES.v1` format.
    pub attributes: String,
    /// If the image exceeds a size limit of the description format, a message that names that limit. Programs
    /// that parse the description will then reject it, but the image ID computed from it is still valid.
    pub exceeded_limit: Option<String>,
}

impl ImageIndexAndAttributes {
    /// Returns the image ID: 64 hex digits that uniquely identify the contents.
    pub fn id(&self) -> String {
        let hasher = Blake2b::<U32>::new_with_prefix(&self.index).chain_update(&self.attributes);
        hasher.finalize().to_hex()
    }

    /// Returns the shortened image ID, which is the first `SHORT_ID_LEN` digits of the full ID. Image names
    /// end with this value.
    pub fn short_id(&self) -> String {
        self.id().chars().take(SHORT_ID_LEN).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::digest::blake2b;
    use super::*;

    fn attributes(mode: u32) -> ImageFileExtraAttributes {
        ImageFileExtraAttributes {
            mode,
            mtime: 1_767_225_600,
            ..ImageFileExtraAttributes::default()
        }
    }

    fn sample(change: impl FnOnce(&mut ImageFileExtraAttributes)) -> ImageIndexAndAttributes {
        let mut writer = ImageMetadataWriter::default();
        writer.dir(Path::new(""), &attributes(0o755));
        let mut file_attributes = attributes(0o755);
        change(&mut file_attributes);
        let block = blake2b(b"#!/bin/sh\n");
        writer.file(Path::new("run"), 10, &[block], &[0x77; 32], &file_attributes);
        writer.link(Path::new("sh"), OsStr::new("bin/busybox"), &attributes(0));
        writer.finish()
    }

    #[test]
    fn output_matches_documented_format() {
        let description = sample(|_| ());
        let lines: Vec<&str> = description.index.lines().collect();
        assert_eq!(lines[0], "DIRSIGNATURE.v1 blake2b/256 block_size=32768");
        assert_eq!((lines[1], lines[3]), ("/", "  sh s bin/busybox"));
        assert!(lines[2].starts_with("  run x 10 "));
        let content = "77".repeat(32);
        let expected = format!(
            "ATTRIBUTES.v1\n755 0 0 1767225600 -\n755 0 0 1767225600 {content}\n777 0 0 1767225600 -\n"
        );
        assert_eq!(description.attributes, expected);
        let both = description.index.clone() + &description.attributes;
        assert_eq!(description.id(), blake2b(both.as_bytes()).to_hex());
        assert!(description.id().starts_with(&description.short_id()) && description.short_id().len() == 12);
        assert_eq!(description.exceeded_limit, None);
    }

    #[test]
    fn every_attribute_changes_the_id() {
        let changes: [fn(&mut ImageFileExtraAttributes); 6] = [
            |_| (),
            |a| a.mode = 0o4755,
            |a| a.uid = 1,
            |a| a.gid = 1,
            |a| a.mtime = 0,
            |a| a.xattrs = vec![(b"user.x".to_vec(), b"1".to_vec())],
        ];
        let ids: std::collections::BTreeSet<String> = changes.map(|change| sample(change).id()).into();
        assert_eq!(ids.len(), changes.len());
    }

    #[test]
    fn reports_exceeded_file_size_limit() {
        let mut writer = ImageMetadataWriter::default();
        writer.dir(Path::new(""), &attributes(0o755));
        writer.file(Path::new("x"), MAX_FILE_BYTES + 1, &[], &[], &attributes(0o644));
        assert_eq!(
            writer.finish().exceeded_limit.as_deref(),
            Some("the file \"x\" is larger than 1 TiB; remove or split it")
        );
    }
}

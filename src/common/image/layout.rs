//! Parses an untrusted image description (`ImageIndexAndAttributes`) into the list of files and data blocks
//! from which the image can be assembled.
//!
//! The parser accepts only the exact bytes that `ImageMetadataWriter` would write. As a result, each path
//! appears once and after its parent directory, and the same contents always have the same image ID.

use std::cmp::Ordering;
use std::ffi::OsString;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustc_serialize::hex::{FromHex, ToHex};
use sha2::{Digest as _, Sha256};

use super::description::{
    ATTRIBUTES_HEADER, ImageFileExtraAttributes, ImageIndexAndAttributes, ImageMetadataWriter,
    MAX_FILE_BYTES, MAX_PATH_BYTES,
};
use super::digest::{ContentHasher, DIGEST_BYTES, blake2b};
use super::index::{self, BLOCK_SIZE_BYTES, ImageIndexFileNode};
use super::limits::{DESCRIPTION_TOO_LARGE, MAX_DESCRIPTION_BYTES, MAX_ENTRIES, TOO_MANY_ENTRIES};

const MAX_XATTRS_PER_FILE: usize = 100;
/// The allowed block sizes, in bytes, for an image that is stored as a single file (squashfs or erofs). The
/// smallest equals the erofs block size, so that unchanged blocks can be deduplicated between images. The
/// larger sizes keep the list of block digests short for a large image.
pub(super) const SINGLE_FILE_BLOCK_SIZES: [u64; 5] = [4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20];
/// An image that is stored as a single file (squashfs or erofs) is described as a directory that contains
/// only that file. This is the file's name in the description.
pub const SINGLE_FILE_ENTRY_NAME: &str = "image";

/// The files, directories, symlinks and data blocks of an image, in the order of its index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageBlockLayout {
    /// The image ID, as 64 hex digits.
    pub id: String,
    /// All entries of the image. The first is the root directory, which has an empty path.
    pub entries: Vec<ImageLayoutFileNode>,
    /// The blocks of all files, in order. A block's index in this list is its block number.
    blocks: Vec<ImageBlockRecord>,
    block_size: u64,
}

/// A file, directory or symlink in an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageLayoutFileNode {
    /// The path relative to the image root.
    pub path: PathBuf,
    pub kind: ImageFileKind,
    /// The mode, owner, modification time and extended attributes.
    pub attributes: ImageFileExtraAttributes,
}

/// The type of an image entry, with the data specific to that type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageFileKind {
    Dir,
    /// A regular file.
    File {
        /// The file size in bytes.
        size: u64,
        /// The SHA-256 digest of the whole file.
        content: [u8; DIGEST_BYTES],
        /// The position of the file's first block in the list of all blocks of the image.
        first_block: usize,
    },
    /// A symlink with its target.
    Link(OsString),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ImageBlockRecord {
    entry: u32,
    digest: [u8; DIGEST_BYTES],
}

/// The location and digest of one block of an image.
#[derive(Debug, Clone, Copy)]
pub struct ImageBlockLocation<'a> {
    /// The path of the file that contains the block.
    pub path: &'a Path,
    /// The byte offset of the block in the file.
    pub offset: u64,
    /// The length of the block in bytes.
    pub length: usize,
    /// The BLAKE2b-256 digest of the block.
    pub digest: [u8; DIGEST_BYTES],
}

impl ImageBlockLayout {
    /// Parses an image description, which is the index (file list with checksums) followed by the attribute
    /// list (file metadata). An error names the invalid section and line.
    pub fn parse(texts: &str) -> Result<ImageBlockLayout, String> {
        if texts.len() > MAX_DESCRIPTION_BYTES {
            return Err(DESCRIPTION_TOO_LARGE.into());
        }
        // The attribute list starts at the first line that matches its header. No line of the preceding index
        // can match by accident, because file names in the index are escaped and always follow a slash or two
        // spaces.
        let at = texts
            .find(&format!("\n{ATTRIBUTES_HEADER}"))
            .ok_or("the attributes section is missing")?;
        let (index, attributes) = texts.split_at(at + 1);
        let mut lines = attributes.lines().skip(1);
        let mut layout = ImageBlockLayout {
            id: String::new(),
            entries: Vec::new(),
            blocks: Vec::new(),
            block_size: BLOCK_SIZE_BYTES,
        };
        let mut ancestors = Vec::new();
        let mut invalid_attribute_line = None;
        // A line number alone does not help a user who only has the files.
        let mut rejected_path = None;
        let (block_size, ..) = index::parse_with(index, &mut |path, node| {
            let line = lines
                .next()
                .ok_or("the entry has no line in the attributes section")?;
            let path = path.strip_prefix("/").map_err(|_| "not an absolute path")?;
            let parsed_attributes = parse_attribute_line(line).inspect_err(|_| {
                rejected_path = Some(path.to_path_buf());
                invalid_attribute_line = Some(layout.entries.len() + 2);
            })?;
            layout
                .add(path, node, parsed_attributes, &mut ancestors)
                .inspect_err(|_| rejected_path = Some(path.to_path_buf()))
        })
        .map_err(|reason| match invalid_attribute_line {
            Some(line) => format!(
                "attributes: line {line}: {}",
                reason.split_once(": ").map_or(&*reason, |(_, reason)| reason)
            ),
            None => format!("index: {reason}"),
        })
        .map_err(|reason| match rejected_path {
            Some(path) => format!("{reason} (at {:?})", Path::new("/").join(path)),
            None => reason,
        })?;
        layout.block_size = block_size;
        let is_one_file = matches!(&layout.entries[..], [_, only] if only.path == Path::new(SINGLE_FILE_ENTRY_NAME) && matches!(only.kind, ImageFileKind::File { .. }));
        if layout.is_single_file() && !(is_one_file && SINGLE_FILE_BLOCK_SIZES.contains(&block_size)) {
            return Err(format!(
                "index: line 1: unsupported block size of {block_size} bytes"
            ));
        }
        layout.check_canonical_form(index, attributes)?;
        layout.id = block_digest(texts.as_bytes()).to_hex();
        Ok(layout)
    }

    /// Compares the parsed texts with the writer's output, in parts that need little memory.
    fn check_canonical_form(&self, index: &str, attributes: &str) -> Result<(), String> {
        const ENTRIES_PER_PART: usize = 1000;
        let mut sections = [("index", index, 0), ("attributes", attributes, 0)];
        let mut expect = |parts: [&str; 2], is_last: bool| {
            for ((section, text, offset), part) in sections.iter_mut().zip(parts) {
                let (checked, rest) = text.split_at(*offset);
                if !rest.starts_with(part) || is_last && rest != part {
                    let same = part.lines().zip(rest.lines()).take_while(|(a, b)| a == b);
                    let line = checked.lines().count() + same.count() + 1;
                    return Err(format!("{section}: line {line}: not in canonical form"));
                }
                *offset += part.len();
            }
            Ok(())
        };
        let empty = ImageMetadataWriter::new(self.block_size).finish();
        expect(
            [empty.index.split_inclusive('\n').next().unwrap_or_default(), ""],
            false,
        )?;
        let mut writer = ImageMetadataWriter::new(self.block_size);
        for entries in self.entries.chunks(ENTRIES_PER_PART) {
            self.write_entries(&mut writer, entries);
            expect(writer.take_lines().each_ref().map(String::as_str), false)?;
        }
        // The parser has verified the footer.
        expect(
            [index.split_inclusive('\n').next_back().unwrap_or_default(), ""],
            true,
        )
    }

    /// Validates a file, directory or symlink and appends it to the layout. `ancestors` has a range of entries for
    /// the last directory and for each of its parents. A range consists of the directory and its non-directories.
    fn add(
        &mut self,
        path: &Path,
        node: ImageIndexFileNode,
        (attributes, content): (ImageFileExtraAttributes, Option<[u8; DIGEST_BYTES]>),
        ancestors: &mut Vec<Range<usize>>,
    ) -> Result<(), &'static str> {
        let is_dir = node == ImageIndexFileNode::Dir;
        if self.entries.len() >= MAX_ENTRIES {
            return Err(TOO_MANY_ENTRIES);
        }
        if path.as_os_str().len() > MAX_PATH_BYTES {
            return Err("the path is longer than 4095 bytes");
        }
        match self.entries.last() {
            None if !is_dir || !path.as_os_str().is_empty() => {
                return Err("the first entry must be the root directory, /");
            }
            Some(last) if compare_walk_order(last, path, is_dir) != Ordering::Less => {
                return Err("the path is a duplicate or out of order");
            }
            _ => {}
        }
        if is_dir {
            self.enter_dir(path, ancestors)?;
        } else if let Some(dir) = ancestors.last_mut() {
            dir.end += 1;
        }
        let kind = match (node, content) {
            (ImageIndexFileNode::Dir, None) => ImageFileKind::Dir,
            (ImageIndexFileNode::Link(text), None) => ImageFileKind::Link(text),
            (ImageIndexFileNode::File { size, digests, .. }, Some(content)) => {
                if size > MAX_FILE_BYTES {
                    return Err("the file is larger than 1 TiB");
                }
                let first_block = self.blocks.len();
                let entry = self.entries.len() as u32;
                let digests = digests.as_chunks::<DIGEST_BYTES>().0.iter().copied();
                self.blocks
                    .extend(digests.map(|digest| ImageBlockRecord { entry, digest }));
                ImageFileKind::File {
                    size,
                    content,
                    first_block,
                }
            }
            _ => return Err("the entry has two conflicting file types, so the list of files is corrupt"),
        };
        self.entries.push(ImageLayoutFileNode {
            path: path.into(),
            kind,
            attributes,
        });
        Ok(())
    }

    fn enter_dir(&self, path: &Path, ancestors: &mut Vec<Range<usize>>) -> Result<(), &'static str> {
        if let Some(parent) = path.parent() {
            ancestors.truncate(path.iter().count());
            let (_, siblings) = ancestors
                .last()
                .and_then(|range| self.entries.get(range.clone())?.split_first())
                .filter(|(dir, _)| dir.path == parent)
                .ok_or("the entry is listed before its parent directory")?;
            if siblings
                .binary_search_by_key(&path.as_os_str(), |file| file.path.as_os_str())
                .is_ok()
            {
                return Err("duplicate path");
            }
        }
        ancestors.push(self.entries.len()..self.entries.len() + 1);
        Ok(())
    }

    /// Returns the description of the image, which is identical to the text that was parsed.
    pub fn description(&self) -> ImageIndexAndAttributes {
        let mut writer = ImageMetadataWriter::new(self.block_size);
        self.write_entries(&mut writer, &self.entries);
        writer.finish()
    }

    fn write_entries(&self, writer: &mut ImageMetadataWriter, entries: &[ImageLayoutFileNode]) {
        for entry in entries {
            let (path, attributes) = (&entry.path, &entry.attributes);
            match &entry.kind {
                ImageFileKind::Dir => writer.dir(path, attributes),
                ImageFileKind::Link(text) => writer.link(path, text, attributes),
                ImageFileKind::File {
                    size,
                    content,
                    first_block,
                } => {
                    let blocks: Vec<_> = self
                        .blocks
                        .iter()
                        .skip(*first_block)
                        .take(self.blocks_for_size(*size))
                        .map(|block| block.digest)
                        .collect();
                    writer.file(path, *size, &blocks, content, attributes);
                }
            }
        }
    }

    /// Applies `change` to the attributes of every entry and recomputes the image ID.
    pub fn with_attributes(mut self, change: impl Fn(&mut ImageFileExtraAttributes)) -> ImageBlockLayout {
        for entry in &mut self.entries {
            change(&mut entry.attributes);
        }
        self.id = self.description().id();
        self
    }

    /// Returns a copy of the layout with an additional top-level symlink or empty directory.
    pub fn with_entry(
        &self,
        name: &Path,
        kind: ImageFileKind,
        attributes: ImageFileExtraAttributes,
    ) -> Result<ImageBlockLayout, String> {
        let mut layout = self.clone();
        let position = layout.entries.partition_point(|entry| {
            compare_walk_order(entry, name, kind == ImageFileKind::Dir) == Ordering::Less
        });
        layout.entries.insert(
            position,
            ImageLayoutFileNode {
                path: name.into(),
                kind,
                attributes,
            },
        );
        // Each block refers to its file by the file's position in the entry list, and the new entry has
        // shifted these positions. Serialize and parse the layout again to renumber them.
        let description = layout.description();
        ImageBlockLayout::parse(&(description.index + &description.attributes))
    }

    /// Returns whether the image is a single file that contains a file system (squashfs or erofs).
    pub fn is_single_file(&self) -> bool {
        self.block_size != BLOCK_SIZE_BYTES
    }

    fn blocks_for_size(&self, size: u64) -> usize {
        size.div_ceil(self.block_size) as usize
    }

    /// Returns the total number of blocks in all files.
    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// Returns the total size of all files in bytes.
    pub fn size(&self) -> u64 {
        let sizes = self.entries.iter().map(|entry| match entry.kind {
            ImageFileKind::File { size, .. } => size,
            _ => 0,
        });
        sizes.fold(0, u64::saturating_add)
    }

    /// Returns the number of regular files.
    pub fn file_count(&self) -> usize {
        let files = self.entries.iter();
        files
            .filter(|entry| matches!(entry.kind, ImageFileKind::File { .. }))
            .count()
    }

    /// Returns the location of the block `number`, or `None` if there is no such block.
    pub fn block_location(&self, number: usize) -> Option<ImageBlockLocation<'_>> {
        let block = self.blocks.get(number)?;
        let entry = self.entries.get(block.entry as usize)?;
        let ImageFileKind::File {
            size, first_block, ..
        } = entry.kind
        else {
            return None;
        };
        let offset = (number - first_block) as u64 * self.block_size;
        Some(ImageBlockLocation {
            path: &entry.path,
            offset,
            length: (size - offset).min(self.block_size) as usize,
            digest: block.digest,
        })
    }

    /// Returns the range of block numbers that belong to `entry`.
    pub fn blocks_of(&self, entry: &ImageLayoutFileNode) -> Range<usize> {
        match entry.kind {
            ImageFileKind::File {
                size, first_block, ..
            } => first_block..first_block + self.blocks_for_size(size),
            _ => 0..0,
        }
    }

    /// Returns the content digest that image signatures cover. The result equals the digest that
    /// [`super::content_digest::digest_tree`] computes from the files on disk.
    pub fn content_digest(&self) -> String {
        if let (true, Some(ImageFileKind::File { content, .. })) =
            (self.is_single_file(), self.entries.last().map(|last| &last.kind))
        {
            return content.to_hex();
        }
        let mut hasher = ContentHasher::with_prefix("lithos-image-v1 tree\n");
        for entry in &self.entries {
            let (kind, content) = match &entry.kind {
                ImageFileKind::Dir => ("dir", "-".into()),
                ImageFileKind::File { content, .. } => ("file", content.to_hex()),
                ImageFileKind::Link(text) => ("link", Sha256::digest(text.as_bytes()).to_hex()),
            };
            let a = &entry.attributes;
            hasher.update(entry.path.as_os_str().as_bytes());
            hasher.update(format!("\0{kind} {:o} {} {} {content}", a.mode, a.uid, a.gid));
            for (name, value) in &a.xattrs {
                hasher.update(format!(" {}={}", name.to_hex(), value.to_hex()));
            }
            hasher.update("\n");
        }
        hasher.finish().to_hex()
    }
}

/// Returns the digest of a block as it appears in the index.
pub fn block_digest(block: &[u8]) -> [u8; DIGEST_BYTES] {
    blake2b(block)
}

/// Compares the entry `last` with `path` in the order of [`sys::fs::walk()`]. Within each directory,
/// non-directories come before subdirectories.
fn compare_walk_order(last: &ImageLayoutFileNode, path: &Path, is_dir: bool) -> Ordering {
    let was_dir = last.kind == ImageFileKind::Dir;
    let (mut last_components, mut components) = (last.path.iter().peekable(), path.iter().peekable());
    loop {
        match (last_components.next(), components.next()) {
            (Some(a), Some(b)) => {
                let kinds = (
                    last_components.peek().is_some() || was_dir,
                    components.peek().is_some() || is_dir,
                );
                match kinds.0.cmp(&kinds.1).then_with(|| a.as_bytes().cmp(b.as_bytes())) {
                    Ordering::Equal => {}
                    other => return other,
                }
            }
            (a, b) => return a.is_some().cmp(&b.is_some()),
        }
    }
}

/// Parses one line of the attribute list. Returns the attributes and, for a regular file, the SHA-256 of its
/// contents.
fn parse_attribute_line(
    line: &str,
) -> Result<(ImageFileExtraAttributes, Option<[u8; DIGEST_BYTES]>), &'static str> {
    let mut words = line.split(' ');
    let mut number = || words.next().and_then(|word| word.parse::<i64>().ok());
    let octal = number().and_then(|digits| u32::from_str_radix(&digits.to_string(), 8).ok());
    let mode = octal
        .filter(|mode| *mode <= 0o7777)
        .ok_or("missing or invalid mode")?;
    let mut id = || number().and_then(|id| u32::try_from(id).ok());
    let (uid, gid) = id().zip(id()).ok_or("missing or invalid owner")?;
    let mtime = number().ok_or("missing or invalid modification time")?;
    let content = match words.next() {
        Some("-") => None,
        word => Some(
            word.and_then(index::parse_digest)
                .ok_or("missing or invalid content digest")?,
        ),
    };
    let mut xattrs: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    for word in words {
        let (name, value) = word.split_once('=').ok_or("extended attribute without a value")?;
        let name = name.from_hex().map_err(|_| "invalid extended attribute name")?;
        let value = value.from_hex().map_err(|_| "invalid extended attribute value")?;
        let is_user_xattr = name.starts_with(b"user.") && !name.starts_with(b"user.overlay.");
        if !(is_user_xattr || name == b"security.capability") || name.contains(&0) {
            return Err("an image may only contain the extended attributes user.* and security.capability");
        }
        if xattrs.last().is_some_and(|(last, _)| *last >= name) || xattrs.len() >= MAX_XATTRS_PER_FILE {
            return Err("the file has more than 100 extended attributes, or their list is corrupt");
        }
        xattrs.push((name, value));
    }
    let attributes = ImageFileExtraAttributes {
        mode,
        uid,
        gid,
        mtime,
        xattrs,
    };
    Ok((attributes, content))
}

#[cfg(test)]
mod tests;

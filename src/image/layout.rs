//! Both texts of a [`Description`] that came from elsewhere, read back: what a program needs to know to put an image
//! together out of blocks.
//!
//! Only texts that [`Writer`] would have written are taken, to the byte. So each path is there once, below a directory that
//! came before it, and there is one id for one content.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustc_serialize::hex::{FromHex, ToHex};
use sha2::{Digest as _, Sha256};

use super::description::{
    Attributes, Description, Writer, LARGEST_FILE, LONGEST, LONGEST_PATH, MAGIC, MOST_ENTRIES,
};
use super::digest::{HashKind, DIGEST};
use super::index::{self, Node, BLOCK_SIZE};

/// Extended attributes of one file.
const MOST_ATTRIBUTES: usize = 100;
/// Sizes of the blocks of an image that is one file. The smallest is that of erofs, so that what has not changed in it is
/// found again; the others keep the description of a large file short.
pub(super) const BLOCKS_OF_FILES: [u64; 5] = [4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20];
/// The name that such an image has in its description.
pub const ONLY_FILE: &str = "image";

/// What an image consists of, in the order of its index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// Of the image, 64 hex digits.
    pub id: String,
    /// The top comes first, with an empty path.
    pub entries: Vec<Entry>,
    /// The blocks of all files, one after the other. A block's place here is its number.
    blocks: Vec<Block>,
    block_size: u64,
}

/// A file, directory or link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Relative to the top.
    pub path: PathBuf,
    /// What it is.
    pub what: What,
    /// Mode, owners and the like.
    pub attributes: Attributes,
}

/// What an entry is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum What {
    /// A directory.
    Dir,
    /// A regular file.
    File {
        /// Bytes.
        size: u64,
        /// SHA-256 of all of them.
        content: [u8; DIGEST],
        /// Number of its first block.
        first: usize,
    },
    /// A symbolic link and its text.
    Link(OsString),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Block {
    entry: u32,
    digest: [u8; DIGEST],
}

/// Where a block is.
#[derive(Debug, Clone, Copy)]
pub struct Place<'a> {
    /// Path of the file.
    pub path: &'a Path,
    /// Of its first byte.
    pub offset: u64,
    /// Bytes.
    pub length: usize,
    /// BLAKE2b-256 of them.
    pub digest: [u8; DIGEST],
}

impl Layout {
    /// Reads both texts, one after the other. Errors: which line of which text is wrong.
    pub fn read(texts: &str) -> Result<Layout, String> {
        if texts.len() > LONGEST {
            return Err(
                "the image's file index is larger than 32 MiB; remove files, or use a squashfs or erofs \
                 image"
                    .into(),
            );
        }
        // No line of the first text can begin so: names are escaped, and stand behind a slash or two blanks.
        let at = texts
            .find(&format!("\n{MAGIC}"))
            .ok_or("the attributes section is missing")?;
        let (index, attributes) = texts.split_at(at + 1);
        let mut lines = attributes.lines().skip(1);
        let mut layout = Layout {
            id: String::new(),
            entries: Vec::new(),
            blocks: Vec::new(),
            block_size: BLOCK_SIZE,
        };
        let mut seen = HashMap::new();
        let mut bad = None;
        let (_, block_size, ..) = index::read(index, &mut |path, node| {
            let line = lines
                .next()
                .ok_or("the entry has no line in the attributes section")?;
            let path = path.strip_prefix("/").map_err(|_| "not an absolute path")?;
            let told = attributes_of(line).inspect_err(|_| {
                bad = Some(layout.entries.len() + 2);
            })?;
            layout.add(path, node, told, &mut seen)
        })
        .map_err(|why| match bad {
            Some(line) => format!(
                "attributes: line {line}: {}",
                why.split_once(": ").map_or(&*why, |(_, why)| why)
            ),
            None => format!("index: {why}"),
        })?;
        layout.block_size = block_size;
        let is_one_file = matches!(&layout.entries[..], [_, only] if only.path == Path::new(ONLY_FILE) && matches!(only.what, What::File { .. }));
        if layout.is_file() && !(is_one_file && BLOCKS_OF_FILES.contains(&block_size)) {
            return Err(format!(
                "index: line 1: unsupported block size of {block_size} bytes"
            ));
        }
        let written = layout.description();
        for (what, ours, theirs) in [
            ("index", &*written.index, index),
            ("attributes", &*written.attributes, attributes),
        ] {
            if ours != theirs {
                let same = ours.lines().zip(theirs.lines()).take_while(|(a, b)| a == b);
                return Err(format!(
                    "{what}: line {}: not in canonical form",
                    same.count() + 1
                ));
            }
        }
        layout.id = written.id();
        Ok(layout)
    }

    /// `seen`: the paths before this one, and whether they are directories.
    fn add(
        &mut self,
        path: &Path,
        node: Node,
        (attributes, content): (Attributes, Option<[u8; DIGEST]>),
        seen: &mut HashMap<PathBuf, bool>,
    ) -> Result<(), &'static str> {
        let is_dir = node == Node::Dir;
        if self.entries.len() >= MOST_ENTRIES {
            return Err("the image has more than 1,000,000 entries");
        }
        if path.as_os_str().len() > LONGEST_PATH {
            return Err("the path is longer than 4095 bytes");
        }
        match self.entries.last() {
            None if !is_dir || !path.as_os_str().is_empty() => {
                return Err("the first entry must be the root directory, /")
            }
            Some(last) if order(last, path, is_dir) != Ordering::Less => {
                return Err("the path is a duplicate or out of order")
            }
            _ => {}
        }
        let is_below_dir = path.parent().is_none_or(|parent| seen.get(parent) == Some(&true));
        if !is_below_dir {
            return Err("the entry is listed before its parent directory");
        }
        if seen.insert(path.into(), is_dir).is_some() {
            return Err("duplicate path");
        }
        let what = match (node, content) {
            (Node::Dir, None) => What::Dir,
            (Node::Link(text), None) => What::Link(text),
            (Node::File { size, digests, .. }, Some(content)) => {
                if size > LARGEST_FILE {
                    return Err("the file is larger than 1 TiB");
                }
                let first = self.blocks.len();
                let entry = self.entries.len() as u32;
                let digests = digests.chunks_exact(DIGEST).filter_map(|d| d.try_into().ok());
                self.blocks.extend(digests.map(|digest| Block { entry, digest }));
                What::File { size, content, first }
            }
            _ => return Err("the entry has two conflicting file types, so the list of files is corrupt"),
        };
        self.entries.push(Entry {
            path: path.into(),
            what,
            attributes,
        });
        Ok(())
    }

    /// Both texts, as they were read.
    pub fn description(&self) -> Description {
        let mut writer = Writer::new(self.block_size);
        for entry in &self.entries {
            let (path, attributes) = (&entry.path, &entry.attributes);
            match &entry.what {
                What::Dir => writer.dir(path, attributes),
                What::Link(text) => writer.link(path, text, attributes),
                What::File { size, content, first } => {
                    let blocks: Vec<_> = self
                        .blocks
                        .iter()
                        .skip(*first)
                        .take(self.count(*size))
                        .map(|block| block.digest)
                        .collect();
                    writer.file(path, *size, &blocks, content, attributes);
                }
            }
        }
        writer.finish()
    }

    /// The same content with other attributes, and so with another id.
    pub fn with_attributes(mut self, change: impl Fn(&mut Attributes)) -> Layout {
        for entry in &mut self.entries {
            change(&mut entry.attributes);
        }
        self.id = self.description().id();
        self
    }

    /// The same content with one more top-level directory, which is empty.
    pub fn with_empty_directory(&self, name: &Path, attributes: Attributes) -> Result<Layout, String> {
        let mut layout = self.clone();
        let position = layout
            .entries
            .partition_point(|entry| order(entry, name, true) == Ordering::Less);
        layout.entries.insert(
            position,
            Entry {
                path: name.into(),
                what: What::Dir,
                attributes,
            },
        );
        // Blocks refer to entries by position, so they have to be numbered again.
        let description = layout.description();
        Layout::read(&(description.index + &description.attributes))
    }

    /// The image is one file with a file system in it.
    pub fn is_file(&self) -> bool {
        self.block_size != BLOCK_SIZE
    }

    fn count(&self, size: u64) -> usize {
        size.div_ceil(self.block_size) as usize
    }

    /// How many blocks all files have.
    pub fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// Bytes of all files.
    pub fn size(&self) -> u64 {
        let sizes = self.entries.iter().map(|entry| match entry.what {
            What::File { size, .. } => size,
            _ => 0,
        });
        sizes.fold(0, u64::saturating_add)
    }

    /// Regular files.
    pub fn files(&self) -> usize {
        let files = self.entries.iter();
        files
            .filter(|entry| matches!(entry.what, What::File { .. }))
            .count()
    }

    /// Where a block is; none if there is none with this number.
    pub fn place(&self, number: usize) -> Option<Place<'_>> {
        let block = self.blocks.get(number)?;
        let entry = self.entries.get(block.entry as usize)?;
        let What::File { size, first, .. } = entry.what else {
            return None;
        };
        let offset = (number - first) as u64 * self.block_size;
        Some(Place {
            path: &entry.path,
            offset,
            length: (size - offset).min(self.block_size) as usize,
            digest: block.digest,
        })
    }

    /// The numbers of the blocks of an entry, in order.
    pub fn blocks_of(&self, entry: &Entry) -> std::ops::Range<usize> {
        match entry.what {
            What::File { size, first, .. } => first..first + self.count(size),
            _ => 0..0,
        }
    }

    /// What a signature of this image is about, as [`super::seal::of_tree`] finds it in the files.
    pub fn seal(&self) -> String {
        if let (true, Some(What::File { content, .. })) =
            (self.is_file(), self.entries.last().map(|last| &last.what))
        {
            return content.to_hex();
        }
        let mut hasher = Sha256::new_with_prefix("lithos-image-v1 tree\n");
        for entry in &self.entries {
            let (kind, content) = match &entry.what {
                What::Dir => ("dir", "-".into()),
                What::File { content, .. } => ("file", content.to_hex()),
                What::Link(text) => ("link", Sha256::digest(text.as_bytes()).to_hex()),
            };
            let a = &entry.attributes;
            hasher.update(entry.path.as_os_str().as_bytes());
            hasher.update(format!("\0{kind} {:o} {} {} {content}", a.mode, a.uid, a.gid));
            for (name, value) in &a.more {
                hasher.update(format!(" {}={}", name.to_hex(), value.to_hex()));
            }
            hasher.update("\n");
        }
        hasher.finalize().to_hex()
    }
}

/// The digest that a block has to have.
pub fn digest(block: &[u8]) -> [u8; DIGEST] {
    HashKind::Blake2b.of(block)
}

/// As [`crate::sys::fs::walk`] goes: in each directory first what is none, then the directories.
fn order(last: &Entry, path: &Path, is_dir: bool) -> Ordering {
    let was_dir = last.what == What::Dir;
    let (mut before, mut now) = (last.path.iter().peekable(), path.iter().peekable());
    loop {
        match (before.next(), now.next()) {
            (Some(a), Some(b)) => {
                let kinds = (before.peek().is_some() || was_dir, now.peek().is_some() || is_dir);
                match kinds.0.cmp(&kinds.1).then_with(|| a.as_bytes().cmp(b.as_bytes())) {
                    Ordering::Equal => {}
                    other => return other,
                }
            }
            (a, b) => return a.is_some().cmp(&b.is_some()),
        }
    }
}

/// A line of the second text, and the SHA-256 of a file.
fn attributes_of(line: &str) -> Result<(Attributes, Option<[u8; DIGEST]>), &'static str> {
    let mut words = line.split(' ');
    let mut number = || words.next().and_then(|word| word.parse::<i64>().ok());
    let octal = number().and_then(|digits| u32::from_str_radix(&digits.to_string(), 8).ok());
    let mode = octal
        .filter(|mode| *mode <= 0o7777)
        .ok_or("missing or invalid mode")?;
    let mut id = || number().and_then(|id| u32::try_from(id).ok());
    let (uid, gid) = id().zip(id()).ok_or("missing or invalid owner")?;
    let seconds = number().ok_or("missing or invalid modification time")?;
    let content = match words.next() {
        Some("-") => None,
        word => {
            let bytes = word.and_then(|word| word.from_hex().ok());
            let digest = bytes.and_then(|bytes| bytes.try_into().ok());
            Some(digest.ok_or("missing or invalid content digest")?)
        }
    };
    let mut more: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    for word in words {
        let (name, value) = word.split_once('=').ok_or("extended attribute without a value")?;
        let name = name.from_hex().map_err(|_| "invalid extended attribute name")?;
        let value = value.from_hex().map_err(|_| "invalid extended attribute value")?;
        let users = name.starts_with(b"user.") && !name.starts_with(b"user.overlay.");
        if !(users || name == b"security.capability") || name.contains(&0) {
            return Err("an image may only contain the extended attributes user.* and security.capability");
        }
        if more.last().is_some_and(|(last, _)| *last >= name) || more.len() >= MOST_ATTRIBUTES {
            return Err("extended attributes must be unique, sorted, and at most 100 per file");
        }
        more.push((name, value));
    }
    let attributes = Attributes {
        mode,
        uid,
        gid,
        seconds,
        more,
    };
    Ok((attributes, content))
}

#[cfg(test)]
mod tests;

//! Reads and writes `index.ds1`, the list of a container's files with the digests of their blocks
//! (dir-signature v1).
//!
//! An index is untrusted, because it may come from another host or from storage that other programs can write
//! to. The parser validates only its syntax. Callers verify the digests against the actual files before
//! relying on them.
//!
//! vagga writes BLAKE2b digests of 32,768-byte blocks. The first line has an additional digest,
//! `attributes=`, of modes, owners, timestamps and extended attributes.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt::Write as _;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use rustc_serialize::hex::ToHex;

use super::digest::{DIGEST_BYTES, blake2b};

/// The first word of the index header.
const MAGIC: &str = "DIRSIGNATURE.v1";
/// The second word of the index header.
const HASH_NAME: &str = "blake2b/256";
/// The size in bytes of the blocks that are hashed separately. Applies when a new index is written for an
/// image that is stored as a directory.
pub const BLOCK_SIZE_BYTES: u64 = 32768;
/// The largest block size that the parser accepts.
const MAX_BLOCK_BYTES: u64 = 1 << 24;
/// The key in the index header that holds the digest of the file metadata (`ImageIndex::attributes`). Other
/// programs that read the index are unaffected, because the format requires them to ignore unknown keys.
const ATTRIBUTES_KEY: &str = "attributes=";

/// A directory, file or symlink in an image index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageIndexFileNode {
    Dir,
    /// A regular file.
    File {
        /// True if the file's owner may execute it.
        exec: bool,
        /// The file size in bytes.
        size: u64,
        /// The concatenated digests of the file's blocks.
        digests: Vec<u8>,
    },
    /// A symlink with its target.
    Link(OsString),
}

/// A parsed `index.ds1` file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageIndex {
    /// The number of bytes that each block digest covers.
    pub block_size: u64,
    /// A hex digest of the file metadata that the index format omits: modes, owners, times and extended
    /// attributes. `None` in an image description, which lists them separately.
    pub attributes: Option<String>,
    /// All entries, by absolute path.
    pub nodes: BTreeMap<PathBuf, ImageIndexFileNode>,
    /// The last line of the index, which is the digest of all lines between the header and the footer.
    pub footer: String,
}

impl ImageIndex {
    /// Parses the text of an index. The error for an invalid entry includes its line number.
    pub fn parse(text: &str) -> Result<ImageIndex, String> {
        let mut nodes = BTreeMap::new();
        let (block_size, attributes, footer) =
            parse_with(text, &mut |path, node| match nodes.insert(path, node) {
                None => Ok(()),
                Some(_) => Err("duplicate path"),
            })?;
        Ok(ImageIndex {
            block_size,
            attributes,
            nodes,
            footer: footer.to_string(),
        })
    }
}

/// The values parsed from the header and footer of an image index: the block size, the attribute digest,
/// and the footer line.
pub(super) type IndexHeaderAndFooter<'a> = (u64, Option<String>, &'a str);

/// Parses an index and calls `on_entry` for each entry, in order. The error for an invalid entry includes its
/// line number.
pub(super) fn parse_with<'a>(
    text: &'a str,
    on_entry: &mut dyn FnMut(PathBuf, ImageIndexFileNode) -> Result<(), &'static str>,
) -> Result<IndexHeaderAndFooter<'a>, String> {
    let (header, rest) = text.split_once('\n').ok_or("the index is empty")?;
    let (block_size, attributes) = parse_header(header)?;
    let body_end = rest.strip_suffix('\n').and_then(|t| t.rfind('\n'));
    let (body, footer) = match body_end.and_then(|at| rest.split_at_checked(at + 1)) {
        Some((body, footer)) => (body, footer.trim_end_matches('\n')),
        None => return Err("the index is truncated".into()),
    };
    if blake2b(body.as_bytes()).to_hex() != footer {
        return Err("checksum mismatch: the index was modified or truncated".into());
    }
    let mut dir: Option<PathBuf> = None;
    for (n, line) in body.lines().enumerate() {
        let parsed = match line.strip_prefix("  ") {
            None => parse_dir(line).map(|path| (path, ImageIndexFileNode::Dir)),
            Some(line) => dir
                .as_deref()
                .ok_or("file entry before any directory entry")
                .and_then(|dir| parse_entry(line, dir, block_size)),
        };
        let result = parsed.and_then(|(path, node)| {
            if node == ImageIndexFileNode::Dir {
                dir = Some(path.clone());
            }
            on_entry(path, node)
        });
        result.map_err(|e| format!("line {}: {e}", n + 2))?;
    }
    Ok((block_size, attributes, footer))
}

impl ImageIndex {
    /// Appends a valid footer to `text`. This lets tests get past the checksum verification.
    #[doc(hidden)]
    pub fn with_valid_footer(text: &str) -> String {
        let (header, body) = text.split_once('\n').unwrap_or((text, ""));
        format!("{header}\n{body}{}\n", blake2b(body.as_bytes()).to_hex())
    }
}

/// Returns the block size and the attribute digest.
fn parse_header(line: &str) -> Result<(u64, Option<String>), String> {
    let mut words = line.split(' ');
    if words.next() != Some(MAGIC) {
        return Err(format!("the index does not start with {MAGIC}"));
    }
    let name = words.next().unwrap_or_default();
    if name != HASH_NAME {
        return Err(format!("unknown hash function {name:?}"));
    }
    let (mut block_size, mut attributes) = (None, None);
    for word in words {
        if let Some(number) = word.strip_prefix("block_size=") {
            block_size = number.parse().ok().filter(|n| (1..=MAX_BLOCK_BYTES).contains(n));
        } else if let Some(digest) = word.strip_prefix(ATTRIBUTES_KEY) {
            attributes = Some(digest.to_string());
        }
    }
    let block_size = block_size.ok_or("missing or invalid block_size in the first line")?;
    Ok((block_size, attributes))
}

fn parse_dir(line: &str) -> Result<PathBuf, &'static str> {
    let path = PathBuf::from(unescape(line).ok_or("invalid escape sequence")?);
    let is_normal_component = |part: &[u8]| !matches!(part, b"" | b"." | b"..");
    match path.as_os_str().as_bytes().strip_prefix(b"/") {
        Some(b"") => Ok(path),
        Some(rest) if rest.split(|b| *b == b'/').all(is_normal_component) => Ok(path),
        _ => Err("not a normalized absolute path"),
    }
}

fn parse_entry(
    line: &str,
    dir: &Path,
    block_size: u64,
) -> Result<(PathBuf, ImageIndexFileNode), &'static str> {
    let mut words = line.split(' ');
    let name = unescape(words.next().unwrap_or_default()).ok_or("invalid escape sequence")?;
    if matches!(name.as_bytes(), b"" | b"." | b"..") || name.as_bytes().contains(&b'/') {
        return Err("invalid file name");
    }
    let path = dir.join(&name);
    let node = match words.next() {
        Some("s") => ImageIndexFileNode::Link(
            words
                .next()
                .and_then(unescape)
                .ok_or("missing or invalid symbolic link target")?,
        ),
        Some(kind @ ("f" | "x")) => {
            let size: u64 = words
                .next()
                .and_then(|n| n.parse().ok())
                .ok_or("missing or invalid file size")?;
            let mut digests = Vec::new();
            for word in words.by_ref() {
                digests.extend(parse_digest(word).ok_or("invalid block digest")?);
            }
            if digests.len() as u64 / DIGEST_BYTES as u64 != size.div_ceil(block_size) {
                return Err("the number of block digests does not match the file size");
            }
            ImageIndexFileNode::File {
                exec: kind == "x",
                size,
                digests,
            }
        }
        _ => return Err("unknown entry type; expected a file or a symbolic link"),
    };
    match words.next() {
        None => Ok((path, node)),
        Some(_) => Err("unexpected data at the end of the line"),
    }
}

pub(super) fn parse_digest(word: &str) -> Option<[u8; DIGEST_BYTES]> {
    let mut out = [0; DIGEST_BYTES];
    if word.len() != 2 * DIGEST_BYTES {
        return None;
    }
    for (byte, digits) in out.iter_mut().zip(word.as_bytes().chunks(2)) {
        *byte = hex_byte(digits)?;
    }
    Some(out)
}

fn hex_byte(digits: &[u8]) -> Option<u8> {
    // Digests are random, so a branch between digits and letters would often be mispredicted.
    let digit = |d: &u8| d.is_ascii_hexdigit().then_some((d & 0xf) + 9 * (d >> 6));
    let (high, low) = (digits.first()?, digits.get(1)?);
    Some((digit(high)? << 4) | digit(low)?)
}

/// Reverses [`escape`]. Returns `None` if the text is malformed or decodes to a NUL byte.
fn unescape(text: &str) -> Option<OsString> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, more)) = rest.split_first() {
        rest = match (first, more) {
            (b'\\', [b'x', digits @ ..]) => {
                let (digits, after) = digits.split_at_checked(2)?;
                out.push(hex_byte(digits)?);
                after
            }
            (b'\\', _) | (0..=b' ' | 0x7f.., _) => return None,
            _ => {
                out.push(*first);
                more
            }
        };
    }
    if out.contains(&0) {
        return None;
    }
    Some(OsString::from_vec(out))
}

/// Escapes a name for the index. Spaces, control characters, backslashes and non-ASCII bytes are written as
/// `\xHH`.
fn escape(name: &OsStr) -> String {
    let mut out = String::with_capacity(name.len());
    for byte in name.as_bytes() {
        match byte {
            0..=b' ' | b'\\' | 0x7f.. => _ = write!(out, "\\x{byte:02x}"),
            _ => out.push(char::from(*byte)),
        }
    }
    out
}

/// Builds the text of an image index. Entries must be added in the order of [`sys::fs::walk()`].
#[derive(Debug)]
pub struct ImageIndexWriter {
    block_size: u64,
    body: String,
}

impl ImageIndexWriter {
    pub fn new(block_size: u64) -> ImageIndexWriter {
        ImageIndexWriter {
            block_size,
            body: String::new(),
        }
    }

    /// Adds a directory. `path` is relative to the image root.
    pub fn dir(&mut self, path: &Path) {
        self.body.push('/');
        self.body.push_str(&escape(path.as_os_str()));
        self.body.push('\n');
    }

    /// Adds a file to the most recently added directory.
    pub fn file(&mut self, name: &OsStr, exec: bool, size: u64, digests: &[[u8; DIGEST_BYTES]]) {
        let kind = if exec { 'x' } else { 'f' };
        let _ = write!(self.body, "  {} {kind} {size}", escape(name));
        for digest in digests {
            self.body.push(' ');
            self.body.push_str(&digest.to_hex());
        }
        self.body.push('\n');
    }

    /// Adds a symlink to the most recently added directory.
    pub fn link(&mut self, name: &OsStr, target: &OsStr) {
        let _ = writeln!(self.body, "  {} s {}", escape(name), escape(target));
    }

    pub(super) fn take_lines(&mut self) -> String {
        std::mem::take(&mut self.body)
    }

    /// Returns the complete index with its header and footer. `attributes` is the value for
    /// `ImageIndex::attributes`.
    pub fn finish(self, attributes: Option<&str>) -> String {
        let mut text = format!("{MAGIC} {HASH_NAME} block_size={}", self.block_size);
        if let Some(digest) = attributes {
            let _ = write!(text, " {ATTRIBUTES_KEY}{digest}");
        }
        let footer = blake2b(self.body.as_bytes()).to_hex();
        text + "\n" + &self.body + &footer + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = "\
DIRSIGNATURE.v1 blake2b/256 block_size=32768
/
  notes.txt f 12 c71b05fd1d1c7bf7e928ff18e58db5193e9316416cc26ba9cc9094da80d7011e
  zero f 0
/bin
  my\\x20link s ../notes.txt
  run x 10 008ee53e94c1e0fff627cfe82080cdd0f267457b2feb846dfb7d654e49115eb1
/data
  big f 32769 e9334020344bcb418f16c532a4fad5465ef530cff3eaaee6411bddf59e210e50 \
d161d71145abeec5ef15abcf0459cec60a27321e2f0ac0ef7ace5254f5944476
/data/empty\\x20dir
cd5b7df16fbac662dd728568951a652fc646b3a1e843544855f89ebc2ac8c070
";

    #[test]
    fn parses_example_index() {
        let index = ImageIndex::parse(EXAMPLE).unwrap();
        assert_eq!(index.block_size, 32768);
        assert_eq!(index.nodes.len(), 9);
        assert_eq!(
            index.nodes.get(Path::new("/bin/my link")),
            Some(&ImageIndexFileNode::Link("../notes.txt".into()))
        );
        assert!(matches!(
            index.nodes.get(Path::new("/data/big")),
            Some(ImageIndexFileNode::File { exec: false, size: 32769, digests }) if digests.len() == 64
        ));
        let with_extra_keys = EXAMPLE.replacen("32768", "32768 attributes=abc future=1", 1);
        assert_eq!(
            ImageIndex::parse(&with_extra_keys).unwrap().attributes.as_deref(),
            Some("abc")
        );
    }

    /// Wraps `body` in a valid header and footer.
    fn index_with_body(body: &str) -> String {
        ImageIndex::with_valid_footer(&format!("{MAGIC} blake2b/256 block_size=32768\n{body}"))
    }

    #[test]
    fn parses_only_valid_fuzz_corpus_entries() {
        let dir = sys::testing::repository_root().join("fuzz/corpus/image_index");
        let mut good = Vec::new();
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let text = std::fs::read_to_string(&path).unwrap();
            assert!(ImageIndex::parse(&text).is_err(), "{path:?} has no last line");
            if ImageIndex::parse(&ImageIndex::with_valid_footer(&text)).is_ok() {
                good.push(path.file_name().unwrap().to_owned());
            }
        }
        good.sort();
        assert_eq!(good, ["blocks", "plain"]);
    }

    proptest::proptest! {
        #[test]
        fn parser_never_panics(body in "([/a.\\\\x20fsx 1-]{0,12}\n){0,6}") {
            let _ = ImageIndex::parse(&index_with_body(&body));
        }
    }

    #[test]
    fn rejects_invalid_indexes() {
        assert!(
            ImageIndex::parse(&EXAMPLE.replace("zero", "nero"))
                .unwrap_err()
                .contains("modified")
        );
        assert!(
            ImageIndex::parse(&EXAMPLE.replace("blake2b", "crc"))
                .unwrap_err()
                .contains("unknown hash")
        );
        for text in [
            "",
            "x\n",
            "DIRSIGNATURE.v1 blake2b/256 block_size=0\n/\nx\n",
            &EXAMPLE[..60],
        ] {
            assert!(ImageIndex::parse(text).is_err(), "{text:?}");
        }
        for (body, part) in [
            ("  a f 0\n", "before any directory"),
            ("/\n  .. f 0\n", "invalid file name"),
            ("/\n  a\\x2fb f 0\n", "invalid file name"),
            ("/\n  a\\x0 f 0\n", "invalid escape"),
            ("/\n  a f 1\n", "number of block digests"),
            ("/\n  a f 18446744073709551615\n", "number of block digests"),
            ("/\n  a f 0\n  a f 0\n", "duplicate"),
            ("/\n  a s\n", "symbolic link target"),
            ("/\n  a s b c\n", "unexpected data"),
            ("/../etc\n", "normalized absolute"),
            ("etc\n", "normalized absolute"),
            ("/\n  a p 0\n", "unknown entry type"),
        ] {
            let e = ImageIndex::parse(&index_with_body(body)).unwrap_err();
            assert!(e.contains(part), "{body:?}: {e}");
        }
    }

    #[test]
    fn escaped_names_round_trip() {
        let name = OsStr::new("a b\\ü\n");
        assert_eq!(escape(name), "a\\x20b\\x5c\\xc3\\xbc\\x0a");
        assert_eq!(unescape(&escape(name)).unwrap(), name);
        let mut w = ImageIndexWriter::new(BLOCK_SIZE_BYTES);
        w.dir(Path::new(""));
        w.file(name, true, 0, &[]);
        let index = ImageIndex::parse(&w.finish(None)).unwrap();
        assert!(index.nodes.contains_key(&Path::new("/").join(name)));
    }
}

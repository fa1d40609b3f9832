//! Abbreviates an image index for its upload, so that a small change does not send the list of all files.
//!
//! Both sides split indexes into chunks of whole lines. The boundaries depend on the content, so an inserted
//! line changes only nearby chunks. The client replaces each chunk that the node already has with the line
//! `=DIGEST`. No line of an index starts with `=`. The node checks the restored index against the signed image
//! ID, like any other index.

use std::collections::{BTreeMap, BTreeSet};

use common::image::digest::ContentHasher;
use common::image::limits::MAX_DESCRIPTION_BYTES;
use rustc_serialize::hex::ToHex;

const REFERENCE_PREFIX: char = '=';
const MIN_CHUNK_BYTES: usize = 1024;
const AVERAGE_CHUNK_LINES: usize = 61;
const DIGEST_BYTES: usize = 12;

/// Returns the digest and the text of each chunk of `index`.
pub fn chunks(index: &str) -> impl Iterator<Item = (String, &str)> {
    let mut rest = index;
    std::iter::from_fn(move || {
        let mut length = 0;
        for line in rest.split_inclusive('\n') {
            length += line.len();
            let checksum = line.bytes().map(usize::from).sum::<usize>() % AVERAGE_CHUNK_LINES;
            if length >= MIN_CHUNK_BYTES && checksum == 0 {
                break;
            }
        }
        let chunk;
        (chunk, rest) = rest.split_at(length);
        (length > 0).then(|| {
            (
                ContentHasher::with_prefix(chunk)
                    .finish()
                    .split_at(DIGEST_BYTES)
                    .0
                    .to_hex(),
                chunk,
            )
        })
    })
}

/// Replaces the chunks of `index` whose digests are in `known` with references.
pub fn abbreviate(index: &str, known: &BTreeSet<String>) -> String {
    let encode = |(digest, chunk): (String, &str)| {
        if known.contains(&digest) {
            format!("{REFERENCE_PREFIX}{digest}\n")
        } else {
            chunk.into()
        }
    };
    chunks(index).map(encode).collect()
}

pub fn is_abbreviated(text: &str) -> bool {
    text.lines().any(|line| line.starts_with(REFERENCE_PREFIX))
}

/// Reverses `abbreviate` with the chunks of the indexes `bases`. Returns `None` if a chunk is missing or the
/// result is too large.
pub fn restore(text: &str, bases: &[String]) -> Option<String> {
    let known: BTreeMap<String, &str> = bases.iter().flat_map(|base| chunks(base)).collect();
    let mut index = String::new();
    for line in text.split_inclusive('\n') {
        index += match line.strip_prefix(REFERENCE_PREFIX) {
            Some(digest) => known.get(digest.trim_end())?,
            None => line,
        };
        if index.len() > MAX_DESCRIPTION_BYTES {
            return None;
        }
    }
    Some(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_change_is_abbreviated_and_needs_its_base() {
        let line = |n: u32| {
            format!(
                "  file{n} f 1 {}\n",
                ContentHasher::with_prefix(n.to_le_bytes()).finish().to_hex()
            )
        };
        let old: String = (0..20_000).map(line).collect();
        let new = old
            .replace(&line(7), "")
            .replace(&line(9000), "/new\n  other f 0\n");
        let text = abbreviate(&new, &chunks(&old).map(|(digest, _)| digest).collect());
        assert!(text.len() < new.len() / 40, "{} of {}", text.len(), new.len());
        assert_eq!(restore(&text, &[]), None);
        assert!(restore(&text, &[old]).as_ref() == Some(&new));
        assert!(abbreviate(&new, &BTreeSet::new()) == new);
    }

    #[test]
    fn repeated_references_cannot_exceed_the_size_limit() {
        let base = "x".repeat(1 << 20) + "\n";
        let reference = format!("={}\n", chunks(&base).next().unwrap().0);
        let bases = [base];
        assert!(restore(&reference.repeat(2), &bases).is_some());
        assert!(restore(&reference.repeat(MAX_DESCRIPTION_BYTES >> 20), &bases).is_none());
    }
}

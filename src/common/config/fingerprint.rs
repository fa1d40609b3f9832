//! Computes a fingerprint of a YAML document's content that ignores comments, key order and quoting style.
//!
//! The fingerprint depends only on the document, not on a schema or the program version, so it can be stored.
//! It detects edits but is not cryptographic: collisions are easy to construct.

use std::collections::BTreeMap;

use quire::ast::{Ast, Tag};

/// The 64-bit FNV-1a hash function (see draft-eastlake-fnv).
struct Fnv1aHasher(u64);

impl Fnv1aHasher {
    fn bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    fn number(&mut self, number: usize) {
        self.bytes(&(number as u64).to_le_bytes());
    }

    /// Hashes `text` with a length prefix, so that adjacent strings cannot be confused.
    fn text(&mut self, text: &str) {
        self.number(text.len());
        self.bytes(text.as_bytes());
    }
}

/// Returns a hash of the content of the YAML tree `ast`. The top-level keys in `ignored_keys` are left out.
/// Those key names must use dashes instead of underscores.
pub fn fingerprint(ast: &Ast, ignored_keys: &[&str]) -> u64 {
    let mut state = Fnv1aHasher(0xcbf2_9ce4_8422_2325);
    match ast {
        Ast::Map(_, _, map) => {
            let is_included = |key: &String| !ignored_keys.contains(&key.replace('_', "-").as_str());
            hash_entries(&mut state, map, is_included);
        }
        other => hash_node(&mut state, other),
    }
    state.0
}

/// Hashes `ast` recursively. The recursion is bounded, because the `guard` module limits the nesting depth of
/// a document.
fn hash_node(state: &mut Fnv1aHasher, ast: &Ast) {
    match ast {
        Ast::Map(_, t, map) => {
            hash_tag(state, b'm', t);
            hash_entries(state, map, |_| true);
        }
        Ast::Seq(_, t, items) => {
            hash_tag(state, b's', t);
            state.number(items.len());
            items.iter().for_each(|item| hash_node(state, item));
        }
        Ast::Scalar(_, t, _, text) => {
            hash_tag(state, b't', t);
            state.text(text);
        }
        Ast::Null(_, t, _) => hash_tag(state, b'n', t),
    }
}

/// Hashes the entries of `map` for which `is_included` returns true, in key order.
fn hash_entries(state: &mut Fnv1aHasher, map: &BTreeMap<String, Ast>, is_included: impl Fn(&String) -> bool) {
    let included = || map.iter().filter(|(key, _)| is_included(key));
    state.number(included().count());
    for (key, value) in included() {
        state.text(key);
        hash_node(state, value);
    }
}

fn hash_tag(state: &mut Fnv1aHasher, kind: u8, hash_tag: &Tag) {
    state.bytes(&[kind]);
    match hash_tag {
        Tag::NonSpecific => state.text(""),
        Tag::LocalTag(name) | Tag::GlobalTag(name) => state.text(name),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::YamlDocument;

    fn fingerprint(text: &str) -> u64 {
        let document = YamlDocument::parse("t", text);
        assert!(document.is_parsed(), "{text}");
        document.fingerprint(&["metadata", "log-level"])
    }

    #[test]
    fn ignores_formatting_and_excluded_keys() {
        let plain = "a: x y\nb: {c: 1, d: [2, !T z]}\ne:\n";
        for same in [
            "# A comment: with 'quotes\n\na: x y  # here\nb:\n  d:\n  - 2\n  - !T z\n  c: 1\ne: \n",
            "e:\nb: {d: [\"2\", !T 'z'], c: '1'}\na: \"x\\u0020y\"\n",
            "a: x y\nb: {c: 1, d: [2, !T z]}\ne:\nmetadata: {any: 1}\nlog_level: debug\n",
        ] {
            assert_eq!(fingerprint(plain), fingerprint(same), "{same}");
        }
    }

    #[test]
    fn changes_with_the_content() {
        let texts = [
            "",
            "a: x",
            "a: y",
            "b: x",
            "a: !T x",
            "a: !U x",
            "a: [x]",
            "a: {x: }",
            "a: [x, y]",
            "a: [[x], y]",
            "a: [[x, y]]",
            "a:",
            "a: \"\\n\"",
            "a: xy\nb: z",
            "a: x\nb: yz",
            "a: {metadata: 1}",
            "a: {metadata: 2}",
        ];
        let fingerprints: std::collections::BTreeSet<u64> =
            texts.iter().map(|text| fingerprint(text)).collect();
        assert_eq!(fingerprints.len(), texts.len());
    }
}

//! Computes a fingerprint of a YAML document's content that ignores comments, key order and quoting style.
//!
//! The fingerprint depends only on the document, not on a schema or the program version, so it can be stored.
//! It detects edits but is not cryptographic: collisions are easy to construct.

use std::collections::BTreeMap;

use quire::ast::{Ast, Tag};

/// The 64-bit FNV-1a hash function (see draft-eastlake-fnv).
struct Fnv(u64);

impl Fnv {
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

/// Returns the fingerprint of `ast`, ignoring the top-level keys in `ignored_keys` (spelled with dashes).
pub fn mark(ast: &Ast, without: &[&str]) -> u64 {
    let mut state = Fnv(0xcbf2_9ce4_8422_2325);
    match ast {
        Ast::Map(_, _, map) => {
            let counts = |key: &String| !without.contains(&key.replace('_', "-").as_str());
            entries(&mut state, map, counts);
        }
        other => node(&mut state, other),
    }
    state.0
}

/// Hashes `ast` recursively. The recursion is bounded by the depth limit of the YAML guard.
fn node(state: &mut Fnv, ast: &Ast) {
    match ast {
        Ast::Map(_, t, map) => {
            tag(state, b'm', t);
            entries(state, map, |_| true);
        }
        Ast::Seq(_, t, items) => {
            tag(state, b's', t);
            state.number(items.len());
            items.iter().for_each(|item| node(state, item));
        }
        Ast::Scalar(_, t, _, text) => {
            tag(state, b't', t);
            state.text(text);
        }
        Ast::Null(_, t, _) => tag(state, b'n', t),
    }
}

/// Hashes the entries of `map` for which `is_included` returns true, in key order.
fn entries(state: &mut Fnv, map: &BTreeMap<String, Ast>, counts: impl Fn(&String) -> bool) {
    let counted = || map.iter().filter(|(key, _)| counts(key));
    state.number(counted().count());
    for (key, value) in counted() {
        state.text(key);
        node(state, value);
    }
}

fn tag(state: &mut Fnv, kind: u8, tag: &Tag) {
    state.bytes(&[kind]);
    match tag {
        Tag::NonSpecific => state.text(""),
        Tag::LocalTag(name) | Tag::GlobalTag(name) => state.text(name),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Document;

    fn mark(text: &str) -> u64 {
        let document = Document::parse("t", text);
        assert!(document.is_parsed(), "{text}");
        document.mark(&["metadata", "log-level"])
    }

    #[test]
    fn what_is_said_counts_and_not_how() {
        let plain = "a: x y\nb: {c: 1, d: [2, !T z]}\ne:\n";
        for same in [
            "# A comment: with 'quotes\n\na: x y  # here\nb:\n  d:\n  - 2\n  - !T z\n  c: 1\ne: \n",
            "e:\nb: {d: [\"2\", !T 'z'], c: '1'}\na: \"x\\u0020y\"\n",
            "a: x y\nb: {c: 1, d: [2, !T z]}\ne:\nmetadata: {any: 1}\nlog_level: debug\n",
        ] {
            assert_eq!(mark(plain), mark(same), "{same}");
        }
    }

    #[test]
    fn every_other_change_counts() {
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
        let marks: std::collections::BTreeSet<u64> = texts.iter().map(|text| mark(text)).collect();
        assert_eq!(marks.len(), texts.len());
    }
}

//! Preprocesses YAML text for the parser of the `quire` crate. Rejects input that would crash the parser, and
//! rewrites syntax that the parser does not support.
//!
//! quire recurses into nested nodes, copies a node for every anchor and alias, and panics on some malformed
//! input, such as an unclosed bracket or an under-indented line in a literal block. `scan` therefore mirrors
//! quire's tokenizer and rejects such input with a normal error message. `count` bounds the depth and size
//! that the document would have with aliases expanded, without expanding them.
//!
//! quire does not support some standard syntax: folded blocks, block indicators, doubled quotes and numeric
//! escapes. `rewrite` replaces such scalars with a quoted string or a placeholder, and [`YamlPlaceholderTable`] restores
//! the values after parsing. Line numbers are preserved, and [`YamlColumnShift`]s map the columns of the rewritten text
//! back to the original.

mod block;
mod count;
mod cursor;
mod placeholders;
mod quoted;
mod rewrite;
mod scan;
mod token;

use super::problem::ConfigErrorStage;
use super::source::YamlColumnShift;
use crate::text::{self, InvalidTextError};

pub use placeholders::YamlPlaceholderTable;

/// Maximum size of a YAML file.
pub const MAX_FILE_BYTES: usize = 1 << 20;
/// Maximum nesting depth of a YAML file, counting both indentation levels and brackets.
pub const MAX_DEPTH: usize = 100;
/// Maximum number of tokens in one YAML file, with aliases expanded.
pub const MAX_NODES: usize = 300_000;

/// An error that rejects YAML text before it reaches the parser.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct YamlPrecheckError {
    /// The processing stage that the error message names, such as tokenizing or parsing.
    pub stage: ConfigErrorStage,
    /// One-based line number in the original text.
    pub line: usize,
    /// One-based column in the original text.
    pub column: usize,
    /// The single-line error message.
    pub text: String,
}

/// The result of preprocessing YAML: either text that the `quire` parser can parse safely, or an error.
#[derive(Debug)]
pub struct PreprocessedYaml {
    /// The user's original text, with line endings normalized to `\n`.
    pub original: String,
    /// The rewritten text to pass to the `quire` YAML parser. It has the same line numbers as the original.
    /// Empty if the input was rejected.
    pub text: String,
    /// Corrections that map columns of the rewritten text to the original.
    pub shifts: Vec<YamlColumnShift>,
    /// Upper bound on the number of nodes, with aliases expanded.
    pub nodes: usize,
    /// Upper bound on the nesting depth.
    pub depth: usize,
    /// The error, if the text was rejected and must not be passed to the YAML parser.
    pub rejection: Option<YamlPrecheckError>,
}

/// Checks the contents of a YAML file and rewrites them into a form that the `quire` parser supports. Scalars
/// that the parser cannot handle are replaced with placeholders, and their real values are stored in
/// `scalars`.
pub fn guard(bytes: &[u8], scalars: &mut YamlPlaceholderTable) -> PreprocessedYaml {
    let (original, rejection) = normalize(bytes);
    let rejected = |original: String, rejection: YamlPrecheckError| PreprocessedYaml {
        original,
        text: String::new(),
        shifts: Vec::new(),
        nodes: 0,
        depth: 0,
        rejection: Some(rejection),
    };
    if let Some(rejection) = rejection.or_else(|| find_forbidden_char(&original)) {
        return rejected(original, rejection);
    }
    let scanned = match scan::scan(&original) {
        Ok(scanned) => scanned,
        Err(rejection) => return rejected(original, rejection),
    };
    let total = match count::count(&original, &scanned.tokens) {
        Ok(total) => total,
        Err(rejection) => return rejected(original, rejection),
    };
    let (text, shifts) = rewrite::rewrite(&original, scanned.edits, scalars);
    PreprocessedYaml {
        original,
        text,
        shifts,
        nodes: total.nodes,
        depth: total.depth,
        rejection: None,
    }
}

/// Decodes `bytes` and normalizes line endings to `\n`. Also returns an error if
/// the input is too large or not UTF-8.
fn normalize(bytes: &[u8]) -> (String, Option<YamlPrecheckError>) {
    if bytes.len() > MAX_FILE_BYTES {
        let text = format!(
            "the file is larger than {} KiB, which is the limit for a YAML file; shorten or split it",
            MAX_FILE_BYTES / 1024
        );
        return (
            String::new(),
            Some(precheck_error(ConfigErrorStage::Tokenizer, 1, 1, text)),
        );
    }
    let (text, rejection) = match text::decode(bytes) {
        Ok(text) => (text, None),
        Err(e) => {
            let (line, column) = e.position();
            let rejection = precheck_error(
                ConfigErrorStage::Tokenizer,
                line,
                column,
                InvalidTextError::MESSAGE,
            );
            (e.lossy_text, Some(rejection))
        }
    };
    if !text.contains('\r') {
        return (text, rejection);
    }
    (text.replace("\r\n", "\n").replace('\r', "\n"), rejection)
}

/// Returns an error for the first character in `text` that YAML does not allow. Also rejects the Unicode
/// noncharacter U+FDD0, which the preprocessor reserves as the prefix of its placeholders.
fn find_forbidden_char(text: &str) -> Option<YamlPrecheckError> {
    // Fast path for ASCII. The loop has no early exit so that the compiler can vectorize it.
    let plain = |b: &u8| (b' '..=b'~').contains(b) | (*b == b'\n') | (*b == b'\t');
    let pieces = text.as_bytes().chunks(256);
    if pieces.fold(true, |all, piece| piece.iter().fold(all, |all, b| all & plain(b))) {
        return None;
    }
    let allowed = |c: char| match c {
        '\t' | '\n' | '\u{85}' => true,
        placeholders::PLACEHOLDER_PREFIX | '\u{fffe}' | '\u{ffff}' => false,
        c => !c.is_control(),
    };
    let (offset, bad) = text.char_indices().find(|(_, c)| !allowed(*c))?;
    let before = text.get(..offset).unwrap_or("");
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().unwrap_or("").chars().count() + 1;
    let message = format!(
        "character U+{:04X} is not allowed in YAML; remove it",
        u32::from(bad)
    );
    Some(precheck_error(ConfigErrorStage::Tokenizer, line, column, message))
}

fn precheck_error(
    stage: ConfigErrorStage,
    line: usize,
    column: usize,
    text: impl Into<String>,
) -> YamlPrecheckError {
    YamlPrecheckError {
        stage,
        line,
        column,
        text: text.into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::config::YamlDocument;

    #[test]
    fn parses_syntax_that_quire_lacks_or_misreads() {
        for (text, expected) in [
            ("a: 'it''s'\n'it''s': b\n", json!({"a": "it's", "it's": "b"})),
            (r#"{"\x41": "\u00e9", b: "x\\"}"#, json!({"A": "é", "b": "x\\"})),
            (
                "a: >-\n  folded\n  text\nb: |+\n  kept\n\n",
                json!({"a": "folded text", "b": "kept\n\n"}),
            ),
            (
                "a: [-, --, !T, {b: , .: .5}]\n",
                json!({"a": ["-", "--", null, {"b": null, ".": 0.5}]}),
            ),
            ("-: a\n--: b\n.: .5\n", json!({"-": "a", "--": "b", ".": 0.5})),
            (
                "a: &x { 'it''s': 1 }\nb: { <<: *x, \"it's\": 2 }\n",
                json!({"a": {"it's": 1}, "b": {"it's": 2}}),
            ),
            ("--\n# why\n", json!("--")),
        ] {
            let document = YamlDocument::parse("t", text);
            assert!(document.is_parsed(), "{text}");
            assert_eq!(document.json_view(), expected, "{text}");
        }
    }
}

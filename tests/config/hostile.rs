//! Tests with malicious configurations. Parsing any input must quickly return a value or a regular error.
//!
//! Set `HOSTILE_CASES` to change the number of random cases per property test (default 300).

use std::path::Path;
use std::time::{Duration, Instant};

use common::config::YamlDocument;
use proptest::prelude::*;
use vagga_project::config::schema::CONFIG;

/// Parses and validates `bytes` as a configuration, and returns any errors as a string.
fn validate(bytes: &[u8]) -> Result<(), String> {
    let document = YamlDocument::parse_bytes("hostile.yaml", bytes);
    document
        .decode::<serde_json::Value>(&CONFIG)
        .map(drop)
        .map_err(|problems| problems.to_string())
}

fn proptest_settings() -> ProptestConfig {
    let number = std::env::var("HOSTILE_CASES").ok().and_then(|n| n.parse().ok());
    ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(number.unwrap_or(300))
    }
}

/// Fragments that are syntactically significant to the YAML parser.
const YAML_FRAGMENTS: [&str; 64] = [
    "a",
    "b: ",
    "c:",
    "key",
    ": ",
    ":",
    "- ",
    "-",
    "--",
    "---",
    "...",
    "..",
    ".",
    "\n",
    "\n",
    "\n  ",
    "\n    ",
    "\n ",
    " ",
    "  ",
    "\t",
    "[",
    "]",
    "{",
    "}",
    ",",
    ", ",
    "!T",
    "!T ",
    "!*Include x",
    "!*Unpack ",
    "!",
    "&a",
    "&a ",
    "*a",
    "*a ",
    "<<: ",
    "\"",
    "'",
    "''",
    "\\",
    "\"x\\\\\"",
    "\"\\x41\"",
    "|",
    ">",
    "|-\n",
    "|2\n",
    ">+\n",
    "| #c\n",
    "# c\n",
    "#",
    "%",
    "@",
    "?",
    "? ",
    "~",
    "null",
    "\u{e4}",
    "\u{20ac}",
    "\r\n",
    "commands:",
    "containers:\n  a:\n",
    "run: ",
    "!Command ",
];

fn random_yaml_fragments() -> impl Strategy<Value = String> {
    let piece = (0..YAML_FRAGMENTS.len()).prop_map(|i| YAML_FRAGMENTS[i]);
    proptest::collection::vec(piece, 0..40).prop_map(|pieces| pieces.concat())
}

/// A valid configuration that the tests mutate.
const VALID_CONFIG: &str = include_str!("../../fuzz/corpus/config_load/sound.yaml");

fn mutated_valid_config() -> impl Strategy<Value = String> {
    let edit = (0..VALID_CONFIG.len(), 0..6usize, 0..YAML_FRAGMENTS.len());
    proptest::collection::vec(edit, 1..6).prop_map(|edits| {
        let mut text: Vec<char> = VALID_CONFIG.chars().collect();
        for (at, remove, piece) in edits {
            let at = at.min(text.len());
            let end = (at + remove).min(text.len());
            text.splice(at..end, YAML_FRAGMENTS[piece].chars());
        }
        text.into_iter().collect()
    })
}

proptest! {
    #![proptest_config(proptest_settings())]

    #[test]
    fn random_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = validate(&bytes);
    }

    #[test]
    fn random_yaml_fragments_do_not_panic(text in random_yaml_fragments()) {
        let _ = validate(text.as_bytes());
    }

    #[test]
    fn mutated_valid_config_does_not_panic(text in mutated_valid_config()) {
        let _ = validate(text.as_bytes());
    }
}

#[test]
fn replays_fuzz_corpus() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/config_load");
    let mut file_count = 0;
    for entry in std::fs::read_dir(&dir).expect("the corpus is in the repository") {
        let path = entry.expect("read the corpus").path();
        let bytes = std::fs::read(&path).expect("read the corpus");
        let _ = validate(&bytes);
        file_count += 1;
    }
    assert!(file_count > 10);
}

#[test]
fn unmutated_config_is_valid() {
    assert_eq!(validate(VALID_CONFIG.as_bytes()), Ok(()));
}

/// Asserts that `text` is rejected within ten seconds and returns the start of the error message.
fn expect_fast_error(text: &str) -> String {
    let start = Instant::now();
    let error = validate(text.as_bytes()).expect_err("a hostile text is refused");
    assert!(
        start.elapsed() < Duration::from_secs(10),
        "took {:?}",
        start.elapsed()
    );
    error.chars().take(400).collect()
}

#[test]
fn rejects_deep_nesting() {
    let n = 100_000;
    let blocks: String = (0..1000).map(|i| format!("{}a:\n", " ".repeat(i))).collect();
    let texts = [
        "[".repeat(n) + &"]".repeat(n),
        "{a: ".repeat(n) + &"}".repeat(n),
        "- ".repeat(n),
        "a: ".repeat(n),
        "a: b: 1\n".repeat(n),
        blocks,
    ];
    for text in texts {
        let error = expect_fast_error(&text);
        assert!(error.contains("is nested more than"), "{error}");
    }
}

#[test]
fn rejects_alias_bombs() {
    let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_string();
    let mut chain = "a0: &a0 [x]\n".to_string();
    for i in 1..60 {
        let item = format!("*a{}", i - 1);
        bomb.push_str(&format!("a{i}: &a{i} [{}]\n", [item.as_str(); 10].join(", ")));
    }
    for i in 1..5000 {
        chain.push_str(&format!("a{i}: &a{i} [*a{}]\n", i - 1));
    }
    let nested = format!(
        "x: {}y{}",
        (0..90).map(|i| format!("&a{i} [")).collect::<String>(),
        "]".repeat(90)
    );
    for (text, fragment) in [(bomb, "nodes"), (chain, "is nested more than")] {
        let error = expect_fast_error(&text);
        assert!(error.contains(fragment), "{error}");
    }
    let error = expect_fast_error(&nested);
    assert!(error.contains("unknown key \"x\""), "{error}");
    let wide = format!(
        "x: {}{}{}",
        "&a [".repeat(50),
        "y, ".repeat(20_000),
        "]".repeat(50)
    );
    assert!(expect_fast_error(&wide).contains("nodes"));
    let long = format!("x: &a {}\ny: [{}]", "text".repeat(100_000), "*a, ".repeat(20_000));
    assert!(expect_fast_error(&long).contains("nodes"));
}

#[test]
fn rejects_large_files() {
    assert!(expect_fast_error(&"#".repeat((1 << 20) + 1)).contains("larger than 1024 KiB"));
    assert!(expect_fast_error(&format!("x: [{}]", "a, ".repeat(300_000))).contains("nodes"));
    let _ = validate("'it''s' ".repeat(100_000).as_bytes());
    let _ = validate("# comment\n".repeat(100_000).as_bytes());
    let _ = validate(format!("_x: {}", "word ".repeat(200_000)).as_bytes());
}

#[test]
fn malformed_yaml_produces_regular_errors() {
    let texts: [(&[u8], &str); 12] = [
        (b"a: {", "unclosed"),
        (b"a: [1, {b: 2]", "expected '}' before ']'"),
        (b"a: ]", "unexpected"),
        (b"a: \"x", "unclosed double-quoted"),
        (b"a: 'x''", "unclosed single-quoted"),
        (b"a: \x00", "character U+0000 is not allowed in YAML"),
        (b"a: \xff", "UTF-8"),
        (b"\ta: 1", "tab characters"),
        (b"a: |\n    x\n  y\n", "indented less"),
        (b"|\n  a\n\xd1\x8f\n", "indented less"),
        (b"a: *x", "Unknown alias \"x\""),
        (b"a: 1\nb:\na:", "Duplicate key"),
    ];
    for (text, fragment) in texts {
        let error = validate(text).expect_err("an error");
        assert!(error.contains(fragment), "{error:?} has no {fragment:?}");
    }
}

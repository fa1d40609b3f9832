//! Checks that the files and tests that the guides for contributors mention exist.

use std::fs;
use std::path::{Path, PathBuf};

/// Asserts that the repository paths in the code spans of `document` exist, and returns their number.
fn assert_quoted_paths_exist(document: &str) -> usize {
    let text = fs::read_to_string(document).unwrap();
    let quoted = text.split('`').skip(1).step_by(2);
    let is_path = |word: &&str| {
        let first = word.split('/').next().unwrap();
        word.contains('/') && !word.contains(char::is_whitespace) && Path::new(first).exists()
    };
    let mut paths = 0;
    for path in quoted.filter(is_path) {
        // In the paths that `CONTRIBUTING.md` mentions, `NAME` and `KIND` are placeholders for the names of
        // files that a contributor adds.
        let fixed_parts = path
            .split('/')
            .take_while(|part| !part.contains("NAME") && *part != "KIND");
        let fixed_prefix: PathBuf = fixed_parts.collect();
        assert!(fixed_prefix.exists(), "{document} names {path}");
        paths += 1;
    }
    paths
}

#[test]
fn architecture_guide_paths_exist() {
    let paths = assert_quoted_paths_exist("ARCHITECTURE.md");
    // A mention outside a code span, or after an unbalanced backtick, would escape the check.
    let text = fs::read_to_string("ARCHITECTURE.md").unwrap();
    let mentions = ["src/", "tests/", "packaging/"].map(|dir| text.matches(dir).count());
    assert!(paths > 30, "{paths}");
    assert_eq!(
        paths,
        mentions.iter().sum::<usize>(),
        "ARCHITECTURE.md has a path outside a code span"
    );
}

/// Checks that the paths and the bats test mentioned in `CONTRIBUTING.md` exist.
#[test]
fn contributing_guide_references_exist() {
    let paths = assert_quoted_paths_exist("CONTRIBUTING.md");
    assert!(paths > 20, "{paths}");
    let text = fs::read_to_string("CONTRIBUTING.md").unwrap();
    let words = text.split("--only '").nth(1).unwrap().split('\'').next().unwrap();
    let tests = fs::read_dir("bats/vagga")
        .unwrap()
        .map(|file| file.unwrap().path());
    let mut tests = tests.filter(|path| path.extension().is_some_and(|e| e == "bats"));
    let named = |line: &str| line.starts_with("@test") && line.contains(words);
    assert!(
        tests.any(|path| fs::read_to_string(path).unwrap().lines().any(named)),
        "no test is called {words}"
    );
}

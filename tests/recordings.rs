//! Checks that the data of the previous release is recorded. The tests in `bats/recordings/` open the recordings.

use std::path::Path;

#[test]
fn previous_release_is_recorded() {
    let changelog = include_str!("../CHANGELOG.md");
    let mut versions = changelog.lines().filter_map(|line| line.strip_prefix("## "));
    assert_eq!(
        versions.next(),
        Some(env!("CARGO_PKG_VERSION")),
        "CHANGELOG.md must start with a section for the version in Cargo.toml"
    );
    let previous = versions.next().unwrap();
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/fixtures")
        .join(previous);
    for name in ["node.tar.gz", "operator.tar.gz"] {
        assert!(
            directory.join(name).exists(),
            "tests/fixtures/{previous} lacks {name}; run `bats/recordings/record PROGRAM_DIR {previous}` with that release"
        );
    }
}

//! Compatibility test with publicly available `vagga.yaml` files. Every file that vagga 0.8 accepted must
//! still be accepted and must list the same commands.
//!
//! The files are not part of the repository. They are read from `$SHARED_DIR/corpus`, which defaults to
//! `../shared/corpus`. The test is skipped if they are missing.

use std::path::{Path, PathBuf};

use serde_json::Value;
use vagga_project::config::ProjectConfig;
use vagga_project::testing::load_project;

/// Returns the corpus directory, or marks the test as skipped and returns `None`.
fn corpus_dir() -> Option<PathBuf> {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    let shared = match std::env::var_os("SHARED_DIR") {
        Some(dir) => PathBuf::from(dir),
        None => manifest.join("../shared"),
    };
    let dir = shared.join("corpus");
    if dir.join("oracle.json").is_file() {
        return Some(dir);
    }
    sys::testing::skip("needs the corpus in $SHARED_DIR/corpus");
    None
}

/// Copies a sample project from the corpus of real-world configurations to `into`, and renames its
/// configuration file to `vagga.yaml`. The expected results in `oracle.json` were recorded with the same
/// directory layout. Returns the project directory.
fn copy_project(corpus: &Path, key: &str, config: &str, into: &Path) -> PathBuf {
    let repository = key.split('/').next().unwrap_or(key);
    copy_tree(&corpus.join("vagga-yaml").join(repository), into);
    let config = into.join(config);
    let dir = config
        .parent()
        .expect("a configuration is in a folder")
        .to_path_buf();
    if config.file_name().is_some_and(|name| name != "vagga.yaml") {
        std::fs::rename(&config, dir.join("vagga.yaml")).expect("rename");
    }
    dir
}

fn copy_tree(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("create a directory");
    for entry in std::fs::read_dir(from).expect("read the corpus") {
        let entry = entry.expect("read the corpus");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("type of an entry").is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            let bytes = std::fs::read(entry.path()).expect("read a file");
            std::fs::write(target, bytes).expect("write a file");
        }
    }
}

/// Returns the names that `vagga list` prints: each command that does not start with an underscore, followed
/// by its aliases.
fn listed_command_names(config: &ProjectConfig) -> Vec<String> {
    let mut names = Vec::new();
    for (name, command) in config.commands.iter().filter(|(name, _)| !name.starts_with('_')) {
        names.push(name.clone());
        let aliases = command.common().aliases.iter();
        names.extend(
            aliases
                .filter(|a| !a.starts_with('_') && !config.commands.contains_key(*a))
                .cloned(),
        );
    }
    names
}

fn parse_list_output(list: &str) -> Vec<String> {
    let lines = list.lines().filter(|line| !line.starts_with(' '));
    lines
        .filter_map(|line| Some(line.split_whitespace().next()?.to_string()))
        .collect()
}

#[test]
fn matches_vagga_0_8_on_public_configurations() {
    let Some(corpus) = corpus_dir() else { return };
    let text = std::fs::read_to_string(corpus.join("oracle.json")).expect("read the oracle");
    let oracle: Value = serde_json::from_str(&text).expect("the oracle is JSON");
    let scratch = std::env::temp_dir().join(format!("vagga-corpus-{}", std::process::id()));
    let mut mismatches = Vec::new();
    for (i, (key, recorded)) in oracle.as_object().expect("a mapping").iter().enumerate() {
        let config = recorded["config"]
            .as_str()
            .expect("the name of the configuration");
        let dir = copy_project(&corpus, key, config, &scratch.join(i.to_string()));
        let loaded = load_project(&dir, &|_| None);
        match (recorded["accepted"].as_bool(), loaded) {
            (Some(true), Ok(project)) => {
                let expected = parse_list_output(recorded["list"].as_str().unwrap_or(""));
                let actual = listed_command_names(&project.config);
                if expected != actual {
                    mismatches.push(format!("{key}: expected {expected:?}, found {actual:?}"));
                }
            }
            (Some(true), Err(failure)) => mismatches.push(format!("{key}: {failure}")),
            (_, Ok(_)) => mismatches.push(format!("{key}: should have been refused")),
            (_, Err(failure)) => {
                assert_eq!(failure.exit, 126, "{key}");
                println!("{key} is refused, as it should be:\n{failure}");
            }
        }
    }
    std::fs::remove_dir_all(&scratch).expect("clean up");
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

//! Compares the version hashes of a corpus of public `vagga.yaml` files with the hashes that the original
//! vagga implementation computed.
//!
//! A hash must match unless it depends on something outside the corpus. The corpus is not part of the
//! repository, and the test is skipped without it.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::*;
use crate::testing::{owner_as_root_maps, storage_in};

fn corpus() -> Option<PathBuf> {
    let default = || sys::testing::repository_root().join("../shared");
    let shared = std::env::var_os("SHARED_DIR").map_or_else(default, PathBuf::from);
    Some(shared.join("corpus")).filter(|dir| dir.join("oracle.json").exists())
}

/// Computes the version hash of `container`, and returns it in the format of `oracle.json`. That file holds
/// the results of the original vagga implementation. The value is the hash on success, or the exit code on
/// failure.
fn actual_result(dir: &Path, container: &str) -> Value {
    let Ok(project) = crate::testing::load_project(dir, &|_| None) else {
        return serde_json::json!({ "exit": 126 });
    };
    let (ids, storage) = (owner_as_root_maps(dir), storage_in(dir));
    match version(&project, &storage, &ids, container) {
        Ok(version) => Value::String(version.hex()),
        Err(VersionHashError::NotReady(_)) => serde_json::json!({ "exit": 29 }),
        Err(VersionHashError::Failed(f) | VersionHashError::FailedInStep(f)) => {
            serde_json::json!({ "exit": f.exit, "message": f.message })
        }
    }
}

#[test]
fn hashes_match_the_original_vagga() {
    let Some(corpus) = corpus() else {
        return sys::testing::skip("needs the corpus in $SHARED_DIR/corpus");
    };
    let text = std::fs::read_to_string(corpus.join("oracle.json")).unwrap();
    let oracle: serde_json::Map<String, Value> = serde_json::from_str(&text).unwrap();
    let (mut equal, mut different) = (0, Vec::new());
    for (key, record) in &oracle {
        let repository = key.split('/').next().unwrap();
        let file = record["config"].as_str().unwrap();
        let dir = corpus.join("vagga-yaml").join(repository).join(file);
        for (container, expected) in record["hashes"].as_object().unwrap() {
            let ours = actual_result(dir.parent().unwrap(), container);
            let same = match expected {
                Value::String(_) => ours == *expected,
                _ => ours["exit"] == expected["exit"],
            };
            if same {
                equal += 1;
            } else {
                different.push(format!("{key} {container}: expected {expected}, got {ours}"))
            }
        }
    }
    println!("{equal} equal, {} different", different.len());
    assert!(different.is_empty(), "{equal} equal\n{}", different.join("\n"));
}

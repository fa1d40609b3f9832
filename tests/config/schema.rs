//! Checks that the JSON Schema of `vagga.yaml` is valid, and that it accepts everything that the
//! configuration parser accepts.
//!
//! Validation uses Python's `jsonschema` package, and is skipped if that package is not installed. See the
//! `corpus` module for the location of the sample configurations.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use common::config::json_schema::json_schema;
use common::config::{YamlDocument, load_text};
use serde_json::{Value, json};
use vagga_project::config::ProjectConfig;
use vagga_project::config::schema::CONFIG;

const VALIDATOR_SCRIPT: &str = r#"
import json, sys
from jsonschema import Draft202012Validator as Validator
given = json.load(sys.stdin)
Validator.check_schema(given["schema"])
validator = Validator(given["schema"])
for name, view in given["views"].items():
    errors = sorted(validator.iter_errors(view), key=lambda e: len(e.absolute_path))
    print(json.dumps([name, [list(map(str, e.absolute_path)) for e in errors]]))
"#;

/// Validates each JSON document against the schema and returns the paths of its errors. Returns `None` if
/// `jsonschema` is not installed.
fn validate_with_jsonschema(views: &[(String, Value)]) -> Option<Vec<(String, Value)>> {
    // Also try the system's Python. A Python that a version manager such as pyenv has installed cannot import
    // the packages of the Linux distribution.
    let has_jsonschema = |python: &&str| {
        let mut import = Command::new(python);
        import.args(["-c", "import jsonschema"]).stderr(Stdio::null());
        import.status().is_ok_and(|status| status.success())
    };
    let Some(python) = ["python3", "/usr/bin/python3"].into_iter().find(has_jsonschema) else {
        sys::testing::skip("python3-jsonschema is not installed");
        return None;
    };
    let views: serde_json::Map<String, Value> = views.iter().cloned().collect();
    let input = json!({ "schema": json_schema("urn:test", "vagga.yaml", &CONFIG), "views": views });
    let mut child = Command::new(python)
        .args(["-W", "ignore", "-c", VALIDATOR_SCRIPT])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("start python3");
    let mut stdin = child.stdin.take().expect("a pipe");
    stdin
        .write_all(input.to_string().as_bytes())
        .expect("write to python3");
    drop(stdin);
    let output = child.wait_with_output().expect("wait for python3");
    assert!(output.status.success(), "the schema itself is not valid");
    let lines = String::from_utf8(output.stdout).expect("text");
    let line = |line: &str| serde_json::from_str::<(String, Value)>(line).expect("a pair");
    Some(lines.lines().map(line).collect())
}

/// Recursively collects the YAML files in `dir`. Skips symlinks and hidden directories, because `.vagga`
/// contains whole root file systems with symlink cycles.
fn yaml_files(dir: &Path, into: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        match entry.file_type() {
            Ok(kind) if kind.is_dir() && !entry.file_name().as_encoded_bytes().starts_with(b".") => {
                yaml_files(&path, into);
            }
            Ok(kind) if kind.is_file() && path.extension().is_some_and(|e| e == "yaml" || e == "yml") => {
                into.push(path);
            }
            _ => {}
        }
    }
}

#[test]
fn yaml_search_skips_hidden_directories_and_symlinks() {
    let dir = std::env::temp_dir().join(format!("config-schema-{}", std::process::id()));
    fs::create_dir_all(dir.join("project/.vagga/root")).expect("create directories");
    for file in ["project/vagga.yaml", "project/.vagga/root/vagga.yaml"] {
        fs::write(dir.join(file), "").expect("write a file");
    }
    for link in ["project/cycle", "project/.vagga/root/cycle"] {
        symlink("..", dir.join(link)).expect("make a link");
    }
    let mut files = Vec::new();
    yaml_files(&dir, &mut files);
    fs::remove_dir_all(&dir).expect("remove the directory");
    assert_eq!(files, [dir.join("project/vagga.yaml")]);
}

#[test]
fn schema_accepts_every_config_that_the_parser_accepts() {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    let shared = std::env::var_os("SHARED_DIR").map_or_else(|| manifest.join("../shared"), PathBuf::from);
    let mut files = vec![manifest.join("vagga.yaml")];
    for dir in [shared.join("corpus/vagga-yaml"), manifest.join("examples")] {
        yaml_files(&dir, &mut files);
    }
    let mut views = Vec::new();
    for path in files {
        let accepted = YamlDocument::read(&path).decode::<ProjectConfig>(&CONFIG).is_ok();
        if accepted {
            views.push((path.display().to_string(), YamlDocument::read(&path).json_view()));
        }
    }
    assert!(views.len() >= 2, "the examples at least");
    println!("{} files", views.len());
    let Some(results) = validate_with_jsonschema(&views) else {
        return;
    };
    let rejected: Vec<_> = results
        .iter()
        .filter(|(_, errors)| *errors != json!([]))
        .collect();
    assert!(rejected.is_empty(), "{rejected:#?}");
}

#[test]
fn schema_and_parser_agree_on_valid_and_invalid_configs() {
    let invalid = [
        "foo: 1",
        "commands: 5",
        "commands: {a: !Command {container: c}}",
        "commands: {a: !Command {container: c, run: x, contianer: c}}",
        "commands: {a: !Command {container: c, run: x, user-id: -1}}",
        "commands: {a: !Command {container: c, run: []}}",
        "commands: {a: !Command {container: c, run: x, isolate-network: yes please}}",
        "commands: {a: !Supervise {mode: sometimes}}",
        "commands: {a: !Supervise {children: {b: !Command {container: c, run: x, restart: maybe}}}}",
        "commands: {a: !Command {container: c, run: x, volumes: {relative: !Empty}}}",
        "containers: {c: {uids: [a-b]}}",
        "containers: {c: {setup: 5}}",
        "containers: {c: {auto-clean: 1}}",
    ];
    let valid = [
        "",
        "_anything: [1, {a: b}]",
        "commands: {a: !Command {container: c, run: x, _note: 1, user-id: 0x10, environ: {V: 1.10}}}",
        "commands: {a: !Command {container: c, run: [1, true], work_dir: a, banner-delay: 1_0}}",
        "containers: {c: {setup: [!Sh x, !Copy {source: /work, path: /x, umask: 0o22}, !UbuntuUniverse], uids: [5, 7-9]}}",
        "containers: {c: {setup: , hosts-file-path: ~, volumes: {/x: !Tmpfs {size: 1 Mi}}}}",
    ];
    let mut views = Vec::new();
    for text in invalid.iter().chain(&valid) {
        let accepted = load_text::<ProjectConfig>("t", text, &CONFIG);
        assert_eq!(accepted.is_ok(), valid.contains(text), "{text}: {accepted:?}");
        views.push((text.to_string(), YamlDocument::parse("t", text).json_view()));
    }
    for (text, errors) in validate_with_jsonschema(&views).into_iter().flatten() {
        assert_eq!(
            errors == json!([]),
            valid.contains(&text.as_str()),
            "{text}: {errors}"
        );
    }
}

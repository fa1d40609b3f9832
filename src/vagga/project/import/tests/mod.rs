//! Tests that import whole projects. Each directory in `cases` holds a project and its expected `vagga.yaml`.
//! Set `UPDATE_DOCS=1` to regenerate the expected files.

mod semantics;

use std::fs;
use std::path::{Path, PathBuf};

use common::config::YamlDocument;
use sys::fs::LockedTempDir;

use super::*;
use crate::config::load_file;
use crate::testing::load_project;

fn import(dir: &Path, files: &[String]) -> Result<GeneratedVaggaConfig, VaggaError> {
    super::import(dir, files, ComposeHostInputs::default())
}

fn cases_dir() -> PathBuf {
    sys::testing::repository_root().join("src/vagga/project/import/tests/cases")
}

#[test]
fn imported_projects_match_snapshots() {
    let mut case_count = 0;
    for entry in fs::read_dir(cases_dir()).unwrap() {
        let dir = entry.unwrap().path();
        let written = import(&dir, &[]).unwrap_or_else(|e| panic!("{dir:?}: {e}"));
        let expected = dir.join("vagga.yaml");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            fs::write(&expected, &written.text).unwrap();
        }
        assert_eq!(written.text, fs::read_to_string(&expected).unwrap(), "{dir:?}");
        let loaded = load_file(YamlDocument::parse("vagga.yaml", &written.text));
        loaded.unwrap_or_else(|problems| panic!("{dir:?}: {problems}"));
        let project = load_project(&dir, &|_| None).unwrap();
        assert!(project.config.commands.contains_key("up"));
        case_count += 1;
    }
    assert!(case_count >= 4);
}

/// Creates a temporary project that contains `files`.
fn project(files: &[(&str, &str)]) -> LockedTempDir {
    let dir = LockedTempDir::new(&std::env::temp_dir(), "import").unwrap();
    for (name, text) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    dir
}

#[test]
fn huge_durations_are_limited_to_one_day() {
    let huge = "10000000000000000000s";
    let compose = format!(
        "services: {{web: {{image: a, stop_grace_period: {huge}, healthcheck: \
         {{test: x, retries: 3, interval: {huge}, timeout: {huge}, start_period: {huge}}}}}}}"
    );
    let dir = project(&[("compose.yaml", &compose)]);
    let text = import(dir.path(), &[]).unwrap().text;
    assert_eq!(text.matches("86400").count(), 4, "{text}");
    load_file(YamlDocument::parse("vagga.yaml", &text)).unwrap();
}

#[test]
fn errors_report_file_and_line() {
    let web = "services: {web: {image: a}}";
    for (files, part) in [
        (
            &[("compose.yaml", "services:\n  web:\n    image: ${TAG:?set it}\n")][..],
            "compose.yaml:3: required variable TAG is not set: set it",
        ),
        (&[("compose.yaml", "web:\n  image: a\n")], "no `services`"),
        (
            &[("compose.yaml", "services:\n  web:\n    ports: [80]\n")],
            "no service can be imported: compose.yaml:2: the service has neither",
        ),
        (
            &[("compose.yaml", "include: [other.yaml]")],
            "compose.yaml:1: include: other.yaml does not exist",
        ),
        (
            &[(
                "compose.yaml",
                "services: {web: {image: a, volumes: ['dta:/d']}}\nvolumes: {data: }",
            )],
            "compose.yaml:1: undefined volume \"dta\"",
        ),
        (
            &[("compose.yaml", "services: {web: {image: a, depends_on: [db]}}")],
            "compose.yaml:1: undefined service \"db\"",
        ),
        (&[("compose.yaml", "services: [")], "compose.yaml:1:"),
        (
            &[("compose.yaml", web), (".env", "A=1\nB=\"x\n")],
            ".env:2: invalid value of B: the closing \" is missing",
        ),
        (
            &[("Procfile", "web: a\nb\n")],
            "Procfile:2: expected NAME: COMMAND",
        ),
        (
            &[("Procfile", "web: a\n")],
            "cannot detect the project's language",
        ),
        (&[("go.mod", "")], "no Compose file or Procfile found"),
    ] {
        let dir = project(files);
        let error = import(dir.path(), &[]).unwrap_err();
        assert!(error.message.contains(part), "{files:?}: {error}");
        assert_eq!(error.exit, exit::LAUNCHER);
    }
}

#[test]
fn services_can_extend_their_own_file() {
    let derived_service =
        |name| format!("  {name}: {{ extends: {{ file: compose.yaml, service: middle }} }}\n");
    let derived_services: String = ["a", "b", "c"].map(derived_service).concat();
    let text = format!(
        "services:\n  base: {{ image: example.org/a, environment: {{ A: one, B: one }} }}\n  \
         middle: {{ extends: base, environment: {{ B: two }} }}\n{derived_services}"
    );
    let dir = project(&[("compose.yaml", &text)]);
    let written = import(dir.path(), &[]).unwrap().text;
    assert_eq!(written.matches("A: one, B: two").count(), 4, "{written}");
}

#[test]
fn cycles_of_extends_are_errors() {
    for text in [
        "services: { a: { extends: a } }",
        "services: { a: { extends: b }, b: { extends: a } }",
        "services: { a: { extends: { file: compose.yaml, service: a } } }",
        "services: { a: { extends: { file: other.yaml, service: b } } }",
    ] {
        let other = "services: { b: { extends: { file: compose.yaml, service: a } } }";
        let dir = project(&[("compose.yaml", text), ("other.yaml", other)]);
        let error = import(dir.path(), &[]).unwrap_err();
        assert!(error.message.contains("extends itself"), "{text}: {error}");
    }
}

#[test]
fn expansion_is_limited() {
    let doubling = |lines| "A=x\n".to_string() + &"A=$A$A\n".repeat(lines);
    let service =
        |command: &str| format!("services:\n  web: {{ image: example.org/a, command: [{command}] }}\n");
    let derived_services: String = (0..100)
        .map(|n| format!("  heir{n}: {{ extends: web }}\n"))
        .collect();
    for (env, compose, part) in [
        (doubling(40), service("x"), "expands to more than"),
        (doubling(20), service(&"$A,".repeat(100)), "expands to more than"),
        (
            doubling(20),
            service("x").replace("command", "x-large").replace("[x]", "$A") + &derived_services,
            "expands to more than",
        ),
        (
            format!("A={}", "${A:-".repeat(100_000)),
            service("x"),
            "nested more than",
        ),
    ] {
        let dir = project(&[(".env", &env), ("compose.yaml", &compose)]);
        let error = import(dir.path(), &[]).unwrap_err();
        assert!(error.message.contains(part), "{part}: {error}");
    }
}

#[test]
fn existing_config_is_not_overwritten() {
    let dir = project(&[("vagga.yaml", "mine")]);
    assert!(
        write(dir.path(), "other")
            .unwrap_err()
            .message
            .contains("already exists")
    );
    assert_eq!(fs::read_to_string(dir.path().join("vagga.yaml")).unwrap(), "mine");
}

/// Generates the `init` configuration for `dir` and checks that it loads and refers only to defined commands
/// and containers.
fn generate_starter_config(dir: &Path) -> GeneratedVaggaConfig {
    let written = init_config(dir).unwrap();
    let config = load_file(YamlDocument::parse("vagga.yaml", &written.text));
    let config = config.unwrap_or_else(|problems| panic!("{dir:?}: {problems}\n{}", written.text));
    let first = written.first_command.strip_prefix("vagga ").unwrap();
    assert!(config.commands.contains_key(first), "{dir:?}");
    for (name, command) in &config.commands {
        let command = format!("{command:?}");
        let uses_container = |name: &&String| command.contains(&format!("container: {name:?}"));
        assert!(
            config.containers.keys().any(|c| uses_container(&c)),
            "{dir:?}: {name}"
        );
    }
    written
}

#[test]
fn generates_starter_config_for_every_language() {
    for marker_file in crate::importable::MARKER_FILES {
        let text = if marker_file == "package.json" {
            r#"{"scripts":{"dev":"vite","other":"x"},"dependencies":{"pg":"8"}}"#
        } else {
            "FROM scratch\npsycopg pgx \"pg\""
        };
        for extra_file in [
            "uv.lock",
            "poetry.lock",
            "Pipfile.lock",
            "yarn.lock",
            "manage.py",
            "other",
        ] {
            let dir = project(&[(marker_file, text), (extra_file, "")]);
            let written = generate_starter_config(dir.path());
            let has_database = !["Dockerfile", "composer.json"].contains(&marker_file);
            assert_eq!(
                written.text.contains("_test-services"),
                has_database,
                "{marker_file}"
            );
        }
    }
}

#[test]
fn project_components_get_distinct_names() {
    let dir = project(&[("go.mod", ""), ("requirements.txt", "flask")]);
    for (path, text) in [
        (
            "web/package.json",
            r#"{"scripts":{"test":"x"}, "packageManager":"pnpm@10.1.0+sha512.x"}"#,
        ),
        ("services/api/Cargo.toml", ""),
        ("services/api/go.mod", "a workspace of the go.mod above"),
        ("docs/package.json", "{}"),
        ("web/node_modules/x/package.json", "{}"),
    ] {
        let path = dir.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let text = generate_starter_config(dir.path()).text;
    let config = load_file(YamlDocument::parse("vagga.yaml", &text)).unwrap();
    let containers: Vec<&str> = config.containers.keys().map(String::as_str).collect();
    assert_eq!(containers, ["api", "go", "python", "web"], "{text}");
    for part in [
        "  test: ",
        "  go-test: ",
        "  web-test: ",
        "  api-cargo: ",
        "work-dir: services/api",
        "pnpm@10.1.0",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

/// Checks that the recorded configurations match the output of `vagga init` for the projects in
/// `vagga-tests/languages`, which the shell tests run. Set `UPDATE_DOCS=1` to record them again.
#[test]
fn examples_match_init_output() {
    const MARK: &str = "<!-- test: check=\"made by `vagga init` in vagga-tests/languages/";
    let sources = sys::testing::repository_root();
    let page = sources.join("bats/vagga/examples/languages.md");
    let text = fs::read_to_string(&page).unwrap();
    let mut parts = text.split(MARK);
    let mut expected = parts.next().unwrap().to_string();
    let scratch = project(&[]);
    for part in parts {
        let (name, rest) = part.split_once('"').unwrap();
        let (head, rest) = rest.split_once('\n').unwrap();
        let (_, after_block) = rest.split_once("```\n").unwrap();
        let mut dir = sources.join("vagga-tests/languages").join(name);
        // The fixture is not named `Cargo.toml`, because Cargo would treat it as a package of this
        // repository.
        if let Ok(manifest) = fs::read(dir.join("manifest.toml")) {
            dir = scratch.path().join(name);
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("Cargo.toml"), manifest).unwrap();
        }
        let written = generate_starter_config(&dir).text;
        let recipe: String = written
            .split_inclusive('\n')
            .skip_while(|line| line.starts_with('#'))
            .collect();
        expected += &format!("{MARK}{name}\"{head}\n```yaml\n{recipe}```\n{after_block}");
    }
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&page, &expected).unwrap();
    }
    assert!(
        expected == fs::read_to_string(&page).unwrap(),
        "UPDATE_DOCS=1 prints {page:?} anew"
    );
    assert!(expected.contains(MARK));
}

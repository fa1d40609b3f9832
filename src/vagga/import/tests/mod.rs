//! Tests that import whole projects. Each directory in `cases` holds a project and its expected `vagga.yaml`.
//! Set `UPDATE_DOCS=1` to regenerate the expected files.

use std::fs;
use std::path::{Path, PathBuf};

use super::*;
use crate::config::Document;
use crate::sys::fs::Scratch;
use crate::vagga::config::{load_file, load_project};

fn cases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/vagga/import/tests/cases")
}

#[test]
fn projects_are_taken_over_as_recorded() {
    let mut number = 0;
    for entry in fs::read_dir(cases()).unwrap() {
        let dir = entry.unwrap().path();
        let written = import(&dir, &[]).unwrap_or_else(|e| panic!("{dir:?}: {e}"));
        let expected = dir.join("vagga.yaml");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            fs::write(&expected, &written.text).unwrap();
        }
        assert_eq!(written.text, fs::read_to_string(&expected).unwrap(), "{dir:?}");
        let sound = load_file(Document::parse("vagga.yaml", &written.text));
        sound.unwrap_or_else(|problems| panic!("{dir:?}: {problems}"));
        let project = load_project(&dir, &|_| None).unwrap();
        assert!(project.config.commands.contains_key("up"));
        number += 1;
    }
    assert!(number >= 4);
}

/// Creates a temporary project that contains `files`.
fn project(files: &[(&str, &str)]) -> Scratch {
    let dir = Scratch::new(&std::env::temp_dir(), "import").unwrap();
    for (name, text) in files {
        fs::write(dir.path().join(name), text).unwrap();
    }
    dir
}

#[test]
fn mistakes_are_told_with_their_line() {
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
    let heir = |name| format!("  {name}: {{ extends: {{ file: compose.yaml, service: middle }} }}\n");
    let heirs: String = ["a", "b", "c"].map(heir).concat();
    let text = format!(
        "services:\n  base: {{ image: example.org/a, environment: {{ A: one, B: one }} }}\n  \
         middle: {{ extends: base, environment: {{ B: two }} }}\n{heirs}"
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
    let heirs: String = (0..100)
        .map(|n| format!("  heir{n}: {{ extends: web }}\n"))
        .collect();
    for (env, compose, part) in [
        (doubling(40), service("x"), "expands to more than"),
        (doubling(20), service(&"$A,".repeat(100)), "expands to more than"),
        (
            doubling(20),
            service("x").replace("command", "x-large").replace("[x]", "$A") + &heirs,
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
fn nothing_is_overwritten() {
    let dir = project(&[("vagga.yaml", "mine")]);
    assert!(write(dir.path(), "other")
        .unwrap_err()
        .message
        .contains("already exists"));
    assert_eq!(fs::read_to_string(dir.path().join("vagga.yaml")).unwrap(), "mine");
}

/// Generates the `_init` configuration for `dir` and checks that it loads and refers only to defined commands
/// and containers.
fn first_file(dir: &Path) -> Written {
    let written = begin(dir).unwrap();
    let config = load_file(Document::parse("vagga.yaml", &written.text));
    let config = config.unwrap_or_else(|problems| panic!("{dir:?}: {problems}\n{}", written.text));
    let first = written.first.strip_prefix("vagga ").unwrap();
    assert!(config.commands.contains_key(first), "{dir:?}");
    for (name, command) in &config.commands {
        let command = format!("{command:?}");
        let known = |name: &&String| command.contains(&format!("container: {name:?}"));
        assert!(config.containers.keys().any(|c| known(&c)), "{dir:?}: {name}");
    }
    written
}

#[test]
fn a_first_file_for_every_language() {
    for sign in language::SIGNS {
        let text = if sign == "package.json" {
            r#"{"scripts":{"dev":"vite","other":"x"},"dependencies":{"pg":"8"}}"#
        } else {
            "FROM scratch\npsycopg pgx \"pg\""
        };
        for more in [
            "uv.lock",
            "poetry.lock",
            "Pipfile.lock",
            "yarn.lock",
            "manage.py",
            "other",
        ] {
            let dir = project(&[(sign, text), (more, "")]);
            let written = first_file(dir.path());
            let has_database = !["Dockerfile", "composer.json"].contains(&sign);
            assert_eq!(written.text.contains("_test-services"), has_database, "{sign}");
        }
    }
}

#[test]
fn parts_of_a_project_have_names_of_their_own() {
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
    let text = first_file(dir.path()).text;
    let config = load_file(Document::parse("vagga.yaml", &text)).unwrap();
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

/// Checks that the recipes in the manual match the output of `_init` for the projects in
/// `vagga-tests/languages`, which the shell tests run. Set `UPDATE_DOCS=1` to regenerate the recipes.
#[test]
fn the_manual_has_what_init_writes() {
    const MARK: &str = "<!-- test: check=\"made by `vagga _init` in vagga-tests/languages/";
    let sources = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = sources.join("docs/development/languages.md");
    let text = fs::read_to_string(&page).unwrap();
    let mut parts = text.split(MARK);
    let mut expected = parts.next().unwrap().to_string();
    let scratch = project(&[]);
    for part in parts {
        let (name, rest) = part.split_once('"').unwrap();
        let (head, rest) = rest.split_once('\n').unwrap();
        let (_, behind) = rest.split_once("```\n").unwrap();
        let mut dir = sources.join("vagga-tests/languages").join(name);
        // The fixture is not named `Cargo.toml`, because Cargo would treat it as a package of this
        // repository.
        if let Ok(manifest) = fs::read(dir.join("manifest.toml")) {
            dir = scratch.path().join(name);
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("Cargo.toml"), manifest).unwrap();
        }
        let written = first_file(&dir).text;
        let recipe: String = written
            .split_inclusive('\n')
            .skip_while(|line| line.starts_with('#'))
            .collect();
        expected += &format!("{MARK}{name}\"{head}\n```yaml\n{recipe}```\n{behind}");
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

//! Finds the files from which a `vagga.yaml` can be generated.

use std::collections::BTreeSet;
use std::path::Path;

/// A file from which `vagga.yaml` can be generated. Each variant holds the file name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportableProjectFile {
    /// A Docker Compose file.
    Compose(&'static str),
    Procfile(&'static str),
    /// A Dockerfile or a file that identifies the project's language.
    Project(&'static str),
}

/// Files that identify a project's language, in order of precedence. `Dockerfile` is the fallback if no
/// language is detected.
pub const MARKER_FILES: [&str; 9] = [
    "pyproject.toml",
    "requirements.txt",
    "Pipfile",
    "package.json",
    "Cargo.toml",
    "go.mod",
    "Gemfile",
    "composer.json",
    "Dockerfile",
];

/// Procfile names in order of preference, with the development variant first.
const PROCFILES: [&str; 2] = ["Procfile.dev", "Procfile"];

/// Returns the best file in `dir` from which to generate `vagga.yaml`. A Compose file is preferred, then a
/// Procfile, then a Dockerfile or a file that identifies the language, such as `Cargo.toml`.
pub fn detect_source(dir: &Path) -> Option<ImportableProjectFile> {
    let exists = |name: &&&'static str| dir.join(name).is_file();
    let compose = vagga_compose::COMPOSE_FILE_NAMES
        .iter()
        .find(exists)
        .map(|name| ImportableProjectFile::Compose(name));
    let procfile = || {
        PROCFILES
            .iter()
            .find(exists)
            .map(|name| ImportableProjectFile::Procfile(name))
    };
    let language_marker = || {
        MARKER_FILES
            .iter()
            .find(exists)
            .map(|name| ImportableProjectFile::Project(name))
    };
    compose.or_else(procfile).or_else(language_marker)
}

/// Lists the files in `dir` and its direct subdirectories whose names suggest a Compose file.
pub fn compose_file_candidates(dir: &Path) -> Vec<String> {
    const MAX_CANDIDATES: usize = 10;
    let names = |dir: &Path| {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        BTreeSet::from_iter(entries.filter_map(|entry| entry.file_name().into_string().ok()))
    };
    let stem = |name: &str| {
        Some(
            name.strip_suffix(".yml")
                .or(name.strip_suffix(".yaml"))?
                .to_owned(),
        )
    };
    let has_compose_name = |name: &String| stem(name).is_some_and(|stem| stem.contains("compose"));
    let (mut candidates, mut nested) = (Vec::new(), Vec::new());
    for name in names(dir) {
        nested.extend(
            names(&dir.join(&name))
                .into_iter()
                .filter(has_compose_name)
                .map(|file| format!("{name}/{file}")),
        );
        if has_compose_name(&name)
            || matches!(
                stem(&name).as_deref(),
                Some("local" | "production" | "docker-stack")
            )
        {
            candidates.push(name);
        }
    }
    candidates
        .into_iter()
        .chain(nested)
        .take(MAX_CANDIDATES)
        .collect()
}

/// Returns the next step for a user who runs vagga in `dir`, which belongs to no project.
pub fn missing_project_hint(dir: &Path) -> String {
    let candidates = compose_file_candidates(dir);
    let (name, command) = match (candidates.first(), detect_source(dir)) {
        (Some(first), _) => {
            return format!(
                "found {}; select a Compose file with -f, as in `vagga -f {first} COMMAND`",
                candidates.join(", ")
            );
        }
        (None, Some(ImportableProjectFile::Procfile(name))) => (name, "import"),
        (None, Some(ImportableProjectFile::Project(name))) => (name, "init"),
        _ => return "change to the project's directory; `vagga --help` lists the commands".into(),
    };
    format!("found {name}; run `vagga {command}` to generate a vagga.yaml from it")
}

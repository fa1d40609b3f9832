//! Generates a `vagga.yaml` from a Compose file, a Procfile or the project's language, for `vagga import` and
//! `vagga init`.
//!
//! Anything that cannot be converted becomes a comment with its source line, so nothing is guessed silently.

mod compose;
pub mod language;
mod procfile;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;
use vagga_base::yaml::{GeneratedYamlMappingEntry, GeneratedYamlValue, render_document};
use vagga_compose::ComposeProject;

use sys::path::ConfinedRootDir;

use vagga_base::failure::{VaggaError, exit};
use vagga_compose::variables::ComposeHostInputs;

/// A generated `vagga.yaml` and the messages to show to the user.
#[derive(Debug, Default)]
pub struct GeneratedVaggaConfig {
    /// Contents of `vagga.yaml`.
    pub text: String,
    /// Descriptions of the settings that vagga does not support or handles differently.
    pub notes: Vec<String>,
    /// The command line that the user should run first.
    pub first_command: String,
    /// The project that was translated. It has no files if the source is not a Compose file.
    pub compose: ComposeProject,
}

/// A file from which `vagga.yaml` can be generated. Each variant holds the file name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportableProjectFile {
    /// A Docker Compose file.
    Compose(&'static str),
    Procfile(&'static str),
    /// A Dockerfile or a file that identifies the project's language.
    Project(&'static str),
}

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
        language::MARKER_FILES
            .iter()
            .find(exists)
            .map(|name| ImportableProjectFile::Project(name))
    };
    compose.or_else(procfile).or_else(language_marker)
}

/// Lists the files in `dir` and its direct subdirectories whose names suggest a Compose file.
fn compose_file_candidates(dir: &Path) -> Vec<String> {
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

/// Converts `files` in `dir`, or the detected Compose file or Procfile if `files` is empty.
///
/// Fails with exit code 121 if there is nothing to import or a file cannot be read.
pub fn import(
    dir: &Path,
    files: &[String],
    host: ComposeHostInputs,
) -> Result<GeneratedVaggaConfig, VaggaError> {
    let project = ConfinedRootDir::open(dir)
        .map_err(|e| fail(format!("cannot open the project directory {dir:?}: {e}")))?;
    let is_procfile = |name: &str| {
        let name = name.rsplit('/').next().unwrap_or_default();
        name.starts_with("Procfile")
    };
    let generated = match (files, detect_source(dir)) {
        ([file], _) if is_procfile(file) => procfile::translate(&project, file),
        ([_, ..], _) | (_, Some(ImportableProjectFile::Compose(_))) => {
            ComposeProject::load(&project, files, host).and_then(compose::translate)
        }
        (_, Some(ImportableProjectFile::Procfile(name))) => procfile::translate(&project, name),
        (_, source) => {
            let hint = match (compose_file_candidates(dir).join(", ").as_str(), source) {
                ("", Some(ImportableProjectFile::Project(name))) => {
                    format!("run `vagga init` to generate a vagga.yaml from {name}")
                }
                ("", _) => "specify the file: `vagga import FILE`".into(),
                (names, _) => format!("found {names}; specify the file: `vagga import FILE`"),
            };
            return Err(fail(format!("no Compose file or Procfile found in {dir:?}")).with_hint(hint));
        }
    };
    generated.map_err(fail)
}

/// Returns a `vagga.yaml` that reads the Compose `files` at each run.
pub fn referring_config(files: &[String]) -> String {
    let files = (!files.is_empty()).then(|| ("files", GeneratedYamlValue::texts(files)));
    let mut entry = GeneratedYamlMappingEntry::new("compose", GeneratedYamlValue::map(files));
    entry.comments = vec![
        "vagga reads the Compose file and .env at each run. `vagga check` lists the differences from".into(),
        "Docker Compose. You can add your own `containers` and `commands` to this file.".into(),
    ];
    render_document(&[entry])
}

/// Generates a starter configuration for the language of the project in `dir`.
///
/// Fails with exit code 121 if no language is recognized.
pub fn init_config(dir: &Path) -> Result<GeneratedVaggaConfig, VaggaError> {
    let project = ConfinedRootDir::open(dir)
        .map_err(|e| fail(format!("cannot open the project directory {dir:?}: {e}")))?;
    language::translate(&project).map_err(|reason| match detect_source(dir) {
        Some(ImportableProjectFile::Compose(name) | ImportableProjectFile::Procfile(name)) => {
            fail(reason).with_hint(format!("run `vagga import` to convert {name}"))
        }
        _ => fail(reason),
    })
}

/// Writes `text` to `vagga.yaml` in `dir`. Fails with exit code 121 if the file already exists or cannot be
/// written.
pub fn write(dir: &Path, text: &str) -> Result<(), VaggaError> {
    const NAME: &str = "vagga.yaml";
    let root = ConfinedRootDir::open(dir)
        .map_err(|e| fail(format!("cannot open the project directory {dir:?}: {e}")))?;
    let mut file = root.create_new(NAME, 0o644).map_err(|e| match e.kind() {
        io::ErrorKind::AlreadyExists => fail(format!("{NAME} already exists and was not overwritten"))
            .with_hint(
                "a vagga.yaml with the key `compose: {}` reads the Compose file at each run and needs no new \
                 import; use `--stdout` to print the generated configuration",
            ),
        _ => fail(format!("cannot write {NAME}: {e}")),
    })?;
    file.write_all(text.as_bytes()).map_err(|e| {
        let _ = root.unlink(NAME);
        fail(format!("cannot write {NAME}: {e}"))
    })
}

fn fail(message: String) -> VaggaError {
    VaggaError::new(message).with_exit(exit::LAUNCHER)
}

#[cfg(test)]
mod tests;

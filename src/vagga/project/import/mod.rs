//! Generates a `vagga.yaml` from a Compose file, a Procfile or the project's language, for `vagga import` and
//! `vagga init`.
//!
//! Anything that cannot be converted becomes a comment with its source line, so nothing is guessed silently.

mod compose;
pub mod language;
mod procfile;

use std::io::{self, Write};
use std::path::Path;
use vagga_base::yaml::{GeneratedYamlMappingEntry, GeneratedYamlValue, render_document};
use vagga_compose::ComposeProject;

use sys::path::ConfinedRootDir;

use vagga_base::failure::{VaggaError, exit};
use vagga_compose::variables::ComposeHostInputs;

use crate::importable::{ImportableProjectFile, compose_file_candidates, detect_source};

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

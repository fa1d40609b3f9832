//! Generates `vagga.yaml`. `vagga _import` converts a Compose file or Procfile into a ready-to-run
//! configuration, and `vagga _init` creates a starter file for the project's language.
//!
//! Anything that cannot be converted becomes a comment with its source line, so nothing is guessed silently.
//! Apart from reading project files, the conversion does no I/O.

pub mod compose;
mod dotenv;
mod interpolate;
pub mod language;
mod procfile;
mod words;
mod yaml;

use std::io::{self, Write};
use std::path::Path;

use crate::sys::path::{leads_out, Root};
use crate::vagga::failure::{exit, Failure};

/// Size limit for an imported file.
const MAX: u64 = 1 << 20;

/// A warning about an imported setting that vagga does not support or handles differently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    /// Source location as `FILE:LINE`.
    pub at: String,
    /// Description of the difference and the suggested action.
    pub text: String,
}

impl Note {
    /// Creates a warning for the source line at `location`.
    pub fn new(at: &str, text: impl Into<String>) -> Note {
        Note {
            at: at.into(),
            text: text.into(),
        }
    }

    /// Formats the warning as `FILE:LINE: TEXT`.
    fn line(&self) -> String {
        format!("{}: {}", self.at, self.text)
    }
}

/// A generated `vagga.yaml` and the messages to show to the user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Written {
    /// Contents of `vagga.yaml`.
    pub text: String,
    /// Important messages to print immediately. Other warnings appear only as comments in the file.
    pub notes: Vec<String>,
    /// The command line that the user should run first.
    pub first: String,
    /// An image reference that has no registry host, if the configuration uses one.
    pub short_name: Option<String>,
}

/// A file from which `vagga.yaml` can be generated. Each variant holds the file name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// A Docker Compose file.
    Compose(&'static str),
    Procfile(&'static str),
    /// A Dockerfile or a file that identifies the project's language.
    Project(&'static str),
}

/// Procfile names in order of preference, with the development variant first.
const PROCFILES: [&str; 2] = ["Procfile.dev", "Procfile"];

/// Returns the best source file in `dir`: a Compose file, then a Procfile, then a language marker or
/// Dockerfile.
pub fn found(dir: &Path) -> Option<Found> {
    let is_there = |name: &&&'static str| dir.join(name).is_file();
    let compose = compose::NAMES
        .iter()
        .find(is_there)
        .map(|name| Found::Compose(name));
    let procfile = || PROCFILES.iter().find(is_there).map(|name| Found::Procfile(name));
    let others = || {
        language::SIGNS
            .iter()
            .find(is_there)
            .map(|name| Found::Project(name))
    };
    compose.or_else(procfile).or_else(others)
}

/// Converts `files` in `dir`, or the detected Compose file or Procfile if `files` is empty.
///
/// Fails with exit code 121 if there is nothing to import or a file cannot be read.
pub fn import(dir: &Path, files: &[String]) -> Result<Written, Failure> {
    let project = Root::open(dir).map_err(|e| fail(format!("{dir:?}: {e}")))?;
    let is_procfile = |name: &str| {
        let name = name.rsplit('/').next().unwrap_or_default();
        name.starts_with("Procfile")
    };
    let written = match (files, found(dir)) {
        ([file], _) if is_procfile(file) => procfile::translate(&project, file),
        ([_, ..], _) => compose::translate(&project, files),
        (_, Some(Found::Compose(name))) => {
            compose::usual(&project, dir, name).and_then(|files| compose::translate(&project, &files))
        }
        (_, Some(Found::Procfile(name))) => procfile::translate(&project, name),
        (_, Some(Found::Project(name))) => {
            let text = format!("no Compose file or Procfile found in {dir:?}");
            return Err(
                fail(text).with_hint(format!("run `vagga _init` to generate a vagga.yaml from {name}"))
            );
        }
        (_, None) => {
            let text = format!("no Compose file or Procfile found in {dir:?}");
            return Err(fail(text).with_hint("specify the file: `vagga _import FILE`"));
        }
    };
    written.map_err(fail)
}

/// Generates a starter configuration for the language of the project in `dir`.
///
/// Fails with exit code 121 if no language is recognized.
pub fn begin(dir: &Path) -> Result<Written, Failure> {
    let project = Root::open(dir).map_err(|e| fail(format!("{dir:?}: {e}")))?;
    language::translate(&project).map_err(|why| match found(dir) {
        Some(Found::Compose(name) | Found::Procfile(name)) => {
            fail(why).with_hint(format!("run `vagga _import` to convert {name}"))
        }
        _ => fail(why),
    })
}

/// Writes `text` to `vagga.yaml` in `dir`. Fails with exit code 121 if the file already exists or cannot be
/// written.
pub fn write(dir: &Path, text: &str) -> Result<(), Failure> {
    const NAME: &str = "vagga.yaml";
    let root = Root::open(dir).map_err(|e| fail(format!("{dir:?}: {e}")))?;
    let mut file = root.create_new(NAME, 0o644).map_err(|e| match e.kind() {
        io::ErrorKind::AlreadyExists => fail(format!("{NAME} already exists and was not overwritten"))
            .with_hint("use `--stdout` to print the generated file instead"),
        _ => fail(format!("cannot write {NAME}: {e}")),
    })?;
    file.write_all(text.as_bytes()).map_err(|e| {
        let _ = root.unlink(NAME);
        fail(format!("cannot write {NAME}: {e}"))
    })
}

fn fail(message: String) -> Failure {
    Failure::new(message).with_exit(exit::LAUNCHER)
}

/// Reads a UTF-8 file inside the project. Returns `None` if it does not exist.
fn read(project: &Root, path: &str) -> Result<Option<String>, String> {
    use io::Read;
    let mut bytes = Vec::new();
    let file = match project.read_inside(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) if leads_out(&e) => {
            return Err(format!(
                "{path}: the path points outside the project; copy the file into the project"
            ))
        }
        Err(e) => return Err(format!("{path}: {e}")),
        Ok(file) => file,
    };
    file.take(MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(|e| format!("{path}: {e}"))?;
    match String::from_utf8(bytes) {
        Ok(text) if text.len() as u64 <= MAX => Ok(Some(text)),
        Ok(_) => Err(format!(
            "{path}: the file is larger than {MAX} bytes, which is the limit for an import; check that it \
             is the right file"
        )),
        Err(_) => Err(format!(
            "{path}: the file is not valid UTF-8; convert it to UTF-8 and import it again"
        )),
    }
}

#[cfg(test)]
mod tests;

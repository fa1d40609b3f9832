//! `vagga _import`: a compose file or a Procfile as a `vagga.yaml` that runs as it is; `vagga _init`: a first
//! file for the language of a project.
//!
//! What has no counterpart becomes a comment with the line that it comes from: nothing is guessed in silence.
//! The translation is pure but for reading files of the project.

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

/// Largest file that is read, bytes.
const MAX: u64 = 1 << 20;

/// Something that has no counterpart, or another one than people may think.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    /// `FILE:LINE`.
    pub at: String,
    /// What, and what to do.
    pub text: String,
}

impl Note {
    /// A note about a line.
    pub fn new(at: &str, text: impl Into<String>) -> Note {
        Note {
            at: at.into(),
            text: text.into(),
        }
    }

    /// As a comment.
    fn line(&self) -> String {
        format!("{}: {}", self.at, self.text)
    }
}

/// A file to be written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Written {
    /// The `vagga.yaml`.
    pub text: String,
    /// What people should know at once; the rest is in the comments.
    pub notes: Vec<String>,
    /// The command to begin with.
    pub first: String,
    /// An image without the host of its registry, if there is one.
    pub short_name: Option<String>,
}

/// What a project has that can be taken over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// A compose file.
    Compose(&'static str),
    /// A Procfile.
    Procfile(&'static str),
    /// Files of a language, or a Dockerfile.
    Project(&'static str),
}

/// Procfiles, that for development first.
const PROCFILES: [&str; 2] = ["Procfile.dev", "Procfile"];

/// What is in a directory, the most telling first.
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

/// Translates what is found in a directory, or these files of it.
///
/// Errors: exit 121; nothing to take over, files that cannot be read.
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

/// A first file for the language of a directory.
///
/// Errors: exit 121; no language is known there.
pub fn begin(dir: &Path) -> Result<Written, Failure> {
    let project = Root::open(dir).map_err(|e| fail(format!("{dir:?}: {e}")))?;
    language::translate(&project).map_err(|why| match found(dir) {
        Some(Found::Compose(name) | Found::Procfile(name)) => {
            fail(why).with_hint(format!("run `vagga _import` to convert {name}"))
        }
        _ => fail(why),
    })
}

/// Writes the file, unless there is one.
///
/// Errors: exit 121.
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

/// A text of the project.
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

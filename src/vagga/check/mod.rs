//! Implements `vagga _check`, which reports all problems in a configuration at once. Nothing is built, run or
//! changed.
//!
//! The loader reports problems within a single file. This module and [`cross`] check the references between
//! containers and commands, and locate each finding in the file that defines the item.

mod lints;
mod networks;
mod places;

use std::collections::btree_map::Entry;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::config::cross::{self, Finding, Severity};
use super::config::load::{self, Reading, Unread};
use super::config::lookup::{self, Found};
use super::config::{settings_files, Origins};
use super::failure::Failure;
use crate::config::problem::{Problem, Problems, Stage};
use crate::config::source::START;
use crate::config::Document;

/// The result of `vagga _check`: the formatted problems and their counts.
#[derive(Debug, Default)]
pub struct Report {
    /// The problems, formatted for display with one block each. Empty if there are none.
    pub text: String,
    pub errors: usize,
    pub warnings: usize,
}

impl Report {
    fn add(&mut self, problems: &Problems) {
        let is_warning = |p: &&Problem| p.stage == Stage::Finding { error: false };
        let warnings = problems.list.iter().filter(is_warning).count();
        self.warnings += warnings;
        // A missing key produces two entries but counts as one error.
        let second_lines = |p: &&Problem| {
            matches!(&p.stage, Stage::Decode(_)) && !p.excerpt && p.text.starts_with("missing field")
        };
        self.errors += problems.list.len() - warnings - problems.list.iter().filter(second_lines).count();
        if !problems.list.is_empty() {
            self.text.push_str(&format!("{problems}\n"));
        }
    }
}

/// Checks the configuration files, mixins and settings of the project that contains the absolute path `cwd`.
///
/// Fails with exit code 126 if there is no project.
pub fn project(cwd: &Path, env: &dyn Fn(&str) -> Option<String>) -> Result<Report, Failure> {
    let found = lookup::find(cwd)?;
    let mut report = files(&found, true);
    if let Err(failure) = settings_files::read(&found.root, env) {
        report
            .text
            .push_str(&format!("{}\n", failure.report().trim_end()));
        report.errors += 1;
    }
    Ok(report)
}

/// Checks one file and its mixins, as if it were the only configuration file of a project in its directory.
pub fn file(path: &Path) -> Report {
    let root = match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    };
    let dir = std::path::absolute(root).unwrap_or_else(|_| root.to_path_buf());
    let found = Found {
        top: lookup::top(&dir).unwrap_or(&dir).to_path_buf(),
        root: root.to_path_buf(),
        main: Some(path.to_path_buf()),
        local: Vec::new(),
    };
    files(&found, false)
}

/// Checks a set of configuration files. `is_complete` means that they are the whole configuration, so
/// unreferenced containers can be reported as unused.
fn files(found: &Found, complete: bool) -> Report {
    let reading = load::read_files(found, true);
    let mut findings = cross::findings(&reading.config);
    let sound = reading.unread.is_empty();
    findings.extend(lints::findings(&reading.config, &found.root, complete && sound));
    let mut files = by_file(reading, findings, found);
    for problems in files.values_mut() {
        problems.sort();
    }
    let mut report = Report::default();
    files.values().for_each(|problems| report.add(problems));
    report
}

/// Groups load errors and findings by the file in which they occur.
fn by_file(reading: Reading, findings: Vec<Finding>, found: &Found) -> BTreeMap<PathBuf, Problems> {
    let Reading {
        origins,
        unread,
        refused,
        ..
    } = reading;
    let main = found.main.clone().unwrap_or_else(|| found.root.clone());
    let mut files: BTreeMap<PathBuf, Problems> = BTreeMap::new();
    for file in unread {
        files.insert(file.path, file.problems);
    }
    for Unread { path, problems } in refused {
        match files.entry(path) {
            Entry::Vacant(free) => drop(free.insert(problems)),
            Entry::Occupied(mut file) => file.get_mut().list.extend(problems.list),
        }
    }
    let mut documents: BTreeMap<PathBuf, Document> = BTreeMap::new();
    for finding in findings {
        let path = origin(&finding, &origins).unwrap_or(&main);
        let document = documents
            .entry(path.clone())
            .or_insert_with(|| load::document(found, path));
        let problems = files.entry(path.clone()).or_insert_with(|| Problems {
            sources: document.sources().clone(),
            list: Vec::new(),
        });
        problems.list.push(placed(&finding, document));
    }
    files
}

/// Returns the file that defines the command or container that `finding` refers to.
fn origin<'a>(finding: &Finding, origins: &'a Origins) -> Option<&'a PathBuf> {
    let name = finding.path.get(1)?;
    match finding.path.first().map(String::as_str) {
        Some("commands") => origins.commands.get(name),
        Some("containers") => origins.containers.get(name),
        _ => None,
    }
}

fn placed(finding: &Finding, document: &Document) -> Problem {
    let stage = Stage::Finding {
        error: finding.severity != Severity::Doubtful,
    };
    let place = document.place_of(&finding.path).unwrap_or(START);
    Problem::new(stage, place, finding.text.clone())
}

#[cfg(test)]
mod tests;

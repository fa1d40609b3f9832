//! Decides what a build gets in place of an environment file that has a production version.
//!
//! A build cannot get secrets, which are decrypted only when a container starts. `COPY` reads a substitute instead:
//! the development file with the unencrypted production values, below a line that identifies it. Every checkout thus
//! puts the file into the same places, even one without `.env`. The export empties those copies, and the container
//! gets the production file there.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use vagga_project::config::{SetupStep, VaggaProject};
use vagga_project::dockerfile::substitutes::FileSubstitutes;

use super::production_values::{ProductionValues, ValuesByName};
use super::{ciphertext, env_files, env_text};
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::readers;

/// Returns the untracked files from which the hints let the user import the production values of the files `paths`.
/// A file that the project names is read for its own sake.
pub fn import_sources<'a>(
    values: &ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    paths: impl IntoIterator<Item = &'a String>,
) -> BTreeSet<String> {
    let sources = paths.into_iter().flat_map(|path| {
        env_files::production_suffixes(values).map(move |suffix| format!("{path}.{suffix}"))
    });
    let is_only_source = |source: &String| {
        values.host.is_private(source)
            && !values.file.config.env_files.contains_key(source)
            && !values.named_env_files().contains(source)
            && readers::find(values, project, processes, source)
                .iter()
                .all(|reader| !reader.names_file)
    };
    sources.filter(is_only_source).collect()
}

/// The file that a build copies in place of an environment file.
#[derive(Debug)]
pub struct BuildSubstitute {
    pub path: String,
    pub text: String,
    /// The development values in `text` that differ in production.
    pub development_values: ValuesByName,
}

impl BuildSubstitute {
    fn new(values: &ProductionValues, path: &str) -> BuildSubstitute {
        let read = |source: &str| {
            let text = common::text::decode(&values.checkout.read(Path::new(source)).ok()?).ok()?;
            Some((env_files::parse(values, source, &text, path).ok()?.0, text))
        };
        let local = read(path).or_else(|| read(&values.checkout.find_template(path)?));
        let (mut development_values, text) = local.unwrap_or_default();
        let production = values
            .file
            .config
            .env_files
            .get(path)
            .cloned()
            .unwrap_or_default();
        let mut edits = production.clone();
        edits.retain(|name, value| {
            !ciphertext::is_encrypted(value) && development_values.get(name) != Some(value)
        });
        development_values.retain(|name, value| {
            !edits.contains_key(name)
                && production
                    .get(name)
                    .map(|stored| ciphertext::fingerprint(&values.file.fingerprints, stored))
                    != Some(values.file.fingerprints.of_plaintext(value))
        });
        BuildSubstitute {
            text: Self::header(path) + &env_text::with_values(&text, &edits),
            path: path.into(),
            development_values,
        }
    }

    pub fn header(path: &str) -> String {
        format!("# When the container starts, the production version of {path} replaces this file.\n")
    }
}

/// Makes the builds of `project` copy substitutes for the files that have a production text, and returns those.
pub fn apply(
    values: &ProductionValues,
    project: &mut VaggaProject,
    processes: &[PlannedReleaseProcess],
    missing: &[String],
) -> Vec<BuildSubstitute> {
    let is_copied = |path: &str| {
        let readers = readers::find(values, project, processes, path);
        readers.iter().any(|reader| reader.is_build)
    };
    let paths = BTreeSet::from_iter(values.file.config.env_file_texts.keys().chain(missing));
    let mut contents = BTreeMap::<PathBuf, _>::new();
    for source in import_sources(values, project, processes, paths.iter().copied()) {
        if values.checkout.exists(Path::new(&source)) && is_copied(&source) {
            values.notes.info(format!(
                "not building {source} into the images, because production gets its values from {}",
                values.file.name
            ));
            contents.insert(source.into(), None);
        }
    }
    let copied = paths.into_iter().filter(|path| is_copied(path));
    let substitutes = Vec::from_iter(copied.map(|path| BuildSubstitute::new(values, path)));
    for BuildSubstitute { path, text, .. } in &substitutes {
        contents.insert(path.into(), Some(text.clone()));
        if !values.checkout.exists(Path::new(path)) && !missing.contains(path) {
            values.notes.info(format!(
                "this checkout has no {path}, so the build gets only its template and its unencrypted production values"
            ));
        }
    }
    let files = FileSubstitutes::new(contents);
    let containers = project.config.containers.values_mut();
    for step in containers.flat_map(|container| &mut container.setup) {
        if let SetupStep::Instruction(instruction) = step {
            instruction.context.substitutes = files.clone();
        }
    }
    substitutes
}

//! Finds the builds and mounts through which programs see a project file.

use std::path::Path;

use vagga_project::config::{SetupStep, VaggaProject};
use vagga_project::dockerfile::context_source::ContextSource;
use vagga_project::dockerfile::sources::has_wildcards;

use super::process::PlannedReleaseProcess;
use super::project_source;
use super::values::production_values::ProductionValues;
use crate::deploy_file::MountPurpose;
use vagga_project::config::build_graph::containers_of_build;

/// A place from which a program can read a project file.
pub struct FileReader {
    pub description: String,
    /// Whether a build or a mount names the file, instead of a directory that contains it.
    pub names_file: bool,
    pub is_build: bool,
    /// Whether `mounts` in the deploy file keeps the file away from the program.
    pub is_omitted: bool,
}

/// Returns how `step` reads the project file `path`, which need not exist.
pub fn build_reader(step: &SetupStep, path: &Path) -> Option<FileReader> {
    let (location, names_file) = match step {
        SetupStep::Copy(copy) => (step.describe(), copy.select(path)?.file_name().is_none()),
        SetupStep::Instruction(step) if step.mounts_secret(path) => (step.location.clone(), true),
        SetupStep::Instruction(step) => {
            let names_file = |source: &ContextSource| {
                Some(source.select(path)?.is_direct && !has_wildcards(source.pattern))
            };
            (
                step.location.clone(),
                step.context_sources().iter().filter_map(names_file).max()?,
            )
        }
        _ => return None,
    };
    Some(FileReader {
        description: format!("{location}: the build copies it"),
        names_file,
        is_build: true,
        is_omitted: false,
    })
}

/// The file `path` need not exist.
pub fn find(
    values: &ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    path: &str,
) -> Vec<FileReader> {
    let path = Path::new(path);
    let mut readers = Vec::new();
    let originals = processes.iter().filter(|process| !process.is_on_demand());
    for process in originals.filter(|process| !process.is_copy()) {
        let containers = containers_of_build(project, &process.info.container);
        for step in containers.iter().flat_map(|container| &container.setup) {
            readers.extend(build_reader(step, path));
        }
        let sources = process.info.volumes.values().filter_map(project_source);
        for source in sources.filter(|source| path.starts_with(source)) {
            let mut purposes = values.file.config.mounts.iter();
            readers.push(FileReader {
                description: format!("{}: {} mounts it", process.location(), process.name),
                names_file: source == path,
                is_build: false,
                is_omitted: purposes.any(|(key, purpose)| {
                    Path::new(".").join(key) == Path::new(".").join(source) && *purpose == MountPurpose::omit
                }),
            });
        }
    }
    readers
}

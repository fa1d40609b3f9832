//! Refuses a checkout that lacks a submodule or the LFS contents of the release. The empty directory or the pointer
//! files would be deployed without an error.

use std::path::Path;

use vagga_project::config::VaggaProject;

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::project_files::summarize;
use super::values::production_values::ProductionValues;
use super::{project_source, readers};

pub fn check(
    values: &ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let is_needed = |path: &Path, file: &Path| {
        let file = file.display().to_string();
        let mut sources = processes
            .iter()
            .flat_map(|process| process.info.volumes.values().filter_map(project_source));
        let readers = readers::find(values, project, processes, &file);
        readers.iter().any(|reader| !reader.is_omitted)
            || sources.any(|source| source.starts_with(path))
            // A command of `vagga.yaml` has the whole project in `/work`.
            || processes.iter().any(|process| !process.is_from_compose())
    };
    for submodule in values.checkout.git().missing_submodules() {
        if is_needed(&submodule, &submodule.join("any-file")) {
            let path = submodule.display();
            problems.ask_to_accept(
                values.file,
                [format!("missing-submodules:{path}")],
                format!("The release needs the submodule {path}, which this checkout lacks."),
                "Get its files:\n  git submodule update --init --recursive",
            );
        }
    }
    let mut pointers = values.checkout.git().lfs_pointers();
    pointers.retain(|file| is_needed(file, file));
    if let Some(names) = summarize(&pointers) {
        problems.add(
            format!("The release needs files of Git LFS, but this checkout has only their pointers: {names}"),
            "Get their contents:\n  git lfs install && git lfs pull",
        );
    }
}

//! Decides which files the builds of a release get: those of a fresh clone with the uncommitted changes, the paths
//! under `include`, and the production environment files. Every checkout thus builds the same release.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use vagga_base::failure::VaggaError;
use vagga_base::selection::{CompiledFileFilter, ProjectFileSelection};
use vagga_project::config::{SetupStep, VaggaProject};
use vagga_project::dockerfile::sources::normalize;

use super::process::PlannedReleaseProcess;
use super::readers::{self, build_reader};
use super::values::build_secrets::PlannedBuildSecret;
use super::values::env_files;
use super::values::production_values::ProductionValues;
use vagga_project::config::build_graph::containers_of_build;

#[derive(Default)]
pub struct PlannedBuildContext {
    /// `None` outside a git repository, where the context has all files.
    pub files: Option<ProjectFileSelection>,
    /// The environment files whose production version a build reads.
    pub env_files: Vec<String>,
    pub secrets: Vec<PlannedBuildSecret>,
    /// The files that have a production version, and those from which the user has imported one.
    pub omitted: Vec<PathBuf>,
    /// The files that a step would copy, and that git neither tracks nor ignores.
    pub forgotten_files: Vec<PathBuf>,
}

/// `missing` names the environment files that lack a production version.
pub fn plan(
    values: &ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    missing: &[String],
) -> Result<PlannedBuildContext, VaggaError> {
    let names = BTreeSet::from_iter(processes.iter().map(|process| &process.info.container));
    let containers = names
        .into_iter()
        .flat_map(|name| containers_of_build(project, name));
    let steps = Vec::from_iter(containers.flat_map(|container| &container.setup));
    let (config, git) = (&values.file.config, values.checkout.git());
    let has_production_version = |path: &&String| {
        config.env_file_texts.contains_key(*path) || !values.files.selection.contains(Path::new(path))
    };
    let replaced = config.env_files.keys().filter(has_production_version);
    let is_read = |path: &&String| {
        steps
            .iter()
            .any(|step| build_reader(step, Path::new(path)).is_some())
    };
    let sources = import_sources(values, project, processes, replaced.clone().chain(missing));
    let mut context = PlannedBuildContext {
        env_files: replaced.clone().filter(is_read).cloned().collect(),
        omitted: sources.iter().chain(replaced).map(PathBuf::from).collect(),
        ..PlannedBuildContext::default()
    };
    if !steps
        .iter()
        .any(|step| step.exposes_project() || copies(step, Path::new("")))
    {
        return Ok(context);
    }
    if !values.files.is_repository && values.checkout.exists(Path::new(".git")) {
        return Err(
            VaggaError::new("cannot list the tracked files, from which a release is built")
                .with_hint("install git, and check that `git ls-files` works"),
        );
    }
    // A repository further up, such as one for the home directory, can ignore the whole project.
    if !values.files.is_repository
        || values.files.selection.files.is_empty() && git.is_ignored(Path::new("."))
    {
        return Ok(context);
    }
    let mut files = values.files.selection.clone();
    // The deployment is already refused. With the development files, its builds can reveal the other problems.
    files.files.extend(missing.iter().map(PathBuf::from));
    context.files = Some(files);
    let is_missed = |path: &PathBuf| {
        values.files.may_be_missed(values.checkout, values.file, path)
            && !config
                .env_files
                .keys()
                .chain(missing)
                .any(|file| Path::new(file) == path)
            && !context.omitted.contains(path)
            && steps.iter().any(|step| copies(step, path))
    };
    let forgotten_files = git.forgotten_files().into_iter().filter(is_missed).collect();
    Ok(PlannedBuildContext {
        forgotten_files,
        ..context
    })
}

/// Returns whether `step` copies the project path `path`, or something below it.
fn copies(step: &SetupStep, path: &Path) -> bool {
    match step {
        SetupStep::Copy(copy) => {
            copy.select(path).is_some() || copy.source.starts_with(Path::new("/work").join(path))
        }
        // The step names the files that a script reads.
        SetupStep::Depends(depends) => {
            let source = normalize(&depends.path);
            let filter = CompiledFileFilter::new(&depends.filter);
            source.starts_with(path)
                || path.strip_prefix(&source).is_ok_and(|relative| {
                    filter.is_ok_and(|filter| filter.decide(&relative.to_string_lossy(), false).select)
                })
        }
        SetupStep::Instruction(step) => {
            let sources = step.context_sources();
            sources
                .iter()
                .any(|source| step.context.dir.starts_with(path) || source.overlaps(path))
        }
        _ => false,
    }
}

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

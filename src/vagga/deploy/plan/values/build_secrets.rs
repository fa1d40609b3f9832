//! Finds the production value of each secret that a build mounts. Pages and bundles are made with such values.
//!
//! A variable that neither production nor the development `.env` has is left to the shell, as for a registry token.

use std::collections::BTreeMap;

use vagga_project::config::build_graph::containers_of_build;
use vagga_project::config::{SetupStep, VaggaProject};
use vagga_project::dockerfile::context::BuildSecretSource;

use super::env_files;
use super::production_values::ProductionValues;
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;

pub struct PlannedBuildSecret {
    pub source: BuildSecretSource,
    /// The variable, or the project path.
    pub name: String,
    /// The value in the deploy file, which may be encrypted.
    pub value: String,
}

/// Returns the build secrets of `step`, each with its variable or its project path.
pub fn of_step(step: &SetupStep) -> Vec<(String, &BuildSecretSource)> {
    let SetupStep::Instruction(step) = step else {
        return Vec::new();
    };
    let name = |source: &BuildSecretSource| match source {
        BuildSecretSource::Env(name) => name.clone(),
        BuildSecretSource::File(_) => source.file().unwrap_or_default().display().to_string(),
    };
    let sources = step.mounted_secrets().into_iter();
    sources.map(|source| (name(source), source)).collect()
}

/// Returns the secrets that the builds of `processes` mount, by name.
pub fn mounted<'a>(
    project: &'a VaggaProject,
    processes: &'a [PlannedReleaseProcess],
) -> BTreeMap<String, &'a BuildSecretSource> {
    let containers = processes
        .iter()
        .flat_map(|process| containers_of_build(project, &process.info.container));
    containers
        .flat_map(|container| &container.setup)
        .flat_map(of_step)
        .collect()
}

/// Refuses a secret that has only a development value.
pub fn plan(
    values: &ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) -> Vec<PlannedBuildSecret> {
    let file = values.file;
    let mut planned = Vec::new();
    for (name, source) in mounted(project, processes) {
        let value = match source {
            BuildSecretSource::Env(_) => variable(values, &name, problems),
            // A production environment file, or the question for one, takes care of this path.
            BuildSecretSource::File(_) if values.host.env_files.contains_key(&name) => None,
            BuildSecretSource::File(_) => {
                let value = file.config.secret_files.get(&name).cloned();
                if value.is_none() && values.host.is_private(&name) {
                    problems.ask_to_accept(
                        file,
                        [format!("local-build-secret:{name}")],
                        format!("A build reads the secret file {name}, which has no production version, and git does not track it."),
                        format!(
                            "Unless this checkout's file only logs in to a registry, store production's:\n  {} < FILE",
                            file.secret_command(&format!("--file {name}"))
                        ),
                    );
                }
                value
            }
        };
        let source = source.clone();
        planned.extend(value.map(|value| PlannedBuildSecret { source, name, value }));
    }
    planned
}

fn variable(values: &ProductionValues, name: &str, problems: &mut DeploymentProblems) -> Option<String> {
    let config = &values.file.config;
    if let Some(value) = config.secrets.get(name).or(config.environ.get(name)) {
        return Some(value.clone());
    }
    let paths = match &values.production {
        compose if compose.files.is_empty() => vec![".env"],
        compose => Vec::from_iter(
            [&compose.dotenv_path]
                .into_iter()
                .chain(&compose.dotenv_files)
                .map(String::as_str),
        ),
    };
    let local = |path: &str| {
        env_files::read_project_file(values, path)?
            .remove(name)
            .filter(|value| !value.is_empty())
    };
    let production = paths.iter().find_map(|path| match config.env_files.get(*path) {
        Some(entries) => entries.get(name).filter(|value| !value.is_empty()).cloned(),
        None => local(path).filter(|_| !values.host.is_private(path)),
    });
    if let (None, Some(path)) = (&production, paths.iter().find(|path| local(path).is_some())) {
        problems.add(
            format!("A build reads the secret {name}, which has a value in {path}, but none in production."),
            format!(
                "If it only logs in to a registry, move it from {path} to your shell. Otherwise, set it:\n  {}",
                values.file.secret_command(name)
            ),
        );
    }
    production
}

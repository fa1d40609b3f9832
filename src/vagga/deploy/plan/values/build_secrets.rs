//! Finds the production value of each secret that a build mounts or gets as an argument. Pages and bundles are made with
//! such values.
//!
//! A mounted variable that neither production nor the development `.env` has is left to the shell, as for a registry token.

use std::collections::{BTreeMap, BTreeSet};

use vagga_project::config::build_graph::containers_of_build;
use vagga_project::config::{SetupStep, VaggaProject};
use vagga_project::dockerfile::context::BuildSecretSource;

use super::production_values::ProductionValues;
use super::{ciphertext, env_files};
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::secret_reference;

pub struct PlannedBuildSecret {
    /// The marker of a build argument, or else the `name`.
    pub key: String,
    /// The variable, or the project path.
    pub name: String,
    /// The value in the deploy file, which may be encrypted.
    pub value: String,
}

/// Returns the [`PlannedBuildSecret::key`] of each secret that `step` reads.
pub fn of_step(step: &SetupStep) -> Vec<String> {
    let SetupStep::Instruction(step) = step else {
        return Vec::new();
    };
    let mounted = step.mounted_secrets().into_iter().map(BuildSecretSource::name);
    let arguments = secret_reference::ids(step.supplied_argument()).map(secret_reference::marker);
    mounted.chain(arguments).collect()
}

fn steps<'a>(
    project: &'a VaggaProject,
    processes: &'a [PlannedReleaseProcess],
) -> impl Iterator<Item = &'a SetupStep> {
    processes
        .iter()
        .flat_map(|process| containers_of_build(project, &process.info.container))
        .flat_map(|container| &container.setup)
}

/// Returns the secrets that the builds of `processes` mount, by name.
pub fn mounted<'a>(
    project: &'a VaggaProject,
    processes: &'a [PlannedReleaseProcess],
) -> BTreeMap<String, &'a BuildSecretSource> {
    let sources = steps(project, processes).flat_map(|step| match step {
        SetupStep::Instruction(step) => step.mounted_secrets(),
        _ => Vec::new(),
    });
    sources.map(|source| (source.name(), source)).collect()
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
    let keys = BTreeSet::from_iter(steps(project, processes).flat_map(of_step));
    for id in keys.iter().flat_map(|key| secret_reference::ids(key)) {
        // A placeholder belongs to a deployment that is already refused.
        let value = values.ciphertexts.get(id);
        let value = value.filter(|value| !ciphertext::is_placeholder(value));
        planned.extend(value.map(|value| PlannedBuildSecret {
            key: secret_reference::marker(id),
            name: secret_reference::variable(id).into(),
            value: value.clone(),
        }));
    }
    for (name, source) in mounted(project, processes) {
        let value = match source {
            BuildSecretSource::Env(_) => variable(values, &name, problems),
            BuildSecretSource::External(_) => {
                problems.ask_to_accept_loss(
                    file,
                    [format!("local-build-secret:{name}")],
                    format!("A build reads the secret file {name} from this workstation."),
                    "Unless that file only logs in to a registry, use a variable or a file of the project instead.",
                );
                None
            }
            // A production environment file, or the question for one, takes care of this path.
            BuildSecretSource::File(_) if values.host.env_files.contains_key(&name) => None,
            BuildSecretSource::File(_) => {
                let value = file.config.secret_files.get(&name).cloned();
                if value.is_none() && values.host.is_private(&name) {
                    problems.ask_to_accept_loss(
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
        let key = name.clone();
        planned.extend(value.map(|value| PlannedBuildSecret { key, name, value }));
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

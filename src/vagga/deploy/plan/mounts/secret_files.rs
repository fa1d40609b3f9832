//! Gives a process the production contents of encrypted project files, wherever it sees those files in development.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use common::application::secret_file_id;

use super::binds::{join, project_source};
use crate::lithos::release_mounts::{ReleaseMount, enclosing_mount};
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::production::DeploymentContext;
use crate::plan::values::env_files;

/// Mounts the entries of `secret-files` and `env-file-texts`. The former take precedence.
pub fn add(process: &mut PlannedReleaseProcess, context: &DeploymentContext) {
    let config = &context.file.config;
    let mut sources = process.merged_dirs.clone();
    for (point, volume) in &process.info.volumes {
        if process.mounts.contains_key(point) {
            sources.extend(project_source(volume).map(|source| (point.clone(), source.into())));
        }
    }
    for (path, encrypted) in &config.secret_files {
        for target in mounted_paths(process, &sources, path) {
            let id = secret_file_id::for_file(path);
            let variables = &mut process.release.secret_variables;
            variables.insert(id.clone(), encrypted.clone());
            let is_private = config.private_files.contains(path);
            process
                .mounts
                .insert(target, ReleaseMount::SecretFile { id, is_private });
        }
    }
    for (path, text) in &config.env_file_texts {
        for target in mounted_paths(process, &sources, path) {
            if matches!(process.mounts.get(&target), Some(ReleaseMount::SecretFile { .. })) {
                continue;
            }
            let ids =
                Vec::from_iter((0..text.parts.len()).map(|index| secret_file_id::for_part(path, index)));
            let variables = &mut process.release.secret_variables;
            variables.extend(ids.iter().cloned().zip(text.parts.iter().cloned()));
            let mount = ReleaseMount::EnvFile {
                path: path.clone(),
                ids,
            };
            process.mounts.insert(target, mount);
        }
    }
}

/// Returns the places where the mounts `sources` show the project file `path`.
fn mounted_paths(
    process: &PlannedReleaseProcess,
    sources: &BTreeMap<PathBuf, PathBuf>,
    path: &str,
) -> Vec<PathBuf> {
    let target = |(point, source): (&PathBuf, &PathBuf)| {
        let relative = Path::new(path.trim_start_matches("./"))
            .strip_prefix(source)
            .ok()?;
        let target = join(point, relative);
        let is_hidden =
            enclosing_mount(&process.mounts, &target).is_some_and(|(above, _)| !point.starts_with(above));
        (!is_hidden).then_some(target)
    };
    sources.iter().filter_map(target).collect()
}

/// Stops if `omit` hides the environment file `path` from a service, and its values reach production in no other way.
fn check_omitted_env_file(
    path: &str,
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let file = context.file;
    let is_used = |name: &String| {
        let mut variables = processes.iter().flat_map(|process| process.release.variables());
        context.compose.refers_to(name) || variables.any(|(other, _)| other == name)
    };
    let values = file
        .config
        .env_files
        .get(path)
        .filter(|values| !values.is_empty());
    if values.is_none_or(|values| values.keys().any(is_used)) {
        return;
    }
    for service in processes.iter().filter(|process| process.is_service()) {
        let image = context.images.get(&service.info.container);
        let is_hidden = service.info.volumes.iter().any(|(point, volume)| {
            let relative =
                project_source(volume).and_then(|source| Path::new(path).strip_prefix(source).ok());
            let target = relative.filter(|_| !service.mounts.contains_key(point));
            target
                .zip(image)
                .is_some_and(|(target, image)| image.files.kind(&join(point, target)).is_none())
        });
        if is_hidden {
            let name = &service.name;
            problems.ask_to_accept_loss(
                file,
                [format!("omitted-file:{name}={path}")],
                format!("{name} would not get the production {path}, because its mount is `omit`, and the image lacks that file."),
                format!(
                    "Set the mount to `checkout` in {}, or add `env_file: {path}` to the service in {}.",
                    file.name, context.editable_compose_file
                ),
            );
        }
    }
}

pub fn check(
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let file = context.file;
    let is_for_build = |path: &String| {
        context
            .build_context
            .secrets
            .iter()
            .any(|secret| secret.name == *path)
    };
    for path in file.config.secret_files.keys().filter(|path| !is_for_build(path)) {
        if !processes.iter().any(|process| {
            process
                .release
                .secret_variables
                .contains_key(&secret_file_id::for_file(path))
        }) {
            problems.add(
                format!(
                    "{}: no deployed service mounts the secret file {path:?}.",
                    file.name
                ),
                "Correct its path under `secret-files`, or remove the entry.",
            );
        }
    }
    let mounts = processes.iter().flat_map(|process| process.mounts.values());
    let provided = BTreeSet::from_iter(mounts.filter_map(|mount| match mount {
        ReleaseMount::EnvFile { path, .. } => Some(path),
        _ => None,
    }));
    if context.deployed.version.is_none() {
        let paths = file.config.env_file_texts.keys();
        for path in paths.filter(|path| !provided.contains(path)) {
            check_omitted_env_file(path, processes, context, problems);
        }
    }
    for (path, text) in file
        .config
        .env_file_texts
        .iter()
        .filter(|(path, _)| provided.contains(path) || context.build_context.env_files.contains(path))
    {
        let entries = file.config.env_files.get(path).cloned().unwrap_or_default();
        let command = env_files::edit_command(file, path);
        if text.digest != env_files::digest(&entries) {
            problems.add(
                format!(
                    "The values of {path} under `env-files` in {} differ from its stored text.",
                    file.name
                ),
                format!("Save the file again, which applies those values:\n  {command}"),
            );
        }
    }
}

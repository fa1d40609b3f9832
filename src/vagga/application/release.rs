//! Implements `vagga --on APP _deploy`: builds and exports an application's images, and passes them to
//! `verwalter deploy --release`.

use std::collections::BTreeMap;
use std::ffi::OsString;

use sys::process::ChildWaitStatus;

use super::copied_env_files::CopiedFileCheck;
use super::deploy_file::ApplicationDeployFile;
use super::passwords::PasswordLinks;
use super::problems::DeploymentProblems;
use super::production::{self, DeploymentContext};
use super::production_values::ProductionValues;
use super::project_files::{warn_if_behind, DeployedProjectFiles};
use super::rules::DeploymentRules;
use super::variables::{self, DeployedContainerEnviron, DeployedEnvironByContainer};
use super::verwalter::VerwalterInvocation;
use super::{compose, cross_build, development_secrets, env_file_import, export, missing_values, plan};
use crate::build;
use crate::config::VaggaProject;
use crate::failure::{exit, VaggaError};
use crate::layers::{has_layers, image_layers};
use crate::options::ContainerRebuildPolicy;
use crate::storage::{ContainerImage, ProjectStorage};

/// Deploys `application`, and returns the exit status of `verwalter deploy`, which also gets `options`.
pub fn deploy(
    project: &VaggaProject,
    application: &str,
    mode: ContainerRebuildPolicy,
    verwalter: &VerwalterInvocation,
    options: Vec<OsString>,
) -> Result<ChildWaitStatus, VaggaError> {
    let file = ApplicationDeployFile::load(project, application)?;
    let files = DeployedProjectFiles::list(project, &file)?;
    let deployed = verwalter.describe(application)?;
    if let Some(commit) = &deployed.commit {
        warn_if_behind(project, commit);
    }
    let project = &*cross_build::select(project, deployed.architecture.as_deref())?;
    let rules = DeploymentRules::select(&file, &deployed)?;
    let mut problems = DeploymentProblems::default();
    variables::check_secrets(&file)?;
    let mut values = ProductionValues::new(project, &file, &files, rules)?;
    compose::report_files(&values);
    let mut project = &translate(&mut values)?;
    let mut processes = plan::select(project, &file, rules)?;
    let imported = missing_values::require_env_files(&mut values, project, &processes, &mut problems);
    let with_imports;
    if !imported.is_empty() {
        with_imports = translate(&mut values)?;
        project = &with_imports;
        processes = plan::select(project, &file, rules)?;
    }
    compose::report_inactive_services(&values, &processes);
    project.log_compose_warnings();
    compose::check_selection(&values, &mut problems)?;
    env_file_import::check(&values, &mut problems);
    let mut production = project.clone();
    variables::adopt_init_variables(&mut production, &mut processes);
    let mut containers = project.config.containers.clone();
    containers.retain(|name, _| processes.iter().any(|process| process.info.container == *name));
    let checked_environ = |images: &BTreeMap<String, ContainerImage>, problems: &mut DeploymentProblems| {
        let mut all = DeployedEnvironByContainer::new();
        for (name, container) in &containers {
            all.insert(
                name.clone(),
                DeployedContainerEnviron::read(&values, container, images.get(name))?,
            );
        }
        variables::check_names(&values, project, &processes, &all, problems);
        Ok::<_, VaggaError>(all)
    };
    // A typo in the deploy file is refused before the build, unless an image could define the name.
    let (mut images, mut typos) = (BTreeMap::new(), DeploymentProblems::default());
    checked_environ(&images, &mut typos)?;
    typos.into_result(&file)?;
    let storage = ProjectStorage::open(project)?;
    let mut image_locks = Vec::new();
    let mut copied_files = CopiedFileCheck::new(&values, project, &imported);
    for name in containers.keys() {
        match missing_values::can_build(project, name).then(|| build_image(project, &storage, name, mode)) {
            Some(Ok(image)) => {
                image_locks.push(storage.use_image(&image));
                images.insert(name.clone(), image);
            }
            // A missing environment file may be the reason for the failure, so both are reported.
            Some(Err(failure)) if !imported.is_empty() && failure.exit == exit::LAUNCHER => {
                problems.add_failure(failure)
            }
            Some(Err(failure)) => return Err(failure),
            None => {}
        }
        copied_files.add_container(&storage, name, images.get(name))?;
    }
    copied_files.report(&mut problems);
    let environ = checked_environ(&images, &mut problems)?;
    let mut links = PasswordLinks::new(
        &values,
        &processes,
        variables::collect(&values, &processes, &environ),
    );
    let reported = development_secrets::check(&links, &deployed, &mut problems);
    if values.has_current_rules() {
        links.update_urls();
        links.check(|variable| reported.contains(&variable.setting), &mut problems);
    }
    missing_values::check(&values, project, &processes, &reported, &mut problems);
    if images.len() < containers.len() && problems.is_empty() {
        // The build uses the image of a service that is not deployed.
        missing_values::refuse_misplaced_secrets(&values, values.production.uses(), &mut problems);
    }
    let all_variables = links.variables;
    variables::apply(&values, &mut processes, &all_variables);
    let context = DeploymentContext {
        file: &file,
        files: &files,
        deployed: &deployed,
        rules,
        images: &images,
    };
    let adapted = production::adapt(&mut production, &context, &mut processes, &mut problems);
    match adapted {
        Err(failure) if !problems.is_empty() => problems.add_failure(failure),
        result => result?,
    }
    problems.into_result(&file)?;
    export::upload(&production, &context, &storage, processes, verwalter, options)
}

/// Returns the project with its production values. A secret in a place such as a number makes the translation fail.
fn translate(values: &mut ProductionValues) -> Result<VaggaProject, VaggaError> {
    values.translate().or_else(|failure| {
        let mut problems = DeploymentProblems::default();
        missing_values::refuse_misplaced_secrets(values, values.production.uses(), &mut problems);
        problems.into_result(values.file).and(Err(failure))
    })
}

fn build_image(
    project: &VaggaProject,
    storage: &ProjectStorage,
    name: &str,
    mode: ContainerRebuildPolicy,
) -> Result<ContainerImage, VaggaError> {
    let image = build::ensure(project, storage, name, mode, false).map_err(cross_build::explain_failure)?;
    // The export verifies the layers that it reads. Without layers, it has to read the image itself.
    if image_layers::stack(&image.dir).is_some_and(|ids| !has_layers(&storage.layers(), &ids)) {
        return build::ensure_for_export(project, storage, name, mode);
    }
    Ok(image)
}

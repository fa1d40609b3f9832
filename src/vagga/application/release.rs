//! Implements `vagga --on APP _deploy`: builds and exports an application's images, and passes them to
//! `verwalter deploy --release`.

use std::collections::BTreeMap;
use std::ffi::OsString;

use super::deploy_file::ApplicationDeployFile;
use super::problems::DeploymentProblems;
use super::production::{self, DeploymentContext};
use super::project_files::DeployedProjectFiles;
use super::rules::DeploymentRules;
use super::variables::{self, DeployedContainerEnviron, DeployedEnvironByContainer};
use super::verwalter::VerwalterInvocation;
use super::{compose, export, plan};
use crate::sys::process::ChildWaitStatus;
use crate::vagga::build;
use crate::vagga::config::VaggaProject;
use crate::vagga::failure::VaggaError;
use crate::vagga::layers::{has_layers, image_layers};
use crate::vagga::options::ContainerRebuildPolicy;
use crate::vagga::storage::{ContainerImage, ProjectStorage};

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
    let rules = DeploymentRules::select(&file, &deployed)?;
    let mut problems = DeploymentProblems::default();
    let project = &compose::with_production_variables(project, &file, &files)?;
    let mut processes = plan::select(project, &file, rules)?;
    compose::check(project, &file, &processes)?;
    let mut production = project.clone();
    variables::adopt_init_variables(&mut production, &mut processes);
    let mut containers = project.config.containers.clone();
    containers.retain(|name, _| processes.iter().any(|process| process.info.container == *name));
    let checked_environ = |images: &BTreeMap<String, ContainerImage>| {
        let mut all = DeployedEnvironByContainer::new();
        for (name, container) in &containers {
            let environ = DeployedContainerEnviron::read(project, container, images.get(name), &files)?;
            all.insert(name.clone(), environ);
        }
        variables::check(&file, &processes, &all, &project.compose.copied_values).map(|()| all)
    };
    // The first check refuses what it can before the build. The second one includes the images' variables.
    let mut images = BTreeMap::new();
    checked_environ(&images)?;
    let storage = ProjectStorage::open(project)?;
    let mut image_locks = Vec::new();
    for name in containers.keys() {
        let mut image = build::ensure(project, &storage, name, mode, false)?;
        // The export verifies the layers that it reads. Without layers, it has to read the image itself.
        if image_layers::stack(&image.dir).is_some_and(|ids| !has_layers(&storage.layers(), &ids)) {
            image = build::ensure_for_export(project, &storage, name, mode)?;
        }
        image_locks.push(storage.use_image(&image));
        images.insert(name.clone(), image);
    }
    let environ = checked_environ(&images)?;
    variables::apply(&file, &mut processes, &environ);
    let context = DeploymentContext {
        file: &file,
        files: &files,
        deployed: &deployed,
        rules,
        images: &images,
    };
    production::adapt(&mut production, &context, &mut processes, &mut problems)?;
    problems.into_result(&file)?;
    export::upload(&production, &context, &storage, processes, verwalter, options)
}

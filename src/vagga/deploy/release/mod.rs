//! Implements `vagga --on APP _deploy`: builds and exports an application's images, and passes them to
//! `verwalter deploy --release`.

pub mod cross_build;
mod export;
mod pulled_images;
mod running_commit;
mod site_check;

use std::collections::BTreeMap;
use std::ffi::OsString;

use common::application::process::DeployedApplication;
use common::application::pulled_images::CheckoutFindings;
use sys::process::ChildWaitStatus;

use self::pulled_images::{PullRequest, ReleaseImageBuilder};
use super::deploy_file::ApplicationDeployFile;
use super::facts::copied_env_files::CopiedFileCheck;
use super::interview::{self, DeploymentInterview};
use super::notes;
use super::plan::problems::DeploymentProblems;
use super::plan::production::{self, DeploymentContext};
use super::plan::values::passwords::PasswordLinks;
use super::plan::values::production_values::ProductionValues;
use super::plan::values::variables::{self, DeployedContainerEnviron, DeployedEnvironByContainer};
use super::plan::values::{development_secrets, missing_values};
use super::plan::{compose_files as compose, first_release, processes as plan, update_order};
use super::secrets::env_file_import;
use super::verwalter::VerwalterInvocation;
use crate::plan::project_files::DeployedProjectFiles;
use crate::rules::DeploymentRules;
use vagga_base::failure::{exit, VaggaError};
use vagga_base::fetch::ProxySettingsSource;
use vagga_base::options::ContainerRebuildPolicy;
use vagga_project::config::VaggaProject;
use vagga_project::storage::{ContainerImage, ProjectStorage};

/// Deploys `application`, and returns the exit status of `verwalter deploy`, which also gets `options`.
pub fn deploy(
    project: &VaggaProject,
    application: &str,
    mode: ContainerRebuildPolicy,
    pull: PullRequest,
    verwalter: &VerwalterInvocation,
    options: Vec<OsString>,
) -> Result<ChildWaitStatus, VaggaError> {
    let file = ApplicationDeployFile::load(project, application)?;

    let deployed = verwalter.describe(application)?;
    let is_dry_run = options.iter().any(|option| option == "--dry-run");
    let findings = running_commit::check(project, &deployed, !is_dry_run)?;
    let project = &*cross_build::select(project, deployed.architecture.as_deref())?;
    let rules = DeploymentRules::select(&file, &deployed)?;
    let may_ask = !options.iter().any(|option| option == "--json");
    let checks_site = interview::is_available() && waits_for_rollout(&options);
    let interview = DeploymentInterview::new(
        project,
        application,
        verwalter,
        rules,
        deployed.version.is_none(),
        may_ask,
    );
    let mut deployment = Deployment {
        project,
        application,
        deployed,
        rules,
        mode,
        pull,
        findings,
        verwalter,
        options,
        interview,
    };
    loop {
        if let Some(status) = deployment.attempt()? {
            if checks_site && status == ChildWaitStatus::Exited(0) {
                let proxies = ProxySettingsSource::from_setting(project.settings.proxy_env_vars);
                site_check::run(application, &deployment.deployed, &proxies)?;
            }
            return Ok(status);
        }
    }
}

/// Returns whether the success of `verwalter deploy` with `options` means that the new release is running.
fn waits_for_rollout(options: &[OsString]) -> bool {
    let is_zero = |value: &OsString| !value.to_string_lossy().contains(|c| matches!(c, '1'..='9'));
    !options.iter().any(|option| option == "--dry-run")
        && !options
            .windows(2)
            .any(|pair| pair[0] == "--wait" && is_zero(&pair[1]))
}

struct Deployment<'a> {
    project: &'a VaggaProject,
    application: &'a str,
    deployed: DeployedApplication,
    rules: DeploymentRules,
    mode: ContainerRebuildPolicy,
    pull: PullRequest<'a>,
    findings: CheckoutFindings,
    verwalter: &'a VerwalterInvocation,
    options: Vec<OsString>,
    interview: DeploymentInterview<'a>,
}

impl Deployment<'_> {
    /// Plans and uploads the release. Returns `None` if the user has answered questions, which outdates the plan.
    fn attempt(&mut self) -> Result<Option<ChildWaitStatus>, VaggaError> {
        let (project, deployed, rules, mode) = (self.project, &self.deployed, self.rules, self.mode);
        let is_new = deployed.version.is_none() && rules.is_at_least_0_14();
        let file = ApplicationDeployFile::load(project, self.application)?;
        let files = DeployedProjectFiles::list(project, &file)?;
        let mut problems = DeploymentProblems::default();
        variables::check_secrets(&file)?;
        let mut values = ProductionValues::new(project, &file, &files, rules)?;
        compose::check_selection(&values, &mut problems)?;
        if is_new {
            compose::check_files(&values, &mut problems);
        }
        if self.interview.ask(&problems)? {
            return Ok(None);
        }
        compose::report_files(&values);
        let mut project = &translate(&mut values)?;
        plan::ask_for_group(project, &file, &mut problems);
        if self.interview.ask(&problems)? {
            return Ok(None);
        }
        let mut processes = plan::select(project, &file, rules)?;
        let imported =
            missing_values::require_env_files(&mut values, project, &processes, is_new, &mut problems);
        // These answers can change the images, so they come before the build.
        if self.interview.ask(&problems)? {
            return Ok(None);
        }

        let with_imports;
        if !imported.is_empty() {
            with_imports = translate(&mut values)?;
            project = &with_imports;
            processes = plan::select(project, &file, rules)?;
        }
        compose::report_inactive_services(&values, &processes);
        if notes::is_new(&format!("{:?}", project.compose.warnings)) {
            project.log_compose_warnings();
        }

        env_file_import::check(&values, &mut problems);
        let mut production = project.clone();
        variables::adopt_init_variables(&mut production, &mut processes);
        let mut containers = project.config.containers.clone();
        containers.retain(|name, _| processes.iter().any(|process| process.info.container == *name));
        let checked_environ = |images: &BTreeMap<String, ContainerImage>,
                               problems: &mut DeploymentProblems| {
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
        if self.interview.ask(&typos)? {
            return Ok(None);
        }
        typos.into_result(&file)?;
        let storage = ProjectStorage::open(project)?;
        let mut builder = ReleaseImageBuilder::new(project, &storage, mode, &processes, deployed, self.pull)?;
        let mut image_locks = Vec::new();
        let mut copied_files = CopiedFileCheck::new(&values, project, &imported);
        for name in containers.keys() {
            match missing_values::can_build(project, name).then(|| builder.build(name)) {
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
        let reported = development_secrets::check(&links, deployed, &mut problems);
        if values.has_current_rules() {
            links.update_urls();
            links.check(|variable| reported.contains(&variable.setting), &mut problems);
        }
        missing_values::check(&values, project, &processes, &reported, &mut problems);
        if images.len() < containers.len() && problems.is_empty() {
            // The build uses the image of a service that is not deployed.
            missing_values::refuse_misplaced_secrets(&values, values.production.uses(), &mut problems);
        }
        if is_new {
            first_release::offer(&links, &mut problems);
        }
        let all_variables = links.variables;
        variables::apply(&values, &mut processes, &all_variables);
        let context = DeploymentContext {
            file: &file,
            files: &files,
            deployed,
            rules,
            images: &images,
        };
        let adapted = production::adapt(&mut production, &context, &mut processes, &mut problems);
        match adapted {
            Err(failure) if !problems.is_empty() => problems.add_failure(failure),
            result => result?,
        }
        if self.interview.ask(&problems)? {
            return Ok(None);
        }
        if self.interview.was_stopped() && problems.is_empty() {
            problems.add("A question was not answered.", "Deploy again to answer it.");
        }
        problems.into_result(&file)?;
        update_order::assign(&mut processes, &context);
        let sources = export::ReleaseSources {
            pulled_images: builder.records(&processes, &images),
            findings: CheckoutFindings {
                unpulled_services: builder.unpulled_services(&processes),
                ..self.findings.clone()
            },
        };
        export::upload(
            &production,
            &context,
            &storage,
            processes,
            &sources,
            self.verwalter,
            self.options.clone(),
        )
        .map(Some)
    }
}

/// Returns the project with its production values. A secret in a place such as a number makes the translation fail.
fn translate(values: &mut ProductionValues) -> Result<VaggaProject, VaggaError> {
    values.translate().or_else(|failure| {
        let mut problems = DeploymentProblems::default();
        missing_values::refuse_misplaced_secrets(values, values.production.uses(), &mut problems);
        problems.into_result(values.file).and(Err(failure))
    })
}

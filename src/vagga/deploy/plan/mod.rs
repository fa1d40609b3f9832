//! Plans a release. The planner is a pure function: it builds, prints, asks and writes nothing.
//!
//! The project, the deploy file, the running release and the [`facts`] go in. A [`ReleasePlan`], or the reason why there
//! is none, comes out together with notes and open questions. The images to build are themselves a result, so the
//! function has two steps, [`draft`] and [`ReleaseDraft::complete`], and the caller builds in between.
//!
//! | Decision | Modules |
//! |---|---|
//! | The Compose files and profiles | `compose_files` |
//! | The services, jobs and commands | `selection`, `run_commands`, `jobs`, `pre_start`, `job_times`, `replicas` |
//! | The value of each variable | [`values`] |
//! | The ports, and the public service | `ports`, `public_service`, `own_proxy`, `routes`, `loopback`, `local_urls` |
//! | The isolation of services, and `host-gateway` | `networks` |
//! | The readiness check and the update order | `readiness`, `update_order` |
//! | Which services a rollback keeps | `data_store` |
//! | The start timeout, and the other decisions for the nodes | `traits` |
//! | The files that the builds get | `build_context` |
//! | Which mounts are code and which are data | `mounts`, `project_files`, `submodules` |
//! | The changes that do not reach an existing volume | `first_start` |
//! | Limits, host names and unsupported keys | `declarations` |
//!
//! Each service collects its results in a [`record::ServiceRecord`]. The directory `tests/cases` has example projects
//! beside their plans.

pub mod build_context;
mod caddy_address;
mod compose_files;
mod data_store;
mod declarations;
mod development_server;
pub mod facts;
mod first_release;
mod first_start;
mod job_times;
pub mod jobs;
mod local_urls;
mod loopback;
pub(crate) mod mounts;
mod networks;
pub mod notes;
mod own_proxy;
mod ports;
mod pre_start;
pub mod problems;
pub mod process;
pub(crate) mod production;
pub mod project_files;
mod proxy_configuration;
mod public_service;
pub mod question;
pub mod readers;
mod readiness;
pub mod record;
pub mod registry_images;
mod replicas;
mod routes;
pub mod run_commands;
pub mod selection;
mod submodules;
#[cfg(test)]
mod tests;
mod traits;
mod update_order;
pub mod values;

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::{DeployedApplication, MountKinds};
use vagga_base::failure::VaggaError;
use vagga_base::selection::ProjectFileSelection;
use vagga_project::config::VaggaProject;

use self::build_context::PlannedBuildContext;
use self::facts::{BuiltImages, CheckoutFacts, ImageFacts};
pub use self::mounts::{PROJECT_VOLUME_PREFIX, project_source};
use self::problems::DeploymentProblems;
use self::process::PlannedReleaseProcess;
use self::production::DeploymentContext;
use self::question::{DeploymentQuestion, QuestionStage};
use self::values::passwords::PasswordLinks;
use self::values::production_values::ProductionValues;
use self::values::variables::{self, DeployedContainerEnviron, DeployedEnvironByContainer};
use self::values::{build_secrets, development_secrets, env_files, missing_values, shell_variables};
use crate::deploy_file::{ApplicationDeployFile, Refusal};

pub struct PlanInputs<'a> {
    /// The project as it is loaded for development.
    pub project: &'a VaggaProject,
    pub file: &'a ApplicationDeployFile,
    pub checkout: &'a dyn CheckoutFacts,
    pub is_first_release: bool,
    pub answers: AnswerSource,
}

/// Whether the planner can expect answers to its questions.
pub enum AnswerSource {
    /// The planner continues past its questions, so that one refusal lists all problems.
    Nobody,
    /// The planner stops at the first question whose text is not in the set.
    User { asked: BTreeSet<String> },
    /// The user has ended the questions early.
    Stopped,
}

pub struct Planning<T> {
    pub notes: Vec<String>,
    /// The open questions, with the earliest stage first.
    pub questions: Vec<DeploymentQuestion>,
    pub result: Result<T, Stop>,
}

/// The reason why a planning has no result.
pub enum Stop {
    /// The answers can change the rest of the plan, so the caller asks and then plans again.
    NeedsAnswers,
    Refused(Refusal),
}

impl<T: Into<Refusal>> From<T> for Stop {
    fn from(refusal: T) -> Stop {
        Stop::Refused(refusal.into())
    }
}

/// The decisions that need no image.
pub struct ReleaseDraft<'a> {
    inputs: PlanInputs<'a>,
    pub values: ProductionValues<'a>,
    /// The project with its production values.
    pub project: VaggaProject,
    pub processes: Vec<PlannedReleaseProcess>,
    /// The environment files whose missing production version is among the problems.
    pub missing_env_files: Vec<String>,
    pub build_context: PlannedBuildContext,
    problems: DeploymentProblems,
}

pub struct ReleasePlan {
    /// The project with its production values.
    pub project: VaggaProject,
    /// First the services and jobs, then the commands.
    pub processes: Vec<PlannedReleaseProcess>,
    pub files: ProjectFileSelection,
    /// The mounts that are not volumes, for the next deployment to compare with.
    pub mount_kinds: MountKinds,
}

/// Chooses the processes of a release, and refuses the mistakes that can be found before a build.
pub fn draft(inputs: PlanInputs) -> Planning<ReleaseDraft> {
    let values = variables::check_secrets(inputs.file)
        .and_then(|()| ProductionValues::new(inputs.project, inputs.file, inputs.checkout));
    let mut draft = match values {
        Ok(values) => ReleaseDraft {
            inputs,
            values,
            project: VaggaProject::default(),
            processes: Vec::new(),
            missing_env_files: Vec::new(),
            build_context: PlannedBuildContext::default(),
            problems: DeploymentProblems::default(),
        },
        Err(error) => {
            return Planning {
                notes: Vec::new(),
                questions: Vec::new(),
                result: Err(error.into()),
            };
        }
    };
    let result = draft
        .select_processes()
        .and_then(|()| draft.check_variable_names());
    Planning {
        notes: draft.values.notes.take(),
        questions: draft.open_questions(),
        result: result.map(|()| draft),
    }
}

impl ReleaseDraft<'_> {
    /// Returns the containers that the release needs.
    pub fn containers(&self) -> BTreeSet<&String> {
        let names = self.project.config.containers.keys();
        names
            .filter(|name| {
                self.processes
                    .iter()
                    .any(|process| process.info.container == **name)
            })
            .collect()
    }

    /// Returns whether the deployment will stop for a reason that can also make a build fail.
    pub fn may_explain_failed_build(&self) -> bool {
        let mut forgotten = self.build_context.forgotten_files.iter();
        !self.problems.is_empty() || forgotten.any(|path| !project_files::is_accepted(self.inputs.file, path))
    }

    /// Completes the plan of the release that replaces the one in `deployed`. An image may be missing only if its build
    /// is among the failures.
    pub fn complete(mut self, built: &BuiltImages, deployed: &DeployedApplication) -> Planning<ReleasePlan> {
        run_commands::remove_unneeded(&mut self.processes, &built.images);
        let result = self
            .assign_values(built, deployed)
            .and_then(|()| self.adapt_to_production(built, deployed));
        Planning {
            notes: self.values.notes.take(),
            questions: self.open_questions(),
            result,
        }
    }

    fn open_questions(&self) -> Vec<DeploymentQuestion> {
        let is_open = |question: &&DeploymentQuestion| {
            let was_asked = matches!(&self.inputs.answers, AnswerSource::User { asked, .. } if asked.contains(&question.text));
            !was_asked && (question.stage != QuestionStage::Offers || self.problems.is_empty())
        };
        let mut open = Vec::from_iter(self.problems.questions().iter().filter(is_open).cloned());
        open.sort_by_key(|question| question.stage);
        open
    }

    fn stop_for_answers(&self) -> Result<(), Stop> {
        match self.inputs.answers {
            AnswerSource::User { .. } if !self.open_questions().is_empty() => Err(Stop::NeedsAnswers),
            _ => Ok(()),
        }
    }

    fn select_processes(&mut self) -> Result<(), Stop> {
        let is_first_release = self.inputs.is_first_release;
        compose_files::check_selection(&self.values, &mut self.problems)?;
        if is_first_release {
            compose_files::check_files(&self.values, &mut self.problems);
        }
        self.stop_for_answers()?;
        compose_files::report_files(&self.values);
        compose_files::select_profiles(&mut self.values, is_first_release);
        self.translate()?;
        selection::ask_for_group(&self.project, self.inputs.file, &mut self.problems);
        self.stop_for_answers()?;
        self.processes = selection::select_and_check(&self.project, &self.values, &mut self.problems)?;
        self.missing_env_files = missing_values::require_env_files(
            &mut self.values,
            &self.project,
            &self.processes,
            is_first_release,
            &mut self.problems,
        );
        // These answers can change the images, so they come before the build.
        self.stop_for_answers()?;
        if !self.missing_env_files.is_empty() {
            self.translate()?;
            self.processes = selection::select(&self.project, &self.values)?;
        }
        self.check_clear_text_values()?;
        shell_variables::check(&self.values, &self.processes, &mut self.problems);
        compose_files::report_inactive_services(&self.values, &self.processes);
        compose_files::report_inputs(&self.values, &self.project);
        submodules::check(&self.values, &self.project, &self.processes, &mut self.problems);
        env_files::check(&self.values, &self.project, &self.processes, &mut self.problems);
        self.build_context = build_context::plan(
            &self.values,
            &self.project,
            &self.processes,
            &self.missing_env_files,
        )?;
        self.build_context.secrets =
            build_secrets::plan(&self.values, &self.project, &self.processes, &mut self.problems);
        variables::adopt_init_variables(&mut self.project, &mut self.processes);
        Ok(())
    }

    /// Loads the project with its production values. A secret in a place such as a number makes this fail.
    fn translate(&mut self) -> Result<(), Stop> {
        match self.values.translate() {
            Ok(project) => self.project = project,
            Err(failure) => {
                let mut problems = DeploymentProblems::default();
                missing_values::refuse_misplaced_secrets(
                    &self.values,
                    self.values.production.uses(),
                    &mut problems,
                );
                problems.check(self.inputs.file)?;
                return Err(failure.into());
            }
        }
        Ok(())
    }

    /// Stops before the build if a value that shapes a service is unknown, because further checks would be guesses.
    fn check_clear_text_values(&mut self) -> Result<(), Stop> {
        if missing_values::check_clear_text(&self.values, &self.project, &self.processes, &mut self.problems)
        {
            return Ok(());
        }
        self.stop_for_answers()?;
        Ok(self.problems.check(self.inputs.file)?)
    }

    /// Refuses a typo in the deploy file before the build, unless an image could define the name.
    fn check_variable_names(&mut self) -> Result<(), Stop> {
        let environ = self.container_environ(&BTreeMap::new())?;
        let mut typos = DeploymentProblems::default();
        variables::check_names(&self.values, &self.project, &self.processes, &environ, &mut typos);
        if typos.is_empty() {
            return Ok(());
        }
        self.problems = typos;
        self.stop_for_answers()?;
        Ok(self.problems.check(self.inputs.file)?)
    }

    fn container_environ(
        &self,
        images: &BTreeMap<String, ImageFacts>,
    ) -> Result<DeployedEnvironByContainer, VaggaError> {
        let mut environ = DeployedEnvironByContainer::new();
        for name in self.containers() {
            let container = &self.project.config.containers[name];
            environ.insert(
                name.clone(),
                DeployedContainerEnviron::read(&self.values, container, images.get(name))?,
            );
        }
        Ok(environ)
    }

    /// Gives each process its production variables, and refuses missing values and development passwords.
    fn assign_values(&mut self, built: &BuiltImages, deployed: &DeployedApplication) -> Result<(), Stop> {
        let environ = self.container_environ(&built.images)?;
        let is_first_release = self.inputs.is_first_release;
        let ReleaseDraft {
            values,
            project,
            processes,
            problems,
            ..
        } = self;
        for failure in &built.failures {
            problems.add_failure(failure.clone());
        }
        variables::check_names(values, project, processes, &environ, problems);
        let mut links =
            PasswordLinks::new(values, processes, variables::collect(values, processes, &environ));
        let mut reported = development_secrets::check(&links, deployed, problems);
        development_secrets::report_unshared_passwords(&links, project, deployed);
        links.update_urls();
        links.check(|variable| reported.contains(&variable.setting), problems);
        links.check_files(problems);
        reported.extend(missing_values::check(values, processes, &reported, problems));
        variables::check_unset(values.file, &links.variables, &reported, problems);
        if is_first_release {
            first_release::offer(&links, problems);
        }
        let all_variables = links.variables;
        variables::apply(values, processes, &all_variables);
        Ok(())
    }

    fn adapt_to_production(
        &mut self,
        built: &BuiltImages,
        deployed: &DeployedApplication,
    ) -> Result<ReleasePlan, Stop> {
        let context = DeploymentContext {
            file: self.inputs.file,
            checkout: self.inputs.checkout,
            files: &self.values.files,
            compose: &self.values.production,
            editable_compose_file: &compose_files::editable_file(&self.values),
            deployed,
            images: &built.images,
            build_context: &self.build_context,
            missing_env_files: &self.missing_env_files,
            notes: &self.values.notes,
        };
        let mut mount_kinds = MountKinds::new();
        match production::adapt(
            &mut self.project,
            &context,
            &mut self.processes,
            &mut self.problems,
        ) {
            Ok(kinds) => mount_kinds = kinds,
            Err(failure) if self.problems.is_empty() => return Err(failure.into()),
            Err(failure) => self.problems.add_failure(failure),
        }
        self.stop_for_answers()?;
        if matches!(self.inputs.answers, AnswerSource::Stopped) && self.problems.is_empty() {
            self.problems
                .add("A question was not answered.", "Deploy again to answer it.");
        }
        self.problems.check(context.file)?;
        let mut processes = std::mem::take(&mut self.processes);
        processes.iter_mut().for_each(PlannedReleaseProcess::apply_record);
        for process in &mut processes {
            if let Some(running) = context.deployed.processes.get(&process.name) {
                values::ciphertext::keep_running(&context.file.fingerprints, &mut process.release, running);
            }
        }
        production::report(&processes, &context);
        Ok(ReleasePlan {
            project: std::mem::take(&mut self.project),
            processes,
            files: context.files.selection.clone(),
            mount_kinds,
        })
    }
}

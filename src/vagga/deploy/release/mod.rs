//! Implements `vagga deploy --on APP`. This module stands around the planner: it asks the plan's questions, builds its
//! images, and passes their export to `verwalter deploy --release`.

mod background;
mod build_inputs;
pub mod cross_build;
mod export;
mod export_files;
mod export_image;
mod images;
mod known_notes;
mod moved_tags;
mod options;
mod preload;
mod private_storage;
mod pulled_images;
mod recreate;
mod running_commit;

use std::collections::BTreeMap;

use common::application::process::DeployedApplication;
use common::application::process::process_names;
use common::application::pulled_images::CheckoutFindings;
use sys::process::ChildWaitStatus;
use vagga_base::failure::{VaggaError, exit};
use vagga_base::options::ContainerRebuildPolicy;
use vagga_project::config::VaggaProject;
use vagga_project::storage::ProjectStorage;

use self::background::BackgroundTask;
use self::build_inputs::ReleaseBuildInputs;
use self::export::ReleaseSources;
use self::known_notes::KnownNotes;
use self::moved_tags::MovedTags;
pub use self::options::{DeployOptions, PULL};
use self::pulled_images::{PullRequest, ReleaseImageBuilder};
use crate::deploy_file::ApplicationDeployFile;
use crate::facts::checkout::Checkout;
use crate::interview::DeploymentInterview;
use crate::migrate;
use crate::notes::report_once;
use crate::plan::mounts::replaced_volumes::DETACH_PREFIX;
use crate::plan::{self, PlanInputs, Planning, Stop};
use crate::secrets::{encryption, stored_env_file};
use crate::verwalter::VerwalterInvocation;

/// Deploys to the application `name`, and returns the exit status of `verwalter deploy`.
/// `variables` has the values of `-E`. The release of a copy is planned as one of its parent.
pub fn deploy(
    project: &VaggaProject,
    name: &str,
    deployed: DeployedApplication,
    mode: ContainerRebuildPolicy,
    variables: &BTreeMap<String, String>,
    verwalter: &VerwalterInvocation,
    options: &DeployOptions,
) -> Result<ChildWaitStatus, VaggaError> {
    let application = &deployed.copy_of.clone().unwrap_or(name.into());
    let copy = deployed.copy_of.is_some().then_some(name);
    if copy.is_some() && deployed.version.is_none() {
        let message = format!("{name} is a copy of {application}, which has no release yet");
        return Err(
            VaggaError::new(message).with_hint(format!("run `vagga deploy --on {application}` first"))
        );
    }
    let is_dry_run = options.dry_run;
    let mut accepted = options.accepted.clone();
    accepted.extend(
        options
            .detached_volumes
            .iter()
            .map(|name| format!("{DETACH_PREFIX}{name}")),
    );
    // A copy has no visitors, and its data is replaceable.
    let spares_production = is_dry_run || copy.is_some();
    let may_ask = !options.yes && !options.json;
    let may_revert = spares_production || accepted.iter().any(|entry| entry == running_commit::REVERT_ENTRY);
    let upgrade_notes = migrate::upgrade_notes(&deployed, application, &accepted, spares_production)?;
    let findings = running_commit::check(project, &deployed, may_revert, may_ask)?;
    let project = &*cross_build::select(project, deployed.architecture.as_deref())?;
    let is_first_release = deployed.version.is_none();
    let mut interview = DeploymentInterview::new(project, application, verwalter, is_first_release, may_ask);
    interview.accepted_once = accepted;
    let is_detailed = is_dry_run || options.verbose;
    let services = process_names(&options.services);
    let mut deployment = Deployment {
        notes: KnownNotes::load(
            &ProjectStorage::open(project)?,
            application,
            is_detailed || deployed.version.is_none(),
        ),
        is_detailed,
        is_confirmed: options.yes || spares_production,
        project,
        application,
        copy,
        deployed,
        mode,
        pull: options.pull.then_some(&services),
        recreated: options.force_recreate.then_some(&services),
        accepted_pulls: Vec::new(),
        moved_tags: MovedTags::default(),
        preload: None,
        variables,
        findings,
        upgrade_notes,
        verwalter,
        options,
        interview,
    };
    loop {
        if let Some(status) = deployment.attempt()? {
            if !is_dry_run {
                deployment.notes.save();
            }
            return Ok(status);
        }
    }
}

struct Deployment<'a> {
    project: &'a VaggaProject,
    application: &'a str,
    /// The copy of `application` that gets the release.
    copy: Option<&'a str>,
    deployed: DeployedApplication,
    mode: ContainerRebuildPolicy,
    pull: PullRequest<'a>,
    /// The services of `--force-recreate`. An empty list selects all.
    recreated: Option<&'a [String]>,
    /// The references that the user has chosen to pull on the terminal.
    accepted_pulls: Vec<String>,
    moved_tags: MovedTags,
    preload: Option<BackgroundTask>,
    variables: &'a BTreeMap<String, String>,
    findings: CheckoutFindings,
    /// The changes to confirm because an earlier version has deployed the running release.
    upgrade_notes: Vec<String>,
    verwalter: &'a VerwalterInvocation,
    options: &'a DeployOptions,
    interview: DeploymentInterview<'a>,
    notes: KnownNotes,
    is_detailed: bool,
    /// Whether a move to the current defaults needs no question.
    is_confirmed: bool,
}

impl Deployment<'_> {
    /// Plans and uploads the release. Returns `None` if answers or newly found conflicts have outdated the plan.
    fn attempt(&mut self) -> Result<Option<ChildWaitStatus>, VaggaError> {
        let mut file = encryption::load(self.project, self.verwalter, self.application)?;
        if let Some(copy) = self.copy {
            file = file.with_values_of(&ApplicationDeployFile::load(self.project, copy)?)?;
        }
        let file = file.with_overrides(self.variables)?;
        let mut file = stored_env_file::with_replacements(self.project, self.verwalter, file)?;
        file.accepted_once.clone_from(&self.interview.accepted_once);
        let checkout = Checkout::open(self.project)?;
        let planning = plan::draft(PlanInputs {
            project: self.project,
            file: &file,
            checkout: &checkout,
            is_first_release: self.deployed.version.is_none(),
            answers: self.interview.answer_source(),
        });
        let Some(draft) = present(planning, &file, &mut self.interview, &mut self.notes)? else {
            return Ok(None);
        };

        let inputs = ReleaseBuildInputs::new(&draft, self.verwalter, self.copy.unwrap_or(self.application))?;
        let mut requested = pulled_images::requested_references(&draft.project, &draft.processes, self.pull)?;
        requested.extend(self.accepted_pulls.clone());
        let mut builder =
            ReleaseImageBuilder::new(&inputs, self.mode, &draft.processes, &self.deployed, requested)?;
        self.moved_tags.watch(&draft.project.settings, &builder.kept);
        let is_restricted = self.options.dry_run || self.options.upload.rate.is_some();
        if self.deployed.version.is_none() && !is_restricted && self.preload.is_none() {
            self.preload = preload::start(&draft, &inputs, self.verwalter, self.application)?;
        }
        let built = images::build(&draft, &inputs, &mut builder);
        inputs.save_private_layers(built.as_ref().is_ok_and(|built| built.facts.failures.is_empty()))?;
        let built = built?;
        let running = migrate::running_release(&self.deployed, &draft.processes);
        let Some(mut plan) = present(
            draft.complete(&built.facts, &running),
            &file,
            &mut self.interview,
            &mut self.notes,
        )?
        else {
            return Ok(None);
        };

        let checkouts = plan.processes.iter().flat_map(|process| process.checkouts());
        let trees = BTreeMap::from_iter(checkouts.map(|(_, checkout)| (&checkout.volume, &*checkout.files)));
        // The files of a copy are replaceable.
        if !trees.is_empty() && self.copy.is_none() {
            let conflicts = self.verwalter.find_conflicts(self.application, &trees)?;
            if conflicts != self.deployed.checkout_conflicts {
                self.deployed.checkout_conflicts = conflicts;
                return Ok(None);
            }
        }

        if self.interview.is_active() {
            let accepted = self.moved_tags.offer_pulls()?;
            if !accepted.is_empty() {
                self.accepted_pulls.extend(accepted);
                return Ok(None);
            }
        }

        if let Some(services) = self.recreated {
            recreate::mark_services(&mut plan.processes, services, &self.deployed)?;
        }
        if let Some(note) = plan::values::ciphertext::retired_key_note(&file) {
            report_once!("{note}");
        }
        self.record_compose_files(&plan.project.compose.files)?;
        let sources = ReleaseSources {
            file: &file,
            copy: self.copy,
            images: &built.images,
            is_detailed: self.is_detailed,
            pulled_images: builder.records(&plan.processes, &built.images),
            findings: CheckoutFindings {
                unpulled_services: builder.unpulled_services(&plan.processes),
                notes: [&self.findings.notes[..], &self.upgrade_notes].concat(),
                ..self.findings.clone()
            },
        };
        let needs_confirmation = !self.is_confirmed && !self.upgrade_notes.is_empty();
        let confirm = || self.confirm_upgrade();
        let confirm = needs_confirmation.then_some(&confirm as export::Confirmation);
        let detached = file
            .accepted_once
            .iter()
            .filter_map(|entry| entry.strip_prefix(DETACH_PREFIX));
        let target = self.copy.unwrap_or(self.application);
        let arguments = self
            .options
            .upload_arguments(target, detached.map(String::from).collect());
        let status = export::upload(&plan, &sources, &inputs, self.verwalter, arguments, confirm)?;
        self.moved_tags.report(self.application);
        Ok(Some(status))
    }

    fn confirm_upgrade(&self) -> Result<(), VaggaError> {
        let application = self.application;
        if self.interview.is_active() && crate::confirm(&format!("Deploy {application} with these changes?"))?
        {
            return Ok(());
        }
        let message =
            format!("cannot deploy {application}: the move to the current defaults is not confirmed");
        Err(VaggaError::new(message)
            .with_exit(exit::CONFIG)
            .with_hint("nothing was changed; review the plan above, and deploy again with --yes"))
    }

    /// Names the Compose `files` of a subdirectory in the deploy file, so that `deploy` also works beside that file.
    fn record_compose_files(&self, files: &[String]) -> Result<(), VaggaError> {
        let file = &encryption::load(self.project, self.verwalter, self.application)?;
        let mut config = file.config.clone();
        let selection = config.compose.get_or_insert_default();
        let is_in_subdirectory = self.project.variable_source.default_dir.iter().next().is_some();
        let is_dry_run = self.options.dry_run;
        if !is_in_subdirectory || is_dry_run || self.deployed.version.is_some() || !selection.files.is_empty()
        {
            return Ok(());
        }
        selection.files = files.to_vec();
        report_once!("wrote `compose: {{files: {files:?}}}` to {}", file.name);
        encryption::save(file, &config)
    }
}

/// Prints the notes of `planning`, and returns its result. Returns `None` after asking the questions that it waits for.
fn present<T>(
    planning: Planning<T>,
    file: &ApplicationDeployFile,
    interview: &mut DeploymentInterview,
    notes: &mut KnownNotes,
) -> Result<Option<T>, VaggaError> {
    for note in planning.notes {
        notes.report(note);
    }
    match planning.result {
        Ok(result) => Ok(Some(result)),
        Err(Stop::NeedsAnswers) => {
            interview.save_compose_files()?;
            interview.ask(&planning.questions).map(|()| None)
        }
        Err(Stop::Refused(refusal)) => {
            let error = file.save_draft(refusal);
            interview.save_compose_files()?;
            Err(error)
        }
    }
}

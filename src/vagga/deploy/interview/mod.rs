//! Asks the questions of a deployment on the terminal, and writes each answer to the deploy file.

mod env_file;
mod extra_variables;
mod new_passwords;
pub mod prompt;
mod secrets;

use crate::plan::AnswerSource;
use std::collections::BTreeSet;

pub use self::env_file::edit_env_file;
use self::prompt::NoAnswer;
pub use self::prompt::{confirm, is_available};
use self::secrets::ChosenSecret;
use super::deploy_file::{ApplicationDeployConfig, ApplicationDeployFile};
use super::plan::jobs;
use super::plan::jobs::ServiceJobEntry;
use super::plan::question::{AnswerChoice, AnswerStep, DeploymentQuestion};
use super::plan::values::passwords::UrlLogin;
use super::plan::values::production_values::ValuesByName;
use super::secrets::encryption as secret;
use super::verwalter::VerwalterInvocation;
use common::secrets::credential_names::is_credential;
use vagga_base::failure::VaggaError;
use vagga_project::config::{CommandScriptOrArgv, VaggaProject};

pub struct DeploymentInterview<'a> {
    project: &'a VaggaProject,
    application: &'a str,
    verwalter: &'a VerwalterInvocation,
    /// Whether no release has started, so that no stored data depends on a password.
    is_first_release: bool,
    is_active: bool,
    asked: BTreeSet<String>,
    secrets: Vec<ChosenSecret>,
    /// The entries of `--accept`, and those that the user has confirmed for this deployment.
    pub accepted_once: Vec<String>,
}

impl<'a> DeploymentInterview<'a> {
    pub fn new(
        project: &'a VaggaProject,
        application: &'a str,
        verwalter: &'a VerwalterInvocation,
        is_first_release: bool,
        may_ask: bool,
    ) -> Self {
        DeploymentInterview {
            project,
            application,
            verwalter,
            is_first_release,
            is_active: may_ask && prompt::is_available(),
            asked: BTreeSet::new(),
            secrets: Vec::new(),
            accepted_once: Vec::new(),
        }
    }

    pub fn is_active(&self) -> bool {
        self.is_active
    }

    pub fn answer_source(&self) -> AnswerSource {
        if self.is_active {
            AnswerSource::User {
                asked: self.asked.clone(),
            }
        } else if self.asked.is_empty() {
            AnswerSource::Nobody
        } else {
            AnswerSource::Stopped
        }
    }

    /// Records the `-f` of a dry run that needs decisions, because they apply only to those Compose files. A dry run
    /// never changes the files of a running application.
    pub fn save_compose_files(&self) -> Result<(), VaggaError> {
        if !self.is_first_release || self.project.variable_source.compose_files.is_empty() {
            return Ok(());
        }
        let file = self.file()?;
        if file.config.compose.is_some() {
            return Ok(());
        }
        let (mut config, files) = (file.config.clone(), &self.project.compose.files);
        config.compose.get_or_insert_default().files.clone_from(files);
        secret::save(&file, &config)?;
        common::report!("wrote `compose: {{files: {files:?}}}` to {}", file.name);
        Ok(())
    }

    /// Asks the `questions` of the first stage. Their answers can change the questions of later stages.
    pub fn ask(&mut self, questions: &[DeploymentQuestion]) -> Result<(), VaggaError> {
        let stage = questions.first().map(|question| question.stage);
        let file = self.file()?;
        if self.asked.is_empty() {
            common::report!(
                "\nYour answers are saved in {}. Commit that file.\nSecrets are encrypted, except where a choice is marked as unencrypted.",
                file.name
            );
        }
        let questions = Vec::from_iter(questions.iter().filter(|question| Some(question.stage) == stage));
        match self.ask_stage(&questions, &file.config) {
            Ok(()) => {}
            Err(NoAnswer::Failed(error)) => return Err(error),
            Err(NoAnswer::Stopped) => self.is_active = false,
        }
        common::report!("");
        Ok(())
    }

    fn ask_stage(
        &mut self,
        questions: &[&DeploymentQuestion],
        old: &ApplicationDeployConfig,
    ) -> Result<(), NoAnswer> {
        self.offer_random_secrets(questions)?;
        for question in questions {
            if !self.asked.insert(question.text.clone()) {
                continue;
            }
            common::report!("\n{}", question.text);
            self.perform(&question.step)?;
            // The remaining questions may be about a service, file or directory that this answer has left out.
            let new = self.file()?.config;
            if old.mounts != new.mounts || old.instances != new.instances || old.public != new.public {
                break;
            }
        }
        Ok(())
    }

    /// The file is read for each use, because the user may edit it during a prompt.
    fn file(&self) -> Result<ApplicationDeployFile, VaggaError> {
        secret::load(self.project, self.verwalter, self.application)
    }

    fn edit<T>(&self, change: impl FnOnce(&mut ApplicationDeployConfig) -> T) -> Result<(), NoAnswer> {
        let file = self.file()?;
        let mut config = file.config.clone();
        change(&mut config);
        if config != file.config {
            secret::save(&file, &config)?;
        }
        Ok(())
    }

    fn encrypt(&self, plaintexts: &ValuesByName) -> Result<ValuesByName, VaggaError> {
        secret::encrypt(self.verwalter, &self.file()?, plaintexts, &ValuesByName::new())
    }

    fn perform_choice(&mut self, choice: &AnswerChoice) -> Result<(), NoAnswer> {
        choice.steps.iter().try_for_each(|step| self.perform(step))
    }

    fn perform(&mut self, step: &AnswerStep) -> Result<(), NoAnswer> {
        match step {
            AnswerStep::Print(text) => {
                common::report!("{text}");
                Ok(())
            }
            AnswerStep::Choose(choices) => {
                let menu = choices
                    .iter()
                    .map(|choice| (&*choice.name, choice.description.clone(), choice));
                let default = choices.iter().find(|choice| choice.is_default);
                self.perform_choice(prompt::choose(
                    menu.collect(),
                    default.map(|choice| &*choice.name),
                )?)
            }
            AnswerStep::Stop => Err(NoAnswer::Stopped),
            AnswerStep::SetGroup(name) => self.edit(|config| config.group = Some(name.clone())),
            AnswerStep::SetComposeFiles(files) => {
                self.edit(|config| config.compose.get_or_insert_default().files.clone_from(files))
            }
            AnswerStep::SetPublic(name) => self.edit(|config| config.public = Some(name.clone())),
            AnswerStep::SetMount(key, purpose) => {
                self.edit(|config| config.mounts.insert(key.clone(), *purpose))
            }
            AnswerStep::SetVolumeName { name, stored } => {
                self.edit(|config| config.volume_names.insert(name.clone(), stored.clone()))
            }
            AnswerStep::LeaveOut(name) => self.edit(|config| {
                config.public.take_if(|public| public == name);
                config.instances.insert(name.clone(), 0)
            }),
            AnswerStep::Ignore(entries) => self.edit(|config| config.accept(entries)),
            AnswerStep::AcceptOnce(entry) => {
                self.accepted_once.push(entry.clone());
                Ok(())
            }
            AnswerStep::StopIgnoring(key) => self.edit(|config| config.ignore.retain(|other| other != key)),
            AnswerStep::Include(paths) => self.edit(|config| config.include.extend_from_slice(paths)),
            AnswerStep::EnterPort { service, default } => {
                let label = format!("Port on which {service} serves plain HTTP");
                let port = prompt::read(&label, default.map(|port| port.to_string()).as_deref(), |text| {
                    text.parse()
                        .ok()
                        .filter(|port| *port != 0)
                        .ok_or("enter a number from 1 to 65535".into())
                })?;
                self.edit(|config| config.ports.insert(service.clone(), port))
            }
            AnswerStep::EnterValue {
                name,
                default,
                is_required,
            } => {
                let value = prompt::read(
                    &format!("Production value of {name}"),
                    default.as_deref(),
                    |text| match prompt::unquote(text) {
                        "" if *is_required => Err("enter a value; the project requires one".into()),
                        "" if text.is_empty() => Err("enter a value, or \"\" for an empty one".into()),
                        value => Ok(value.to_owned()),
                    },
                )?;
                self.store_settings([(name.clone(), value)].into())
            }
            AnswerStep::EnterSecret(request) => self.enter_secret(request),
            AnswerStep::EnterSecretFile { path, alternatives } => self.enter_secret_file(path, alternatives),
            AnswerStep::EnterEnvFile(request) => self.enter_env_file(request),
            AnswerStep::ChooseReceivers {
                name,
                suggestion,
                services,
            } => {
                let receivers = extra_variables::read_receivers(name, suggestion.as_deref(), services)?;
                self.store_receivers(name, &receivers)
            }
            AnswerStep::EnterCommand(service) => self.enter_command(service),
            AnswerStep::EnterJobs { services } => self.enter_jobs(services),
        }
    }

    /// Sets variables, and encrypts the values that contain a credential.
    fn store_settings(&self, values: ValuesByName) -> Result<(), NoAnswer> {
        let (plaintexts, clear) = values.into_iter().partition(|(name, value)| {
            !value.is_empty() && (is_credential(name, value) || UrlLogin::parse(value).is_some())
        });
        self.store_variables(clear, &plaintexts)
    }

    fn store_variables(&self, clear: ValuesByName, plaintexts: &ValuesByName) -> Result<(), NoAnswer> {
        let encrypted = self.encrypt(plaintexts)?;
        self.edit(|config| {
            config.environ.retain(|name, _| !encrypted.contains_key(name));
            config.secrets.retain(|name, _| !clear.contains_key(name));
            config.environ.extend(clear);
            config.secrets.extend(encrypted);
        })
    }

    fn enter_command(&self, service: &str) -> Result<(), NoAnswer> {
        let label = format!("Production command of {service}, or Enter to keep the server");
        let line = prompt::read(&label, None, |line| Ok(line.to_owned()))?;
        let command = match jobs::split_arguments(&line) {
            Ok(words) if words.is_empty() => return Ok(()),
            // The image may have no shell.
            Ok(words) if !line.contains(['$', ';', '&', '|', '>']) && !words[0].contains('=') => {
                CommandScriptOrArgv::Command(words)
            }
            _ => CommandScriptOrArgv::Shell(line),
        };
        self.edit(|config| config.run.insert(service.into(), command))
    }

    fn enter_jobs(&self, services: &[String]) -> Result<(), NoAnswer> {
        let parse = |line: &str| {
            if line.is_empty() {
                return Ok(None);
            }
            let job = ServiceJobEntry::parse(line)?;
            if services.contains(&job.service) && !job.command_words().is_empty() {
                return Ok(Some(line.to_owned()));
            }
            Err(format!(
                "enter a service and then its command; the services are: {}",
                services.join(", ")
            ))
        };
        while let Some(line) =
            prompt::read("Migration before each release, or Enter to continue", None, parse)?
        {
            self.edit(|config| config.jobs.push(line))?;
        }
        Ok(())
    }
}

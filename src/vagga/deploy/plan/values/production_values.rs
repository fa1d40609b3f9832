//! Translates a project with the values of its deploy file, instead of the shell and untracked files.
//!
//! A secret is represented by a marker of [`secret_reference`]. A variable that needs a value and has none is
//! recorded in the references to it, and `missing_values` stops the deployment.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

use common::application::process::process_name;
use vagga_base::failure::VaggaError;
use vagga_base::fetch::digest::hash_strings;
use vagga_compose::ComposeProject;
use vagga_compose::model::ComposeService;
use vagga_compose::model::usage::{VariableNeed, VariableUse};
use vagga_compose::variables::{ComposeHostInputs, IgnoredHooks, ReferenceForm, parse_env_file};
use vagga_project::config::VaggaProject;

use super::ciphertext;
use crate::deploy_file::ApplicationDeployFile;
use crate::plan::compose_files as compose;
use crate::plan::facts::CheckoutFacts;
use crate::plan::notes::PlanNotes;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::project_files::DeployedProjectFiles;
use crate::secret_reference;
use common::secrets::credential_names::{self, is_credential};

pub type ValuesByName = BTreeMap<String, String>;

/// The variables of a project in development and in production.
pub struct ProductionValues<'a> {
    /// The project as it is loaded for development.
    pub project: &'a VaggaProject,
    pub checkout: &'a dyn CheckoutFacts,
    pub file: &'a ApplicationDeployFile,
    pub files: DeployedProjectFiles,
    pub notes: PlanNotes,
    /// The deployed Compose files with the developer's untracked files. These values can stop a deployment, but must
    /// not change a release, because another checkout lacks them.
    pub development: ComposeProject,
    /// The deployed Compose files with only the tracked files.
    pub committed: ComposeProject,
    pub production: ComposeProject,
    /// The values of a template such as `.env.example`, by the path of each replaced file that this checkout lacks.
    pub templates: BTreeMap<String, ValuesByName>,
    /// The encrypted values by the ID in their marker.
    pub ciphertexts: ValuesByName,
    /// The inputs of the translation for production.
    pub host: ComposeHostInputs,
    /// Whether `host` has the profiles of the developer's `.env`, until that file has a production version.
    pub awaits_profiles: bool,
    /// The service groups that come from Compose files.
    compose_groups: BTreeSet<String>,
}

impl<'a> ProductionValues<'a> {
    pub fn new(
        project: &'a VaggaProject,
        file: &'a ApplicationDeployFile,
        checkout: &'a dyn CheckoutFacts,
    ) -> Result<Self, VaggaError> {
        let files = DeployedProjectFiles::select(checkout, file)?;
        let paths = files.selection.files.iter().chain(&files.selection.trees);
        let mut committed_host = checkout.compose_inputs(paths.cloned().collect());
        let ignored = file.config.ignore.clone();
        committed_host.ignored_hooks = Some(IgnoredHooks(Rc::new(move |entry, command| match command {
            "" => ignored.iter().any(|other| other == entry),
            _ => ignored.contains(&format!("{entry}={}", secret_reference::redact(command))),
        })));
        let mut values = ProductionValues {
            project,
            file,
            files,
            checkout,
            notes: PlanNotes::default(),
            development: ComposeProject::default(),
            committed: ComposeProject::default(),
            production: ComposeProject::default(),
            templates: BTreeMap::new(),
            ciphertexts: file.config.secrets.clone(),
            host: committed_host.clone(),
            awaits_profiles: false,
            compose_groups: BTreeSet::new(),
        };
        values.host.variables.clone_from(&file.config.environ);
        for (path, entries) in &file.config.env_files {
            values.replace_env_file(path, entries.clone());
        }
        let Some(compose_files) = compose::selected_files(project, file, checkout)? else {
            return Ok(values);
        };
        if let Some(selection) = file
            .config
            .compose
            .as_ref()
            .filter(|selection| !selection.profiles.is_empty())
        {
            values
                .host
                .variables
                .insert("COMPOSE_PROFILES".into(), selection.profiles.join(","));
        }
        let secrets = file.config.secrets.keys();
        let markers = secrets.map(|name| (name.clone(), secret_reference::marker(name)));
        values.host.variables.extend(markers);
        values.production = checkout.load_compose(compose_files, values.host.clone())?;
        let compose_files = &values.production.files;
        let development_host = ComposeHostInputs {
            deployed_paths: None,
            ..committed_host.clone()
        };
        values.development = checkout.load_compose(compose_files, development_host)?;
        values.committed = checkout.load_compose(compose_files, committed_host)?;
        Ok(values)
    }

    /// Makes later translations read `entries`, which may be encrypted, instead of the file `path`.
    pub fn replace_env_file(&mut self, path: &str, mut entries: ValuesByName) {
        let file_id = hash_strings::<sha2::Sha256>([path]);
        for (name, value) in entries
            .iter_mut()
            .filter(|(_, value)| ciphertext::is_encrypted(value))
        {
            let id = format!("env-{file_id:.8}.{name}");
            let encrypted = std::mem::replace(value, secret_reference::marker(&id));
            self.ciphertexts.insert(id, encrypted);
        }
        self.host.env_files.insert(path.into(), entries);
        if self.checkout.exists(Path::new(path)) {
            return;
        }
        let template = self.checkout.find_template(path);
        let text = template.and_then(|template| self.checkout.read(Path::new(&template)).ok());
        if let Some(Ok((values, _))) =
            text.map(|text| parse_env_file(path, &common::text::decode_lossy(&text)))
        {
            self.templates.insert(path.into(), values);
        }
    }

    /// Returns the project with its production values, and updates `production`.
    pub fn translate(&mut self) -> Result<VaggaProject, VaggaError> {
        let compose_files = self.production.files.clone();
        if compose_files.is_empty() {
            return Ok(self.project.clone());
        }
        for entry in self
            .production
            .services
            .values()
            .flat_map(|service| &service.environment.env_files)
        {
            if self.host.is_private(&entry.path) {
                self.host.env_files.entry(entry.path.clone()).or_default();
            }
        }
        let names = self.production.uses().map(|usage| &usage.reference.name);
        self.host.optional_variables = names.filter(|name| self.may_be_empty(name)).cloned().collect();
        self.production = self.checkout.load_compose(&compose_files, self.host.clone())?;
        let mut project = self.checkout.load_project_with(self.production.clone())?;
        project
            .variable_source
            .values
            .clone_from(&self.file.config.environ);
        let names = project.config.commands.keys();
        self.compose_groups = names
            .filter(|name| project.is_compose_group(name))
            .cloned()
            .collect();
        Ok(project)
    }

    /// Returns whether `${name}` may be empty in production if the variable is unset.
    fn may_be_empty(&self, name: &str) -> bool {
        let needs_value = |usage: &VariableUse| match usage.reference.form {
            ReferenceForm::Required => true,
            ReferenceForm::Plain => {
                ["image", "volumes", "env_file"].contains(&usage.key.as_str())
                    || usage.key == "ports" && usage.need == VariableNeed::AtExport
                    || usage
                        .variable
                        .as_deref()
                        .is_some_and(credential_names::guards_access)
            }
            ReferenceForm::Optional => false,
        };
        !credential_names::guards_access(name)
            && !self.production.uses_of(name).any(needs_value)
            && self
                .development
                .uses_of(name)
                .all(|usage| !usage.reference.is_set || usage.reference.text.is_empty())
    }

    /// Returns whether the Compose files have `${name:?}`, so that a prompt must not accept an empty value.
    pub fn is_required(&self, name: &str) -> bool {
        let mut uses = self.production.uses_of(name);
        uses.any(|usage| usage.reference.form == ReferenceForm::Required)
    }

    /// Returns the Compose service of `process` in `usage`.
    pub fn service<'u>(
        &self,
        usage: &'u ComposeProject,
        process: &PlannedReleaseProcess,
    ) -> Option<&'u ComposeService> {
        if !self.compose_groups.contains(&process.command) {
            return None;
        }
        Some(usage.services.get(process.child.as_ref()?)?)
    }

    /// Returns the references of `process`, except those in values that the deploy file replaces.
    pub fn uses(&self, process: &PlannedReleaseProcess) -> Vec<&VariableUse> {
        let has_own_command = process
            .child
            .as_ref()
            .is_some_and(|name| self.file.config.run.contains_key(&process_name(name)));
        let is_replaced = |usage: &VariableUse| match &usage.variable {
            // An empty entry does not satisfy `NAME=${NAME:?}`.
            Some(name) => self
                .replacement(process, name)
                .is_some_and(|value| !value.is_empty() || !usage.reference.missing.contains(name)),
            None => usage.key == "command" && has_own_command,
        };
        let all = self
            .service(&self.production, process)
            .into_iter()
            .flat_map(|service| &service.uses);
        all.filter(|usage| !is_replaced(usage)).collect()
    }

    /// Returns the reference in `other` that corresponds to `usage` of `process`.
    pub fn same_use<'u>(
        &self,
        other: &'u ComposeProject,
        process: &PlannedReleaseProcess,
        usage: &VariableUse,
    ) -> Option<&'u VariableUse> {
        self.service(other, process)?.uses.iter().find(|candidate| {
            candidate.reference.name == usage.reference.name
                && candidate.reference.form == usage.reference.form
                && candidate.location == usage.location
                && candidate.variable == usage.variable
        })
    }

    /// Returns the entry `name` of `environ`, or the marker of that entry of `secrets`.
    pub fn listed(&self, name: &str) -> Option<String> {
        let config = &self.file.config;
        config
            .secrets
            .get(name)
            .map(|_| secret_reference::marker(name))
            .or_else(|| config.environ.get(name).cloned())
    }

    /// Returns the names that `extra-variables` gives to `process`.
    pub fn extra_names(&self, process: &PlannedReleaseProcess) -> &[String] {
        let names = self.file.config.extra_variables.get(&process.settings_name());
        names.map_or(&[], Vec::as_slice)
    }

    /// Returns the Compose services that the deploy file does not leave out.
    pub fn service_names(&self) -> Vec<String> {
        let names = self.production.services.keys();
        names
            .map(|name| process_name(name))
            .filter(|name| self.file.config.instances.get(name) != Some(&0))
            .collect()
    }

    /// Returns the entry of `environ` or `secrets` that replaces the environment variable `name` of `process`.
    pub fn replacement(&self, process: &PlannedReleaseProcess, name: &str) -> Option<String> {
        let value = self.listed(name)?;
        if self.extra_names(process).iter().any(|extra| extra == name) {
            return Some(value);
        }
        let is_interpolated = self.production.uses_of(name).next().is_some();
        let (Some(service), true) = (self.service(&self.production, process), is_interpolated) else {
            return Some(value);
        };
        // The entry is meant for `${name}`. An environment variable with the same name can be unrelated.
        let definition = service.environment.get(name);
        let is_same_variable = definition.is_some_and(|definition| {
            definition.value.as_ref() == Some(&value)
                || definition
                    .file
                    .as_ref()
                    .is_some_and(|file| self.production.dotenv_files.contains(file))
        });
        let mut references = definition
            .into_iter()
            .flat_map(|definition| &definition.references);
        let is_literal_credential =
            is_credential(name, "") && !references.any(|reference| is_credential(&reference.name, ""));
        (is_same_variable || is_literal_credential).then_some(value)
    }

    /// Returns whether the deploy file provides the value of `usage`.
    pub fn is_configured(&self, usage: &VariableUse) -> bool {
        let reference = &usage.reference;
        let mut replaced_files = self
            .production
            .dotenv_files
            .iter()
            .filter_map(|path| self.host.env_files.get(path));
        let is_listed = self.host.variables.contains_key(&reference.name)
            || replaced_files.any(|entries| entries.contains_key(&reference.name));
        is_listed || has_secret(&reference.text)
    }

    /// Returns the encrypted value if `text` consists of one secret.
    pub fn whole_secret(&self, text: &str) -> Option<&String> {
        let id = secret_reference::ids(text).find(|id| {
            text == secret_reference::marker(id) || text == secret_reference::url_encoded_marker(id)
        })?;
        self.ciphertexts.get(id)
    }

    /// Returns whether two values, each clear text or a secret, are equal.
    pub fn are_equal(&self, first: &str, second: &str) -> bool {
        self.fingerprint(first) == self.fingerprint(second)
    }

    pub fn fingerprint(&self, text: &str) -> String {
        match self.whole_secret(text) {
            Some(encrypted) => self.file.fingerprints.of_encrypted(encrypted),
            None => self.file.fingerprints.of_plaintext(text),
        }
    }

    /// Returns the project paths of every `environ-file` in `vagga.yaml`.
    pub fn environ_files(&self) -> BTreeSet<String> {
        let paths = self
            .project
            .config
            .containers
            .values()
            .filter_map(|container| container.environ_file.as_deref());
        paths.filter_map(project_path).collect()
    }

    /// Returns the project paths of every `env_file` and `environ-file`.
    pub fn service_env_files(&self) -> BTreeSet<String> {
        let entries = self
            .production
            .services
            .values()
            .flat_map(|service| &service.environment.env_files);
        entries
            .map(|entry| entry.path.clone())
            .chain(self.environ_files())
            .collect()
    }

    /// Returns the paths of all variable files that the project reads if they exist.
    pub fn named_env_files(&self) -> BTreeSet<String> {
        &self.service_env_files() | &self.production.dotenv_files
    }
}

/// Converts a path below `/work` to a project path.
pub fn project_path(path: &Path) -> Option<String> {
    Some(path.strip_prefix("/work").ok()?.to_str()?.to_owned())
}

pub fn has_secret(text: &str) -> bool {
    secret_reference::ids(text).next().is_some()
}

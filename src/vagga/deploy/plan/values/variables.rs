//! Computes the environment variables of each process, and moves their production values into the release.
//!
//! | Value of | Sources, highest precedence first |
//! |---|---|
//! | `${NAME}` in a Compose file | `environ` or `secrets`; `.env`; the reference's default |
//! | A Compose service's variable | `environ` or `secrets`; `environment`; each `env_file`, last first; the image |
//! | A variable in `vagga.yaml` | `environ` or `secrets`; the process; its container; `environ-file`; the image |
//!
//! An entry of `env-files` replaces the whole file, even a tracked one. Without an entry, a file is read only if git
//! tracks it or `include` lists it.
//!
//! An entry that fills a `${NAME}` leaves other variables of that name alone, so `PORT: 9000` for `"${PORT}:80"` does
//! not change a service's own `PORT: 80`. A literal credential is always replaced. If an `environ-file` is missing and
//! has no entry in `env-files`, its container gets every entry that nothing else defines.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use common::application::process::process_name;
use common::config::suggest;
use vagga_base::failure::{VaggaError, exit};
use vagga_compose::model::usage::{VariableNeed, VariableUse};
use vagga_compose::variables::missing_names;
use vagga_project::config::{ProjectCommandConfig, SetupStep, VaggaContainerConfig, VaggaProject};

use super::ciphertext;
use super::production_values::{ProductionValues, ValuesByName, has_secret, project_path};
use crate::deploy_file::ApplicationDeployFile;
use crate::lithos::{self as to_lithos, persistent_volumes};
use crate::plan::facts::ImageFacts;
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::question::{AnswerStep, QuestionStage};
use crate::secret_reference;
use common::secrets::credential_names::is_credential;

/// The `location` of a variable that an image defines.
pub const IMAGE_LOCATION: &str = "the image";

/// The source of a production value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ValueOrigin {
    /// The project's files or the image.
    #[default]
    Project,
    /// An entry of `environ` or `secrets` that replaces the whole variable.
    Replacement,
    /// A `${NAME}` that the deploy file fills, or an entry of `env-files`.
    DeployFile,
}

/// An environment variable of a process, or a `${NAME}` that puts a credential into a longer text or a file.
#[derive(Debug, Clone, Default)]
pub struct DeployedVariable {
    /// The index of the process.
    pub process: usize,
    pub name: String,
    /// For a `${NAME}`, the environment variable or Compose key that contains it.
    pub part_of: Option<String>,
    /// The name under which the deploy file can set the value.
    pub setting: String,
    /// The name in `${NAME}`, if that reference is the whole value.
    pub reference: Option<String>,
    /// The file of the definition, with its line if that is known.
    pub location: String,
    pub development: Option<String>,
    /// The development value without untracked files.
    pub committed: Option<String>,
    /// The production value, which may contain the markers of secrets.
    pub production: Option<String>,
    /// The unset variables whose values `production` lacks.
    pub missing: BTreeSet<String>,
    pub origin: ValueOrigin,
}

impl DeployedVariable {
    fn literal(name: &str, value: &str, location: &str) -> DeployedVariable {
        DeployedVariable {
            name: name.into(),
            setting: name.into(),
            location: location.into(),
            development: known(value),
            committed: known(value),
            production: Some(value.into()),
            ..DeployedVariable::default()
        }
    }

    /// Returns a variable that only the deploy file can give a value.
    fn unset(name: &str, location: &str) -> DeployedVariable {
        DeployedVariable {
            production: None,
            ..DeployedVariable::literal(name, "", location)
        }
    }
}

fn known(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.into())
}

/// The environment variables that a container gives to all of its processes.
#[derive(Default)]
pub struct DeployedContainerEnviron {
    variables: BTreeMap<String, DeployedVariable>,
    /// Whether the container's `environ-file` is missing from this checkout, as `.env` is in CI.
    lacks_file: bool,
    /// Whether the container's image, which is not built yet, may define more variables.
    awaits_image: bool,
}

pub type DeployedEnvironByContainer = BTreeMap<String, DeployedContainerEnviron>;

impl DeployedContainerEnviron {
    pub fn read(
        values: &ProductionValues,
        container: &VaggaContainerConfig,
        image: Option<&ImageFacts>,
    ) -> Result<DeployedContainerEnviron, VaggaError> {
        let mut environ = DeployedContainerEnviron::default();
        let file = container.environ_file.as_deref();
        let project_file = file.and_then(project_path);
        let has_image_file = file.is_some() && project_file.is_none();
        match image {
            Some(image) => environ.add(&image.environ, IMAGE_LOCATION),
            None => {
                environ.add(&[("PATH".into(), String::new())].into(), IMAGE_LOCATION);
                environ.awaits_image = has_image_file || container.setup.iter().any(may_define_variables);
            }
        }
        if let Some(path) = project_file {
            environ.read_project_file(values, &path)?;
        }
        environ.add(&container.environ, "vagga.yaml");
        Ok(environ)
    }

    fn add(&mut self, values: &ValuesByName, location: &str) {
        for (name, value) in values {
            let mut variable = DeployedVariable::literal(name, value, location);
            // An `ENV` of the image has copied a build argument that is a secret.
            if has_secret(value) {
                variable.development = None;
                variable.committed = None;
                variable.origin = ValueOrigin::DeployFile;
            }
            self.variables.insert(name.clone(), variable);
        }
    }

    fn read_project_file(&mut self, values: &ProductionValues, file: &str) -> Result<(), VaggaError> {
        let path = Path::new(file);
        let is_tracked = values.files.selection.contains(path);
        let text = match values.checkout.read(path) {
            Err(failure) if is_tracked => return Err(failure),
            text => text.ok(),
        };
        let local = to_lithos::parse_environ_file(path, text.as_deref().unwrap_or_default())?;
        if let Some(entries) = values.host.env_files.get(file) {
            for (name, value) in entries {
                let development = local.get(name).and_then(|value| known(value));
                let variable = DeployedVariable {
                    committed: if is_tracked { development.clone() } else { None },
                    development,
                    origin: ValueOrigin::DeployFile,
                    ..DeployedVariable::literal(name, value, file)
                };
                self.variables.insert(name.clone(), variable);
            }
        } else if is_tracked {
            self.add(&local, file);
        } else {
            self.lacks_file = text.is_none();
            for (name, value) in local {
                let unset = DeployedVariable::unset(&name, file);
                self.variables.entry(name).or_insert(unset).development = known(&value);
            }
        }
        Ok(())
    }
}

fn may_define_variables(step: &SetupStep) -> bool {
    step.container().is_some()
        || matches!(
            step,
            SetupStep::FromImage(_)
                | SetupStep::Dockerfile(_)
                | SetupStep::Instruction(_)
                | SetupStep::SubConfig(_)
        )
}

/// Gives each service and job the variables of its volumes' init commands, which run in the same process.
pub fn adopt_init_variables(project: &mut VaggaProject, processes: &mut [PlannedReleaseProcess]) {
    let mut adopted = Vec::new();
    for process in processes.iter_mut().filter(|process| !process.is_on_demand()) {
        let container = project.config.containers.get(&process.info.container);
        let volumes = container
            .into_iter()
            .flat_map(|c| persistent_volumes(c, &process.info));
        let names: Vec<String> = volumes
            .filter_map(|(_, volume)| volume.init_command.clone())
            .collect();
        for name in names {
            if let Some(ProjectCommandConfig::Command(init)) = project.config.commands.get(&name) {
                let own = std::mem::replace(&mut process.info.environ, init.environ.clone());
                process.info.environ.extend(own);
                adopted.push(name);
            }
        }
    }
    for name in adopted {
        if let Some(ProjectCommandConfig::Command(init)) = project.config.commands.get_mut(&name) {
            init.environ.clear();
        }
    }
}

fn defined_names<'a>(
    processes: &'a [PlannedReleaseProcess],
    containers: &'a DeployedEnvironByContainer,
) -> BTreeSet<&'a str> {
    let shared = containers
        .values()
        .flat_map(|container| container.variables.keys());
    let own = processes.iter().flat_map(own_names);
    shared.chain(own).map(String::as_str).collect()
}

/// Returns the variables that `process` defines. A Compose service can name one without giving it a value.
fn own_names(process: &PlannedReleaseProcess) -> impl Iterator<Item = &String> {
    let declared = process
        .declared()
        .into_iter()
        .flat_map(|service| &service.environment.variables);
    let unset = declared.filter(|definition| definition.value.is_none());
    process
        .info
        .environ
        .keys()
        .chain(unset.map(|definition| &definition.name))
}

/// Returns the environment variables of the services with zero instances, which keep their production values.
fn names_of_omitted_services<'a>(project: &'a VaggaProject, file: &ApplicationDeployFile) -> Vec<&'a str> {
    let mut names = Vec::new();
    for command in project.config.commands.values() {
        let ProjectCommandConfig::Supervise(group) = command else {
            continue;
        };
        for (name, service) in &group.children {
            if file.config.instances.get(&process_name(name)) == Some(&0) {
                let info = service.info();
                let container = project.config.containers.get(&info.container);
                let shared = container
                    .into_iter()
                    .flat_map(|container| container.environ.keys());
                let declared = project.compose.services.get(name).into_iter();
                let declared = declared.flat_map(|service| &service.environment.variables);
                names.extend(info.environ.keys().chain(shared).map(String::as_str));
                names.extend(declared.map(|definition| definition.name.as_str()));
            }
        }
    }
    names
}

/// Refuses entries of `secrets` that are not encrypted or that `environ` also has.
pub fn check_secrets(file: &ApplicationDeployFile) -> Result<(), VaggaError> {
    let config = &file.config;
    let application = &file.application;
    for (name, value) in &config.secrets {
        if config.environ.contains_key(name) {
            let error = file.error(
                &["environ", name],
                &format!("{name} is also listed under `secrets`"),
            );
            return Err(error.with_hint("remove one of the two entries"));
        }
        if !ciphertext::is_encrypted(value) {
            // An excerpt of the line would print the secret.
            let error = VaggaError::new(format!("{}: the secret {name} is not encrypted", file.name));
            return Err(error
                .with_exit(exit::CONFIG)
                .with_hint(format!("set it with `vagga secret --on {application} {name}`")));
        }
    }
    Ok(())
}

/// Refuses the entries of `environ` and `secrets` that would reach no process.
pub fn check_names(
    values: &ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    containers: &DeployedEnvironByContainer,
    problems: &mut DeploymentProblems,
) {
    if containers
        .values()
        .any(|container| container.lacks_file || container.awaits_image)
    {
        return;
    }
    let file = values.file;
    let mut known = defined_names(processes, containers);
    let build_secrets = super::build_secrets::mounted(project, processes);
    known.extend(build_secrets.keys().map(String::as_str));
    known.extend(names_of_omitted_services(project, file));
    known.extend(file.config.extra_variables.values().flatten().map(String::as_str));
    let filled = values
        .production
        .uses()
        .filter(|usage| values.is_configured(usage));
    known.extend(filled.map(|usage| usage.reference.name.as_str()));
    let interpolated = project
        .compose
        .copied_values
        .iter()
        .filter(|name| values.host.variables.contains_key(*name));
    known.extend(interpolated.map(String::as_str));
    let environ = file.config.environ.keys().map(|name| ("environ", name));
    let listed = environ.chain(file.config.secrets.keys().map(|name| ("secrets", name)));
    let unknown = Vec::from_iter(listed.filter(|(_, name)| !known.contains(name.as_str())));
    let Some((key, first)) = unknown.first() else {
        return;
    };
    known.extend(
        values
            .production
            .uses()
            .map(|usage| usage.reference.name.as_str()),
    );
    let names = Vec::from_iter(unknown.iter().map(|(_, name)| name.as_str()));
    let mut hint = String::new();
    let services = values.service_names();
    for name in &names {
        if !known.contains(name) && !services.is_empty() && !file.overridden.contains_key(*name) {
            problems.ask(
                QuestionStage::Details,
                format!("{} sets {name}, but no service defines that variable.", file.name),
                AnswerStep::ChooseReceivers {
                    name: name.to_string(),
                    suggestion: suggest::closest(name, known.iter().copied()).map(String::from),
                    services: services.clone(),
                },
            );
        }
        if let Some(suggestion) = suggest::closest(name, known.iter().copied()) {
            hint += &format!("{name}: Did you mean {suggestion:?}?\n");
        }
    }
    let message = format!(
        "no deployed service or command defines the environment variable {}",
        names.join(", ")
    );
    let problem = if let Some(origin) = file.overridden.get(*first) {
        format!("{origin} {first}: {message}")
    } else {
        file.error(&[key, first], &message).message
    };
    problems.add(problem, hint + &declaration_hint(values, &names));
}

/// Explains how a service gets the variables `names`, which only production has.
pub fn declaration_hint(values: &ProductionValues, names: &[&str]) -> String {
    let names = names.join(", ");
    let files = &values.production.files;
    if files.is_empty() {
        return format!(
            "Add {names} with a development value to `environ` of a container or service in vagga.yaml."
        );
    }
    let services = values.service_names();
    let service = match &services[..] {
        [only] => only,
        _ => "SERVICE",
    };
    format!(
        "To pass a value of `environ` or `secrets` to a service only in production, add this to {}:\n  \
         extra-variables: {{{service}: [{names}]}}",
        values.file.name
    )
}

/// Returns the variables of all processes.
pub fn collect(
    values: &ProductionValues,
    processes: &[PlannedReleaseProcess],
    containers: &DeployedEnvironByContainer,
) -> Vec<DeployedVariable> {
    let config = &values.file.config;
    let defined = defined_names(processes, containers);
    let mut all = Vec::new();
    for (index, process) in processes.iter().enumerate() {
        let Some(container) = containers.get(&process.info.container) else {
            continue;
        };
        let mut environ = container.variables.clone();
        for name in config.environ.keys().chain(config.secrets.keys()) {
            if container.lacks_file && !defined.contains(name.as_str()) {
                environ.insert(name.clone(), DeployedVariable::unset(name, &values.file.name));
            }
        }
        for name in values.extra_names(process) {
            let unset = DeployedVariable::unset(name, &values.file.name);
            environ.entry(name.clone()).or_insert(unset);
        }
        for name in own_names(process) {
            environ.insert(name.clone(), own_variable(values, process, name));
        }
        let mut parts = Vec::new();
        for usage in values
            .uses(process)
            .into_iter()
            .filter(|usage| usage.need == VariableNeed::AtStart)
        {
            let variable = usage.variable.as_ref().and_then(|name| environ.get_mut(name));
            parts.extend(trace_reference(values, process, usage, variable));
        }
        for (name, variable) in &mut environ {
            if let Some(value) = values.replacement(process, name) {
                variable.production = Some(value);
                variable.missing.clear();
                variable.origin = ValueOrigin::Replacement;
            } else if variable.origin == ValueOrigin::Project
                && values.listed(name).is_some()
                && !process.is_on_demand()
            {
                values.notes.info(format!(
                    "{}: keeps its own {name} from {}; the value in {} only fills ${{{name}}}",
                    process.name, variable.location, values.file.name
                ));
            }
        }
        all.extend(
            environ
                .into_values()
                .chain(parts)
                .map(|variable| DeployedVariable {
                    process: index,
                    ..variable
                }),
        );
    }
    all
}

/// Describes a variable that `process` defines itself.
fn own_variable(values: &ProductionValues, process: &PlannedReleaseProcess, name: &str) -> DeployedVariable {
    let production = process.info.environ.get(name);
    let value = production.map_or("", String::as_str);
    let definition_in = |usage| values.service(usage, process)?.environment.get(name);
    let Some(definition) = definition_in(&values.production) else {
        return DeployedVariable::literal(name, value, "vagga.yaml");
    };
    let value_in = |usage| {
        let definition = definition_in(usage)?;
        known(definition.value.as_ref()?).filter(|_| missing_names(&definition.references).is_empty())
    };
    let is_imported = definition
        .file
        .as_ref()
        .is_some_and(|file| values.host.env_files.contains_key(file));
    DeployedVariable {
        development: value_in(&values.development)
            .or_else(|| known(values.templates.get(definition.file.as_ref()?)?.get(name)?)),
        committed: value_in(&values.committed),
        production: production.cloned(),
        missing: missing_names(&definition.references),
        origin: if is_imported || has_secret(value) {
            ValueOrigin::DeployFile
        } else {
            ValueOrigin::Project
        },
        ..DeployedVariable::literal(name, value, &definition.location)
    }
}

/// Records the reference `usage` in the `variable` that contains it. Returns the reference itself if it is a
/// credential that needs its own checks.
fn trace_reference(
    values: &ProductionValues,
    process: &PlannedReleaseProcess,
    usage: &VariableUse,
    variable: Option<&mut DeployedVariable>,
) -> Option<DeployedVariable> {
    let reference = &usage.reference;
    let text_in = |other| {
        let reference = &values.same_use(other, process, usage)?.reference;
        known(&reference.text).filter(|_| reference.missing.is_empty())
    };
    let mut part = DeployedVariable {
        part_of: Some(usage.variable.as_ref().unwrap_or(&usage.key).clone()),
        development: text_in(&values.development),
        committed: text_in(&values.committed),
        missing: reference.missing.clone(),
        ..DeployedVariable::literal(&reference.name, &reference.text, &usage.location)
    };
    // An empty production value still selects the default of `${NAME:-default}`.
    if values.is_configured(usage)
        && (reference.is_set || reference.text.is_empty() || has_secret(&reference.text))
    {
        part.origin = ValueOrigin::DeployFile;
    }
    let is_settable = is_credential(&reference.name, "");
    if let Some(variable) = variable {
        let is_whole = variable.production.as_deref().unwrap_or_default() == reference.text
            && variable.missing == reference.missing;
        if is_whole {
            variable.reference = Some(reference.name.clone());
        }
        if part.origin == ValueOrigin::DeployFile || (is_settable && !is_whole) {
            variable.origin = ValueOrigin::DeployFile;
        }
        if is_settable && is_whole && is_credential(&variable.name, "") {
            variable.setting.clone_from(&reference.name);
            return None;
        }
    }
    is_settable.then_some(part)
}

/// Refuses the variables that only an untracked `environ-file` sets, except those in `reported`.
pub fn check_unset(
    file: &ApplicationDeployFile,
    variables: &[DeployedVariable],
    reported: &BTreeSet<String>,
    problems: &mut DeploymentProblems,
) {
    let entry = |name: &str| format!("unset-variable:{name}");
    let is_lost = |variable: &&DeployedVariable| {
        variable.production.is_none()
            && variable.development.is_some()
            && !reported.contains(&variable.setting)
            && !file.ignores(&entry(&variable.name))
    };
    let names = BTreeSet::from_iter(
        variables
            .iter()
            .filter(is_lost)
            .map(|variable| variable.name.as_str()),
    );
    problems.ask_to_accept_loss(
        file,
        names.iter().map(|name| entry(name)),
        format!(
            "{}: set in development, but not in production.",
            Vec::from_iter(names.clone()).join(", ")
        ),
        format!(
            "Set them under `environ` in {}, or with `{}`.",
            file.name,
            file.secret_command("NAME")
        ),
    );
}

/// Puts the values of the deploy file into the `release` of each process, and all other values into its `info`.
pub fn apply(
    values: &ProductionValues,
    processes: &mut [PlannedReleaseProcess],
    variables: &[DeployedVariable],
) {
    let mut unset = BTreeSet::new();
    for (index, process) in processes.iter_mut().enumerate() {
        let development = values
            .service(&values.development, process)
            .into_iter()
            .flat_map(|service| &service.environment.variables);
        let mut omitted: BTreeSet<&str> = development.map(|variable| variable.name.as_str()).collect();
        let PlannedReleaseProcess { info, release, .. } = process;
        info.environ.clear();
        for variable in variables
            .iter()
            .filter(|variable| variable.process == index && variable.part_of.is_none())
        {
            let Some(value) = &variable.production else {
                omitted.insert(&variable.name);
                continue;
            };
            omitted.remove(variable.name.as_str());
            let (target, value) = match values.whole_secret(value) {
                Some(encrypted) => (&mut release.secrets, encrypted),
                None if variable.origin == ValueOrigin::Replacement => (&mut release.environ, value),
                None => (&mut info.environ, value),
            };
            target.insert(variable.name.clone(), value.clone());
        }
        unset.append(&mut omitted);
        for id in secret_reference::ids(&format!("{info:?}")) {
            release.secret_variables.extend(
                values
                    .ciphertexts
                    .get(id)
                    .map(|encrypted| (id.to_owned(), encrypted.clone())),
            );
        }
    }
    if !unset.is_empty() {
        values.notes.info(format!(
            "{}: not set in production, because neither a tracked file nor {} has a value",
            Vec::from_iter(unset).join(", "),
            values.file.name
        ));
    }
}

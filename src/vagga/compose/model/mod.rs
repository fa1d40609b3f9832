//! The typed model of a Compose project: merged, interpolated, and with source locations.
//!
//! Most invalid values do not fail the whole project. A service keeps them among its `differences`, so that only the
//! commands that need the service refuse it. A location has the form `FILE:LINE`.

pub mod build;
pub mod differences;
pub mod environment;
mod healthcheck;
mod hooks;
mod host_ports;
mod image_references;
mod jobs;
mod key_schema;
mod key_table;
#[cfg(test)]
mod key_table_tests;
mod keys;
mod known_keys;
pub mod limits;
pub mod mounts;
mod network;
mod permissions;
pub mod ports;
mod privileges;
pub mod secrets;
mod service;
mod shared_names;
pub(crate) mod spec;
pub mod usage;
mod volumes;
pub mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use sys::path::ConfinedRootDir;

use self::host_ports::HostPorts;
pub use self::service::{ComposeService, Dependency, Label};
use self::spec::SpecReader;
use self::usage::VariableUse;
use crate::files::find_template;
use crate::load::paths::join;
use crate::load::tree::ComposeYamlNode;
use crate::variables::{ComposeHostInputs, DotenvReference, InterpolationContext, InterpolationScope};
use crate::{ConfigImportWarning, load};

/// The reader compares each service with all others. One network has addresses for far fewer services.
const MAX_SERVICES: usize = 500;

/// A Compose project. The default value stands for a project without Compose files.
#[derive(Debug, Clone, Default)]
pub struct ComposeProject {
    pub name: String,
    /// Whether `name` is only the name of the project's root directory.
    pub has_directory_name: bool,
    /// Whether `name` comes from the command line or the shell.
    pub has_requested_name: bool,
    /// Docker's names of the volumes that do not depend on the project name, by key.
    pub volume_names: BTreeMap<String, String>,
    /// The merged Compose files, without the files that they include.
    pub files: Vec<String>,
    /// All services, including those of inactive profiles, the jobs and the `pre_start` steps.
    pub services: BTreeMap<String, Rc<ComposeService>>,
    /// The volumes that are declared as `external`. `vagga down -v` keeps them.
    pub external_volume_names: Vec<String>,
    /// The host ports that vagga has chosen. A free port replaces one that is in use.
    pub movable_ports: BTreeSet<u16>,
    /// The files of the top-level `secrets`.
    pub secret_files: Vec<String>,
    /// The path of the project's `.env`, which need not exist.
    pub dotenv_path: String,
    pub dotenv_values: BTreeMap<String, String>,
    /// `dotenv_path` and the variable files of `include`.
    pub dotenv_files: BTreeSet<String>,
    /// The references in `dotenv_files`, in the order of their lines.
    pub dotenv_references: Vec<DotenvReference>,
    /// The variables and `env_file`s whose values the model contains.
    pub copied_values: Vec<String>,
    /// The differences from Docker Compose that concern no single service.
    pub notes: Vec<ConfigImportWarning>,
    /// Problems that the user can fix, such as unset variables.
    pub warnings: Vec<String>,
    pub(crate) host: ComposeHostInputs,
    /// The merged file, for the keys that vagga only prints.
    pub(crate) document: Option<Rc<ComposeYamlNode>>,
}

/// The inputs that the services of a project share while they are read.
struct ModelSource<'a> {
    root: &'a ConfinedRootDir,
    document: &'a ComposeYamlNode,
    variables: &'a InterpolationScope<'a>,
    project_name: &'a str,
    active_profiles: Vec<String>,
}

impl ComposeProject {
    /// Reads the Compose `files`, or the default files if the list is empty. Later files override earlier ones.
    ///
    /// Errors include the source location.
    pub fn load(root: &ConfinedRootDir, files: &[String], host: ComposeHostInputs) -> Result<Self, String> {
        Self::load_with_references(root, files, host).0
    }

    /// Like [`Self::load`], but also returns the names of all variables that were looked up, even after an error.
    pub fn load_with_references(
        root: &ConfinedRootDir,
        files: &[String],
        host: ComposeHostInputs,
    ) -> (Result<Self, String>, BTreeSet<String>) {
        let context = InterpolationContext {
            host,
            ..InterpolationContext::default()
        };
        let result = match files {
            [] => load::default_files(root, &context).and_then(|files| Self::read(root, files, &context)),
            _ => Self::read(root, files.to_vec(), &context),
        };
        let project = result.map(|project| ComposeProject {
            warnings: context.warnings.take().into_iter().collect(),
            host: context.host,
            ..project
        });
        (project, context.referenced.take())
    }

    fn read(
        root: &ConfinedRootDir,
        files: Vec<String>,
        context: &InterpolationContext,
    ) -> Result<Self, String> {
        let load::MergedFiles {
            mut document,
            variables,
            mut notes,
            name,
            has_directory_name,
        } = load::load_merged(root, &files, context)?;
        known_keys::check(&document)?;
        jobs::translate(&mut document, &variables)?;
        if let Some((_, excess)) = document.get_entries("services").get(MAX_SERVICES) {
            return Err(format!(
                "{}: a project can have at most {MAX_SERVICES} services; split it into several projects",
                excess.location
            ));
        }
        let source = ModelSource {
            root,
            document: &document,
            variables: &variables,
            project_name: &name,
            active_profiles: variables.list("COMPOSE_PROFILES", ","),
        };
        let mut services = Vec::new();
        for (index, (name, item)) in document.get_entries("services").iter().enumerate() {
            services.push(ComposeService::read(&source, index, name, item)?);
        }
        let movable_ports = read_specs(&source, &mut services);
        let services = services
            .into_iter()
            .map(|service| (service.name.clone(), Rc::new(service)))
            .collect();
        known_keys::check_references(&document, &services)?;
        let first = files.first().map_or("", String::as_str);
        notes.extend(missing_dotenv_warning(root, first, &context.host));
        let volumes = document.get_entries("volumes").iter();
        let external = volumes.filter(|(_, volume)| mounts::is_external(volume));
        let secrets = document.get_entries("secrets").iter();
        let requested_name = context.host.variables.get(load::PROJECT_NAME_VARIABLE);
        Ok(ComposeProject {
            volume_names: mounts::shared_volume_names(&document, &name),
            name,
            has_directory_name,
            has_requested_name: requested_name.is_some_and(|name| !name.is_empty()),
            services,
            movable_ports,
            external_volume_names: external.map(|(name, _)| name.clone()).collect(),
            secret_files: secrets
                .filter_map(|(_, secret)| join("", secret.get_text("file")?))
                .collect(),
            dotenv_path: load::dotenv_path(root, first, &context.host),
            dotenv_values: variables.defaults,
            dotenv_files: context.dotenv_files.take(),
            dotenv_references: context.dotenv_references.take(),
            copied_values: context.copied.take().into_iter().collect(),
            notes,
            files,
            document: Some(Rc::new(document)),
            ..ComposeProject::default()
        })
    }

    /// Returns the services in the order of the Compose file.
    pub fn services_in_order(&self) -> Vec<&ComposeService> {
        let mut services = Vec::from_iter(self.services.values().map(Rc::as_ref));
        services.sort_by_key(|service| service.index);
        services
    }

    /// Fails if vagga can run none of the services.
    pub fn check_runnable(&self) -> Result<(), String> {
        let reasons = self
            .services_in_order()
            .into_iter()
            .map(ComposeService::skip_reason);
        match Option::<Vec<_>>::from_iter(reasons).as_deref() {
            Some([first, ..]) => Err(format!("no service can be imported: {}", first.to_line())),
            _ => Ok(()),
        }
    }

    /// Returns every reference to a variable.
    pub fn uses(&self) -> impl Iterator<Item = &VariableUse> {
        self.services.values().flat_map(|service| &service.uses)
    }

    pub fn uses_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a VariableUse> {
        self.uses().filter(move |usage| usage.reference.name == name)
    }

    /// Returns whether a service or a file such as `.env` refers to the variable `name`.
    pub fn refers_to(&self, name: &str) -> bool {
        self.uses_of(name).next().is_some()
            || self
                .dotenv_references
                .iter()
                .any(|entry| entry.reference.name == name)
    }

    /// Returns whether the variable `name` is used where a secret cannot work.
    pub fn needs_clear_text(&self, name: &str) -> bool {
        self.uses_of(name).any(VariableUse::needs_clear_text)
    }

    /// Returns the warning for a command whose output contains the values of this project.
    pub fn copied_values_warning(&self) -> Option<String> {
        let names = self.copied_values.join(", ");
        (!names.is_empty()).then(|| {
            format!("the output can contain your values of {names}; do not publish it if they are secrets")
        })
    }
}

/// Gives each service that vagga can run its spec. Returns the value of [`ComposeProject::movable_ports`].
fn read_specs(source: &ModelSource, services: &mut [ComposeService]) -> BTreeSet<u16> {
    let mut host_ports = HostPorts::new(services, source.variables.context.host.first_unprivileged_port);
    let has_separated_services = network::has_separated_services(services);
    for index in 0..services.len() {
        let service = &services[index];
        if service.skip_reason().is_none() {
            let reader = SpecReader {
                source,
                services,
                service,
                item: &service.definition,
                host_ports: &mut host_ports,
                has_separated_services,
                differences: Default::default(),
            };
            (services[index].spec, services[index].differences) = reader.read();
        }
    }
    host_ports.movable
}

/// Returns a warning if the Compose file `first` has only a template of `.env` beside it.
fn missing_dotenv_warning(
    root: &ConfinedRootDir,
    first: &str,
    host: &ComposeHostInputs,
) -> Option<ConfigImportWarning> {
    let path = join(load::base_dir(host, first), ".env").unwrap_or_default();
    if !host.dotenv_files.is_empty() || root.exists(&path) || host.env_files.contains_key(&path) {
        return None;
    }
    let template = find_template(root, &path)?;
    let text = format!("the file does not exist; to use the template, run `cp {template} {path}`");
    Some(ConfigImportWarning::new(&path, text))
}

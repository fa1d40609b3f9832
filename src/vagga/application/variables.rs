//! Checks the deploy file's environment variables, and moves them from the images to the release.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::deploy_file::ApplicationDeployFile;
use super::plan::PlannedReleaseProcess;
use super::project_files::DeployedProjectFiles;
use crate::config::suggest;
use crate::vagga::config::{ProjectCommandConfig, SetupStep, VaggaContainerConfig, VaggaProject};
use crate::vagga::failure::{exit, VaggaError};
use crate::vagga::import::variables::UNSET_MARKER;
use crate::vagga::storage::ContainerImage;
use crate::vagga::to_lithos::{self, persistent_volumes};

const SECRET_WORDS: [&str; 3] = ["SECRET", "PASSWORD", "TOKEN"];

/// The environment variables that a container gives to all of its processes.
#[derive(Default)]
pub struct DeployedContainerEnviron {
    values: BTreeMap<String, String>,
    /// The variables of an `environ-file` that git does not track. Their values are never deployed.
    private_names: BTreeSet<String>,
    /// Whether the container's `environ-file` is missing from this checkout, as `.env` is in CI.
    lacks_file: bool,
    /// Whether the container's image, which is not built yet, may define more variables.
    awaits_image: bool,
}

pub type DeployedEnvironByContainer = BTreeMap<String, DeployedContainerEnviron>;

impl DeployedContainerEnviron {
    pub fn read(
        project: &VaggaProject,
        container: &VaggaContainerConfig,
        image: Option<&ContainerImage>,
        files: &DeployedProjectFiles,
    ) -> Result<DeployedContainerEnviron, VaggaError> {
        let mut environ = DeployedContainerEnviron::default();
        let file = container.environ_file.as_deref();
        let project_file = file.and_then(|path| path.strip_prefix("/work").ok());
        let image_file = file.filter(|_| project_file.is_none());
        match image {
            Some(image) => {
                super::compose::check_image(project, image, files)?;
                environ.values = to_lithos::base_environ(image, image_file)?;
            }
            None => {
                environ.values.insert("PATH".into(), String::new());
                environ.awaits_image =
                    image_file.is_some() || container.setup.iter().any(may_define_variables);
            }
        }
        if let Some(path) = project_file {
            environ.read_project_file(project, path, files)?;
        }
        environ.values.extend(container.environ.clone());
        Ok(environ)
    }

    fn read_project_file(
        &mut self,
        project: &VaggaProject,
        path: &Path,
        files: &DeployedProjectFiles,
    ) -> Result<(), VaggaError> {
        if files.selection.contains(path) {
            self.values
                .extend(to_lithos::parse_environ_file(path, &project.read(path)?)?);
        } else if let Ok(text) = project.read(path) {
            self.private_names = to_lithos::parse_environ_file(path, &text)?.into_keys().collect();
        } else {
            self.lacks_file = true;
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
        .flat_map(|c| c.values.keys().chain(&c.private_names));
    let own = processes.iter().flat_map(|process| process.info.environ.keys());
    shared.chain(own).map(String::as_str).collect()
}

/// Refuses variables that nothing defines, unencrypted entries of `secrets`, and development secrets.
pub fn check(
    file: &ApplicationDeployFile,
    processes: &[PlannedReleaseProcess],
    containers: &DeployedEnvironByContainer,
    compose_variables: &[String],
) -> Result<(), VaggaError> {
    let (config, application) = (&file.config, &file.application);
    for (name, value) in &config.secrets {
        if config.environ.contains_key(name) {
            let error = file.error(
                &["environ", name],
                &format!("{name} is also listed under `secrets`"),
            );
            return Err(error.with_hint("remove one of the two entries"));
        }
        if !value.starts_with("v2:") {
            // An excerpt of the line would print the secret.
            let error = VaggaError::new(format!("{}: the secret {name} is not encrypted", file.name));
            return Err(error
                .with_exit(exit::CONFIG)
                .with_hint(format!("set it with `vagga --on {application} _secret {name}`")));
        }
    }
    let defined = defined_names(processes, containers);
    let is_complete = containers.values().all(|c| !c.lacks_file && !c.awaits_image);
    let environ = config
        .environ
        .keys()
        .filter(|name| !compose_variables.contains(name))
        .map(|name| ("environ", name));
    let mut listed = environ.chain(config.secrets.keys().map(|name| ("secrets", name)));
    if let Some((key, name)) = listed.find(|(_, name)| is_complete && !defined.contains(name.as_str())) {
        let hint = match suggest::closest(name, defined.iter().copied()) {
            Some(suggestion) => format!("Did you mean {suggestion:?}?"),
            None => format!(
                "add {name} with a development value to `environ` of a container or service in vagga.yaml"
            ),
        };
        let message = format!("no deployed service or command defines the environment variable {name:?}");
        return Err(file.error(&[key, name], &message).with_hint(hint));
    }
    let is_development_secret = |name: &&str| {
        SECRET_WORDS.iter().any(|word| name.to_uppercase().contains(word))
            && !name.ends_with("_FILE")
            && !config.environ.contains_key(*name)
            && !config.secrets.contains_key(*name)
    };
    let secrets: Vec<&str> = defined.into_iter().filter(is_development_secret).collect();
    let Some(first) = secrets.first() else {
        return Ok(());
    };
    let line = |name: &&str| format!("#   vagga --on {application} _secret {}\n", name.escape_debug());
    Err(file.undecided(
        &format!("{} would keep a development value", secrets.join(", ")),
        &format!(
            "set each secret with a command such as `vagga --on {application} _secret {first}` (add --random \
             to generate a value); list a variable that is not secret under `environ` in {}",
            file.name
        ),
        &format!(
            "# Set these secrets; add --random to generate a value:\n{}",
            secrets.iter().map(line).collect::<String>()
        ),
    ))
}

/// Collects all development values of each process in its `info`, and its production values in its `release`.
pub fn apply(
    file: &ApplicationDeployFile,
    processes: &mut [PlannedReleaseProcess],
    containers: &DeployedEnvironByContainer,
) {
    let config = &file.config;
    let defined: BTreeSet<String> = defined_names(processes, containers)
        .into_iter()
        .map(String::from)
        .collect();
    let mut unset = BTreeSet::new();
    for PlannedReleaseProcess { info, release, .. } in processes {
        let Some(container) = containers.get(&info.container) else {
            continue;
        };
        let own = std::mem::replace(&mut info.environ, container.values.clone());
        info.environ.extend(own);
        let has_variable = |name: &String| {
            info.environ.contains_key(name)
                || container.private_names.contains(name)
                || (container.lacks_file && !defined.contains(name))
        };
        let production = |values: &BTreeMap<String, String>| -> BTreeMap<String, String> {
            values
                .clone()
                .into_iter()
                .filter(|(name, _)| has_variable(name))
                .collect()
        };
        (release.environ, release.secrets) = (production(&config.environ), production(&config.secrets));
        let is_replaced =
            |name: &String| release.environ.contains_key(name) || release.secrets.contains_key(name);
        info.environ.retain(|name, _| !is_replaced(name));
        info.environ.retain(|name, value| {
            if value == UNSET_MARKER {
                unset.insert(name.clone());
            }
            value != UNSET_MARKER
        });
        let private = container.private_names.iter();
        unset.extend(
            private
                .filter(|name| !is_replaced(name) && !info.environ.contains_key(*name))
                .cloned(),
        );
    }
    if !unset.is_empty() {
        log::warn!(
            "{}: not set in production, because git does not track their values; list the variables \
             that production needs under `environ` in {}",
            Vec::from_iter(unset).join(", "),
            file.name
        );
    }
}

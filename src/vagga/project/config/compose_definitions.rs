//! The containers and the service group of a Compose project. Services with identical images share a container.

use std::collections::{BTreeMap, BTreeSet};

use common::config::keys::defaults;
use common::config::scalar_formats::file_name_error;
use common::service::{CommonCommandOptions, ServiceSpec};
use vagga_compose::model::ComposeService;
use vagga_compose::model::build::{ComposeBuild, ImageSource};
use vagga_compose::{Checked, ComposeProject, ConfigImportWarning, PROFILE_ALIAS_PREFIX, UP_COMMAND};

use super::command::{DEFAULT_KILL_TIMEOUT_SECS, ServiceGroupStopMode};
use super::steps::{DockerfileStep, FromImageStep, TextStep};
use super::{
    ProjectCommandConfig, ProjectConfig, RESERVED_CONTAINER_NAMES, ServiceCommandConfig, ServiceGroupConfig,
    SetupStep, VaggaContainerConfig,
};

/// The end of the name of a container that only provides a service's image to the build of another service.
const IMAGE_SUFFIX: &str = "-image";

/// The Compose key from which a key of a service comes, where the names differ.
const COMPOSE_KEYS: [(&str, &str); 6] = [
    ("after", "depends_on"),
    ("after_start", "depends_on"),
    ("environ", "environment"),
    ("restart_with", "depends_on"),
    ("watch", "develop"),
    ("work_dir", "working_dir"),
];

/// The differences from Docker Compose in development, by service. They include the reason why a service is left out.
pub type ComposeNotes = BTreeMap<String, Vec<ConfigImportWarning>>;

#[derive(Debug, PartialEq)]
pub struct ComposeDefinitions {
    /// The containers in the order of their first use.
    pub containers: Vec<(String, VaggaContainerConfig)>,
    /// The services of all profiles that vagga can run.
    pub services: BTreeMap<String, ServiceSpec>,
    pub notes: ComposeNotes,
}

impl ComposeDefinitions {
    /// Fails if vagga can run none of the services, or with a line for each value that stops every command.
    pub fn new(project: &ComposeProject) -> Result<ComposeDefinitions, String> {
        project.check_runnable()?;
        let mut builder = ContainerBuilder {
            project,
            empty: defaults().map_err(|e| format!("internal error: {e}; please report this bug"))?,
            containers: Vec::new(),
            in_progress: Vec::new(),
            notes: Vec::new(),
        };
        let mut services = BTreeMap::new();
        let mut notes = ComposeNotes::new();
        let mut errors = Vec::new();
        for service in project.services_in_order() {
            match builder.add_service(service) {
                Ok(container) => {
                    let spec = service.spec.clone();
                    services.insert(service.name.clone(), ServiceSpec { container, ..spec });
                }
                Err(reason) => builder.notes.push(reason.for_dropped_value()),
            }
            builder.notes.extend_from_slice(&service.differences.development);
            notes.insert(service.name.clone(), std::mem::take(&mut builder.notes));
            errors.extend(
                service
                    .differences
                    .errors
                    .iter()
                    .map(ConfigImportWarning::to_line),
            );
        }
        for (name, _) in &builder.containers {
            if let Some(problem) = file_name_error(name, RESERVED_CONTAINER_NAMES) {
                let location = container_location(project, name).unwrap_or_default();
                errors.push(format!("{location}: {problem}"));
            }
        }
        if !errors.is_empty() {
            // Services that share a YAML anchor repeat its lines.
            errors.dedup();
            return Err(errors.join("\n"));
        }
        Ok(ComposeDefinitions {
            containers: builder.containers,
            services,
            notes,
        })
    }

    /// Returns the containers and the group `up`, and separately the notes. Profiles only select among the services.
    pub fn into_config(self, project: &ComposeProject) -> (ProjectConfig, ComposeNotes) {
        let mut group = service_group(format!("Run the services of {}", project.files.join(" and ")));
        let mut profiles = BTreeSet::new();
        for (name, mut spec) in self.services {
            let service = &project.services[&name];
            profiles.extend(service.inactive_profiles());
            let files = service.image_files().map(|(path, _)| path.display().to_string());
            let image = service.image.iter().chain(&service.platform).cloned();
            spec.image_source = image.chain(files).collect();
            group.children.insert(name, ServiceCommandConfig::Command(spec));
        }
        let aliases = profiles
            .iter()
            .map(|profile| format!("{PROFILE_ALIAS_PREFIX}{profile}"));
        group.common.aliases = aliases.collect();
        let config = ProjectConfig {
            containers: self.containers.into_iter().collect(),
            commands: [(UP_COMMAND.into(), ProjectCommandConfig::Supervise(group))].into(),
            ..ProjectConfig::default()
        };
        (config, self.notes)
    }
}

/// Returns an empty group that supervises its services as Docker Compose does.
pub(crate) fn service_group(description: String) -> ServiceGroupConfig {
    ServiceGroupConfig {
        children: BTreeMap::new(),
        mode: ServiceGroupStopMode::keep_running,
        kill_unresponsive_after: DEFAULT_KILL_TIMEOUT_SECS,
        common: CommonCommandOptions {
            description: Some(description),
            ..CommonCommandOptions::default()
        },
    }
}

/// Returns one line for each difference from Docker Compose in development.
pub fn describe_differences(project: &ComposeProject, notes: &ComposeNotes) -> Vec<String> {
    let mut lines = Vec::from_iter(project.notes.iter().map(ConfigImportWarning::to_line));
    let mut left_out = Vec::new();
    // Services that share a source line get one warning.
    let mut seen = BTreeSet::new();
    for service in project.services_in_order() {
        let name = &service.name;
        match service.skip_reason() {
            Some(reason) => left_out.push(format!(
                "The service {name} was not imported: {}",
                reason.to_line()
            )),
            None => {
                let own = notes
                    .get(name)
                    .into_iter()
                    .flatten()
                    .map(ConfigImportWarning::to_line);
                lines.extend(own.filter(|line| seen.insert(line.clone())));
            }
        }
    }
    [lines, left_out].concat()
}

/// Returns the `FILE:LINE` from which the value at `path` of [`ComposeDefinitions::into_config`] comes.
pub fn locate<'a>(project: &'a ComposeProject, path: &[String]) -> Option<&'a str> {
    match &Vec::from_iter(path.iter().map(String::as_str))[..] {
        ["containers", name, ..] => container_location(project, name),
        ["commands", _, "children", name, keys @ ..] => {
            let service = project.services.get(*name)?;
            let key = keys.first().unwrap_or(&"").replace('-', "_");
            let renamed = COMPOSE_KEYS.iter().find(|(own, _)| *own == key);
            let location = service.key_location(renamed.map_or(&key, |(_, original)| original));
            Some(location.unwrap_or(&service.location))
        }
        _ => None,
    }
}

fn container_location<'a>(project: &'a ComposeProject, name: &str) -> Option<&'a str> {
    let services = &project.services;
    let service = services
        .get(name)
        .or_else(|| services.get(name.strip_suffix(IMAGE_SUFFIX)?))?;
    service.key_location("build").or(service.key_location("image"))
}

struct ContainerBuilder<'a> {
    project: &'a ComposeProject,
    /// A container with the default of every key.
    empty: VaggaContainerConfig,
    containers: Vec<(String, VaggaContainerConfig)>,
    /// The services whose containers are being generated. Builds may depend on each other in a cycle.
    in_progress: Vec<&'a str>,
    /// The notes about the builds that the current service needs.
    notes: Vec<ConfigImportWarning>,
}

impl ContainerBuilder<'_> {
    /// Returns the name of the container of `service`, or the reason why vagga cannot run it.
    fn add_service(&mut self, service: &ComposeService) -> Checked<String> {
        if let Some(reason) = service.skip_reason() {
            return Err(reason);
        }
        let mut container = self.with_image_of(service)?;
        for (path, text) in service.image_files() {
            let file = BTreeMap::from([(path.into(), text.clone())]);
            container.setup.push(SetupStep::Text(TextStep(file)));
        }
        container.environ_file = service.environment.referenced_file.as_ref().map(Into::into);
        Ok(self.add(service.name.clone(), container))
    }

    /// Adds `container`, unless an identical one exists. Returns the name to use.
    fn add(&mut self, name: String, container: VaggaContainerConfig) -> String {
        if let Some((existing, _)) = self.containers.iter().find(|(_, other)| *other == container) {
            return existing.clone();
        }
        self.containers.push((name.clone(), container));
        name
    }

    fn with_image_of(&mut self, service: &ComposeService) -> Checked<VaggaContainerConfig> {
        let step = match service.image_source.as_ref().map_err(Clone::clone)? {
            ImageSource::BuildOf(builder) => {
                let build = self.project.services[builder].build.as_ref();
                SetupStep::Dockerfile(
                    self.dockerfile(build.expect("the model names a service that has a build"))?,
                )
            }
            ImageSource::Registry(image) => SetupStep::FromImage(FromImageStep {
                image: image.clone(),
                platform: service.platform.clone(),
                sha256: None,
                tag: None,
            }),
        };
        Ok(VaggaContainerConfig {
            setup: vec![step],
            // Otherwise rebuilds would fill the disk.
            auto_clean: true,
            ..self.empty.clone()
        })
    }

    fn dockerfile(&mut self, build: &ComposeBuild) -> Checked<DockerfileStep> {
        let (dir, path) = build.paths.clone()?;
        self.notes.extend_from_slice(&build.notes);
        self.notes.extend(
            build
                .dropped_inputs
                .iter()
                .map(ConfigImportWarning::for_dropped_value),
        );
        let context = match dir {
            _ if path.parent() == Some(&dir) => None,
            _ if dir.as_os_str().is_empty() => Some(".".into()),
            dir => Some(dir),
        };
        Ok(DockerfileStep {
            path,
            context,
            text: build.dockerfile_text.clone().filter(|_| build.is_inline),
            target: build.target.clone(),
            args: build.args.clone(),
            images: self.base_containers(build),
            secrets: build.secrets.clone(),
            ssh: build.ssh.clone(),
        })
    }

    /// Adds a container for each image that `build` takes from another service. Returns the containers by image.
    fn base_containers(&mut self, build: &ComposeBuild) -> BTreeMap<String, String> {
        let mut containers = BTreeMap::new();
        for (image, service) in self.project.base_images(build) {
            let name = service.name.as_str();
            if containers.contains_key(&image) || self.in_progress.contains(&name) {
                continue;
            }
            self.in_progress.push(name);
            match self.with_image_of(service) {
                Ok(container) => {
                    containers.insert(image, self.add(format!("{name}{IMAGE_SUFFIX}"), container));
                }
                Err(reason) => self.notes.push(reason.for_dropped_value()),
            }
            self.in_progress.pop();
        }
        containers
    }
}

#[cfg(test)]
mod tests {
    use sys::path::ConfinedRootDir;

    use super::*;

    /// Development's records and the versions of containers are derived from this form. Another byte would recreate the
    /// services that the previous release still runs, and discard their files.
    #[test]
    fn a_project_keeps_its_stored_form() {
        let dir = sys::testing::repository_root().join("src/vagga/project/config/tests");
        let project =
            ComposeProject::load(&ConfinedRootDir::open(&dir).unwrap(), &[], Default::default()).unwrap();
        let (mut config, _) = ComposeDefinitions::new(&project).unwrap().into_config(&project);
        config.compose = Some(Default::default());
        // The hash of the settings has a separate part for this field.
        if let Some(ProjectCommandConfig::Supervise(group)) = config.commands.get_mut(UP_COMMAND) {
            for service in group.children.values_mut() {
                if let ServiceCommandConfig::Command(spec) = service {
                    spec.image_source.clear();
                }
            }
        }
        let stored = std::fs::read_to_string(dir.join("0.17.0.json")).unwrap();
        assert_eq!(serde_json::to_string(&config).unwrap(), stored.trim_end());
        let restored: ProjectConfig = serde_json::from_str(&stored).unwrap();
        assert_eq!(serde_json::to_string(&restored).unwrap(), stored.trim_end());
    }

    #[test]
    fn an_unusable_value_fails_the_project_with_its_line() {
        for (key, problem) in [
            ("dns: nowhere", "is not an IP address"),
            ("healthcheck: {retries: many}", "invalid number"),
            ("restart: on-failure:x", "invalid number"),
            ("tmpfs: [relative]", "must be absolute"),
            ("tmpfs: [/a, '/a:size=1m']", "is defined twice"),
        ] {
            let dir = sys::testing::TestTempDir::new();
            let text = format!("services:\n  web:\n    image: a\n    {key}\n");
            std::fs::write(dir.0.join("compose.yaml"), text).unwrap();
            let root = ConfinedRootDir::open(&dir.0).unwrap();
            let project = ComposeProject::load(&root, &[], Default::default()).unwrap();
            let error = ComposeDefinitions::new(&project).unwrap_err();
            assert!(
                error.starts_with("compose.yaml:4: ") && error.contains(problem),
                "{error}"
            );
        }
    }
}

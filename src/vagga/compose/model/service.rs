//! One service of a Compose project: its [`ServiceSpec`], and the facts that only Compose has.

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;

use common::service::{ServiceRestartPolicy, ServiceSpec};

use super::build::{self, ComposeBuild, ImageSource};
use super::differences::ServiceDifferences;
use super::environment::ServiceEnvironment;
use super::jobs::{JobTriggers, OWNER_KEY};
use super::mounts::ComposeMount;
use super::ports::PortEntry;
use super::secrets::{FileContent, MountedFile, SECRETS_DIR};
use super::usage::{self, VariableUse};
use super::{ModelSource, limits, network, spec};
use crate::load::tree::{ComposeYamlNode, string_list};
use crate::{Checked, ConfigImportWarning};

#[derive(Debug)]
pub struct ComposeService {
    pub name: String,
    /// A service with a [`Self::skip_reason`] has the default value here and in `differences`.
    pub spec: ServiceSpec,
    pub differences: ServiceDifferences,

    /// The position in the Compose file, which determines the service's IP address in development.
    pub index: usize,
    pub location: Rc<str>,
    pub profiles: Vec<String>,
    /// Whether the service has no profiles, or `COMPOSE_PROFILES` activates one of them.
    pub is_enabled: bool,
    /// Whether `up` starts the service without naming it. A job is never active.
    pub is_active: bool,
    /// Set for an entry of `jobs`.
    pub triggers: Option<JobTriggers>,
    pub replicas: Option<u32>,

    pub image: Option<String>,
    pub build: Option<ComposeBuild>,
    /// Whether the image is pulled or built, and by which service.
    pub image_source: Checked<ImageSource>,
    pub platform: Option<String>,
    /// Whether `pull_policy` or `build.pull` asks for the current images of the tags.
    pub always_pulls: bool,

    /// The origin of each environment variable.
    pub environment: ServiceEnvironment,
    /// The references to variables, including those in the top-level definitions that affect the service.
    pub uses: Vec<VariableUse>,

    /// The networks that the service joins. With `network_mode: none`, it has one to itself. The list is empty for the
    /// network of the host or of another container.
    pub(super) networks: Vec<String>,
    /// The `networks` that other projects can join under Docker, because they are `external` or have a `name`.
    pub external_networks: Vec<String>,
    /// The entries of `ports` as they are written. `spec` has the host ports that development has assigned.
    pub ports: Vec<PortEntry>,
    pub expose: Vec<PortEntry>,
    /// The entries of `labels` and `deploy.labels`.
    pub labels: Vec<Label>,

    /// The entries of `volumes` as they are written, including those outside the project.
    pub mounts: Vec<Checked<ComposeMount>>,
    /// The entries of `secrets` and `configs`.
    pub(super) files: Vec<Checked<MountedFile>>,
    /// The services under `depends_on` and `links`, sorted by name, including those that do not run.
    pub dependencies: Vec<Dependency>,

    /// The service's mapping, for the locations of its keys, and for the keys that vagga only prints.
    pub(crate) definition: ComposeYamlNode,
}

#[derive(Debug)]
pub struct Dependency {
    pub service: String,
    pub condition: String,
    /// Whether a restart of the other service also restarts this one.
    pub restarts: bool,
    pub is_required: bool,
}

#[derive(Debug)]
pub struct Label {
    pub name: String,
    pub value: String,
    pub location: Rc<str>,
}

impl ComposeService {
    /// Reads the service without its `spec`, which also depends on the other services.
    pub(super) fn read(
        source: &ModelSource,
        index: usize,
        name: &str,
        item: &ComposeYamlNode,
    ) -> Result<Self, String> {
        let mut environment = ServiceEnvironment::read(source.root, source.variables, item)?;
        let uses = usage::find(source, item, &environment);
        let item = &usage::without_incomplete_keys(item, &uses);
        if item.get("env_file").is_none() {
            environment.env_files.clear();
        }
        let profiles = string_list(item.get("profiles"));
        let is_activated = |name: &String| {
            name.is_empty()
                || source
                    .active_profiles
                    .iter()
                    .any(|active| active == name || active == "*")
        };
        let mounts = item.get_list("volumes").into_iter();
        let networks = network::read_networks(source.document, name, item);
        let is_enabled = profiles.is_empty() || profiles.iter().any(is_activated);
        let triggers = JobTriggers::read(item);
        Ok(ComposeService {
            name: name.into(),
            spec: ServiceSpec::default(),
            differences: ServiceDifferences::default(),
            index,
            location: item.location.clone(),
            is_enabled,
            is_active: is_enabled && triggers.is_none(),
            triggers,
            profiles,
            replicas: limits::read_replicas(item).and_then(Result::ok),
            image: item.get_string("image"),
            build: ComposeBuild::read(source, item),
            image_source: build::image_source(source, name, item),
            platform: item
                .get_string("platform")
                // Without an architecture, that of the host applies.
                .filter(|platform| platform != "linux")
                .or_else(|| build::default_platform(source, item)),
            always_pulls: item.has_flag("build.pull")
                || item.get_text("pull_policy").is_some_and(is_repeated_pull),
            uses,
            environment,
            external_networks: network::external_networks(source.document, &networks),
            networks,
            ports: item.get_list("ports").into_iter().map(PortEntry::read).collect(),
            expose: item.get_list("expose").into_iter().map(PortEntry::read).collect(),
            labels: read_labels(item),
            mounts: mounts.map(|entry| ComposeMount::read(source, entry)).collect(),
            files: MountedFile::read_all(source, item),
            dependencies: read_dependencies(item),
            definition: item.clone(),
        })
    }

    /// Returns the location of the key at `path`, such as `deploy.labels`, if the service has that key.
    pub fn key_location(&self, path: &str) -> Option<&str> {
        Some(&self.definition.get_nested(path)?.location)
    }

    /// Returns the name of the service that has this one among its `pre_start` steps.
    pub fn pre_start_of(&self) -> Option<&str> {
        self.definition.get_text(OWNER_KEY)
    }

    /// Returns the reason why vagga cannot run the service.
    pub fn skip_reason(&self) -> Option<ConfigImportWarning> {
        let mut mounts = self.mounts.iter().flatten();
        match mounts.find(|mount| mount.source.ends_with("docker.sock")) {
            Some(socket) => Some(ConfigImportWarning::new(
                &socket.location,
                "the service needs the Docker daemon's socket, which vagga does not provide; the service was not \
                 imported, so keep running it with Docker",
            ).unsupported("docker.sock", None)),
            None => self.image_source.as_ref().err().cloned(),
        }
    }

    pub(super) fn dependencies_location(&self) -> &str {
        let key = self.key_location("depends_on").or(self.key_location("links"));
        key.unwrap_or(&self.location)
    }

    /// Returns the path and the content of each inline config that becomes part of the service's image.
    pub fn image_files(&self) -> impl Iterator<Item = (&Path, &String)> {
        self.files
            .iter()
            .flatten()
            .filter_map(|file| match &file.content {
                FileContent::Text(text) if !file.target.starts_with(SECRETS_DIR) => {
                    Some((file.target.as_path(), text))
                }
                _ => None,
            })
    }

    /// Returns whether the service explicitly has no restart policy.
    pub fn never_restarts(&self) -> bool {
        spec::restart_policy(&self.definition) == Some(ServiceRestartPolicy::never)
    }

    /// Returns the mount at `point`. A later entry of `volumes` replaces an earlier one.
    pub fn mount_at(&self, point: &Path) -> Option<&ComposeMount> {
        self.mounts.iter().flatten().rfind(|mount| mount.target == point)
    }

    /// Returns the single TCP ports under `expose`.
    pub fn exposed_ports(&self) -> Vec<u16> {
        let entries = self.expose.iter();
        entries
            .filter_map(|entry| entry.label.trim_end_matches("/tcp").parse().ok())
            .collect()
    }

    /// Returns the service's profiles if none of them is active, and otherwise nothing.
    pub fn inactive_profiles(&self) -> &[String] {
        if self.is_enabled { &[] } else { &self.profiles }
    }

    /// Returns whether `other` is active when this service runs. Naming a service activates its profiles.
    pub fn activates(&self, other: &ComposeService) -> bool {
        other.is_enabled
            || other
                .profiles
                .iter()
                .any(|profile| self.inactive_profiles().contains(profile))
    }
}

pub(super) fn is_repeated_pull(policy: &str) -> bool {
    ["always", "daily", "weekly", "refresh"].contains(&policy) || policy.starts_with("every_")
}

fn read_labels(item: &ComposeYamlNode) -> Vec<Label> {
    let owners = [Some(item), item.get("deploy")].into_iter().flatten();
    let pairs = owners.flat_map(|owner| owner.get_pairs("labels"));
    let labels = pairs.map(|(name, value, node)| Label {
        name,
        value: value.unwrap_or_default(),
        location: node.location.clone(),
    });
    labels.collect()
}

fn read_dependencies(item: &ComposeYamlNode) -> Vec<Dependency> {
    let (declared, links) = (item.get_pairs("depends_on"), item.get_pairs("links"));
    let entries = declared.iter().chain(&links);
    let names = BTreeSet::from_iter(entries.filter_map(|(name, ..)| name.split(':').next()));
    let dependency = |name: &str| {
        let options = item.get("depends_on").and_then(|all| all.get(name));
        let is_only_linked = !declared.iter().any(|(other, ..)| other == name);
        let condition = options.and_then(|options| options.get_text("condition"));
        Dependency {
            service: name.into(),
            condition: condition.unwrap_or("service_started").into(),
            restarts: is_only_linked || options.is_some_and(|options| options.has_flag("restart")),
            is_required: !options.is_some_and(ComposeYamlNode::is_optional),
        }
    };
    names.into_iter().map(dependency).collect()
}

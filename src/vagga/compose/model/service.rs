//! One service of a Compose project.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::ModelSource;
use super::build::{self, ComposeBuild, ImageSource};
use super::environment::ServiceEnvironment;
use super::healthcheck::{ComposeHealthcheck, read_duration};
use super::keys::UnsupportedKeys;
use super::limits::ResourceLimits;
use super::mounts::ComposeMount;
use super::network::ServiceNetwork;
use super::ports::PortEntry;
use super::privileges::ServicePrivileges;
use super::secrets::MountedFile;
use super::usage::{self, VariableUse};
use super::watch::WatchRule;
use crate::load::tree::{ComposeYamlNode, ComposeYamlValue, string_list};
use crate::{Checked, ConfigImportWarning, words};

#[derive(Debug)]
pub struct ComposeService {
    pub name: String,
    /// The position in the Compose file, which determines the service's IP address in development.
    pub index: usize,
    pub location: Rc<str>,
    pub profiles: Vec<String>,
    /// Whether the service has no profiles, or `COMPOSE_PROFILES` activates one of them.
    pub is_active: bool,

    pub image: Option<String>,
    pub build: Option<ComposeBuild>,
    /// Whether the image is pulled or built, and by which service.
    pub image_source: Checked<ImageSource>,
    pub platform: Option<String>,
    /// Whether `pull_policy` or `build.pull` asks for the current images of the tags.
    pub always_pulls: bool,

    pub entrypoint: Option<Checked<Vec<String>>>,
    pub command: Option<Checked<Vec<String>>>,
    pub user: Option<String>,
    pub working_dir: Option<String>,
    pub environment: ServiceEnvironment,
    /// The references to variables, including those in the top-level definitions that affect the service.
    pub uses: Vec<VariableUse>,

    pub network: ServiceNetwork,
    pub ports: Vec<PortEntry>,
    pub expose: Vec<PortEntry>,
    /// The entries of `labels` and `deploy.labels`.
    pub labels: Vec<Label>,

    /// The entries of `volumes`.
    pub mounts: Vec<Checked<ComposeMount>>,
    /// The entries of `secrets` and `configs`.
    pub files: Vec<Checked<MountedFile>>,
    /// The mount points under `tmpfs`.
    pub tmpfs: Vec<String>,
    pub tmpfs_sizes: BTreeMap<PathBuf, String>,
    pub shm_size: Option<String>,
    pub has_read_only_root: bool,

    /// The services under `depends_on` and `links`, sorted by name.
    pub dependencies: Vec<Dependency>,
    pub healthcheck: Option<ComposeHealthcheck>,
    /// The value of `restart`, or the condition of `deploy.restart_policy`.
    pub restart: Option<String>,
    /// The `N` of `on-failure:N`, or the `max_attempts` of `deploy.restart_policy`.
    pub max_restarts: Option<String>,
    pub stop_signal: Option<String>,
    pub stop_grace_period: Option<Checked<Duration>>,
    pub has_tty: bool,
    pub keeps_stdin_open: bool,
    pub watch: Vec<Checked<WatchRule>>,

    pub limits: ResourceLimits,
    pub privileges: ServicePrivileges,
    pub unsupported: UnsupportedKeys,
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
        let restart_policy = item.get_nested("deploy.restart_policy");
        let restart_condition = restart_policy.map(|policy| policy.get_text("condition").unwrap_or("any"));
        let mounts = item.get_list("volumes").into_iter();
        let watch_rules = item.get("develop").map(|develop| develop.get_list("watch"));
        let tmpfs = string_list(item.get("tmpfs"));
        Ok(ComposeService {
            name: name.into(),
            index,
            location: item.location.clone(),
            is_active: profiles.is_empty() || profiles.iter().any(is_activated),
            profiles,
            image: item.get_string("image"),
            build: ComposeBuild::read(source, item),
            image_source: build::image_source(source, name, item),
            platform: item
                .get_string("platform")
                .or_else(|| build::default_platform(source, item)),
            always_pulls: item.has_flag("build.pull")
                || item.get_text("pull_policy").is_some_and(is_repeated_pull),
            entrypoint: read_arguments(item, "entrypoint"),
            command: read_arguments(item, "command"),
            user: item.get_string("user"),
            working_dir: item.get_string("working_dir"),
            uses,
            environment,
            network: ServiceNetwork::read(source.document, name, item),
            ports: item.get_list("ports").into_iter().map(PortEntry::read).collect(),
            expose: item.get_list("expose").into_iter().map(PortEntry::read).collect(),
            labels: read_labels(item),
            mounts: mounts.map(|entry| ComposeMount::read(source, entry)).collect(),
            files: MountedFile::read_all(source, item),
            tmpfs: tmpfs
                .iter()
                .filter_map(|entry| entry.split(':').next())
                .map(String::from)
                .collect(),
            tmpfs_sizes: read_tmpfs_sizes(item),
            shm_size: item.get_string("shm_size"),
            has_read_only_root: item.has_flag("read_only"),
            dependencies: read_dependencies(item),
            healthcheck: item.get("healthcheck").map(ComposeHealthcheck::read),
            restart: item.get_text("restart").or(restart_condition).map(String::from),
            max_restarts: read_max_restarts(item),
            stop_signal: item.get_string("stop_signal"),
            stop_grace_period: read_duration(item, "stop_grace_period"),
            has_tty: item.has_flag("tty"),
            keeps_stdin_open: item.has_flag("stdin_open"),
            watch: watch_rules.into_iter().flatten().map(WatchRule::read).collect(),
            limits: ResourceLimits::read(item),
            privileges: ServicePrivileges::read(item),
            unsupported: UnsupportedKeys::read(source, item),
            definition: item.clone(),
        })
    }

    /// Returns the location of the key at `path`, such as `deploy.labels`, if the service has that key.
    pub fn key_location(&self, path: &str) -> Option<&str> {
        Some(&self.definition.get_nested(path)?.location)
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

    /// Returns the files, commands and values that the service declares, but would run without.
    pub fn dropped_inputs(&self) -> Vec<ConfigImportWarning> {
        fn errors<'a, T: 'a>(values: impl IntoIterator<Item = &'a Checked<T>>) -> Vec<ConfigImportWarning> {
            values
                .into_iter()
                .filter_map(|value| value.as_ref().err().cloned())
                .collect()
        }
        let mut dropped = Vec::from_iter(self.definition.get("extends").map(build::missing_base));
        dropped.extend(errors(self.entrypoint.iter().chain(&self.command)));
        dropped.extend(errors(&self.files));
        dropped.extend(errors(self.healthcheck.iter().flat_map(|check| &check.test)));
        dropped.extend(self.environment.unread_files.clone());
        dropped.extend(errors(&self.network.extra_hosts));
        dropped.extend(errors(&self.stop_grace_period));
        if let Some(check) = &self.healthcheck {
            let durations = [
                &check.interval,
                &check.timeout,
                &check.start_period,
                &check.start_interval,
            ];
            dropped.extend(errors(durations.into_iter().flatten()));
        }
        for build in self.build.iter().filter(|build| build.is_used) {
            dropped.extend(
                [
                    errors(&build.secrets),
                    errors(&build.ssh),
                    errors(&build.service_contexts),
                ]
                .concat(),
            );
        }
        dropped
    }

    /// Returns whether the service explicitly has no restart policy.
    pub fn never_restarts(&self) -> bool {
        matches!(self.restart.as_deref(), Some("no" | "none"))
    }

    /// Returns the mount at `point`. A later entry of `volumes` replaces an earlier one.
    pub fn mount_at(&self, point: &std::path::Path) -> Option<&ComposeMount> {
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
        if self.is_active { &[] } else { &self.profiles }
    }

    /// Returns whether `other` is active when this service runs. Naming a service activates its profiles.
    pub fn activates(&self, other: &ComposeService) -> bool {
        other.is_active
            || other
                .profiles
                .iter()
                .any(|profile| self.inactive_profiles().contains(profile))
    }
}

fn read_max_restarts(item: &ComposeYamlNode) -> Option<String> {
    let count = match item.get_text("restart") {
        Some(policy) => policy.strip_prefix("on-failure:")?,
        None => item.get_nested("deploy.restart_policy.max_attempts")?.text()?,
    };
    // Zero means unlimited.
    (count != "0").then(|| count.into())
}

fn is_repeated_pull(policy: &str) -> bool {
    ["always", "daily", "weekly", "refresh"].contains(&policy) || policy.starts_with("every_")
}

/// Returns the `size` option of each tmpfs mount that has one.
fn read_tmpfs_sizes(item: &ComposeYamlNode) -> BTreeMap<PathBuf, String> {
    let short = item.get_list("tmpfs").into_iter().filter_map(|entry| {
        let (path, options) = entry.text()?.split_once(':')?;
        Some((
            path,
            options
                .split(',')
                .find_map(|option| option.strip_prefix("size="))?,
        ))
    });
    let long = item.get_list("volumes").into_iter();
    let long =
        long.filter_map(|entry| Some((entry.get_text("target")?, entry.get_nested("tmpfs.size")?.text()?)));
    short
        .chain(long)
        .map(|(path, size)| (path.into(), size.into()))
        .collect()
}

/// Reads a command line, which is a list or a string that Compose splits into words.
fn read_arguments(item: &ComposeYamlNode, key: &str) -> Option<Checked<Vec<String>>> {
    let value = item.get(key)?;
    match &value.value {
        ComposeYamlValue::Null => None,
        ComposeYamlValue::Text(text) => {
            Some(words::split(text).map_err(|reason| value.warning(format!("{key}: {reason}"))))
        }
        _ => Some(Ok(string_list(Some(value)))),
    }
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
    let entries = [item.get_pairs("depends_on"), item.get_pairs("links")].concat();
    let names = BTreeSet::from_iter(entries.iter().filter_map(|(name, ..)| name.split(':').next()));
    let dependency = |name: &str| {
        let options = item.get("depends_on").and_then(|all| all.get(name));
        let condition = options.and_then(|options| options.get_text("condition"));
        Dependency {
            service: name.into(),
            condition: condition.unwrap_or("service_started").into(),
            restarts: options.is_some_and(|options| options.has_flag("restart")),
            is_required: options.and_then(|options| options.get_text("required")) != Some("false"),
        }
    };
    names.into_iter().map(dependency).collect()
}

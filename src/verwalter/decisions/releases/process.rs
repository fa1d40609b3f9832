//! The processes of the releases in use, and their conversion to lithos entries.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::{ReleaseProcess, ReleaseProcessKind};
use common::lithos_config::ConfiguredProcessKind;
use serde_derive::{Deserialize, Serialize};
use serde_json::json;
use verwalter_model::application::variable_sets::{VariableField, VariableSet};
use verwalter_model::application::variables::ScheduledProcessEntry;

use super::ApplicationView;

pub type ScheduledRelease = BTreeMap<String, ScheduledProcess>;
pub type VariableSets = BTreeMap<String, VariableSet>;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduledProcess {
    #[serde(flatten)]
    pub spec: ReleaseProcess,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub variable_sets: Vec<String>,
    pub is_stopped: bool,
    /// Whether the instance numbers may change in a rollout.
    pub may_renumber: bool,
    /// Whether empty `built_secrets` mean that the image has no secret.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lists_built_secrets: bool,
    /// The release whose definition the process has kept in a rollback.
    pub kept_from: Option<String>,
    /// The name of the process in that release, if it was renamed. It selects the container file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_name: Option<String>,
}

impl ScheduledProcess {
    pub fn is_active_service(&self) -> bool {
        self.spec.kind == ReleaseProcessKind::Service && self.spec.instances > 0
    }

    /// Returns whether the service has one instance and no port, and does not declare that two may run.
    pub fn is_single_worker(&self) -> bool {
        let spec = &self.spec;
        let is_server = spec.port.is_some() || spec.is_web || spec.drains;
        spec.instances == 1 && !is_server && !spec.starts_first
    }

    pub fn has_readiness_check(&self) -> bool {
        self.spec.checks.contains_key("readiness")
    }

    /// Returns the entry for one instance without an address.
    ///
    /// Both structs are spelled out, so that a new setting does not compile until it is passed on or listed as
    /// unused here. Every setting that is passed on changes through a rolling update.
    pub fn entry(&self, name: &str, kind: ConfiguredProcessKind) -> ScheduledProcessEntry {
        let ReleaseProcess {
            image,
            has_private_config,
            stops_first,
            starts_first,
            drains,
            is_replicated,
            memory,
            environ,
            secrets,
            secret_variables,
            restart,
            recreation,
            traits,
            // These settings are part of the image.
            base_image: _,
            volumes: _,
            checkouts: _,
            checks: _,
            built_secrets: _,
            // These settings decide where and when the process runs.
            kind: _,
            instances: _,
            has_volume: _,
            once: _,
            on_unhealthy: _,
            after: _,
            is_setup: _,
            prepares: _,
            schedule: _,
            time_zone: _,
            timeout_secs: _,
            // These settings belong to the network role.
            port: _,
            is_web: _,
            networks: _,
            is_internal: _,
        } = &self.spec;
        let is_daemon = kind == ConfiguredProcessKind::Daemon;
        ScheduledProcessEntry {
            kind,
            image: image.clone(),
            process: self.kept_name.as_deref().unwrap_or(name).into(),
            has_private_config: *has_private_config,
            instances: 1,
            addresses: Vec::new(),
            surge: false,
            keeps_surge: false,
            drains: is_daemon && (*starts_first || *drains),
            restarts_unhealthy: false,
            start_check: None,
            file_protection: None,
            stays_exited: is_daemon && traits.as_ref().is_some_and(|traits| traits.stays_exited),
            awaits_exits: false,
            stops_first: is_daemon && (*stops_first || *is_replicated),
            revision: restart.clone().filter(|_| is_daemon),
            recreation: recreation.clone().filter(|_| is_daemon),
            release: None,
            timer: None,
            after: Vec::new(),
            memory: *memory,
            environ: environ.clone(),
            secrets: secrets.clone(),
            secret_variables: secret_variables.clone(),
            variable_sets: self.variable_sets.clone(),
        }
    }

    /// Returns the settings whose change replaces an instance, however the variables are grouped into sets.
    pub fn expanded_entry(&self, sets: Option<&VariableSets>) -> ScheduledProcessEntry {
        let entry = ScheduledProcessEntry {
            stays_exited: false,
            ..self.entry("", ConfiguredProcessKind::Daemon)
        };
        expand_variables(entry, sets)
    }

    /// Identifies the code and the environment. Schedules store this text, so another encoding would repeat jobs.
    pub fn fingerprint(&self, sets: Option<&VariableSets>) -> String {
        let entry = self.expanded_entry(sets);
        let mut parts = json!({"image": entry.image});
        for (key, variables) in [
            ("environ", entry.environ),
            ("secrets", entry.secrets),
            ("secret_variables", entry.secret_variables),
        ] {
            if !variables.is_empty() {
                parts[key] = json!(variables);
            }
        }
        parts.to_string()
    }
}

/// Replaces the references to variable sets with their variables.
pub fn expand_variables(
    mut entry: ScheduledProcessEntry,
    sets: Option<&VariableSets>,
) -> ScheduledProcessEntry {
    for set in entry
        .variable_sets
        .drain(..)
        .filter_map(|digest| sets?.get(&digest))
    {
        let variables = match set.field {
            VariableField::Environ => &mut entry.environ,
            VariableField::Secrets => &mut entry.secrets,
            VariableField::SecretVariables => &mut entry.secret_variables,
        };
        variables.extend(set.values.clone());
    }
    entry
}

/// Returns the names of the volumes of `processes`, or `None` if only their container files have them.
pub fn volume_names<'a>(processes: impl Iterator<Item = &'a ScheduledProcess>) -> Option<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for process in processes {
        if process.spec.has_unlisted_volumes() {
            return None;
        }
        names.extend(process.spec.volume_names().map(String::from));
    }
    Some(names)
}

/// Returns the processes that `name` comes after, directly or through others.
pub fn dependencies<'a>(release: &'a ScheduledRelease, name: &'a str) -> BTreeSet<&'a str> {
    let (mut found, mut pending) = (BTreeSet::new(), vec![name]);
    while let Some(name) = pending.pop() {
        let direct = release
            .get(name)
            .into_iter()
            .flat_map(|process| &process.spec.after);
        pending.extend(direct.map(String::as_str).filter(|other| found.insert(*other)));
    }
    found
}

impl<'r> ApplicationView<'_, 'r> {
    /// Returns an image of the release that is incomplete on the node, and the fraction that has arrived.
    pub(super) fn missing_image(&self, host: &str, version: &str) -> Option<(&'r String, f64)> {
        self.rollout.images(version).find_map(|image| {
            let fraction = self
                .input
                .images
                .get(image)?
                .get(host)
                .copied()
                .unwrap_or_default();
            (fraction < 1.0).then_some((image, fraction))
        })
    }

    pub(super) fn has_images(&self, host: &str, version: &str) -> bool {
        self.missing_image(host, version).is_none()
    }

    pub(super) fn can_run(&self, host: &str, version: &str) -> bool {
        self.input.node_if_up(host).is_some()
            && self.network.is_connected(host)
            && self.has_images(host, version)
    }

    pub(super) fn is_public(&self, name: &str, process: &ScheduledProcess) -> bool {
        process.spec.is_web || self.settings.domains.values().any(|service| service == name)
    }
}

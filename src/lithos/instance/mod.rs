//! A single instance (container) of a daemon or command from the processes file. This module covers the
//! instance's name, the JSON configuration that identifies it, and the substitution of template variables in
//! its container file.

mod effective;
pub mod host_name;
mod name;
pub mod origin;
mod secret_variables;
mod substitute;

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_derive::{Deserialize, Serialize};

use crate::config::container::container_file_path;
use crate::config::{ConfiguredProcess, ConfiguredProcessKind};

pub use effective::{SubstitutedContainerConfig, SubstitutedProbes, TcpListenerSpec, socket_activation_fds};
pub use name::{ContainerInstanceName, InstanceNameSuffix, is_component};
pub use secret_variables::{PlaintextSecrets, SecretVariables, is_secret_id};
pub use substitute::InstanceTemplateVariables;

/// The configuration of one instance (container) of a daemon or command from the processes file.
///
/// Its JSON form identifies a running container: if the JSON is unchanged, the container keeps running. The
/// JSON also appears on the `lithos_knot` command line, without the template variables (see
/// `redact_variables`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContainerInstanceConfig {
    instances: u32,
    /// Image name, relative to `image-dir`.
    pub image: String,
    /// Path of the container file in the image.
    pub config: String,
    /// Values of template variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub variables: BTreeMap<String, String>,
    /// The namespaces from which this instance may decrypt secrets, in addition to those that the sandbox
    /// file allows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extra_secrets_namespaces: Vec<String>,
    /// The instance's IP address if the sandbox uses `bridged-network`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip_address: Option<IpAddr>,
    /// The `revision` of the entry. It has no effect other than changing the JSON form.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// Like `revision`, but it also selects another layer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recreation: Option<String>,
    /// Environment variables that replace those of the container file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub environ: BTreeMap<String, String>,
    /// Like `environ`, with encrypted values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_environ: BTreeMap<String, String>,
    /// The encrypted values of `@{secret:ID}`, by ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_variables: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_timeout_secs: Option<u32>,
    /// Whether the instance is a daemon, a one-off command or a job.
    pub kind: ConfiguredProcessKind,
}

impl ContainerInstanceConfig {
    /// Returns the configuration of instance `index` of `entry`. For a command, `index` selects one of its addresses.
    pub fn from_entry(entry: &ConfiguredProcess, index: u32) -> ContainerInstanceConfig {
        let fallback_address = entry
            .ip_addresses
            .first()
            .filter(|_| entry.kind == ConfiguredProcessKind::Command);
        ContainerInstanceConfig {
            instances: 1,
            image: entry.image.clone(),
            config: entry.config.clone(),
            variables: entry.variables.clone(),
            extra_secrets_namespaces: entry.extra_secrets_namespaces.clone(),
            ip_address: entry
                .ip_addresses
                .get(index as usize)
                .or(fallback_address)
                .copied(),
            revision: entry.revision.clone(),
            recreation: entry.recreation.clone(),
            environ: entry.environ.clone(),
            secret_environ: entry.secret_environ.clone(),
            secret_variables: entry.secret_variables.clone(),
            memory_limit: entry.memory_limit,
            drain_timeout_secs: entry.drain_timeout,
            kind: entry.kind,
        }
    }

    /// Returns the configuration for running the command `name`, whose definition vagga exported into `image`
    /// when it built the image. Such a command needs no entry in the processes file.
    pub fn command(image: &str, name: &str) -> ContainerInstanceConfig {
        let entry = ConfiguredProcess {
            image: image.into(),
            config: container_file_path(name, false),
            kind: ConfiguredProcessKind::Command,
            ..ConfiguredProcess::default()
        };
        ContainerInstanceConfig::from_entry(&entry, 0)
    }

    /// Returns the address that the name of a daemon has in its own container. A job or one-off command must reach
    /// the service of that name instead.
    pub fn service_address(&self) -> Option<IpAddr> {
        self.ip_address
            .filter(|_| self.kind == ConfiguredProcessKind::Daemon)
    }

    /// Serializes to compact JSON with a fixed key order. Empty optional fields are omitted.
    pub fn to_json(&self) -> String {
        // Serializing strings, numbers and maps with string keys cannot fail.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Returns `json` without the template variables and environment variables, which may contain passwords,
    /// so that any user may see it. Returns `None` if there is nothing to redact.
    pub fn redact_variables(json: &str) -> Option<String> {
        let mut instance = ContainerInstanceConfig::parse(json).ok()?;
        let hidden = [
            &mut instance.variables,
            &mut instance.environ,
            &mut instance.secret_environ,
            &mut instance.secret_variables,
        ]
        .map(std::mem::take);
        hidden
            .iter()
            .any(|values| !values.is_empty())
            .then(|| instance.to_json())
    }

    /// Returns whether `json` describes a job.
    pub fn is_job(json: &str) -> bool {
        ContainerInstanceConfig::parse(json).is_ok_and(|instance| instance.kind == ConfiguredProcessKind::Job)
    }

    /// Parses JSON that `to_json` wrote.
    ///
    /// The error describes the problem and its position in the text.
    pub fn parse(json: &str) -> Result<ContainerInstanceConfig, String> {
        serde_json::from_str(json).map_err(|e| format!("invalid instance configuration: {e}"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::config::{ProcessesFileConfig, parse};

    fn entry(text: &str) -> ConfiguredProcess {
        let text = format!("web: {{image: img.v1, config: /config/web.yaml, {text}}}");
        parse::<ProcessesFileConfig>("p", text.as_bytes()).unwrap()["web"].clone()
    }

    #[test]
    fn json_identity_is_stable() {
        assert_eq!(
            ContainerInstanceConfig::from_entry(&entry("instances: 2"), 1).to_json(),
            r#"{"instances":1,"image":"img.v1","config":"/config/web.yaml","kind":"Daemon"}"#
        );
        let full = entry(
            "variables: {b: 2, a: é}, extra-secrets-namespaces: [x], ip-addresses: [10.0.0.1, 10.0.0.2]",
        );
        assert_eq!(
            ContainerInstanceConfig::from_entry(&full, 1).to_json(),
            r#"{"instances":1,"image":"img.v1","config":"/config/web.yaml","variables":{"a":"é","b":"2"},"extra_secrets_namespaces":["x"],"ip_address":"10.0.0.2","kind":"Daemon"}"#
        );
        assert_eq!(
            ContainerInstanceConfig::redact_variables(
                &ContainerInstanceConfig::from_entry(&full, 1).to_json()
            )
            .unwrap(),
            r#"{"instances":1,"image":"img.v1","config":"/config/web.yaml","extra_secrets_namespaces":["x"],"ip_address":"10.0.0.2","kind":"Daemon"}"#
        );
        assert_eq!(
            ContainerInstanceConfig::redact_variables(
                &ContainerInstanceConfig::from_entry(&entry("instances: 2"), 1).to_json()
            ),
            None
        );
        let command = entry("kind: Command, ip-addresses: [10.0.0.1]");
        assert_eq!(
            ContainerInstanceConfig::from_entry(&command, 7).ip_address,
            Some("10.0.0.1".parse().unwrap())
        );
    }

    #[test]
    fn revision_is_part_of_the_identity() {
        assert_eq!(
            ContainerInstanceConfig::from_entry(&entry("kind: Job, revision: 7"), 0).to_json(),
            r#"{"instances":1,"image":"img.v1","config":"/config/web.yaml","revision":"7","kind":"Job"}"#
        );
    }

    #[test]
    fn rejects_invalid_json() {
        for text in [
            "",
            "[]",
            "{}",
            r#"{"instances":-1,"image":"a","config":"/c","kind":"Daemon"}"#,
            r#"{"instances":1,"image":"a","config":"/c","kind":"CommandOrDaemon"}"#,
            r#"{"instances":1,"image":"a","config":"/c","kind":"Daemon","x":1}"#,
        ] {
            assert!(ContainerInstanceConfig::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn json_round_trips(image in "\\PC*", variables in proptest::collection::btree_map("\\PC*", "\\PC*", 0..4)) {
            let instance = ContainerInstanceConfig { image, variables, ..ContainerInstanceConfig::from_entry(&entry("instances: 1"), 0) };
            let json = instance.to_json();
            let read = ContainerInstanceConfig::parse(&json).unwrap();
            prop_assert_eq!(read.to_json(), json);
            prop_assert_eq!(read, instance);
        }
    }
}

//! The decisions about one service, each with its origin.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use common::lithos_config::set_aside::FileProtection;
use common::service::ServiceReadinessCheck;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The project or the deploy file states the value. The text names the key.
    Declared(&'static str),
    /// The planner has concluded the value, and may be wrong. The text names the evidence.
    Inferred(&'static str),
}

#[derive(Debug, Clone)]
pub struct Decision<T> {
    pub value: T,
    pub origin: Origin,
}

impl Origin {
    pub fn of<T>(self, value: T) -> Decision<T> {
        Decision { value, origin: self }
    }

    pub fn is_declared(self) -> bool {
        matches!(self, Origin::Declared(_))
    }
}

/// A job or a command has only volumes.
#[derive(Debug, Clone, Default)]
pub struct ServiceRecord {
    /// All TCP ports on which the service is known to listen. The first one can receive requests.
    pub ports: Vec<Decision<u16>>,
    /// See `ServiceTraits::proxy_ports`.
    pub proxy_ports: BTreeMap<String, u16>,
    /// The further host names under which the other processes reach the service.
    pub aliases: BTreeSet<String>,
    /// Without a check, the service is ready as soon as it runs.
    pub readiness: Option<Decision<Box<ServiceReadinessCheck>>>,
    pub update_order: Option<Decision<UpdateOrder>>,
    /// Whether an instance that stops first can finish its requests.
    pub drains: bool,
    /// Whether a rollback keeps the service's image. `None` if the service has no volume.
    pub data_store: Option<Decision<bool>>,
    /// The volumes by mount point.
    pub volumes: BTreeMap<PathBuf, Decision<MountedVolume>>,
    /// A digest of the image's files with which each named volume has started, by volume.
    pub seed_digests: BTreeMap<String, String>,
    /// The digests of a database's unencrypted passwords that the nodes do not report, by variable.
    pub password_digests: BTreeMap<String, String>,
    pub file_protection: Option<FileProtection>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateOrder {
    /// The nodes start the new instance of a public service first, and stop the old instance of any other first.
    NodeDefault,
    StartFirst,
    /// The old instance stops first, even if the service is public.
    StopFirst,
}

#[derive(Debug, Clone)]
pub struct MountedVolume {
    /// The volume's name, which a path inside the volume may follow.
    pub name: String,
    pub is_read_only: bool,
}

impl ServiceRecord {
    pub fn main_port(&self) -> Option<u16> {
        self.ports.first().map(|port| port.value)
    }

    pub fn port_numbers(&self) -> Vec<u16> {
        numbers(&self.ports)
    }

    pub fn writes_volume(&self) -> bool {
        self.volumes.values().any(|volume| !volume.value.is_read_only)
    }
}

pub fn numbers(ports: &[Decision<u16>]) -> Vec<u16> {
    ports.iter().map(|port| port.value).collect()
}

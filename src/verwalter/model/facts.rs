//! The zone, resources and CPU architecture that a node reports to its peers. Schedulers use them to place instances.

use common::image::architecture::HOST_ARCHITECTURE;
use nix::unistd::{SysconfVar, sysconf};
use serde_derive::Serialize;

/// Maximum length of a zone name, chosen so that every election packet fits in its size limit.
pub const MAX_ZONE_BYTES: usize = 32;

/// A node's availability zone, memory size, CPU count and architecture.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct NodeZoneAndCapacity {
    /// The node's availability zone, such as a rack or a data center. Empty if the operator has not set one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub zone: String,
    /// The node's total memory in MiB, or 0 if unknown.
    #[serde(skip_serializing_if = "is_unknown")]
    pub memory: u32,
    /// The number of online CPUs, or 0 if unknown.
    #[serde(skip_serializing_if = "is_unknown")]
    pub cpus: u32,
    /// The CPU architecture, such as `x86_64` or `aarch64`. Empty if unknown.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub architecture: String,
}

fn is_unknown(number: &u32) -> bool {
    *number == 0
}

impl NodeZoneAndCapacity {
    /// Reads the current memory size and CPU count of this node.
    pub fn detect(zone: String) -> NodeZoneAndCapacity {
        let query = |name| sysconf(name).ok().flatten().unwrap_or_default();
        let bytes = i128::from(query(SysconfVar::_PHYS_PAGES)) * i128::from(query(SysconfVar::PAGE_SIZE));
        NodeZoneAndCapacity {
            zone,
            memory: u32::try_from(bytes >> 20).unwrap_or_default(),
            cpus: u32::try_from(query(SysconfVar::_NPROCESSORS_ONLN)).unwrap_or_default(),
            architecture: HOST_ARCHITECTURE.into(),
        }
    }
}

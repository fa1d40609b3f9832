//! The restrictions that the kernel applies to the processes of a service.

use std::collections::BTreeMap;
use std::path::PathBuf;

use sys::capability::CapabilitySet;

use crate::config::keys::keys;
use crate::config::schema::MODE;
use crate::lithos_config::container::UMASK;
use crate::lithos_config::rlimits::RlimitConfig;

keys! {
    /// The restrictions that the kernel applies to the processes of a service.
    #[derive(Default)]
    pub struct ServicePrivileges {
        /// Limits the capabilities of the service to those in this list, such as `chown`. The list grants none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        capabilities: Option<Vec<String>>,
        /// Kernel parameters of the service's IPC namespace and, with `network`, of its network namespace.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        sysctls: BTreeMap<String, String>,
        /// Disables setuid programs and file capabilities, as production always does.
        // The alias is the name in the settings that a running container has stored for `vagga exec`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not", alias = "forbids_new_privileges")]
        no_new_privileges: bool,
        /// Resource limits by name, such as `nofile`. A value above your own hard limit is lowered to that limit.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        ulimits: BTreeMap<String, RlimitConfig>,
        /// Permission bits that the service's processes clear on new files, such as `0o027`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        umask: Option<u32> as UMASK,
        /// Modes and owners by path, for a `!Tmpfs`, one of its `files`, or a file of `!Text` in a writable root.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        file_permissions: BTreeMap<PathBuf, FilePermissions>,
    }
}

keys! {
    /// The mode and the owner of a file or directory in a container.
    #[derive(Copy)]
    pub struct FilePermissions {
        /// Permission bits.
        mode: u32 as MODE = 0o444,
        /// User ID of the owner.
        uid: u32 = 0,
        /// Group ID of the owner.
        gid: u32 = 0,
    }
}

impl ServicePrivileges {
    /// Returns whether `capabilities` lacks a capability that root has in production.
    pub fn limits_production_capabilities(&self) -> bool {
        let allowed = self.capabilities.as_ref().map(CapabilitySet::from_names);
        allowed.is_some_and(|set| !set.is_ok_and(|set| set.contains(CapabilitySet::CONTAINER_ROOT)))
    }
}

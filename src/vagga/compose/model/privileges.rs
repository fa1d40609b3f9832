//! The keys `cap_drop`, `cap_add`, `sysctls` and `security_opt` of a Compose service.

use std::collections::{BTreeMap, BTreeSet};

use common::container::sysctl::SysctlNamespace;
use sys::capability::CapabilitySet;

use crate::ConfigImportWarning;
use crate::load::tree::{ComposeYamlNode, string_list};

#[rustfmt::skip]
const DOCKER_CAPABILITIES: [&str; 14] = [
    "audit_write", "chown", "dac_override", "fowner", "fsetid", "kill", "mknod", "net_bind_service", "net_raw", "setfcap",
    "setgid", "setpcap", "setuid", "sys_chroot",
];
const ALL_CAPABILITIES: &str = "all";

#[derive(Debug, Default)]
pub struct ServicePrivileges {
    /// The capabilities that the service has under Docker, or `None` if it drops none.
    pub capabilities: Option<BTreeSet<String>>,
    pub sysctls: BTreeMap<String, String>,
    pub forbids_new_privileges: bool,
    pub invalid_values: Vec<ConfigImportWarning>,
}

impl ServicePrivileges {
    pub(super) fn read(item: &ComposeYamlNode) -> ServicePrivileges {
        let mut privileges = ServicePrivileges {
            forbids_new_privileges: item
                .get_list("security_opt")
                .into_iter()
                .any(forbids_new_privileges),
            ..ServicePrivileges::default()
        };
        let dropped = privileges.read_capabilities(item, "cap_drop");
        let mut added = privileges.read_capabilities(item, "cap_add");
        if !dropped.is_empty() {
            let adds_all = added.remove(ALL_CAPABILITIES);
            let keeps_defaults = adds_all || !dropped.contains(ALL_CAPABILITIES);
            let defaults = DOCKER_CAPABILITIES
                .into_iter()
                .filter(|name| keeps_defaults && !dropped.contains(*name));
            privileges.capabilities = Some(defaults.map(String::from).chain(added).collect());
        }
        for (name, value, entry) in item.get_pairs("sysctls") {
            let reason = match (SysctlNamespace::of(&name), value) {
                (Err(reason), _) => reason,
                (_, None) => "has no value".into(),
                (Ok(SysctlNamespace::Network), _) if item.get_text("network_mode") == Some("host") => {
                    "would change the host's network".into()
                }
                (Ok(_), Some(value)) => {
                    privileges.sysctls.insert(name, value);
                    continue;
                }
            };
            privileges
                .invalid_values
                .push(entry.warning(format!("sysctls: {name} {reason}")));
        }
        privileges
    }

    /// Returns the valid names under `key`, in lower case and without the prefix `CAP_`.
    fn read_capabilities(&mut self, item: &ComposeYamlNode, key: &str) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for entry in item.get_list(key) {
            let text = entry.text().unwrap_or_default().to_lowercase();
            match CapabilitySet::from_names([&text]) {
                Err(reason) if text != ALL_CAPABILITIES => self
                    .invalid_values
                    .push(entry.warning(format!("{key}: {reason}"))),
                _ => drop(names.insert(text.trim_start_matches("cap_").into())),
            }
        }
        names
    }
}

/// Returns whether vagga and lithos apply the service key `key` with this `value`.
pub(super) fn is_supported(key: &str, value: &ComposeYamlNode) -> bool {
    match key {
        "cap_drop" | "sysctls" => true,
        "cap_add" => CapabilitySet::from_names(string_list(Some(value)))
            .is_ok_and(|added| CapabilitySet::CONTAINER_ROOT.contains(added)),
        "security_opt" => value.list().into_iter().all(forbids_new_privileges),
        _ => false,
    }
}

fn forbids_new_privileges(option: &ComposeYamlNode) -> bool {
    let value = option
        .text()
        .and_then(|text| text.strip_prefix("no-new-privileges"));
    matches!(value, Some("" | ":true" | "=true"))
}

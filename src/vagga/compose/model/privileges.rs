//! The keys `cap_drop`, `cap_add`, `sysctls`, `security_opt` and `umask` of a Compose service.

use std::collections::{BTreeMap, BTreeSet};

use common::config::number;
use common::container::sysctl::SysctlNamespace;
use common::service::ServicePrivileges;
use sys::capability::CapabilitySet;

use super::spec::SpecReader;
use crate::load::tree::ComposeYamlNode;

#[rustfmt::skip]
const DOCKER_CAPABILITIES: [&str; 14] = [
    "audit_write", "chown", "dac_override", "fowner", "fsetid", "kill", "mknod", "net_bind_service", "net_raw", "setfcap",
    "setgid", "setpcap", "setuid", "sys_chroot",
];
const ALL_CAPABILITIES: &str = "all";

impl SpecReader<'_> {
    pub fn privileges(&mut self) -> ServicePrivileges {
        ServicePrivileges {
            capabilities: self.capabilities(),
            sysctls: self.sysctls(),
            no_new_privileges: self
                .item
                .get_list("security_opt")
                .into_iter()
                .any(forbids_new_privileges),
            ulimits: self.ulimits(),
            umask: self.umask(),
            file_permissions: self.file_permissions(),
        }
    }

    /// Returns the capabilities that the service has under Docker, or `None` if it drops none.
    fn capabilities(&mut self) -> Option<Vec<String>> {
        let dropped = self.capability_names("cap_drop");
        let mut kept = self.capability_names("cap_add");
        if dropped.is_empty() {
            return None;
        }
        if kept.remove(ALL_CAPABILITIES) || !dropped.contains(ALL_CAPABILITIES) {
            let defaults = DOCKER_CAPABILITIES
                .into_iter()
                .filter(|name| !dropped.contains(*name));
            kept.extend(defaults.map(String::from));
        }
        Some(kept.into_iter().collect())
    }

    /// Returns the valid names under `key`, in lower case and without the prefix `CAP_`.
    fn capability_names(&mut self, key: &str) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for entry in self.item.get_list(key) {
            let text = entry.text().unwrap_or_default().to_lowercase();
            let name = match CapabilitySet::from_names([&text]) {
                Err(reason) if text != ALL_CAPABILITIES => Err(entry.warning(format!("{key}: {reason}"))),
                _ => Ok(text.trim_start_matches("cap_").into()),
            };
            names.extend(self.differences.restriction(name));
        }
        names
    }

    /// As in YAML, only a number with a leading zero is octal.
    fn umask(&mut self) -> Option<u32> {
        let value = self.item.get("umask")?;
        let text = value.text().filter(|text| !text.is_empty())?.to_lowercase();
        let mask = if text.starts_with('0') {
            number::parse_mode(&text)
        } else {
            number::parse(&text)
        };
        let mask = mask
            .ok()
            .and_then(|mask| mask.try_into().ok())
            .filter(|mask| *mask <= 0o777);
        let invalid = || value.warning("umask: expected an octal mask such as 0027");
        self.differences.restriction(mask.ok_or_else(invalid))
    }

    fn sysctls(&mut self) -> BTreeMap<String, String> {
        let mut sysctls = BTreeMap::new();
        for (name, value, entry) in self.item.get_pairs("sysctls") {
            let value = match (SysctlNamespace::of(&name), value) {
                (Err(reason), _) => Err(reason),
                (_, None) => Err("has no value".into()),
                (Ok(SysctlNamespace::Network), _) if self.item.get_text("network_mode") == Some("host") => {
                    Err("would change the host's network".into())
                }
                (Ok(_), Some(value)) => Ok(value),
            };
            let value = value.map_err(|reason| entry.warning(format!("sysctls: {name} {reason}")));
            sysctls.extend(self.differences.restriction(value).map(|value| (name, value)));
        }
        sysctls
    }
}

/// Returns whether vagga and lithos can grant the capability `name` of `cap_add`.
pub(super) fn is_available_capability(name: &str) -> bool {
    CapabilitySet::from_names([name]).is_ok_and(|added| CapabilitySet::CONTAINER_ROOT.contains(added))
}

fn forbids_new_privileges(option: &ComposeYamlNode) -> bool {
    let value = option
        .text()
        .and_then(|text| text.strip_prefix("no-new-privileges"));
    matches!(value, Some("" | ":true" | "=true"))
}

//! Resolves conflicts between processes file entries that are configured with the same IP address. This
//! module performs no I/O.

use std::collections::BTreeMap;

use crate::config::ConfiguredProcessKind;
use crate::policy::{BridgeAddress, BridgeAddressRegistry};
use crate::tree::lifecycle::{
    ConfigReadResult, DaemonConfigLookupResult, DesiredContainerInstance, DesiredDaemonConfig,
    SandboxConfigReadResults, look_up_entry,
};

/// Marks processes file entries as invalid until no IP address is assigned twice. Returns one message per
/// invalidated entry.
///
/// `active_entries` is the configuration that is currently in use. If one of the conflicting instances
/// already has the address there, it keeps the address. A new entry therefore cannot take over the address of
/// a running container. If no instance has the address yet, the first entry in name order gets it.
pub fn resolve_conflicts(
    readings: &mut SandboxConfigReadResults,
    active_entries: &BTreeMap<&str, &DesiredDaemonConfig>,
) -> Vec<String> {
    let mut problems = Vec::new();
    loop {
        // Check again until no IP address conflict remains. A processes file entry that is marked invalid
        // falls back to its previous configuration, whose addresses can cause new conflicts.
        let broken = find_conflicts(readings, active_entries);
        let ConfigReadResult::Good(sandboxes) = &mut *readings else {
            return problems;
        };
        if broken.is_empty() {
            return problems;
        }
        for (sandbox, process, reason) in broken {
            let reason = format!("{sandbox}/{process}: {reason}");
            problems.push(reason.clone());
            if let Some(ConfigReadResult::Good(entries)) = sandboxes.get_mut(&sandbox) {
                entries.insert(process, ConfigReadResult::Broken(reason));
            }
        }
    }
}

/// Returns the sandbox name, process name and error message of each entry with a conflicting address.
fn find_conflicts(
    readings: &SandboxConfigReadResults,
    active_entries: &BTreeMap<&str, &DesiredDaemonConfig>,
) -> Vec<(String, String, String)> {
    let mut addresses = BridgeAddressRegistry::default();
    for (key, old) in active_entries
        .iter()
        .filter(|(_, old)| old.all_instances().any(|i| i.address.is_some()))
    {
        let unchanged: Vec<&DesiredContainerInstance> = match look_up_entry(readings, key) {
            DaemonConfigLookupResult::Removed => continue,
            DaemonConfigLookupResult::Unreadable => old.all_instances().collect(),
            DaemonConfigLookupResult::Configured(new) => {
                let pairs = old.all_instances().zip(new.all_instances());
                pairs
                    .filter(|(old, new)| old.address == new.address)
                    .map(|(old, _)| old)
                    .collect()
            }
        };
        for instance in unchanged {
            // Ignore duplicate IP addresses in the active configuration. Its containers already run.
            let _ = addresses.reserve(
                ConfiguredProcessKind::Daemon,
                address_request(instance).into_iter(),
            );
        }
    }
    let mut conflicts = Vec::new();
    let ConfigReadResult::Good(sandboxes) = readings else {
        return conflicts;
    };
    for (sandbox, entries) in sandboxes {
        let ConfigReadResult::Good(entries) = entries else {
            continue;
        };
        for (process, entry) in entries {
            let ConfigReadResult::Good(entry) = entry else {
                continue;
            };
            if let Err(reason) = addresses.reserve(
                ConfiguredProcessKind::Daemon,
                entry.all_instances().filter_map(address_request),
            ) {
                conflicts.push((sandbox.clone(), process.clone(), reason.to_string()));
            }
        }
    }
    conflicts
}

fn address_request(instance: &DesiredContainerInstance) -> Option<(&BridgeAddress, &str)> {
    Some((instance.address.as_ref()?, &instance.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an entry with one instance for each address `10.0.0.N` in `last_octets`.
    fn entry_with_addresses(key: &str, last_octets: &[u8]) -> DesiredDaemonConfig {
        let instance = |(index, end): (usize, &u8)| DesiredContainerInstance {
            name: format!("{key}.{index}"),
            json: String::new(),
            image: None,
            restart_timeout: std::time::Duration::ZERO,
            backoff: None,
            reports_readiness: false,
            lacks_readiness_check: false,
            ports: Vec::new(),
            address: Some(BridgeAddress {
                bridge: "br0".into(),
                ip: [10, 0, 0, *end].into(),
            }),
            directories: Some(Vec::new()),
            ..DesiredContainerInstance::default()
        };
        DesiredDaemonConfig {
            instances: last_octets.iter().enumerate().map(instance).collect(),
            ..DesiredDaemonConfig::default()
        }
    }

    /// Resolves IP address conflicts in the sandbox `app` and returns the newly invalidated entries.
    ///
    /// `now` is the new configuration and `before` is the active one. An entry of `now` whose address list is
    /// `None` is already invalid.
    fn invalidated_entries(now: &[(&str, Option<&[u8]>)], before: &[(&str, &[u8])]) -> Vec<String> {
        let read = |(name, last_octets): &(&str, Option<&[u8]>)| {
            let reading = match last_octets {
                Some(last_octets) => {
                    ConfigReadResult::Good(entry_with_addresses(&format!("app/{name}"), last_octets))
                }
                None => ConfigReadResult::Broken("no image".into()),
            };
            (name.to_string(), reading)
        };
        let entries = ConfigReadResult::Good(now.iter().map(read).collect());
        let mut readings = ConfigReadResult::Good(BTreeMap::from([("app".to_string(), entries)]));
        let before: BTreeMap<String, DesiredDaemonConfig> = before
            .iter()
            .map(|(name, last_octets)| {
                (
                    format!("app/{name}"),
                    entry_with_addresses(&format!("app/{name}"), last_octets),
                )
            })
            .collect();
        let active_entries = before.iter().map(|(key, entry)| (key.as_str(), entry)).collect();
        let problems = resolve_conflicts(&mut readings, &active_entries);
        assert!(
            resolve_conflicts(&mut readings, &active_entries).is_empty(),
            "all is said"
        );
        let key = |problem: &String| problem.split(':').next().unwrap_or_default().to_string();
        problems.iter().map(key).collect()
    }

    #[test]
    fn later_entry_loses_conflict_unless_it_already_has_the_address() {
        assert_eq!(
            invalidated_entries(&[("a", Some(&[1, 2])), ("b", Some(&[3]))], &[]),
            [""; 0]
        );
        assert_eq!(
            invalidated_entries(&[("a", Some(&[1, 2])), ("b", Some(&[2]))], &[]),
            ["app/b"]
        );
        assert_eq!(invalidated_entries(&[("a", Some(&[1, 1]))], &[]), ["app/a"]);
        assert_eq!(
            invalidated_entries(&[("a", Some(&[1])), ("b", Some(&[1]))], &[("b", &[1])]),
            ["app/a"]
        );
        assert_eq!(
            invalidated_entries(&[("a", Some(&[1]))], &[("b", &[1])]),
            [""; 0],
            "removed"
        );
        assert_eq!(
            invalidated_entries(
                &[("a", Some(&[1])), ("b", Some(&[2]))],
                &[("a", &[2]), ("b", &[1])]
            ),
            [""; 0],
            "exchanged"
        );
    }

    #[test]
    fn invalid_entry_keeps_its_previous_addresses() {
        assert_eq!(
            invalidated_entries(&[("a", Some(&[1])), ("b", None)], &[("b", &[1])]),
            ["app/a"]
        );
        let now = [("a", Some(&[1][..])), ("b", None), ("c", Some(&[2]))];
        assert_eq!(
            invalidated_entries(&now, &[("a", &[2]), ("b", &[1])]),
            ["app/a", "app/c"]
        );
        // Entry `b` becomes invalid because entry `a` already has 10.0.0.1. `b` then does not reserve
        // 10.0.0.2 either, so entry `c` can use that address.
        let now = [("a", Some(&[1][..])), ("b", Some(&[2, 1])), ("c", Some(&[2]))];
        assert_eq!(invalidated_entries(&now, &[]), ["app/b"]);
    }
}

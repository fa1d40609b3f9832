//! Resolves conflicts between entries that are configured with the same IP address. This module performs no
//! I/O.

use std::collections::BTreeMap;

use crate::lithos::config::ProcessKind;
use crate::lithos::policy::{Addresses, BridgeAddress};
use crate::lithos::tree::lifecycle::{word_about, Entry, Instance, Reading, Readings, Word};

/// Marks entries as invalid until no IP address is assigned twice. Returns one message per invalidated entry.
///
/// An instance that already has the address in `active_entries` keeps it, so that a new entry cannot take
/// over the address of a running container. Otherwise the first entry in name order wins.
pub fn settle(readings: &mut Readings, in_force: &BTreeMap<&str, &Entry>) -> Vec<String> {
    let mut problems = Vec::new();
    loop {
        // Repeat the check, because an invalidated entry falls back to its previous addresses, which can
        // cause new conflicts.
        let broken = conflicts(readings, in_force);
        let Reading::Good(sandboxes) = &mut *readings else {
            return problems;
        };
        if broken.is_empty() {
            return problems;
        }
        for (sandbox, process, why) in broken {
            let why = format!("{sandbox}/{process}: {why}");
            problems.push(why.clone());
            if let Some(Reading::Good(entries)) = sandboxes.get_mut(&sandbox) {
                entries.insert(process, Reading::Broken(why));
            }
        }
    }
}

/// Returns the sandbox name, process name and error message of each entry with a conflicting address.
fn conflicts(readings: &Readings, in_force: &BTreeMap<&str, &Entry>) -> Vec<(String, String, String)> {
    let mut addresses = Addresses::default();
    for (key, old) in in_force
        .iter()
        .filter(|(_, old)| old.all().any(|i| i.address.is_some()))
    {
        let kept: Vec<&Instance> = match word_about(readings, key) {
            Word::Removed => continue,
            Word::Nothing => old.all().collect(),
            Word::Is(new) => {
                let pairs = old.all().zip(new.all());
                pairs
                    .filter(|(old, new)| old.address == new.address)
                    .map(|(old, _)| old)
                    .collect()
            }
        };
        for instance in kept {
            // Ignore duplicates in the active configuration, which an older version of lithos may have
            // accepted.
            let _ = addresses.take(ProcessKind::Daemon, wanted(instance).into_iter());
        }
    }
    let mut found = Vec::new();
    let Reading::Good(sandboxes) = readings else {
        return found;
    };
    for (sandbox, entries) in sandboxes {
        let Reading::Good(entries) = entries else { continue };
        for (process, entry) in entries {
            let Reading::Good(entry) = entry else { continue };
            if let Err(why) = addresses.take(ProcessKind::Daemon, entry.all().filter_map(wanted)) {
                found.push((sandbox.clone(), process.clone(), why.to_string()));
            }
        }
    }
    found
}

fn wanted(instance: &Instance) -> Option<(&BridgeAddress, &str)> {
    Some((instance.address.as_ref()?, &instance.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an entry with one instance for each address `10.0.0.N` in `last_octets`.
    fn entry(key: &str, ends: &[u8]) -> Entry {
        let instance = |(index, end): (usize, &u8)| Instance {
            name: format!("{key}.{index}"),
            json: String::new(),
            image: None,
            restart_timeout: 0,
            backoff: None,
            waits: false,
            silent: false,
            output_log: None,
            ports: Vec::new(),
            address: Some(BridgeAddress {
                bridge: "br0".into(),
                ip: [10, 0, 0, *end].into(),
            }),
            places: Some(Vec::new()),
        };
        Entry {
            instances: ends.iter().enumerate().map(instance).collect(),
            ..Entry::default()
        }
    }

    /// Resolves conflicts in the sandbox `app` and returns the newly invalidated entries. `before` is the
    /// active configuration. `None` in `now` is an entry that is already invalid.
    fn broken(now: &[(&str, Option<&[u8]>)], before: &[(&str, &[u8])]) -> Vec<String> {
        let read = |(name, ends): &(&str, Option<&[u8]>)| {
            let reading = match ends {
                Some(ends) => Reading::Good(entry(&format!("app/{name}"), ends)),
                None => Reading::Broken("no image".into()),
            };
            (name.to_string(), reading)
        };
        let entries = Reading::Good(now.iter().map(read).collect());
        let mut readings = Reading::Good(BTreeMap::from([("app".to_string(), entries)]));
        let before: BTreeMap<String, Entry> = before
            .iter()
            .map(|(name, ends)| (format!("app/{name}"), entry(&format!("app/{name}"), ends)))
            .collect();
        let in_force = before.iter().map(|(key, entry)| (key.as_str(), entry)).collect();
        let problems = settle(&mut readings, &in_force);
        assert!(settle(&mut readings, &in_force).is_empty(), "all is said");
        let key = |problem: &String| problem.split(':').next().unwrap_or_default().to_string();
        problems.iter().map(key).collect()
    }

    #[test]
    fn the_later_one_does_without_unless_it_runs() {
        assert_eq!(broken(&[("a", Some(&[1, 2])), ("b", Some(&[3]))], &[]), [""; 0]);
        assert_eq!(broken(&[("a", Some(&[1, 2])), ("b", Some(&[2]))], &[]), ["app/b"]);
        assert_eq!(broken(&[("a", Some(&[1, 1]))], &[]), ["app/a"]);
        assert_eq!(
            broken(&[("a", Some(&[1])), ("b", Some(&[1]))], &[("b", &[1])]),
            ["app/a"]
        );
        assert_eq!(broken(&[("a", Some(&[1]))], &[("b", &[1])]), [""; 0], "removed");
        assert_eq!(
            broken(
                &[("a", Some(&[1])), ("b", Some(&[2]))],
                &[("a", &[2]), ("b", &[1])]
            ),
            [""; 0],
            "exchanged"
        );
    }

    #[test]
    fn what_is_broken_keeps_what_it_had() {
        assert_eq!(
            broken(&[("a", Some(&[1])), ("b", None)], &[("b", &[1])]),
            ["app/a"]
        );
        let now = [("a", Some(&[1][..])), ("b", None), ("c", Some(&[2]))];
        assert_eq!(broken(&now, &[("a", &[2]), ("b", &[1])]), ["app/a", "app/c"]);
        // The other addresses requested by an invalidated entry remain free.
        let now = [("a", Some(&[1][..])), ("b", Some(&[2, 1])), ("c", Some(&[2]))];
        assert_eq!(broken(&now, &[]), ["app/b"]);
    }
}

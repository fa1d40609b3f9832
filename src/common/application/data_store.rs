//! Recognizes the services that a rollback must not downgrade, such as a database.

use std::collections::{BTreeMap, BTreeSet};

use super::process::{ReleaseProcess, ReleaseProcessKind};

/// Returns the planner's decision about `name`.
///
/// A release file may omit that decision. A service with a volume then counts, unless it comes after another
/// service, or shares its image or a volume with a public service. A replicated database may come after another
/// service, which elects its primary.
pub fn is_data_store(
    name: &str,
    processes: &BTreeMap<&str, &ReleaseProcess>,
    domains: &BTreeMap<String, String>,
) -> bool {
    let is_service = |process: &ReleaseProcess| process.kind == ReleaseProcessKind::Service;
    let Some(store) = processes
        .get(name)
        .filter(|process| is_service(process) && process.has_volume)
    else {
        return false;
    };
    if let Some(traits) = &store.traits {
        return traits.is_data_store;
    }
    let (mut visited, mut pending) = (BTreeSet::new(), Vec::from_iter(&store.after));
    while let Some(name) = pending.pop() {
        match processes.get(&**name) {
            Some(dependency) if is_service(dependency) && !store.is_replicated => return false,
            Some(job) if visited.insert(name) => pending.extend(&job.after),
            _ => {}
        }
    }
    let mut public = processes
        .iter()
        .filter(|(name, process)| process.is_web || domains.values().any(|service| service == *name));
    !public.any(|(_, process)| process.image == store.image || shares_volume(process, store))
}

/// Returns whether `next` opens the files of `current` with another image.
pub fn is_image_change(current: &ReleaseProcess, next: &ReleaseProcess) -> bool {
    let are_volumes_unknown = current.volumes.is_empty() || next.volumes.is_empty();
    current.image != next.image && next.has_volume && (are_volumes_unknown || shares_volume(current, next))
}

/// Returns the name under which `current` runs the service `name` of another release, which has the definition
/// `service`. A renamed service is recognized by the volume that it writes.
pub fn counterpart<'a>(
    name: &str,
    service: &ReleaseProcess,
    current: impl Iterator<Item = (&'a String, &'a ReleaseProcess)> + Clone,
) -> Option<&'a String> {
    let mut services = current.filter(|(_, process)| process.kind == ReleaseProcessKind::Service);
    let is_store =
        |process: &ReleaseProcess| process.traits.as_ref().is_some_and(|traits| traits.is_data_store);
    let same_name = services.clone().find(|(other, _)| *other == name);
    let found = same_name
        .or_else(|| services.find(|(_, other)| is_store(other) && other.writes_same_volume(service)));
    found.map(|(name, _)| name)
}

pub fn shares_volume(first: &ReleaseProcess, second: &ReleaseProcess) -> bool {
    first
        .volumes
        .values()
        .any(|volume| second.volumes.values().any(|other| other == volume))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::application::process::ReleaseProcesses;

    #[test]
    fn services_with_the_code_of_the_application_are_not_data_stores() {
        let release: ReleaseProcesses = serde_json::from_value(json!({
            "proxy": {"image": "a", "is_web": true, "has_volume": true, "volumes": {"/srv": "static"}},
            "same-image": {"image": "a", "has_volume": true},
            "same-volume": {"image": "b", "has_volume": true, "volumes": {"/out": "static"}},
            "admin": {"image": "c", "has_volume": true},
            "worker": {"image": "d", "has_volume": true, "after": ["migrate"]},
            "migrate": {"image": "e", "kind": "job", "after": ["db"]},
            "chown": {"image": "e", "kind": "job", "has_volume": true},
            "db": {"image": "e", "has_volume": true, "after": ["chown"]},
            "cache": {"image": "f"},
            "declared": {"image": "a", "has_volume": true, "traits": {"is_data_store": true}},
            "own-code": {"image": "g", "has_volume": true, "traits": {}},
        }))
        .unwrap();
        let processes = release.iter().map(|(name, process)| (&**name, process)).collect();
        let domains = [("admin.test".into(), "admin".into())].into();
        assert_eq!(
            Vec::from_iter(
                release
                    .keys()
                    .filter(|name| is_data_store(name, &processes, &domains))
            ),
            ["db", "declared"]
        );
    }
}

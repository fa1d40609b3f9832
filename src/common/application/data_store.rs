//! Recognizes the services that a rollback must not downgrade, such as a database.

use std::collections::{BTreeMap, BTreeSet};

use super::process::{ReleaseProcess, ReleaseProcessKind};

/// Returns whether `name` is a service with a volume that does not run the application's own code. A service runs
/// that code if it comes after another service, or shares its image or a volume with a public service.
/// A replicated database may come after another service, which elects its primary.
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
    // A release of 0.11 does not list its volumes.
    let are_volumes_unknown = current.volumes.is_empty() || next.volumes.is_empty();
    current.image != next.image && next.has_volume && (are_volumes_unknown || shares_volume(current, next))
}

fn shares_volume(first: &ReleaseProcess, second: &ReleaseProcess) -> bool {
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
            ["db"]
        );
    }
}

//! The rules for replicated services, which run one instance on each of an application's replica nodes.

use std::collections::BTreeSet;

use super::process::{ReleaseProcess, ReleaseProcessKind, ReleaseProcesses, is_process_name};

/// The environment variable that holds the [`replica_name`].
pub const NAME_VARIABLE: &str = "INSTANCE_NAME";
pub const MAX_REPLICAS: usize = 9;

/// Returns the host name of one replica, such as `db-0`.
pub fn replica_name(service: &str, number: usize) -> String {
    format!("{service}-{number}")
}

pub fn is_replica_name(name: &str, service: &str) -> bool {
    (0..MAX_REPLICAS).any(|number| name == replica_name(service, number))
}

fn volume_names(process: &ReleaseProcess) -> BTreeSet<&str> {
    let paths = process.volumes.values();
    paths.filter_map(|path| path.split('/').next()).collect()
}

/// Returns a volume that only one of the two processes treats as replicated. A command is exempt, because it
/// opens the copy on the data node.
fn conflicting_volume<'a>(first: &'a ReleaseProcess, second: &'a ReleaseProcess) -> Option<&'a str> {
    if first.is_replicated == second.is_replicated
        || [first.kind, second.kind].contains(&ReleaseProcessKind::Command)
    {
        return None;
    }
    (&volume_names(first) & &volume_names(second)).pop_first()
}

pub(super) fn validate(name: &str, service: &ReleaseProcess, all: &ReleaseProcesses) -> Result<(), String> {
    if service.kind != ReleaseProcessKind::Service || service.once || service.instances != 1 {
        return Err("a replicated service has one instance on each replica node; remove it from `instances`, `once` and `jobs`".into());
    }
    if !is_process_name(&replica_name(name, MAX_REPLICAS - 1)) {
        return Err("the name is too long to append a replica number; shorten it".into());
    }
    if service.environ.contains_key(NAME_VARIABLE) || service.secrets.contains_key(NAME_VARIABLE) {
        return Err(format!(
            "each replica gets its own {NAME_VARIABLE}; remove that variable"
        ));
    }
    for (other_name, other) in all {
        if is_replica_name(other_name, name) {
            return Err(format!(
                "the name {other_name:?} is reserved for one of its replicas; rename that process"
            ));
        }
        if let Some(volume) = conflicting_volume(service, other) {
            return Err(format!(
                "each replica has its own volume {volume}, so {other_name} cannot share it; remove that mount \
                 from {other_name}, or make it a replicated service too"
            ));
        }
    }
    Ok(())
}

/// Refuses to make an existing service or volume replicated, or the reverse. An empty replica could become the
/// primary and overwrite the data, and the replica on the data node may lack the latest writes.
pub fn check_conversion(running: &ReleaseProcesses, new: &ReleaseProcesses) -> Result<(), String> {
    for (old_name, old) in running {
        for (name, process) in new {
            let subject = match conflicting_volume(old, process) {
                _ if name == old_name && old.is_replicated != process.is_replicated => name.clone(),
                Some(volume) => format!("the volume {volume}"),
                None => continue,
            };
            let problem = if process.is_replicated {
                "cannot become replicated, because the other replicas would start without its data"
            } else {
                "must stay replicated, because a single replica may lack the latest writes"
            };
            return Err(format!(
                "{subject} {problem}; undo the change to `replicated`, add a service with a new name and a new \
                 volume, and copy the data with the database's own tools"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::application::process;

    fn service(is_replicated: bool, volume: &str) -> Value {
        json!({"instances": 1, "is_replicated": is_replicated, "volumes": {"/data": volume}})
    }

    fn release(processes: Value) -> ReleaseProcesses {
        serde_json::from_value(processes).unwrap()
    }

    #[test]
    fn other_services_cannot_use_the_volumes_or_names_of_replicas() {
        let beside =
            |name: &str, other| process::validate(&release(json!({"db": service(true, "pg"), name: other})));
        assert!(
            beside("web", service(false, "pg/wal"))
                .unwrap_err()
                .contains("web cannot share")
        );
        assert!(beside("db-1", json!({})).unwrap_err().contains("is reserved"));
        assert_eq!(beside("sidecar", service(true, "pg")), Ok(()));
        assert_eq!(
            beside("run-db", json!({"kind": "command", "volumes": {"/data": "pg"}})),
            Ok(())
        );
    }

    #[test]
    fn a_conversion_needs_a_new_name_and_a_new_volume() {
        for was_replicated in [false, true] {
            let old = release(json!({"db": service(was_replicated, "pg")}));
            let convert = |name: &str, volume| {
                check_conversion(&old, &release(json!({name: service(!was_replicated, volume)})))
            };
            assert!(convert("db", "new").unwrap_err().starts_with("db "));
            assert!(convert("new", "pg").unwrap_err().starts_with("the volume pg "));
            assert_eq!(convert("new", "new"), Ok(()));
            assert_eq!(check_conversion(&old, &old), Ok(()));
        }
    }
}

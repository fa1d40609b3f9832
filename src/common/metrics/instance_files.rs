//! Two JSON files next to the metrics files of `lithos_tree`. Both name instances as `SANDBOX/PROCESS.N`.
//!
//! Both files are advisory, so a missing or unreadable file counts as empty.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use serde::Serialize;
use serde::de::DeserializeOwned;
use sys::path::with_suffix;

/// `PREFIX.checks`, in which `lithos_tree` describes the check that each instance is failing.
pub type FailingChecks = BTreeMap<String, String>;
/// `PREFIX.unrouted`, in which the load balancer lists the stopping instances that get no new connections.
pub type UnroutedInstances = BTreeSet<String>;

pub fn read_failing_checks(prefix: &Path) -> FailingChecks {
    read(&with_suffix(prefix, ".checks"))
}

pub fn publish_failing_checks(prefix: &Path, checks: &FailingChecks) -> io::Result<()> {
    publish(&with_suffix(prefix, ".checks"), checks)
}

pub fn read_unrouted(prefix: &Path) -> UnroutedInstances {
    read(&with_suffix(prefix, ".unrouted"))
}

pub fn publish_unrouted(prefix: &Path, instances: &UnroutedInstances) -> io::Result<()> {
    publish(&with_suffix(prefix, ".unrouted"), instances)
}

fn read<T: Default + DeserializeOwned>(path: &Path) -> T {
    serde_json::from_slice(&fs::read(path).unwrap_or_default()).unwrap_or_default()
}

fn publish<T: Default + PartialEq + Serialize>(path: &Path, value: &T) -> io::Result<()> {
    if *value != T::default() {
        // The output of a check may contain a secret.
        return sys::fs::replace(path, &serde_json::to_vec(value)?, 0o600);
    }
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

//! Gives the code of an earlier release the secrets that have replaced its own. A database or a provider may no longer
//! accept the earlier values, or they may have leaked.
//!
//! Only ciphertexts are compared, so a secret that was set again to the same value also counts as replaced.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::{ReleaseProcess, ReleaseProcesses};
use common::application::secret_file_id;

use super::manifest::ReleaseManifest;
use super::messages::ApplicationReleaseHistory;
use super::release_rules::decode_processes;
use crate::application::variable_sets;

/// The ciphertexts of one secret by their keys. A large file has several parts.
type SecretValue = BTreeMap<String, String>;

/// The target of a rollback, and the release that is running or being rolled out.
pub struct RollbackSecrets {
    earlier: ReleaseProcesses,
    current: ReleaseProcesses,
}

/// Returns the secrets of `process` by the name of the variable or the path of the file.
fn secrets(process: &ReleaseProcess) -> BTreeMap<String, SecretValue> {
    let mut secrets: BTreeMap<String, SecretValue> = BTreeMap::new();
    for (key, value) in process.secrets.iter().chain(&process.secret_variables) {
        let name = secret_file_id::path(key).unwrap_or(key.clone());
        secrets
            .entry(name)
            .or_default()
            .insert(key.clone(), value.clone());
    }
    secrets
}

impl RollbackSecrets {
    pub fn new(history: &ApplicationReleaseHistory, earlier: &ReleaseManifest) -> Result<Self, String> {
        let version = history.rollout.as_ref().map(|rollout| &rollout.to);
        let current = history
            .releases
            .iter()
            .find(|release| Some(&release.version) == version);
        Ok(RollbackSecrets {
            earlier: decode_processes(earlier)?.unwrap_or_default(),
            current: current
                .map(decode_processes)
                .transpose()?
                .flatten()
                .unwrap_or_default(),
        })
    }

    /// Returns the values that have replaced the secret `name` of an earlier process.
    fn successors(&self, process: &str, name: &str, value: &SecretValue) -> BTreeSet<SecretValue> {
        let value_in =
            |release: &ReleaseProcesses, process: &str| secrets(release.get(process)?).remove(name);
        let mut values = match value_in(&self.current, process) {
            Some(own) => BTreeSet::from([own]),
            // The process was renamed or removed. One that had another value under this name has another secret.
            None => self
                .current
                .keys()
                .filter(|other| value_in(&self.earlier, other).is_none_or(|earlier| earlier == *value))
                .filter_map(|other| value_in(&self.current, other))
                .collect(),
        };
        if values.contains(value) {
            values.clear();
        }
        values
    }

    pub fn replaced_names(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for (process, earlier) in &self.earlier {
            let replaced = secrets(earlier)
                .into_iter()
                .filter(|(name, value)| !self.successors(process, name, value).is_empty());
            names.extend(replaced.map(|(name, _)| name));
        }
        names
    }

    fn with_current_values(&self) -> Result<ReleaseProcesses, String> {
        let mut processes = self.earlier.clone();
        for (process, settings) in &mut processes {
            for (name, value) in secrets(settings) {
                let successor = match &Vec::from_iter(self.successors(process, &name, &value))[..] {
                    [] => continue,
                    // The earlier image names each part of a file.
                    [successor] if successor.keys().eq(value.keys()) => successor.clone(),
                    _ => {
                        return Err(format!(
                            "cannot give the earlier {process} the current value of {name}; deploy the earlier code with the \
                             current deploy file, or run `vagga rollback` with --restore-secrets"
                        ));
                    }
                };
                for (key, value) in settings.secrets.iter_mut().chain(&mut settings.secret_variables) {
                    successor.get(key).inspect(|current| value.clone_from(current));
                }
            }
        }
        Ok(processes)
    }
}

/// Gives `rollback`, which is a copy of an earlier release, the current secrets.
pub fn keep_current(
    history: &ApplicationReleaseHistory,
    rollback: &mut ReleaseManifest,
) -> Result<(), String> {
    let secrets = RollbackSecrets::new(history, rollback)?;
    let names = Vec::from_iter(secrets.replaced_names()).join(", ");
    if names.is_empty() {
        return Ok(());
    }
    let mut processes = secrets.with_current_values()?;
    let mut current = secrets.current;
    for process in current.values_mut().chain(processes.values_mut()) {
        process.restart = None;
        process.recreation = None;
    }
    if processes == current {
        return Err(format!(
            "nothing was changed, because that release differs from the current one only in the secret {names}; to return to \
             the earlier value, run `vagga rollback` with --restore-secrets"
        ));
    }
    rollback.variables.extend(variable_sets::pack(processes));
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{WEB_IMAGE, application_manifest};

    /// The arguments have the `secret_variables` of each process. The earlier release also has more instances.
    fn kept(earlier: Value, current: Value) -> Result<Value, String> {
        let manifest = |version, secrets: Value, instances: u32| {
            let processes = secrets.as_object().unwrap().iter().map(|(name, secrets)| {
                let process =
                    json!({"image": WEB_IMAGE, "instances": instances, "secret_variables": secrets});
                (name.clone(), process)
            });
            application_manifest(version, processes.collect())
        };
        let history = json!({
            "releases": [manifest("v2", current, 1)], "available": [], "rollout": {"from": "v2", "to": "v2"}, "status": {},
        });
        let history = serde_json::from_value(history).unwrap();
        let mut rollback = manifest("v1", earlier, 2);
        keep_current(&history, &mut rollback)?;
        assert!(
            RollbackSecrets::new(&history, &rollback)?
                .replaced_names()
                .is_empty()
        );
        let mut processes = decode_processes(&rollback)?.unwrap();
        processes.retain(|_, process| !process.secret_variables.is_empty());
        Ok(processes
            .into_iter()
            .map(|(name, process)| (name, json!(process.secret_variables)))
            .collect())
    }

    #[test]
    fn replaced_secrets_stay_and_removed_ones_return() {
        let earlier =
            json!({"web": {"A": "v2:a", "B": "v2:b"}, "worker": {"A": "v2:a"}, "mail": {"A": "v2:other"}});
        assert_eq!(
            kept(earlier, json!({"web": {"A": "v2:new", "C": "v2:c"}})),
            Ok(
                json!({"web": {"A": "v2:new", "B": "v2:b"}, "worker": {"A": "v2:new"}, "mail": {"A": "v2:other"}})
            )
        );
        assert_eq!(
            kept(json!({"web": {"A": "v2:a"}}), json!({"site": {"A": "v2:new"}})),
            Ok(json!({"web": {"A": "v2:new"}}))
        );
    }

    #[test]
    fn an_ambiguous_value_or_a_file_with_other_parts_is_refused() {
        let parts = json!({"file.a-part0": "v2:b", "file.a-part1": "v2:c"});
        for (earlier, current) in [
            (
                json!({"web": {"A": "v2:a"}}),
                json!({"site": {"A": "v2:b"}, "api": {"A": "v2:c"}}),
            ),
            (json!({"web": {"file.a-part0": "v2:a"}}), json!({"web": parts})),
        ] {
            assert!(kept(earlier, current).unwrap_err().contains("--restore-secrets"));
        }
    }
}

//! Gives the code of an earlier release the secrets that have replaced its own. A database or a provider may no longer
//! accept the earlier values, or they may have leaked.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::{ReleaseProcess, ReleaseProcesses};
use common::application::secret_file_id;
use common::secrets::{SecretFingerprints, fingerprint};
use serde_derive::{Deserialize, Serialize};

use crate::application::data::short_commit;

/// The exit code of a restore whose image was built with a replaced secret.
pub const EXIT_OUTDATED_IMAGE: i32 = 4;

pub const PASSWORD_HINT: &str = "give the database the password of the deploy file, for example with `ALTER USER` through `vagga exec`, and deploy with `--accept new-password:SERVICE`";

/// The name of each secret, with its fingerprint as the release spells it.
pub type SecretIdentities = BTreeSet<(String, String)>;

/// The ciphertexts of one secret by their keys. A large file has several parts.
type SecretValue = BTreeMap<String, String>;

/// The names of the secrets that an earlier release has with another value than the current one.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretDifferences {
    pub replaced: BTreeSet<String>,
    /// The secrets whose values cannot change without a new image.
    pub built: BTreeSet<String>,
    /// The secrets that get the password of a restored database.
    pub passwords: BTreeSet<String>,
    /// The logins in images that a restored database may refuse.
    pub built_passwords: BTreeSet<String>,
    /// Whether the release of the restored data is gone, so that nothing was compared.
    pub has_unknown_passwords: bool,
}

impl SecretDifferences {
    /// Explains why `version` cannot run with the current secrets.
    pub fn refusal(&self, version: &str, commit: Option<&str>) -> String {
        let code = commit.map_or("its code".into(), |commit| {
            format!("commit {}", short_commit(commit))
        });
        format!(
            "nothing was changed, because an image of {version} was built with an earlier value of {}. To keep the current \
             secrets, deploy {code} again with today's deploy file and --accept revert. To return to the earlier ones, pass \
             --restore-secrets on the command line",
            join(&self.built)
        )
    }

    /// Returns the lines that name the chosen values.
    pub fn describe(&self, restores_secrets: bool) -> String {
        let line = |before: &str, names: &BTreeSet<String>, after: &str| match names.is_empty() {
            true => String::new(),
            false => format!("{before} {}{after}\n", join(names)),
        };
        let mut text = match restores_secrets {
            true => line("returning to the earlier value of", &self.replaced, ""),
            false => line(
                "keeping the current value of",
                &(&self.replaced - &self.built),
                "; --restore-secrets would restore the earlier one",
            ),
        };
        text += &line(
            "warning: an image has the earlier value of",
            &self.built,
            "; deploy again",
        );
        text += &line(
            "the restored database has another password, so it returns in",
            &self.passwords,
            "; if it has leaked, rotate it again",
        );
        text += &line(
            "warning: the restored database may refuse an image's value of",
            &self.built_passwords,
            &format!("; {PASSWORD_HINT}"),
        );
        if self.has_unknown_passwords {
            text += "note: the current secrets stay. A restored database has its earlier passwords; if you have changed one \
                     since, change it in the database again\n";
        }
        text
    }
}

pub fn join(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(", ")
}

/// Returns the variable or the path that a key of `secrets`, `secret_variables` or `built_secrets` stands for.
pub fn secret_name(key: &str) -> String {
    let in_env_file = key.strip_prefix("env-").and_then(|rest| rest.split_once('.'));
    secret_file_id::path(key).unwrap_or(in_env_file.map_or(key, |(_, name)| name).into())
}

/// Returns the secrets of `processes`, including those in their images.
pub fn identities(processes: &ReleaseProcesses) -> SecretIdentities {
    let all = processes.values().flat_map(|process| {
        let variables = process.secrets.iter().chain(&process.secret_variables);
        variables.chain(&process.built_secrets)
    });
    all.map(|(key, value)| (secret_name(key), fingerprint::as_written(value)))
        .collect()
}

/// Returns the secrets of `earlier` whose names have only other values in `current`.
pub fn replaced_secrets(
    earlier: &ReleaseProcesses,
    current: &ReleaseProcesses,
    fingerprints: &SecretFingerprints,
) -> SecretIdentities {
    let mut values: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, value) in identities(current) {
        values
            .entry(name)
            .or_default()
            .insert(fingerprints.of_encrypted(&value));
    }
    let mut replaced = identities(earlier);
    replaced.retain(|(name, value)| {
        values
            .get(name)
            .is_some_and(|values| !values.contains(&fingerprints.of_encrypted(value)))
    });
    replaced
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

/// Returns the values that have replaced the secret `name` of an earlier process.
fn successors(
    earlier: &ReleaseProcesses,
    current: &ReleaseProcesses,
    process: &str,
    name: &str,
) -> BTreeSet<SecretValue> {
    let value_in = |release: &ReleaseProcesses, process: &str| secrets(release.get(process)?).remove(name);
    let value = value_in(earlier, process).unwrap_or_default();
    let mut values = match value_in(current, process) {
        Some(own) => BTreeSet::from([own]),
        // The process was renamed or removed. One that had another value under this name has another secret.
        None => current
            .keys()
            .filter(|other| value_in(earlier, other).is_none_or(|earlier| earlier == value))
            .filter_map(|other| value_in(current, other))
            .collect(),
    };
    if values.contains(&value) {
        values.clear();
    }
    values
}

/// Gives the secrets of `code` the values that they have in `source`.
pub fn take_values(
    code: &mut ReleaseProcesses,
    source: &ReleaseProcesses,
    fingerprints: &SecretFingerprints,
) -> SecretDifferences {
    let original = code.clone();
    let outdated = replaced_secrets(&original, source, fingerprints);
    let mut differences = SecretDifferences::default();
    for (process, settings) in code {
        let built = settings.built_secrets.clone().into_iter();
        differences.built.extend(
            built
                .filter(|secret| outdated.contains(secret))
                .map(|(name, _)| name),
        );
        for (name, value) in secrets(settings) {
            match &Vec::from_iter(successors(&original, source, process, &name))[..] {
                [] => continue,
                // The image names each part of a file.
                [successor] if successor.keys().eq(value.keys()) => {
                    for (key, value) in settings.secrets.iter_mut().chain(&mut settings.secret_variables) {
                        successor.get(key).inspect(|current| value.clone_from(current));
                    }
                }
                _ => _ = differences.built.insert(secret_name(&name)),
            }
            differences.replaced.insert(secret_name(&name));
        }
    }
    differences.replaced.extend(differences.built.clone());
    differences
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn release(field: &str, secrets: Value) -> ReleaseProcesses {
        let processes = secrets.as_object().unwrap().iter();
        let processes = processes.map(|(name, secrets)| (name.clone(), json!({field: secrets})));
        serde_json::from_value(processes.collect()).unwrap()
    }

    /// The arguments have the `secret_variables` of each process.
    fn kept(earlier: Value, current: Value) -> Result<Value, String> {
        let mut processes = release("secret_variables", earlier);
        let current = &release("secret_variables", current);
        let built = take_values(&mut processes, current, &Default::default()).built;
        if !built.is_empty() {
            return Err(join(&built));
        }
        assert!(
            take_values(&mut processes, current, &Default::default())
                .replaced
                .is_empty()
        );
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
    fn only_a_replaced_value_makes_an_image_outdated() {
        let earlier = &release("built_secrets", json!({"web": {"A": "k.a", "REMOVED": "k.r"}}));
        for (field, secrets, expected) in [
            ("built_secrets", json!({"A": "k.a", "ADDED": "k.b"}), ""),
            ("built_secrets", json!({"A": "k.new", "FALLBACK": "k.a"}), "A"),
            ("built_secrets", json!({"A": "k.new"}), "A"),
            ("secrets", json!({"A": "v2:key:app:k.a:x"}), ""),
            ("secrets", json!({"A": "v2:key:app:k.new:x"}), "A"),
            (
                "secret_variables",
                json!({"env-0123abcd.A": "v2:key:app:k.new:x"}),
                "A",
            ),
        ] {
            let current = &release(field, json!({"renamed": secrets}));
            assert_eq!(
                join(&take_values(&mut earlier.clone(), current, &Default::default()).built),
                expected
            );
        }
    }

    #[test]
    fn an_ambiguous_value_or_a_file_with_other_parts_needs_a_new_image() {
        let parts = json!({"file.a-part0": "v2:b", "file.a-part1": "v2:c"});
        for (earlier, current) in [
            (
                json!({"web": {"A": "v2:a"}}),
                json!({"site": {"A": "v2:b"}, "api": {"A": "v2:c"}}),
            ),
            (json!({"web": {"file.a-part0": "v2:a"}}), json!({"web": parts})),
        ] {
            assert!(kept(earlier, current).is_err());
        }
    }
}

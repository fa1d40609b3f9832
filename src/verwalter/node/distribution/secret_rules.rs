//! Determines which secrets lithos would decrypt in a sandbox, and refuses a release with other ones.

use std::collections::BTreeSet;

use common::application::process::ReleaseProcesses;
use common::lithos_config::master::LithosDirectories;
use common::secrets::{Ed25519PrivateKey, EncryptedSecret, decrypt_value, file, sealed};

/// The keys and namespaces with which a sandbox decrypts secrets.
pub struct SandboxSecretKeys {
    keys: Vec<Ed25519PrivateKey>,
    namespaces: Vec<String>,
}

/// Checks the secrets of `processes`. If the sandbox has no usable key, lithos reports that during the rollout.
pub fn check(application: &str, processes: &ReleaseProcesses) -> Result<(), String> {
    SandboxSecretKeys::of(application).map_or(Ok(()), |sandbox| sandbox.check(application, processes))
}

impl SandboxSecretKeys {
    pub fn of(application: &str) -> Option<SandboxSecretKeys> {
        let sandbox = LithosDirectories::of_this_host()
            .read_sandbox(application, &["secrets_namespaces"])
            .ok()?;
        Some(SandboxSecretKeys {
            keys: file::load(sandbox.secrets_private_key.as_ref()?).ok()?,
            namespaces: sandbox.namespaces().into_iter().map(String::from).collect(),
        })
    }

    /// Returns the plaintext of `value`, or its problem.
    pub fn decrypt(&self, value: &str) -> Result<String, &'static str> {
        let namespaces = Vec::from_iter(self.namespaces.iter().map(String::as_str));
        let plaintext = decrypt_value(&self.keys, value, &namespaces);
        plaintext
            .map(|text| text.to_string())
            .map_err(|_| self.problem(value).unwrap_or("is damaged"))
    }

    fn check(&self, application: &str, processes: &ReleaseProcesses) -> Result<(), String> {
        let secrets = processes
            .values()
            .flat_map(|process| process.secrets.iter().chain(&process.secret_variables));
        let problems = BTreeSet::from_iter(secrets)
            .into_iter()
            .filter_map(|(name, value)| Some(format!("secret {name} {}", self.problem(value)?)));
        let problems = Vec::from_iter(problems);
        if problems.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{}; encrypt each value for {application} with `vagga secret --on {application}`",
            problems.join(", ")
        ))
    }

    /// Compares only the hashes in `value`, so that no plaintext enters this process.
    fn problem(&self, value: &str) -> Option<&'static str> {
        let is_allowed =
            |namespace: &String| value.split(':').nth(2) == Some(&sealed::hash(namespace.as_bytes()));
        match EncryptedSecret::parse(value) {
            Err(_) => Some("is not a complete encrypted value"),
            Ok(secret) if !self.keys.iter().any(|key| secret.matches_key(key.public())) => {
                Some("was encrypted for another cluster")
            }
            Ok(_) if !self.namespaces.iter().any(is_allowed) => Some("was encrypted for another application"),
            Ok(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use common::secrets::encrypt;
    use serde_json::json;
    use verwalter_model::testing::keys;

    use super::*;

    #[test]
    fn all_foreign_secrets_are_named() {
        let secret = |key: usize, namespace| encrypt(keys()[key].public(), namespace, "x").unwrap();
        let sandbox = SandboxSecretKeys {
            keys: keys().split_off(1),
            namespaces: vec!["shop".into(), "shared".into()],
        };
        let processes = json!({"web": {
            "secrets": {"A": secret(1, "shop"), "B": secret(1, "shared"), "C": secret(1, "blog")},
            "secret_variables": {"D": secret(0, "shop")},
        }});
        let error = sandbox
            .check("shop", &serde_json::from_value(processes).unwrap())
            .unwrap_err();
        assert!(error.starts_with(
            "secret C was encrypted for another application, secret D was encrypted for another cluster;"
        ));
    }
}

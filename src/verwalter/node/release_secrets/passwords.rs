//! Gives a restored database and its clients the password that the data has. A database reads its password only when
//! it creates its files.
//!
//! A client may have the password inside a URL or a file, beside newer secrets. The values are therefore decrypted.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::{ReleaseProcess, ReleaseProcesses};
use common::application::{data_store, secret_file_id};
use common::secrets::credential_names::is_initial_password;
use common::secrets::{self, Ed25519PrivateKey, SecretFingerprints};
use verwalter_model::distribution::rollback_secrets::secret_name;

/// The texts around a password in a URL, an environment file and a connection string.
const DELIMITERS: [(&str, &str); 4] = [(":", "@"), ("=", ""), ("='", "'"), ("=\"", "\"")];

pub struct RestoredPasswords<'a> {
    /// The secrets keys, oldest first.
    pub keys: &'a [Ed25519PrivateKey],
    /// The namespace of the secrets.
    pub application: &'a str,
    /// The release whose passwords the data has.
    pub of_data: &'a ReleaseProcesses,
    /// The restored volumes. An empty set stands for all.
    pub volumes: &'a BTreeSet<String>,
}

fn secrets_of(process: &ReleaseProcess) -> impl Iterator<Item = (&String, &String)> {
    process.secrets.iter().chain(&process.secret_variables)
}

fn replace_password(text: &str, current: &str, restored: &str) -> String {
    if text.trim_end() == current {
        return text.replacen(current, restored, 1);
    }
    DELIMITERS
        .iter()
        .fold(text.into(), |text: String, (before, after)| {
            text.replace(
                &format!("{before}{current}{after}"),
                &format!("{before}{restored}{after}"),
            )
        })
}

impl RestoredPasswords<'_> {
    /// Changes the passwords in `processes`, and returns the names of the affected secrets.
    pub fn apply(&self, processes: &mut ReleaseProcesses) -> Result<BTreeSet<String>, String> {
        let changes = self.changed_passwords(processes);
        let of_data = BTreeSet::from_iter(self.of_data.values().flat_map(secrets_of));
        let mut ciphertexts = BTreeMap::from_iter(
            of_data
                .iter()
                .filter_map(|(_, value)| Some((self.decrypt(value)?, (*value).clone()))),
        );
        let mut names = BTreeSet::new();
        for process in processes.values_mut() {
            for (key, value) in process.secrets.iter_mut().chain(&mut process.secret_variables) {
                // An unchanged secret, such as a user name, can equal the password by chance.
                let Some(text) = self.decrypt(value).filter(|_| !of_data.contains(&(key, value))) else {
                    continue;
                };
                let changed = changes.iter().fold(text.clone(), |text, (current, restored)| {
                    replace_password(&text, current, restored)
                });
                if changed == text {
                    continue;
                }
                *value = match ciphertexts.get(&changed) {
                    Some(known) => known.clone(),
                    None => self.encrypt(&changed)?,
                };
                ciphertexts.insert(changed, value.clone());
                names.insert(secret_name(key));
            }
        }
        Ok(names)
    }

    /// Returns the current and the restored text of each password that differs.
    fn changed_passwords(&self, processes: &ReleaseProcesses) -> BTreeMap<String, String> {
        let mut changes = BTreeMap::new();
        for (name, store) in self.of_data {
            let is_store = store.traits.as_ref().is_some_and(|traits| traits.is_data_store);
            let is_restored = store
                .volume_names()
                .any(|volume| self.volumes.is_empty() || self.volumes.contains(volume));
            let Some(current) =
                data_store::counterpart(name, store, processes.iter()).filter(|_| is_restored)
            else {
                continue;
            };
            let current = BTreeMap::from_iter(secrets_of(&processes[current]));
            for (key, value) in secrets_of(store) {
                let may_be_password =
                    is_initial_password(key) || is_store && secret_file_id::path(key).is_some();
                let line = |value: &String| {
                    let text = self.decrypt(value)?.trim_end().to_owned();
                    (may_be_password && text.lines().count() == 1).then_some(text)
                };
                let texts = current
                    .get(key)
                    .and_then(|current| line(current))
                    .zip(line(value));
                changes.extend(texts.filter(|(current, restored)| current != restored));
            }
        }
        changes
    }

    fn decrypt(&self, value: &str) -> Option<String> {
        Some(
            secrets::decrypt_value(self.keys, value, &[self.application])
                .ok()?
                .to_string(),
        )
    }

    fn encrypt(&self, text: &str) -> Result<String, String> {
        let key = self.keys.last().ok_or("the node has no secrets key")?;
        let encrypted = secrets::encrypt_with_plain_hash(key.public(), self.application, text);
        let encrypted = encrypted.map_err(|e| format!("cannot encrypt the restored password: {e}"))?;
        Ok(SecretFingerprints::derive(self.keys, self.application).protect(&encrypted))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use verwalter_model::testing::keys;

    #[test]
    fn clients_get_the_restored_password_and_keep_their_newer_secrets() {
        let keys = keys();
        let encrypt = |text: &str| secrets::encrypt(keys[0].public(), "shop", text).unwrap();
        let user = encrypt("second");
        let release = |password: &str, token: &str| -> ReleaseProcesses {
            let processes = json!({
                "db": {"volumes": {"/data": "pg"}, "secrets": {"POSTGRES_PASSWORD": encrypt(password), "USER": user}},
                "web": {
                    "secrets": {"URL": encrypt(&format!("pg://app:{password}@db")), "TOKEN": encrypt(token)},
                    "secret_variables": {"file..env-part0": encrypt(&format!("DB='{password}'\nTOKEN={token}\n"))},
                },
            });
            serde_json::from_value(processes).unwrap()
        };
        let of_data = &release("first", "leaked");
        let passwords = RestoredPasswords {
            keys: &keys,
            application: "shop",
            of_data,
            volumes: &BTreeSet::new(),
        };
        let mut current = release("second", "new");
        let uploads = &BTreeSet::from(["uploads".into()]);
        assert_eq!(
            RestoredPasswords {
                volumes: uploads,
                ..passwords
            }
            .apply(&mut current),
            Ok(BTreeSet::new())
        );

        assert_eq!(
            Vec::from_iter(passwords.apply(&mut current).unwrap()),
            [".env", "POSTGRES_PASSWORD", "URL"]
        );
        assert_eq!(current["db"], of_data["db"]);
        let web =
            Vec::from_iter(secrets_of(&current["web"]).filter_map(|(_, value)| passwords.decrypt(value)));
        assert_eq!(web, ["new", "pg://app:first@db", "DB='first'\nTOKEN=new\n"]);
    }
}

//! Gives a restored database and its clients the password that the data has. A database reads its password only when
//! it creates its files.
//!
//! A client may have the password inside a URL or a file, beside newer secrets. The values are therefore decrypted.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::{ReleaseProcess, ReleaseProcesses};
use common::application::{data_store, secret_file_id};
use common::escape::{percent_decode, percent_encode};
use common::secrets::credential_names::{engine, is_database_credential, is_initial_password};
use common::secrets::{self, Ed25519PrivateKey, SecretFingerprints};
use verwalter_model::distribution::rollback_secrets::{replaced_secrets, secret_name};

/// The characters around a password in a connection string or a configuration file.
const BEFORE_PASSWORD: &str = "=:'\"> \t";
const AFTER_PASSWORD: &str = "@&;,'\"< \t\r";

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

/// Replaces `current` where it is a whole word of `line`, or the password of a URL.
fn replace_password(line: &str, current: &str, restored: &str) -> String {
    let in_url = |piece: &str| {
        let (user, password) = piece.strip_suffix('@')?.rsplit_once(':')?;
        let is_current = user.contains("://") && percent_decode(password) == current.as_bytes();
        is_current.then(|| format!("{user}:{}@", percent_encode(restored, "")))
    };
    let pieces = line.split_inclusive('@');
    let line = String::from_iter(pieces.map(|piece| in_url(piece).unwrap_or(piece.into())));
    let mut result = line.clone();
    for (start, _) in line.rmatch_indices(current) {
        let end = start + current.len();
        let starts_word = start == 0 || line[..start].ends_with(|c| BEFORE_PASSWORD.contains(c));
        let ends_word = end == line.len() || line[end..].starts_with(|c| AFTER_PASSWORD.contains(c));
        if starts_word && ends_word {
            result.replace_range(start..end, restored);
        }
    }
    result
}

/// Applies `changes` to one line of a secret. `earlier` has the lines of that secret in the release of the data.
fn restore_line(line: &str, earlier: &[&str], changes: &BTreeMap<String, String>) -> String {
    // An unchanged value, such as a user name, can equal the password by chance.
    if earlier.contains(&line) {
        return line.into();
    }
    // The earlier assignment has the quotes that its password needs.
    if let Some((name, value)) = line.split_once('=')
        && changes.contains_key(value.trim().trim_matches(['"', '\'']))
        && let Some(assignment) = earlier
            .iter()
            .find(|other| other.starts_with(&format!("{name}=")))
    {
        return assignment.to_string();
    }
    let replace =
        |line: String, (current, restored): (&String, &String)| replace_password(&line, current, restored);
    changes.iter().fold(line.into(), replace)
}

impl RestoredPasswords<'_> {
    /// Changes the passwords in `processes`, and returns the names of the affected secrets.
    pub fn apply(&self, processes: &mut ReleaseProcesses) -> Result<BTreeSet<String>, String> {
        let changes = self.changed_passwords(processes);
        let of_data = self.of_data.values().flat_map(secrets_of);
        let of_data =
            Vec::from_iter(of_data.filter_map(|(key, value)| Some((key, self.decrypt(value)?, value))));
        let mut ciphertexts = BTreeMap::from_iter(
            of_data
                .iter()
                .map(|(_, text, value)| (text.clone(), (*value).clone())),
        );
        let mut names = BTreeSet::new();
        for process in processes.values_mut() {
            for (key, value) in process.secrets.iter_mut().chain(&mut process.secret_variables) {
                let Some(text) = self.decrypt(value) else {
                    continue;
                };
                let earlier = of_data.iter().filter(|(other, ..)| *other == key);
                let earlier = Vec::from_iter(earlier.flat_map(|(_, text, _)| text.split('\n')));
                let lines = text
                    .split('\n')
                    .map(|line| restore_line(line, &earlier, &changes));
                let changed = Vec::from_iter(lines).join("\n");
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

    /// Returns the outdated database credentials of the processes that get the restored password in no variable or file.
    pub fn only_in_images(
        &self,
        code: &ReleaseProcesses,
        fingerprints: &SecretFingerprints,
    ) -> Result<BTreeSet<String>, String> {
        let mut unchanged = code.clone();
        if self.apply(&mut unchanged)?.is_empty() {
            return Ok(BTreeSet::new());
        }
        unchanged.retain(|name, process| *process == code[name]);
        let outdated = replaced_secrets(&unchanged, self.of_data, fingerprints);
        let built = unchanged.into_values().flat_map(|process| process.built_secrets);
        let logins = built.filter(|secret| is_database_credential(&secret.0) && outdated.contains(secret));
        Ok(logins.map(|(name, _)| name).collect())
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
                // Only the container file says which file is the password. Redis, for example, reads it at each start.
                let may_be_password = match secret_file_id::path(key) {
                    Some(path) => engine(&format!("{name} {path}")).map_or(is_store, |engine| {
                        is_initial_password(&format!("{engine} PASSWORD"))
                    }),
                    None => is_initial_password(key),
                };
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
    fn only_a_whole_password_is_replaced_and_a_url_gets_it_encoded() {
        let changes = BTreeMap::from([("p/w".into(), "a $b".into())]);
        let earlier = ["USER=p/w", "PASSWORD='a $b'"];
        for (line, expected) in [
            ("p/w", "a $b"),
            ("USER=p/w", "USER=p/w"),
            ("PASSWORD=p/w", "PASSWORD='a $b'"),
            ("DIR=p/www", "DIR=p/www"),
            ("URL=pg://app:p%2fw@db/p/w", "URL=pg://app:a%20%24b@db/p/w"),
            ("app:p/w@tcp(db)/shop", "app:a $b@tcp(db)/shop"),
            (
                r#"{"password": "p/w", "key": "x"}"#,
                r#"{"password": "a $b", "key": "x"}"#,
            ),
        ] {
            assert_eq!(restore_line(line, &earlier, &changes), expected);
        }
    }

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

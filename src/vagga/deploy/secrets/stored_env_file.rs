//! Stores the production version of an environment file in the deploy file, and reads it back.
//!
//! The file is stored twice. `env-files` has each value, so that a deployment can fill and compare variables without
//! decrypting them. `env-file-texts` has the whole text, for the editor and for programs that read the file.

use std::collections::BTreeSet;

use vagga_base::failure::VaggaError;
use vagga_project::config::VaggaProject;

use super::encryption;
use super::input::MAX_SECRET_BYTES;
use crate::deploy_file::{ApplicationDeployConfig, ApplicationDeployFile, EncryptedEnvFile};
use crate::facts::checkout::Checkout;
use crate::migrate;
use crate::plan::values::production_values::{ProductionValues, ValuesByName};
use crate::plan::values::{ciphertext, env_files, env_text, variables};
use crate::plan::{readers, selection};
use crate::verwalter::VerwalterInvocation;

/// The encrypted form of one file.
pub struct StoredEnvFile {
    path: String,
    pub entries: ValuesByName,
    /// The new values of the entries of `secrets` that were equal to the file's, for the uses outside the file.
    pub linked_secrets: ValuesByName,
    text: EncryptedEnvFile,
}

impl StoredEnvFile {
    /// Encrypts `text` and its values `entries`. The names `clear` stay unencrypted, in addition to the usual ones.
    pub fn encrypt(
        values: &ProductionValues,
        verwalter: &VerwalterInvocation,
        path: &str,
        (text, entries): (&str, &ValuesByName),
        clear: &[String],
    ) -> Result<StoredEnvFile, VaggaError> {
        let config = &values.file.config;
        let previous = config.env_files.get(path).cloned().unwrap_or_default();
        let (stored, plaintexts): (ValuesByName, ValuesByName) =
            entries.clone().into_iter().partition(|(name, value)| {
                let was_chosen = |old: &String| {
                    !ciphertext::is_encrypted(old) && !env_files::stays_clear(values, name, old)
                };
                clear.contains(name)
                    || env_files::stays_clear(values, name, value)
                    || previous.get(name).is_some_and(was_chosen)
            });
        StoredEnvFile::encrypt_values(values.file, verwalter, path, text, plaintexts, stored)
    }

    /// Encrypts `text` and `plaintexts`. The file's other values are `stored`.
    fn encrypt_values(
        file: &ApplicationDeployFile,
        verwalter: &VerwalterInvocation,
        path: &str,
        text: &str,
        mut plaintexts: ValuesByName,
        mut stored: ValuesByName,
    ) -> Result<StoredEnvFile, VaggaError> {
        let config = &file.config;
        let mut previous = config.env_files.get(path).cloned().unwrap_or_default();
        let parts = split(text);
        plaintexts.extend(name_parts(parts.iter().copied()));
        let old_parts = config
            .env_file_texts
            .get(path)
            .into_iter()
            .flat_map(|text| &text.parts);
        previous.extend(name_parts(old_parts.map(String::as_str)));
        let mut encrypted = encryption::encrypt(verwalter, file, &plaintexts, &previous)?;
        let parts = take_parts(&mut encrypted);
        let linked_secrets = encrypted.iter().filter_map(|(name, new)| {
            let secret = config.secrets.get(name)?;
            let is_equal = |other: &String| file.fingerprints.are_equivalent(secret, other);
            let value = if is_equal(new) { secret } else { new };
            is_equal(previous.get(name)?).then(|| (name.clone(), value.clone()))
        });
        let linked_secrets = linked_secrets.collect();
        stored.extend(encrypted);
        Ok(StoredEnvFile {
            path: path.into(),
            linked_secrets,
            text: EncryptedEnvFile {
                digest: env_files::digest(&stored),
                parts,
            },
            entries: stored,
        })
    }

    pub fn insert_into(self, config: &mut ApplicationDeployConfig) {
        config.env_files.insert(self.path.clone(), self.entries);
        config.env_file_texts.insert(self.path, self.text);
        config.secrets.extend(self.linked_secrets);
    }
}

/// A stored file in which single values are changed.
pub struct DecryptedEnvFile<'a> {
    values: &'a ProductionValues<'a>,
    path: &'a str,
    text: String,
    entries: ValuesByName,
    /// The variables that a secret has changed, directly or through a reference.
    secret_names: BTreeSet<String>,
}

impl<'a> DecryptedEnvFile<'a> {
    pub fn open(
        values: &'a ProductionValues,
        verwalter: &VerwalterInvocation,
        path: &'a str,
    ) -> Result<Self, VaggaError> {
        let (text, entries) = decrypt(values, verwalter, path)?.unwrap_or_default();
        Ok(DecryptedEnvFile {
            values,
            path,
            text,
            entries,
            secret_names: BTreeSet::new(),
        })
    }

    pub fn entries(&self) -> &ValuesByName {
        &self.entries
    }

    pub fn set_secrets(&mut self, edits: &ValuesByName) -> Result<(), VaggaError> {
        let changed = self.set(edits)?;
        self.secret_names.extend(edits.keys().cloned().chain(changed));
        Ok(())
    }

    /// Returns the variables that have changed.
    fn set(&mut self, edits: &ValuesByName) -> Result<Vec<String>, VaggaError> {
        let path = self.path;
        let text = env_text::with_values(&self.text, edits);
        let (parsed, _) = env_files::parse(self.values, path, &text, path)?;
        // An `environ-file` cannot express every value.
        if let Some((name, _)) = edits
            .iter()
            .find(|(name, value)| parsed.get(*name) != Some(value))
        {
            let command = env_files::edit_command(self.values.file, path);
            return Err(VaggaError::new(format!(
                "cannot write the value of {name} in the syntax of {path}"
            ))
            .with_hint(format!("change the file with `{command}`")));
        }
        self.text = text;
        let mut changed = Vec::new();
        for (name, value) in &mut self.entries {
            if let Some(new) = parsed.get(name).filter(|new| *new != value) {
                value.clone_from(new);
                changed.push(name.clone());
            }
        }
        Ok(changed)
    }

    pub fn encrypt_into(
        self,
        verwalter: &VerwalterInvocation,
        config: &mut ApplicationDeployConfig,
    ) -> Result<(), VaggaError> {
        let (file, path) = (self.values.file, self.path);
        let (plaintexts, clear) = self.entries.into_iter().partition(|(name, _)| {
            let old = file
                .config
                .env_files
                .get(path)
                .and_then(|entries| entries.get(name));
            self.secret_names.contains(name) || old.is_some_and(|old| ciphertext::is_encrypted(old))
        });
        StoredEnvFile::encrypt_values(file, verwalter, path, &self.text, plaintexts, clear)?
            .insert_into(config);
        // Without a stored text, programs read the project's own file, which may have more variables.
        if !file.config.env_file_texts.contains_key(path) {
            config.env_file_texts.remove(path);
        }
        Ok(())
    }
}

/// Writes the entries of `environ` and `secrets` into the stored files that programs read themselves, for one planning.
/// The result must not be saved.
pub fn with_replacements(
    project: &VaggaProject,
    verwalter: &VerwalterInvocation,
    mut file: ApplicationDeployFile,
) -> Result<ApplicationDeployFile, VaggaError> {
    let differing = |path: &String, mut replacements: ValuesByName| {
        replacements.retain(|name, value| {
            let own = file
                .config
                .env_files
                .get(path)
                .and_then(|entries| entries.get(name));
            let fingerprint = |value| ciphertext::fingerprint(&file.fingerprints, value);
            own.is_some_and(|own| fingerprint(own) != fingerprint(value))
                && !file.overridden.contains_key(name)
        });
        replacements
    };
    let mut config = file.config.clone();
    for path in file.config.env_file_texts.keys() {
        let clear = differing(path, file.config.environ.clone());
        let secrets = differing(path, file.config.secrets.clone());
        if clear.is_empty() && secrets.is_empty() {
            continue;
        }
        variables::check_secrets(&file)?;
        let checkout = Checkout::open(project)?;
        let mut values = ProductionValues::new(project, &file, &checkout)?;
        // The planner reports these errors.
        let translated = values.translate().unwrap_or_default();
        let processes = selection::select(&translated, &values).unwrap_or_default();
        if readers::find(&values, &translated, &processes, path).is_empty() {
            continue;
        }
        let mut decrypted = DecryptedEnvFile::open(&values, verwalter, path)?;
        decrypted.set(&clear)?;
        decrypted.set_secrets(&encryption::decrypt(verwalter, &file, &secrets)?)?;
        decrypted.encrypt_into(verwalter, &mut config)?;
    }
    file.config.env_files = config.env_files;
    file.config.env_file_texts = config.env_file_texts;
    Ok(file)
}

/// Returns the production text of `path` and its values, unless the deploy file has none. If the two stored forms
/// differ, the values of `env-files` apply, because a user has edited or merged them.
pub fn decrypt(
    values: &ProductionValues,
    verwalter: &VerwalterInvocation,
    path: &str,
) -> Result<Option<(String, ValuesByName)>, VaggaError> {
    let config = &values.file.config;
    let Some(mut entries) = config.env_files.get(path).cloned() else {
        return Ok(None);
    };
    let mut secrets = entries.clone();
    secrets.retain(|_, value| ciphertext::is_encrypted(value));
    let stored_text = config.env_file_texts.get(path);
    let parts = stored_text.into_iter().flat_map(|text| &text.parts);
    secrets.extend(name_parts(parts.map(String::as_str)));
    let mut plaintexts = encryption::decrypt(verwalter, values.file, &secrets)?;
    // The stored text can start with a byte order mark.
    let text = common::text::decode_lossy(take_parts(&mut plaintexts).concat().as_bytes());
    entries.extend(plaintexts);
    let (in_text, _) = env_files::parse(values, path, &text, path)?;
    let mut edits = entries.clone();
    edits.retain(|name, value| in_text.get(name) != Some(value));
    let mut text = match edits.is_empty() {
        true => text,
        false => env_text::with_values(&text, &edits),
    };
    if stored_text.is_none() {
        let development = env_files::read_project_file(values, path).unwrap_or_default();
        text += &migrate::unstored_variables(&entries, &development);
    }
    Ok(Some((text, entries)))
}

/// Divides `text` into parts that each fit into a secret.
fn split(mut text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    while !text.is_empty() {
        let (part, rest) = text.split_at(text.floor_char_boundary(MAX_SECRET_BYTES));
        parts.push(part);
        text = rest;
    }
    parts
}

/// No variable can have this name, so the parts can be encrypted together with the values.
fn part_name(index: usize) -> String {
    format!("text (part {})", index + 1)
}

fn name_parts<'a>(parts: impl Iterator<Item = &'a str>) -> ValuesByName {
    let parts = parts.enumerate();
    parts
        .map(|(index, part)| (part_name(index), part.into()))
        .collect()
}

fn take_parts(values: &mut ValuesByName) -> Vec<String> {
    (0..)
        .map_while(|index| values.remove(&part_name(index)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_is_divided_between_characters() {
        let text = format!("a{}", "é".repeat(6 * MAX_SECRET_BYTES));
        let parts = split(&text);
        assert!(parts.iter().all(|part| part.len() <= MAX_SECRET_BYTES));
        assert_eq!(take_parts(&mut name_parts(parts.into_iter())).concat(), text);
        assert!(split("").is_empty());
    }
}

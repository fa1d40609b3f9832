//! Stores the production version of an environment file in the deploy file, and reads it back.
//!
//! The file is stored twice. `env-files` has each value, so that a deployment can fill and compare variables without
//! decrypting them. `env-file-texts` has the whole text, for the editor and for programs that read the file.

use vagga_base::failure::VaggaError;

use super::encryption;
use super::input::MAX_SECRET_BYTES;
use crate::deploy_file::{ApplicationDeployConfig, EncryptedEnvFile};
use crate::plan::migrate;
use crate::plan::values::production_values::{ProductionValues, ValuesByName};
use crate::plan::values::{ciphertext, env_files, env_text};
use crate::verwalter::VerwalterInvocation;

/// The encrypted form of one file.
pub struct StoredEnvFile {
    path: String,
    pub entries: ValuesByName,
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
        let mut previous = config.env_files.get(path).cloned().unwrap_or_default();
        let (mut stored, mut plaintexts): (ValuesByName, ValuesByName) =
            entries.clone().into_iter().partition(|(name, value)| {
                let was_chosen = |old: &String| {
                    !ciphertext::is_encrypted(old) && !env_files::stays_clear(values, name, old)
                };
                clear.contains(name)
                    || env_files::stays_clear(values, name, value)
                    || previous.get(name).is_some_and(was_chosen)
            });
        let parts = split(text);
        plaintexts.extend(name_parts(parts.iter().copied()));
        let old_parts = config
            .env_file_texts
            .get(path)
            .into_iter()
            .flat_map(|text| &text.parts);
        previous.extend(name_parts(old_parts.map(String::as_str)));
        let mut encrypted = encryption::encrypt(verwalter, values.file, &plaintexts, &previous)?;
        let parts = take_parts(&mut encrypted);
        stored.extend(encrypted);
        Ok(StoredEnvFile {
            path: path.into(),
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
    }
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
        let mut ends = (1..=text.len().min(MAX_SECRET_BYTES)).rev();
        let (part, rest) = text.split_at(ends.find(|end| text.is_char_boundary(*end)).unwrap_or(text.len()));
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

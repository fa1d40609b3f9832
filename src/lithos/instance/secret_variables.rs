//! Resolves the template variables `@{secret:ID}` and `@{secret-urlencoded:ID}`.

use std::collections::BTreeMap;

use common::escape::percent_encode;
use zeroize::Zeroizing;

/// Decrypted secrets by ID.
pub type PlaintextSecrets = BTreeMap<String, Zeroizing<String>>;

/// The source of the secrets in a template.
#[derive(Clone, Copy)]
pub enum SecretVariables<'a> {
    /// The setting cannot contain secrets, because its value appears in messages.
    Forbidden,
    /// No entry of a processes file is available, so every valid ID is accepted.
    Unchecked,
    /// The entry's `secret-variables`. References are checked but stay in the text, which is safe to log.
    Encrypted(&'a BTreeMap<String, String>),
    Decrypted(&'a PlaintextSecrets),
}

impl SecretVariables<'_> {
    /// Returns the replacement for `@{name}`, or `None` if `name` does not refer to a secret.
    pub(super) fn value(self, name: &str) -> Option<Result<String, String>> {
        let (id, encode): (_, fn(&str) -> String) = match name.split_once(':')? {
            ("secret", id) => (id, str::to_string),
            ("secret-urlencoded", id) => (id, |text| percent_encode(text, "")),
            _ => return None,
        };
        let reference = format!("@{{{name}}}");
        if !is_secret_id(id) {
            return Some(Err(format!(
                "{reference} has an invalid ID; use only letters, digits, `_`, `.` and `-`"
            )));
        }
        let value = match self {
            SecretVariables::Forbidden => {
                return Some(Err(format!(
                    "{reference} cannot be used here; use secrets only in environment variables, arguments and files"
                )));
            }
            SecretVariables::Unchecked => Some(reference.clone()),
            SecretVariables::Encrypted(secrets) => secrets.contains_key(id).then(|| reference.clone()),
            SecretVariables::Decrypted(secrets) => secrets.get(id).map(|secret| encode(secret)),
        };
        Some(value.ok_or_else(|| {
            format!("{reference} has no value in the processes file; set it there under `secret-variables`")
        }))
    }
}

pub fn is_secret_id(id: &str) -> bool {
    !id.is_empty()
        && id
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b))
}

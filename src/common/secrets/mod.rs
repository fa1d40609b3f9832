//! Encrypted secrets for configuration files. A secret can only be decrypted with the matching ed25519
//! private key. Each secret also contains a namespace, a label that restricts which applications may use it.
//!
//! This module never logs or prints, and its errors never contain a secret. Keys and plaintexts are zeroed
//! when dropped. Copies held by the kernel or in a process environment are not zeroed.

pub mod base64;
pub mod credential_names;
pub mod file;
pub mod fingerprint;
pub mod key;
pub mod openssh;
pub mod samples;
pub mod sealed;

use zeroize::Zeroizing;

pub use fingerprint::SecretFingerprints;
pub use key::{Ed25519PrivateKey, Ed25519PublicKey};
pub use sealed::{DecryptedSecret, EncryptedSecret, SecretDecryptError, encrypt, encrypt_with_plain_hash};

/// Decrypts the secret `value` with the first of `keys` that matches. The namespace label stored in the
/// secret must exactly equal one of `namespaces`.
///
/// If a key matches the secret but decryption still fails, that failure is returned. It takes precedence over
/// the mismatch errors of the other keys.
pub fn decrypt_value(
    keys: &[Ed25519PrivateKey],
    value: &str,
    namespaces: &[&str],
) -> Result<Zeroizing<String>, SecretDecryptError> {
    let sealed = EncryptedSecret::parse(value)?;
    let mut reason = SecretDecryptError::MissingInput;
    for key in keys {
        match sealed.decrypt(key) {
            Ok(opened) if namespaces.contains(&opened.namespace.as_str()) => return Ok(opened.secret),
            Ok(opened) => return Err(SecretDecryptError::NamespaceNotAllowed(opened.namespace)),
            Err(e)
                if matches!(
                    reason,
                    SecretDecryptError::MissingInput | SecretDecryptError::KeyMismatch(_)
                ) =>
            {
                reason = e
            }
            Err(_) => {}
        }
    }
    Err(reason)
}

/// Decrypts the first of `values` that can be decrypted. Each value may be for a different key or namespace.
///
/// On failure, returns one error per value, in order.
pub fn decrypt_first_valid(
    keys: &[Ed25519PrivateKey],
    values: &[&str],
    namespaces: &[&str],
) -> Result<Zeroizing<String>, Vec<SecretDecryptError>> {
    let mut reasons = Vec::new();
    for value in values {
        match decrypt_value(keys, value, namespaces) {
            Ok(secret) => return Ok(secret),
            Err(reason) => reasons.push(reason),
        }
    }
    Err(reasons)
}

#[cfg(test)]
mod tests {
    use super::samples::{ENCRYPTED_SECRET, OTHER_PRIVATE_KEY, PRIVATE_KEY};
    use super::*;

    fn keys() -> Vec<Ed25519PrivateKey> {
        openssh::parse_private_keys(&[OTHER_PRIVATE_KEY, PRIVATE_KEY].concat()).unwrap()
    }

    #[test]
    fn tries_every_key() {
        assert_eq!(
            decrypt_value(&keys(), ENCRYPTED_SECRET, &["", "myapp"])
                .unwrap()
                .as_str(),
            "the_secret"
        );
        assert!(matches!(
            decrypt_value(&keys()[..1], ENCRYPTED_SECRET, &["myapp"]),
            Err(SecretDecryptError::KeyMismatch(_))
        ));
        assert_eq!(
            decrypt_value(&[], ENCRYPTED_SECRET, &["myapp"]),
            Err(SecretDecryptError::MissingInput)
        );
    }

    #[test]
    fn rejects_disallowed_namespace() {
        assert_eq!(
            decrypt_value(&keys(), ENCRYPTED_SECRET, &["", "my"]),
            Err(SecretDecryptError::NamespaceNotAllowed("myapp".into()))
        );
        assert_eq!(
            decrypt_value(&keys(), ENCRYPTED_SECRET, &[]),
            Err(SecretDecryptError::NamespaceNotAllowed("myapp".into()))
        );
    }

    #[test]
    fn uses_first_value_that_decrypts() {
        let other = encrypt(keys()[0].public(), "myapp", "old").unwrap();
        let second_key = &keys()[1..];
        assert_eq!(
            decrypt_first_valid(second_key, &[&other, ENCRYPTED_SECRET], &["myapp"])
                .unwrap()
                .as_str(),
            "the_secret"
        );
        let reasons = decrypt_first_valid(second_key, &[&other, "v1:x"], &["myapp"]).unwrap_err();
        assert!(
            matches!(
                &reasons[..],
                [
                    SecretDecryptError::KeyMismatch(_),
                    SecretDecryptError::UnsupportedVersion(_)
                ]
            ),
            "{reasons:?}"
        );
        assert_eq!(decrypt_first_valid(second_key, &[], &["myapp"]).unwrap_err(), []);
    }
}

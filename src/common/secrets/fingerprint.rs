//! Compares encrypted secrets with each other and with clear text, without decrypting them.
//!
//! A keyed fingerprint is `k.` and the first 9 bytes of HMAC-SHA-256 of the secret's plain hash, in Base64. Because its
//! input is that hash, a value with a plain hash can be compared and converted without the private key.
//!
//! Each application has its own fingerprint key, which HKDF derives from the private key. Nodes give it only to the
//! keys that may deploy the application.

use ring::{hkdf, hmac};
use serde_derive::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::sealed::{self, KEYED_PREFIX};
use super::{Ed25519PrivateKey, EncryptedSecret, base64};

const FINGERPRINT_BYTES: usize = 9;
const KEY_PURPOSE: &[u8] = b"secret fingerprint key";

/// Returns the fingerprint key of `application`.
pub fn derive_key(private_key: &Ed25519PrivateKey, application: &str) -> Option<Zeroizing<String>> {
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, KEY_PURPOSE).extract(private_key.seed());
    let info = [application.as_bytes()];
    let mut key = Zeroizing::new([0; 32]);
    let expanded = extracted.expand(&info, hkdf::HKDF_SHA256).ok()?;
    expanded.fill(&mut *key).ok()?;
    Some(Zeroizing::new(base64::encode(&*key)))
}

/// The means to compare the secrets of one application. It is the output of `verwalter app fingerprint-key`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretFingerprints {
    /// Without a key, only plain hashes can be compared with clear text.
    pub key: Option<String>,
}

impl SecretFingerprints {
    pub fn of_plaintext(&self, plaintext: &str) -> String {
        self.of_hash(&sealed::hash(plaintext.as_bytes()))
    }

    /// A value without a fingerprint is equal only to itself.
    pub fn of_encrypted(&self, value: &str) -> String {
        match EncryptedSecret::parse(value) {
            Ok(secret) if secret.has_plain_hash() => self.of_hash(secret.fingerprint),
            Ok(secret) if !secret.fingerprint.is_empty() => secret.fingerprint.into(),
            _ => value.into(),
        }
    }

    /// Returns whether two values hold the same secret for the same key and namespace.
    pub fn are_equivalent(&self, first: &str, second: &str) -> bool {
        let recipient = |value| {
            let secret = EncryptedSecret::parse(value).ok()?;
            Some((secret.key_hash, secret.namespace_hash, secret.payload.len()))
        };
        recipient(first) == recipient(second) && self.of_encrypted(first) == self.of_encrypted(second)
    }

    /// Replaces the plain hash in `value` with a keyed fingerprint.
    pub fn protect(&self, value: &str) -> String {
        match EncryptedSecret::parse(value) {
            Ok(secret) if secret.has_plain_hash() => EncryptedSecret {
                fingerprint: &self.of_hash(secret.fingerprint),
                ..secret
            }
            .to_string(),
            _ => value.into(),
        }
    }

    fn of_hash(&self, hash: &str) -> String {
        let Some(key) = &self.key else {
            return hash.into();
        };
        let tag = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()),
            hash.as_bytes(),
        );
        format!(
            "{KEYED_PREFIX}{}",
            base64::encode(&tag.as_ref()[..FINGERPRINT_BYTES])
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{ENCRYPTED_SECRET, seed};
    use super::super::{decrypt_value, encrypt, encrypt_with_plain_hash};
    use super::*;

    fn private_key() -> Ed25519PrivateKey {
        Ed25519PrivateKey::from_seed(&seed()).unwrap()
    }

    fn fingerprints(application: &str) -> SecretFingerprints {
        SecretFingerprints {
            key: derive_key(&private_key(), application).map(|key| key.to_string()),
        }
    }

    #[test]
    fn matches_format_test_vector() {
        let protected = fingerprints("myapp").protect(ENCRYPTED_SECRET);
        assert_eq!(protected, ENCRYPTED_SECRET.replace("8MtOoWUX", "k.MyIVoAUNBI+4"));
        let decrypted = decrypt_value(&[private_key()], &protected, &["myapp"]);
        assert_eq!(decrypted.unwrap().as_str(), "the_secret");
        assert_ne!(fingerprints("other").protect(ENCRYPTED_SECRET), protected);
    }

    #[test]
    fn both_forms_of_a_secret_are_equal() {
        let (fingerprints, key) = (fingerprints("myapp"), private_key());
        let new = |namespace, text| {
            fingerprints.protect(&encrypt_with_plain_hash(key.public(), namespace, text).unwrap())
        };
        let same = new("myapp", "the_secret");
        assert_eq!(fingerprints.protect(&same), same);
        assert_eq!(
            fingerprints.of_encrypted(&same),
            fingerprints.of_plaintext("the_secret")
        );
        assert!(fingerprints.are_equivalent(ENCRYPTED_SECRET, &same));
        assert!(!fingerprints.are_equivalent(ENCRYPTED_SECRET, &new("myapp", "the_secreT")));
        assert!(!fingerprints.are_equivalent(ENCRYPTED_SECRET, &new("other", "the_secret")));
        let [first, second] = ["a", "b"].map(|text| encrypt(key.public(), "myapp", text).unwrap());
        assert!(!fingerprints.are_equivalent(&first, &second));
    }
}

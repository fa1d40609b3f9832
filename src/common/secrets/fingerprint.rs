//! Compares encrypted secrets with each other and with clear text, without decrypting them.
//!
//! A keyed fingerprint is `k.` and the first 9 bytes of HMAC-SHA-256 of the secret's plain hash, in Base64. Because its
//! input is that hash, a value with a plain hash can be compared and converted without the private key.
//!
//! Each application has its own fingerprint key, which HKDF derives from the private key. Nodes give it only to the
//! keys that may deploy the application.
//!
//! Each later secrets key adds a *generation*, `k.N.`, which is the HMAC of the previous generation's fingerprint. A retired
//! key thus cannot test guesses of a new value, and an old fingerprint can still be compared with a new one.

use std::collections::BTreeSet;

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

/// Returns the fingerprint as `value` spells it. Any other text, such as a bare fingerprint, is returned unchanged.
pub fn as_written(value: &str) -> String {
    SecretFingerprints::default().of_encrypted(value)
}

/// The means to compare the secrets of one application. It is the output of `verwalter app fingerprint-key`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretFingerprints {
    /// Without a key, only plain hashes can be compared with clear text.
    pub key: Option<String>,
    /// The keys of the later generations, oldest first.
    pub later_keys: Vec<String>,
    /// The hashes of the secrets keys that only decrypt.
    pub retired_keys: BTreeSet<String>,
}

impl SecretFingerprints {
    /// `keys` are the secrets keys of a node, oldest first.
    pub fn derive(keys: &[Ed25519PrivateKey], application: &str) -> SecretFingerprints {
        let mut derived = keys
            .iter()
            .filter_map(|key| Some(derive_key(key, application)?.to_string()));
        let retired = keys.iter().rev().skip(1);
        SecretFingerprints {
            key: derived.next(),
            later_keys: derived.collect(),
            retired_keys: retired.map(|key| sealed::hash(key.public().ed25519())).collect(),
        }
    }

    pub fn newest_key(&self) -> Option<&String> {
        self.later_keys.last().or(self.key.as_ref())
    }

    /// Returns whether a retired secrets key decrypts `value`.
    pub fn is_retired(&self, value: &str) -> bool {
        EncryptedSecret::parse(value).is_ok_and(|secret| self.retired_keys.contains(secret.key_hash))
    }

    pub fn of_plaintext(&self, plaintext: &str) -> String {
        self.of_hash(&sealed::hash(plaintext.as_bytes()))
    }

    /// A value without a fingerprint is equal only to itself.
    pub fn of_encrypted(&self, value: &str) -> String {
        match EncryptedSecret::parse(value) {
            Ok(secret) if secret.has_plain_hash() => self.of_hash(secret.fingerprint),
            Ok(secret) if !secret.fingerprint.is_empty() => self.in_newest_generation(secret.fingerprint),
            _ => self.in_newest_generation(value),
        }
    }

    /// Returns whether two values hold the same secret for the same cluster and namespace.
    pub fn are_equivalent(&self, first: &str, second: &str) -> bool {
        let recipient = |value| {
            let secret = EncryptedSecret::parse(value).ok()?;
            Some((secret.key_hash, (secret.namespace_hash, secret.payload.len())))
        };
        let has_retired_key = self.is_retired(first) || self.is_retired(second);
        let has_same_recipient = match (recipient(first), recipient(second)) {
            (Some((_, first)), Some((_, second))) if has_retired_key => first == second,
            (first, second) => first == second,
        };
        has_same_recipient && self.of_encrypted(first) == self.of_encrypted(second)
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
        self.in_newest_generation(&format!("{KEYED_PREFIX}{}", tag(key, hash)))
    }

    /// Any text other than a keyed fingerprint is returned unchanged.
    fn in_newest_generation(&self, fingerprint: &str) -> String {
        let Some(rest) = fingerprint.strip_prefix(KEYED_PREFIX) else {
            return fingerprint.into();
        };
        let generation = rest.split_once('.').and_then(|(number, _)| number.parse().ok());
        let later = self.later_keys.iter().zip(1..).skip(generation.unwrap_or(0));
        later.fold(fingerprint.into(), |previous, (key, number)| {
            format!("{KEYED_PREFIX}{number}.{}", tag(key, &previous))
        })
    }
}

fn tag(key: &str, input: &str) -> String {
    let tag = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()),
        input.as_bytes(),
    );
    base64::encode(&tag.as_ref()[..FINGERPRINT_BYTES])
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
        SecretFingerprints::derive(&[private_key()], application)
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

    #[test]
    fn values_of_all_generations_compare_and_a_retired_key_cannot_test_guesses() {
        let keys = [1, 2, 3].map(|seed| Ed25519PrivateKey::from_seed(&[seed; 32]).unwrap());
        let with_keys = |count: usize| SecretFingerprints::derive(&keys[..count], "shop");
        let encrypt = |count: usize, text| {
            let value = sealed::encrypt_with_plain_hash(keys[count - 1].public(), "shop", text);
            with_keys(count).protect(&value.unwrap())
        };
        let current = with_keys(3);
        let newest = encrypt(3, "same");
        for count in [1, 2] {
            let old = encrypt(count, "same");
            assert!(current.is_retired(&old) && current.are_equivalent(&old, &newest));
            assert!(!current.are_equivalent(&old, &encrypt(3, "else")));
            assert_eq!(current.of_encrypted(&old), current.of_plaintext("same"));
            assert_ne!(
                with_keys(count).of_encrypted(&newest),
                with_keys(count).of_plaintext("same")
            );
        }
        assert!(!current.is_retired(&newest));
        assert_eq!(
            *super::super::decrypt_value(&keys, &newest, &["shop"]).unwrap(),
            "same"
        );
    }
}

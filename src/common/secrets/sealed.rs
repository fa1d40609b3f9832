//! Encrypts and decrypts secrets in the text format `v2:KEYHASH:NSHASH:FINGERPRINT:PAYLOAD`.
//!
//! Each hash is a 6-byte BLAKE2b digest. The payload is a libsodium sealed box (`crypto_box_seal`):
//!
//! ```text
//! ephemeral public key (32) ‖ Poly1305 tag (16) ‖ XSalsa20 of NAMESPACE ":" SECRET
//! nonce = BLAKE2b-24(ephemeral public ‖ recipient's public on curve25519)
//! ```
//!
//! The hashes and the payload are Base64. The fingerprint shows whether two values contain the same secret. It is one of:
//!
//! - empty, if the value needs no comparison;
//! - keyed, as [`super::fingerprint`] describes;
//! - the plain hash of the secret, with which anybody can test guesses.

use std::fmt;
use std::io;

use blake2::Blake2b;
use blake2::digest::Digest;
use blake2::digest::consts::{U6, U24};
use crypto_box::SalsaBox;
use crypto_box::aead::Aead;
use sys::random;
use zeroize::Zeroizing;

use super::base64;
use super::key::{Ed25519PrivateKey, Ed25519PublicKey};

const FORMAT_VERSION: &str = "v2";
/// Starts a keyed fingerprint. Base64 has no dot.
pub(super) const KEYED_PREFIX: &str = "k.";

/// An error from decrypting a secret. It never contains the secret itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecretDecryptError {
    /// The value does not consist of five colon-separated fields.
    InvalidFormat,
    /// The format version of the encrypted value is not `v2`. The string is the actual version.
    UnsupportedVersion(String),
    InvalidBase64,
    /// The payload is too short to hold even an empty secret.
    PayloadTooShort,
    /// The secret was encrypted for a different key. The string is the hash of that key.
    KeyMismatch(String),
    /// The payload failed authentication, so it is corrupt or was modified.
    Tampered,
    /// The decrypted plaintext does not start with a `NAMESPACE:` prefix.
    NoNamespace,
    /// A hash in the encrypted value does not match the decrypted plaintext. The string names the affected
    /// hash: `"namespace"` or `"secret"`.
    HashMismatch(&'static str),
    NamespaceNotAllowed(String),
    /// The plaintext contains a NUL byte or is not valid UTF-8.
    InvalidText,
    /// No private key or no encrypted value was given.
    MissingInput,
}

impl fmt::Display for SecretDecryptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SecretDecryptError::InvalidFormat => write!(
                f,
                "expected the format v2:KEYHASH:NSHASH:FINGERPRINT:PAYLOAD; use the complete \
                 output of `lithos crypt encrypt`"
            ),
            SecretDecryptError::UnsupportedVersion(version) => {
                write!(
                    f,
                    "unsupported format version {version:?}; only v2 is supported, so encrypt the secret \
                     again with `lithos crypt encrypt`"
                )
            }
            SecretDecryptError::InvalidBase64 => write!(
                f,
                "the payload is not valid base64; copy the whole output of lithos crypt encrypt"
            ),
            SecretDecryptError::PayloadTooShort => write!(
                f,
                "the payload is too short; copy the whole output of lithos crypt encrypt"
            ),
            SecretDecryptError::KeyMismatch(hash) => {
                write!(
                    f,
                    "it was encrypted for a different key (key hash {hash}); encrypt it again with the \
                     right public key"
                )
            }
            SecretDecryptError::Tampered => write!(
                f,
                "the payload is corrupt or was modified; encrypt the secret again"
            ),
            SecretDecryptError::NoNamespace => write!(
                f,
                "the decrypted payload contains no namespace (the label that selects which sandboxes may \
                 use the secret), so it is malformed; replace it with the output of `lithos crypt encrypt`, \
                 which adds the label"
            ),
            SecretDecryptError::HashMismatch(field) => {
                write!(
                    f,
                    "the {field} hash does not match, so the encrypted value is corrupt or was \
                     modified; encrypt the secret again with `lithos crypt encrypt`"
                )
            }
            SecretDecryptError::NamespaceNotAllowed(name) => write!(
                f,
                "its namespace {name:?} is not allowed; add it to secrets-namespaces in the sandbox (the \
                 namespace is the label set with `lithos crypt encrypt --namespace`)"
            ),
            SecretDecryptError::InvalidText => {
                write!(
                    f,
                    "the value contains a NUL byte or is not valid UTF-8; encode it, for example with \
                     base64, and encrypt it again"
                )
            }
            SecretDecryptError::MissingInput => write!(f, "no encrypted value or no private key was given"),
        }
    }
}

impl std::error::Error for SecretDecryptError {}

/// A decrypted secret and its namespace.
#[derive(Clone, PartialEq, Eq)]
pub struct DecryptedSecret {
    /// The namespace label that was encrypted together with the secret. It restricts which applications may
    /// use the secret.
    pub namespace: String,
    pub secret: Zeroizing<String>,
}

/// The fields of an encrypted secret, parsed but not yet decrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EncryptedSecret<'a> {
    pub(super) key_hash: &'a str,
    pub(super) namespace_hash: &'a str,
    pub(super) fingerprint: &'a str,
    pub(super) payload: &'a str,
}

impl fmt::Display for EncryptedSecret<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = [
            FORMAT_VERSION,
            self.key_hash,
            self.namespace_hash,
            self.fingerprint,
            self.payload,
        ];
        f.write_str(&fields.join(":"))
    }
}

impl<'a> EncryptedSecret<'a> {
    /// Splits `text` into its colon-separated fields and checks the format version.
    pub fn parse(text: &'a str) -> Result<EncryptedSecret<'a>, SecretDecryptError> {
        let mut fields = text.split(':');
        let version = fields.next().unwrap_or_default();
        let parts = [
            fields.next(),
            fields.next(),
            fields.next(),
            fields.next(),
            fields.next(),
        ];
        match parts {
            _ if version != FORMAT_VERSION && parts.iter().any(Option::is_some) => {
                Err(SecretDecryptError::UnsupportedVersion(version.to_string()))
            }
            [
                Some(key_hash),
                Some(namespace_hash),
                Some(fingerprint),
                Some(payload),
                None,
            ] => Ok(EncryptedSecret {
                key_hash,
                namespace_hash,
                fingerprint,
                payload,
            }),
            _ => Err(SecretDecryptError::InvalidFormat),
        }
    }

    /// Returns whether the secret was encrypted for `key`, according to the key hash stored in the secret.
    pub fn matches_key(&self, key: &Ed25519PublicKey) -> bool {
        self.key_hash == hash(key.ed25519())
    }

    /// Returns whether anybody who has this value can test guesses of the secret.
    pub fn has_plain_hash(&self) -> bool {
        !self.fingerprint.is_empty() && !self.fingerprint.starts_with(KEYED_PREFIX)
    }

    /// Decrypts the secret, and verifies the plain hashes that are stored with it.
    pub fn decrypt(&self, key: &Ed25519PrivateKey) -> Result<DecryptedSecret, SecretDecryptError> {
        if !self.matches_key(key.public()) {
            return Err(SecretDecryptError::KeyMismatch(self.key_hash.to_string()));
        }
        let payload = base64::decode(self.payload).ok_or(SecretDecryptError::InvalidBase64)?;
        let plain = open_sealed_box(key, &payload)?;
        let colon = plain
            .iter()
            .position(|b| *b == b':')
            .ok_or(SecretDecryptError::NoNamespace)?;
        let (namespace, rest) = plain.split_at(colon);
        let secret = rest.strip_prefix(b":").unwrap_or_default();
        if hash(namespace) != self.namespace_hash {
            return Err(SecretDecryptError::HashMismatch("namespace"));
        }
        if self.has_plain_hash() && hash(secret) != self.fingerprint {
            return Err(SecretDecryptError::HashMismatch("secret"));
        }
        Ok(DecryptedSecret {
            namespace: to_env_string(namespace)?,
            secret: Zeroizing::new(to_env_string(secret)?),
        })
    }
}

/// Converts `bytes` to a string that is valid in an environment variable: UTF-8 without NUL bytes.
fn to_env_string(bytes: &[u8]) -> Result<String, SecretDecryptError> {
    let text = std::str::from_utf8(bytes).map_err(|_| SecretDecryptError::InvalidText)?;
    if text.contains('\0') {
        Err(SecretDecryptError::InvalidText)
    } else {
        Ok(text.to_string())
    }
}

/// Encrypts `secret` for the owner of `key`. `namespace` must not contain a colon.
///
/// Fails if the kernel cannot provide random bytes.
pub fn encrypt(key: &Ed25519PublicKey, namespace: &str, secret: &str) -> io::Result<String> {
    let ephemeral = Zeroizing::new(random::bytes()?);
    encrypt_with_ephemeral_key(&ephemeral, key, namespace, secret, "")
}

/// Like [`encrypt`], in the form that every node reads. Unless the secret cannot be guessed, as a private key, pass the
/// result to [`super::SecretFingerprints::protect`].
pub fn encrypt_with_plain_hash(key: &Ed25519PublicKey, namespace: &str, secret: &str) -> io::Result<String> {
    let ephemeral = Zeroizing::new(random::bytes()?);
    encrypt_with_ephemeral_key(&ephemeral, key, namespace, secret, &hash(secret.as_bytes()))
}

fn encrypt_with_ephemeral_key(
    ephemeral: &[u8; 32],
    key: &Ed25519PublicKey,
    namespace: &str,
    secret: &str,
    fingerprint: &str,
) -> io::Result<String> {
    let plain = Zeroizing::new([namespace, ":", secret].concat());
    let ephemeral = crypto_box::SecretKey::from_bytes(*ephemeral);
    let sender = ephemeral.public_key();
    let recipient = key.montgomery();
    let nonce = nonce(&sender, &recipient);
    let boxed = SalsaBox::new(&recipient, &ephemeral).encrypt(&nonce, plain.as_bytes());
    let boxed =
        boxed.map_err(|_| io::Error::other("cannot encrypt the secret; this is a bug, please report it"))?;
    let payload = [sender.as_bytes(), boxed.as_slice()].concat();
    let encrypted = EncryptedSecret {
        key_hash: &hash(key.ed25519()),
        namespace_hash: &hash(namespace.as_bytes()),
        fingerprint,
        payload: &base64::encode(&payload),
    };
    Ok(encrypted.to_string())
}

fn open_sealed_box(
    key: &Ed25519PrivateKey,
    payload: &[u8],
) -> Result<Zeroizing<Vec<u8>>, SecretDecryptError> {
    let (sender, boxed) = payload
        .split_first_chunk::<32>()
        .ok_or(SecretDecryptError::PayloadTooShort)?;
    if boxed.len() < 16 {
        return Err(SecretDecryptError::PayloadTooShort);
    }
    let sender = crypto_box::PublicKey::from(*sender);
    let secret = key.montgomery();
    let nonce = nonce(&sender, &key.public().montgomery());
    let plain = SalsaBox::new(&sender, &secret).decrypt(&nonce, boxed);
    plain
        .map(Zeroizing::new)
        .map_err(|_| SecretDecryptError::Tampered)
}

fn nonce(sender: &crypto_box::PublicKey, recipient: &crypto_box::PublicKey) -> crypto_box::Nonce {
    let digest = Blake2b::<U24>::new_with_prefix(sender.as_bytes());
    let bytes: [u8; 24] = digest.chain_update(recipient.as_bytes()).finalize().into();
    bytes.into()
}

/// Returns the 6-byte BLAKE2b digest of `bytes` as 8 base64 characters.
pub fn hash(bytes: &[u8]) -> String {
    base64::encode(&Blake2b::<U6>::digest(bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::samples::{ENCRYPTED_SECRET, seed};
    use super::*;

    fn key() -> Ed25519PrivateKey {
        Ed25519PrivateKey::from_seed(&seed()).unwrap()
    }

    fn open(text: &str) -> Result<String, SecretDecryptError> {
        let opened = EncryptedSecret::parse(text)?.decrypt(&key())?;
        Ok(format!("{}:{}", opened.namespace, *opened.secret))
    }

    #[test]
    fn matches_format_test_vector() {
        assert_eq!(
            encrypt_with_ephemeral_key(
                &[0x42; 32],
                key().public(),
                "myapp",
                "the_secret",
                &hash(b"the_secret")
            )
            .unwrap(),
            ENCRYPTED_SECRET
        );
        assert_eq!(open(ENCRYPTED_SECRET).unwrap(), "myapp:the_secret");
        let sender = crypto_box::SecretKey::from_bytes([0x42; 32]).public_key();
        let nonce = nonce(&sender, &key().public().montgomery());
        assert_eq!(
            super::super::samples::hex(&nonce),
            "90fd3d52e98cea51013361e8a592b875f7571ba78ffbe7d3"
        );
    }

    #[test]
    fn hashes_match_format_test_vectors() {
        for (text, expected) in [
            ("", "3dnEB2f5"),
            ("secret", "sqwiyZzP"),
            ("project1.web", "+bugJAOV"),
            ("hunter2", "k1kWrosK"),
        ] {
            assert_eq!(hash(text.as_bytes()), expected);
        }
    }

    #[test]
    fn reports_specific_error_for_each_invalid_field() {
        let fields: Vec<&str> = ENCRYPTED_SECRET.split(':').collect();
        let error_with_field = |index: usize, text: &str| {
            let mut fields = fields.clone();
            fields[index] = text;
            open(&fields.join(":")).unwrap_err()
        };
        assert_eq!(
            error_with_field(0, "v1"),
            SecretDecryptError::UnsupportedVersion("v1".into())
        );
        assert_eq!(
            error_with_field(1, "AAAAAAAA"),
            SecretDecryptError::KeyMismatch("AAAAAAAA".into())
        );
        assert_eq!(
            error_with_field(2, "AAAAAAAA"),
            SecretDecryptError::HashMismatch("namespace")
        );
        assert_eq!(
            error_with_field(3, "AAAAAAAA"),
            SecretDecryptError::HashMismatch("secret")
        );
        assert_eq!(error_with_field(4, "AAAA"), SecretDecryptError::PayloadTooShort);
        assert_eq!(error_with_field(4, "A"), SecretDecryptError::InvalidBase64);
        assert_eq!(
            error_with_field(4, &base64::encode(&[7; 60])),
            SecretDecryptError::Tampered
        );
        assert_eq!(
            open(&fields[..4].join(":")).unwrap_err(),
            SecretDecryptError::InvalidFormat
        );
        assert_eq!(
            open(&format!("{ENCRYPTED_SECRET}:x")).unwrap_err(),
            SecretDecryptError::InvalidFormat
        );
        assert_eq!(open("").unwrap_err(), SecretDecryptError::InvalidFormat);
    }

    #[test]
    fn rejects_secret_containing_nul() {
        let text = encrypt_with_ephemeral_key(&[1; 32], key().public(), "a", "b\0c", "").unwrap();
        assert_eq!(open(&text).unwrap_err(), SecretDecryptError::InvalidText);
    }

    #[test]
    fn secret_may_contain_colons() {
        let text = encrypt(key().public(), "", "a:b").unwrap();
        assert_eq!(open(&text).unwrap(), ":a:b");
        assert!(!text.contains(&hash(b"a:b")));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn modified_payload_never_decrypts(at in 0usize..91, bit in 0u8..8) {
            let fields: Vec<&str> = ENCRYPTED_SECRET.split(':').collect();
            let mut payload = base64::decode(fields[4]).unwrap().to_vec();
            let at = at % payload.len();
            payload[at] ^= 1 << bit;
            let text = [&fields[..4].join(":"), ":", &base64::encode(&payload)].concat();
            // Every bit flip must be detected. That includes the highest bit of the ephemeral public key:
            // curve25519 ignores it (RFC 7748 §5), but it still changes the nonce.
            prop_assert_eq!(open(&text).unwrap_err(), SecretDecryptError::Tampered);
        }

        #[test]
        fn never_panics(text in "(v2:)?[a-zA-Z0-9+/=:]{0,90}") {
            let _ = open(&text);
        }
    }
}

//! Verifies the signatures of Alpine repositories, which use RSA PKCS#1 v1.5 with SHA-1, SHA-256 or SHA-512.
//!
//! A signature identifies its key by file name (`.SIGN.RSA.<key>`, see apk-package(5)). A key is trusted only
//! if the user configured it, it is in the image's `/etc/apk/keys`, or it is bundled with vagga for the
//! architecture.

use std::collections::BTreeMap;
use std::path::Path;

use ring::signature::{self, RsaParameters, UnparsedPublicKey};
use rustc_serialize::base64::FromBase64;

use super::bundled_keys;

/// Maximum number of bytes read from a key file.
pub const MAX_KEY_FILE_BYTES: u64 = 64 << 10;

/// Trusted Alpine public keys, indexed by the file name that signatures refer to.
#[derive(Debug, Default, Clone)]
pub struct ApkKeyring(BTreeMap<String, Vec<u8>>);

/// The reason why signature verification of an Alpine index or package failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApkSignatureError {
    /// The file has no supported signature.
    Unsigned,
    /// No signature was made by a trusted key. Contains the names of the signing keys.
    UnknownKey(Vec<String>),
    /// The signature by the named key does not match the data.
    Invalid(String),
}

impl std::fmt::Display for ApkSignatureError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ApkSignatureError::Unsigned => f.write_str("it is not signed"),
            ApkSignatureError::UnknownKey(names) => {
                write!(
                    f,
                    "it is signed by {}, which is not a trusted key",
                    names.join(", ")
                )
            }
            ApkSignatureError::Invalid(name) => write!(f, "the signature by {name} is invalid"),
        }
    }
}

/// The file name and content of one signature file in an apk package or index.
pub type ApkSignatureFile = (String, Vec<u8>);

impl ApkKeyring {
    /// Returns the official Alpine keys for `arch` that are bundled with vagga.
    pub fn bundled(arch: &str) -> ApkKeyring {
        let mut keys = ApkKeyring::default();
        for (name, arches, pem) in bundled_keys::KEYS {
            if arches.contains(&arch) {
                // Ignore the result. Adding the key cannot fail, because a test checks that every bundled key
                // parses.
                let _ = keys.add(name, pem);
            }
        }
        keys
    }

    /// Adds a PEM-encoded key. `name` is the key's file name, such as `me-5f3c.rsa.pub`.
    ///
    /// Fails if `pem` is not an RSA public key.
    pub fn add(&mut self, name: &str, pem: &str) -> Result<(), String> {
        let key = from_pem(pem).ok_or_else(|| {
            format!("{name:?} is not an RSA public key in PEM format; use the repository's *.rsa.pub file")
        })?;
        self.0.insert(name.to_string(), key);
        Ok(())
    }

    /// Adds the key file at `path`, or all `*.pub` files if `path` is a directory. Returns the names and
    /// contents of the files.
    ///
    /// Fails if a file is unreadable or is not a key, or if the directory contains no keys.
    pub fn add_path(&mut self, path: &Path) -> Result<Vec<(String, String)>, String> {
        let list_error = |e: std::io::Error| {
            format!(
                "cannot list key directory {}: {e}; check that your user can read it",
                path.display()
            )
        };
        let mut files = vec![path.to_path_buf()];
        if path.is_dir() {
            let entries: Result<Vec<_>, _> = std::fs::read_dir(path).map_err(list_error)?.collect();
            files = entries
                .map_err(list_error)?
                .into_iter()
                .map(|e| e.path())
                .collect();
            files.retain(|f| f.extension().is_some_and(|e| e == "pub"));
            files.sort();
        }
        if files.is_empty() {
            return Err(format!(
                "key directory {} contains no *.pub files; copy the repository's public keys there, or \
                 correct the path",
                path.display()
            ));
        }
        let mut loaded = Vec::new();
        for file in files {
            let pem = std::fs::read_to_string(&file).map_err(|e| {
                format!(
                    "cannot read key {}: {e}; check the path and the file's permissions",
                    file.display()
                )
            })?;
            let name = file
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            self.add(&name, &pem)?;
            loaded.push((name, pem));
        }
        Ok(loaded)
    }

    /// Adds all keys of `other`.
    pub fn extend(&mut self, other: &ApkKeyring) {
        self.0
            .extend(other.0.iter().map(|(name, key)| (name.clone(), key.clone())));
    }

    /// Verifies `signatures` over the bytes `signed`. At least one signature must be by a trusted key, and
    /// all signatures by trusted keys must be valid.
    pub fn verify(&self, signatures: &[ApkSignatureFile], signed: &[u8]) -> Result<(), ApkSignatureError> {
        let mut unknown = Vec::new();
        let mut verified = false;
        for (file, bytes) in signatures {
            let Some((parameters, name)) = parse_name(file) else {
                continue;
            };
            match self.0.get(name) {
                None => unknown.push(name.to_string()),
                Some(key) => {
                    UnparsedPublicKey::new(parameters, key)
                        .verify(signed, bytes)
                        .map_err(|_| ApkSignatureError::Invalid(name.to_string()))?;
                    verified = true;
                }
            }
        }
        match (verified, unknown.is_empty()) {
            (true, _) => Ok(()),
            (false, true) => Err(ApkSignatureError::Unsigned),
            (false, false) => Err(ApkSignatureError::UnknownKey(unknown)),
        }
    }
}

/// Returns the algorithm and key name from `.SIGN.RSA.<key>`, `.SIGN.RSA256.<key>` or `.SIGN.RSA512.<key>`.
/// Returns `None` for other file names.
fn parse_name(file: &str) -> Option<(&'static RsaParameters, &str)> {
    let rest = file.strip_prefix(".SIGN.")?;
    let (algorithm, name) = rest.split_once('.')?;
    let parameters = match algorithm {
        "RSA" => &signature::RSA_PKCS1_1024_8192_SHA1_FOR_LEGACY_USE_ONLY,
        "RSA256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RSA512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        _ => return None,
    };
    Some((parameters, name))
}

/// DER encoding of the `AlgorithmIdentifier` for `rsaEncryption` (OID 1.2.840.113549.1.1.1) with NULL
/// parameters. See RFC 3279 §2.3.1.
const RSA_ALGORITHM: [u8; 15] = [
    0x30, 0x0d, 0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01, 0x05, 0x00,
];

/// Extracts the `RSAPublicKey` (RFC 8017 A.1.1) from a `PUBLIC KEY` (RFC 7468 §13) or `RSA PUBLIC KEY` PEM
/// block.
fn from_pem(pem: &str) -> Option<Vec<u8>> {
    let (label, rest) = pem.split_once("-----BEGIN ")?.1.split_once("-----")?;
    let (body, _) = rest.split_once("-----END ")?;
    let der = body
        .split_ascii_whitespace()
        .collect::<String>()
        .from_base64()
        .ok()?;
    match label {
        "RSA PUBLIC KEY" => Some(der),
        "PUBLIC KEY" => {
            let (info, _) = der_value(&der, 0x30)?;
            let bits = info.strip_prefix(&RSA_ALGORITHM)?;
            let (key, _) = der_value(bits, 0x03)?;
            // The first byte of a DER bit string is the number of unused bits.
            Some(key.strip_prefix(&[0])?.to_vec())
        }
        _ => None,
    }
}

/// Parses one DER element (X.690 §8.1) with the given `tag`. Returns its content and the remaining input.
fn der_value(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (_, rest) = der.split_first().filter(|(first, _)| **first == tag)?;
    let (length, rest) = rest.split_first()?;
    let (length, rest) = match length {
        0..=0x7f => (usize::from(*length), rest),
        0x81..=0x83 => {
            let (bytes, rest) = rest.split_at_checked(usize::from(length & 0x7f))?;
            (bytes.iter().fold(0, |n, b| (n << 8) | usize::from(*b)), rest)
        }
        _ => return None,
    };
    rest.split_at_checked(length)
}

#[cfg(test)]
mod tests {
    use rustc_serialize::hex::FromHex;

    use super::*;

    /// A 1024-bit test key, generated with OpenSSL. `HELLO_SHA1_SIGNATURE` is its signature of `hello`.
    const PEM: &str = include_str!("tests/key.rsa.pub");
    const HELLO_SHA1_SIGNATURE: &str = include_str!("tests/hello.sha1.hex");

    #[test]
    fn accepts_only_valid_signatures_by_trusted_keys() {
        let mut keys = ApkKeyring::default();
        keys.add("k.rsa.pub", PEM).unwrap();
        let good = (
            ".SIGN.RSA.k.rsa.pub".to_string(),
            HELLO_SHA1_SIGNATURE.trim().from_hex().unwrap(),
        );
        assert_eq!(keys.verify(std::slice::from_ref(&good), b"hello"), Ok(()));
        assert_eq!(
            keys.verify(std::slice::from_ref(&good), b"hallo"),
            Err(ApkSignatureError::Invalid("k.rsa.pub".into()))
        );
        let other = (".SIGN.RSA.x".to_string(), good.1.clone());
        assert_eq!(keys.verify(&[other.clone(), good.clone()], b"hello"), Ok(()));
        assert_eq!(
            keys.verify(&[other], b"hello"),
            Err(ApkSignatureError::UnknownKey(vec!["x".into()]))
        );
        let wrong_algorithm = (".SIGN.RSA256.k.rsa.pub".to_string(), good.1.clone());
        assert_eq!(
            keys.verify(&[wrong_algorithm], b"hello"),
            Err(ApkSignatureError::Invalid("k.rsa.pub".into()))
        );
        let unsupported = (".SIGN.DSA.k.rsa.pub".to_string(), good.1);
        assert_eq!(
            keys.verify(&[unsupported], b"hello"),
            Err(ApkSignatureError::Unsigned)
        );
        assert_eq!(keys.verify(&[], b"hello"), Err(ApkSignatureError::Unsigned));
    }

    #[test]
    fn all_bundled_keys_parse() {
        for (name, arches, pem) in bundled_keys::KEYS {
            assert!(!arches.is_empty() && from_pem(pem).is_some(), "{name}");
        }
        assert_eq!(ApkKeyring::bundled("x86_64").0.len(), 3);
        assert_eq!(ApkKeyring::bundled("vax").0.len(), 0);
    }

    #[test]
    fn rejects_malformed_keys() {
        for pem in [
            "",
            "-----BEGIN PUBLIC KEY-----",
            "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----",
            "-----BEGIN PUBLIC KEY-----\nMP8=\n-----END PUBLIC KEY-----",
            "-----BEGIN X-----\nMAA=\n-----END X-----",
        ] {
            assert!(ApkKeyring::default().add("k", pem).is_err(), "{pem}");
        }
    }
}

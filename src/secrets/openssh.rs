//! Parses OpenSSH key files: public key lines (sshd(8), AUTHORIZED_KEYS) and private keys in the
//! `openssh-key-v1` format (PROTOCOL.key in the OpenSSH sources). Only unencrypted ed25519 keys are
//! supported. A file may contain several private keys.
//!
//! ```text
//! "openssh-key-v1\0" cipher kdf kdf-options u32:keys public…  private-part
//! private-part = u32:check u32:check  type public(32) private(64 = seed ‖ public) comment  1 2 3 …
//! strings are u32:length bytes, big endian
//! ```

use std::fmt;

use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::base64;
use super::key::{PrivateKey, PublicKey};

const TYPE: &str = "ssh-ed25519";
const MAGIC: &[u8] = b"openssh-key-v1\0";
const BEGIN: &str = "-----BEGIN ";
const OPENSSH: &str = "OPENSSH PRIVATE KEY-----";
const END: &str = "-----END ";

/// An error from parsing an OpenSSH key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BadKey {
    /// The input does not contain a key.
    NoKey,
    /// The key has this type instead of ed25519.
    Kind(String),
    /// The key is protected by a passphrase.
    Encrypted,
    /// The key is malformed. The string describes the problem.
    Damaged(&'static str),
    /// An error in a file with several keys, with the 1-based position of the invalid key.
    Number(usize, Box<BadKey>),
}

impl fmt::Display for BadKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BadKey::NoKey => write!(f, "no OpenSSH key found; generate one with ssh-keygen -t ed25519"),
            BadKey::Kind(kind) => write!(
                f,
                "{kind} keys are not supported; create a key with `ssh-keygen -t ed25519`"
            ),
            BadKey::Encrypted => write!(
                f,
                "the key is protected by a passphrase; remove it with `ssh-keygen -p -N ''`"
            ),
            BadKey::Damaged(what) => write!(
                f,
                "the key is corrupt: {what}; restore the file from a backup, or generate a new key \
                 with ssh-keygen -t ed25519"
            ),
            BadKey::Number(n, bad) => write!(f, "key {n}: {bad}"),
        }
    }
}

impl std::error::Error for BadKey {}

/// Parses the key on the first line of a `.pub` file.
pub fn public(text: &str) -> Result<PublicKey, BadKey> {
    let mut words = text.lines().next().unwrap_or_default().split_ascii_whitespace();
    let (Some(kind), Some(body)) = (words.next(), words.next()) else {
        return Err(BadKey::NoKey);
    };
    match kind {
        TYPE => public_blob(&base64::decode(body).ok_or(BadKey::Damaged("invalid base64"))?),
        kind if kind.starts_with("ssh-") || kind.contains("sha2") => Err(BadKey::Kind(kind.to_string())),
        _ => Err(BadKey::NoKey),
    }
}

/// Returns the key's `SHA256:…` fingerprint, as shown by `ssh-keygen -l`.
pub fn fingerprint(key: &PublicKey) -> String {
    let digest = base64::encode(&Sha256::digest(blob(key)));
    format!("SHA256:{}", digest.trim_end_matches('='))
}

/// Formats `key` as the line of a `.pub` file, without a comment.
#[cfg(test)]
pub fn line(key: &PublicKey) -> String {
    format!("{TYPE} {}", base64::encode(&blob(key)))
}

/// Encodes `key` in the SSH wire format, which a `.pub` file stores as base64.
fn blob(key: &PublicKey) -> Vec<u8> {
    let parts = [TYPE.as_bytes(), key.ed25519()];
    let part = |part: &[u8]| [&(part.len() as u32).to_be_bytes(), part].concat();
    parts.into_iter().flat_map(part).collect()
}

/// Parses all keys in a private key file. Fails if the file contains no key.
pub fn private(text: &str) -> Result<Vec<PrivateKey>, BadKey> {
    let blocks = blocks(text)?;
    let several = blocks.len() > 1;
    let key = |(i, block): (usize, &Zeroizing<Vec<u8>>)| {
        private_block(block).map_err(|bad| match several {
            true => BadKey::Number(i + 1, Box::new(bad)),
            false => bad,
        })
    };
    blocks.iter().enumerate().map(key).collect()
}

/// Decodes the base64 data of every PEM block. Text outside the blocks is ignored, as RFC 7468 §2 allows.
fn blocks(text: &str) -> Result<Vec<Zeroizing<Vec<u8>>>, BadKey> {
    let mut found = Vec::new();
    let mut lines = text.lines().map(str::trim);
    while let Some(line) = lines.next() {
        let Some(label) = line.strip_prefix(BEGIN) else {
            continue;
        };
        if label != OPENSSH {
            return Err(BadKey::Kind(label.trim_end_matches('-').to_string()));
        }
        let mut body = Zeroizing::new(String::with_capacity(text.len()));
        loop {
            match lines.next() {
                Some(line) if line.starts_with(END) => break,
                Some(line) => body.push_str(line),
                None => return Err(BadKey::Damaged("the END line is missing")),
            }
        }
        found.push(base64::decode(&body).ok_or(BadKey::Damaged("invalid base64"))?);
    }
    match found.is_empty() {
        true => Err(BadKey::NoKey),
        false => Ok(found),
    }
}

fn private_block(bytes: &[u8]) -> Result<PrivateKey, BadKey> {
    let mut reader = Reader(
        bytes
            .strip_prefix(MAGIC)
            .ok_or(BadKey::Damaged("not in openssh-key-v1 format"))?,
    );
    let (cipher, kdf, _options) = (reader.string()?, reader.string()?, reader.string()?);
    if cipher != b"none" || kdf != b"none" {
        return Err(BadKey::Encrypted);
    }
    if reader.number()? != 1 {
        return Err(BadKey::Damaged("expected exactly one key per block"));
    }
    reader.string()?;
    let mut private = Reader(reader.string()?);
    if private.number()? != private.number()? {
        return Err(BadKey::Damaged("the check integers do not match"));
    }
    kind(private.string()?)?;
    let public: [u8; 32] = sized(private.string()?)?;
    let both = Zeroizing::new(sized::<64>(private.string()?)?);
    let mut seed = Zeroizing::new([0; 32]);
    seed.iter_mut()
        .zip(both.iter())
        .for_each(|(to, from)| *to = *from);
    let key = PrivateKey::from_seed(&seed).ok_or(BadKey::Damaged("not a valid ed25519 curve point"))?;
    match key.public().ed25519() == &public && both.ends_with(&public) {
        true => Ok(key),
        false => Err(BadKey::Damaged("the private and public parts do not match")),
    }
}

fn public_blob(bytes: &[u8]) -> Result<PublicKey, BadKey> {
    let mut reader = Reader(bytes);
    kind(reader.string()?)?;
    let key = sized(reader.string()?)?;
    if !reader.0.is_empty() {
        return Err(BadKey::Damaged("unexpected data after the key"));
    }
    PublicKey::new(key).ok_or(BadKey::Damaged("not a valid ed25519 curve point"))
}

fn kind(name: &[u8]) -> Result<(), BadKey> {
    match name == TYPE.as_bytes() {
        true => Ok(()),
        false => Err(BadKey::Kind(String::from_utf8_lossy(name).into_owned())),
    }
}

fn sized<const N: usize>(bytes: &[u8]) -> Result<[u8; N], BadKey> {
    bytes.try_into().map_err(|_| BadKey::Damaged("wrong key length"))
}

const SHORT: BadKey = BadKey::Damaged("the data is truncated");

/// A cursor over unread data in the SSH wire format.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], BadKey> {
        let (head, rest) = self.0.split_at_checked(length).ok_or(SHORT)?;
        self.0 = rest;
        Ok(head)
    }

    fn number(&mut self) -> Result<u32, BadKey> {
        sized(self.take(4)?).map(u32::from_be_bytes)
    }

    fn string(&mut self) -> Result<&'a [u8], BadKey> {
        let length = self.number()?;
        self.take(usize::try_from(length).map_err(|_| SHORT)?)
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{seed, OTHER_PRIVATE, PRIVATE, PUBLIC};
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn files_of_ssh_keygen() {
        let expected = PrivateKey::from_seed(&seed()).unwrap();
        assert!(PUBLIC.starts_with(&line(expected.public())));
        assert_eq!(
            fingerprint(expected.public()),
            "SHA256:lbmsoA0yIEcEiVDRnMWuzm+nV+3ZEEpVIURqFoeSspg"
        );
        assert_eq!(public(PUBLIC).unwrap(), *expected.public());
        let keys = private(PRIVATE).unwrap();
        assert_eq!(keys.len(), 1);
        assert_eq!(keys[0].public(), expected.public());
    }

    #[test]
    fn all_keys_of_a_file_are_read() {
        let text = format!("# first\n{OTHER_PRIVATE}\n\n{PRIVATE}");
        let keys = private(&text).unwrap();
        assert_eq!(keys.len(), 2);
        assert_eq!(*keys[1].public(), public(PUBLIC).unwrap());
        let cut = text.replace("QyNTUxOQAAACADoQe", "QyNTUxOQAAACADoQf");
        assert!(
            matches!(private(&cut), Err(BadKey::Number(2, _))),
            "{:?}",
            private(&cut)
        );
    }

    #[test]
    fn other_files_are_refused_with_a_reason() {
        for (text, part) in [
            ("", "no OpenSSH key"),
            ("ssh-rsa AAAAB3NzaC1yc2E x", "ssh-rsa keys are not supported"),
            ("ecdsa-sha2-nistp256 AAAA x", "not supported"),
            ("ssh-ed25519 AAAA!", "invalid base64"),
            ("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5", "truncated"),
            ("hello world", "no OpenSSH key"),
        ] {
            let error = public(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
        for (text, part) in [
            ("", "no OpenSSH key"),
            (
                "-----BEGIN RSA PRIVATE KEY-----\nAAAA\n-----END RSA PRIVATE KEY-----",
                "RSA PRIVATE KEY keys are not supported",
            ),
            ("-----BEGIN OPENSSH PRIVATE KEY-----\nAAAA", "END line"),
            (
                "-----BEGIN OPENSSH PRIVATE KEY-----\nAAAA\n-----END X-----",
                "openssh-key-v1",
            ),
        ] {
            let error = private(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn a_password_is_named() {
        let mut bytes = MAGIC.to_vec();
        for part in [&b"aes256-ctr"[..], b"bcrypt", b""] {
            bytes.extend(u32::try_from(part.len()).unwrap().to_be_bytes());
            bytes.extend(part);
        }
        assert_eq!(private_block(&bytes).unwrap_err(), BadKey::Encrypted);
    }

    proptest! {
        #[test]
        fn damaged_bytes_never_panic(cut in 0usize..300, at in 0usize..300, value: u8) {
            let mut bytes = blocks(PRIVATE).unwrap().remove(0).to_vec();
            if let Some(byte) = bytes.get_mut(at) { *byte = value; }
            bytes.truncate(cut);
            let _ = private_block(&bytes);
            let _ = public_blob(&bytes);
        }
    }
}

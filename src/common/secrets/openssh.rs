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
use super::key::{Ed25519PrivateKey, Ed25519PublicKey};

const KEY_TYPE: &str = "ssh-ed25519";
const MAGIC: &[u8] = b"openssh-key-v1\0";
const PEM_BEGIN: &str = "-----BEGIN ";
const OPENSSH_PEM_LABEL: &str = "OPENSSH PRIVATE KEY-----";
const PEM_END: &str = "-----END ";

/// An error from parsing an OpenSSH key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SshKeyParseError {
    /// The input does not contain a key.
    NoKey,
    /// The key is not an ed25519 key. The string is its actual type.
    UnsupportedType(String),
    /// The key is protected by a passphrase.
    Encrypted,
    /// The key is malformed. The string describes the problem.
    Corrupt(&'static str),
    /// An error in a file with several keys, with the 1-based position of the invalid key.
    AtPosition(usize, Box<SshKeyParseError>),
}

impl fmt::Display for SshKeyParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SshKeyParseError::NoKey => {
                write!(
                    f,
                    "no OpenSSH key found; generate one with ssh-keygen -t ed25519 -N '' -f NEW_FILE"
                )
            }
            SshKeyParseError::UnsupportedType(kind) => write!(
                f,
                "{kind} keys are not supported; create a key with `ssh-keygen -t ed25519 -N '' -f NEW_FILE`"
            ),
            SshKeyParseError::Encrypted => write!(
                f,
                "the key is protected by a passphrase; such keys are not supported, so create a separate \
                 key without one: `ssh-keygen -t ed25519 -N '' -f NEW_FILE`"
            ),
            SshKeyParseError::Corrupt(problem) => write!(
                f,
                "the key is corrupt: {problem}; restore the file from a backup, or generate a new key \
                 with ssh-keygen -t ed25519 -N '' -f NEW_FILE"
            ),
            SshKeyParseError::AtPosition(n, error) => write!(f, "key {n}: {error}"),
        }
    }
}

impl std::error::Error for SshKeyParseError {}

/// Parses the key on the first line of a `.pub` file.
pub fn parse_public_key(text: &str) -> Result<Ed25519PublicKey, SshKeyParseError> {
    let mut words = text.lines().next().unwrap_or_default().split_ascii_whitespace();
    let (Some(kind), Some(body)) = (words.next(), words.next()) else {
        return Err(SshKeyParseError::NoKey);
    };
    match kind {
        KEY_TYPE => {
            parse_public_blob(&base64::decode(body).ok_or(SshKeyParseError::Corrupt("invalid base64"))?)
        }
        kind if kind.starts_with("ssh-") || kind.contains("sha2") => {
            Err(SshKeyParseError::UnsupportedType(kind.to_string()))
        }
        _ => Err(SshKeyParseError::NoKey),
    }
}

/// Returns the key's `SHA256:…` fingerprint, as shown by `ssh-keygen -l`.
pub fn fingerprint(key: &Ed25519PublicKey) -> String {
    let digest = base64::encode(&Sha256::digest(encode_public_blob(key)));
    format!("SHA256:{}", digest.trim_end_matches('='))
}

/// Formats `key` as the line of a `.pub` file, without a comment.
pub fn public_key_line(key: &Ed25519PublicKey) -> String {
    format!("{KEY_TYPE} {}", base64::encode(&encode_public_blob(key)))
}

/// Generates a key and returns the content of its private key file, as `ssh-keygen -t ed25519` would.
pub fn generate_private_key() -> std::io::Result<Zeroizing<String>> {
    let seed = Zeroizing::new(sys::random::bytes::<32>()?);
    encode_private_key(&seed)
}

/// Returns the content of the private key file for the key with `seed`.
pub fn encode_private_key(seed: &[u8; 32]) -> std::io::Result<Zeroizing<String>> {
    let key = Ed25519PrivateKey::from_seed(seed).ok_or(std::io::ErrorKind::InvalidData)?;
    let string = |bytes: &[u8]| Zeroizing::new([&(bytes.len() as u32).to_be_bytes(), bytes].concat());
    let public = encode_public_blob(key.public());
    let pair = Zeroizing::new([&seed[..], key.public().ed25519()].concat());
    // The two check numbers only have to be equal. The padding completes a block of 8 bytes.
    let padding = [1, 2, 3, 4, 5];
    let private = Zeroizing::new([&[0; 8][..], &public, &string(&pair), &string(b""), &padding].concat());
    let (none, count) = (string(b"none"), 1_u32.to_be_bytes());
    let header = [MAGIC, &none, &none, &string(b""), &count, &string(&public)].concat();
    let body = Zeroizing::new([&header[..], &string(&private)].concat());
    let mut text = Zeroizing::new(format!("{PEM_BEGIN}{OPENSSH_PEM_LABEL}\n"));
    for line in body.chunks(48) {
        *text += &Zeroizing::new(base64::encode(line) + "\n");
    }
    *text += &format!("{PEM_END}{OPENSSH_PEM_LABEL}\n");
    Ok(text)
}

/// Encodes `key` in the SSH wire format, which a `.pub` file stores as base64.
fn encode_public_blob(key: &Ed25519PublicKey) -> Vec<u8> {
    let parts = [KEY_TYPE.as_bytes(), key.ed25519()];
    let part = |part: &[u8]| [&(part.len() as u32).to_be_bytes(), part].concat();
    parts.into_iter().flat_map(part).collect()
}

/// Parses all keys in a private key file. Fails if the file contains no key.
pub fn parse_private_keys(text: &str) -> Result<Vec<Ed25519PrivateKey>, SshKeyParseError> {
    let blocks = decode_pem_blocks(text)?;
    let several = blocks.len() > 1;
    let key = |(i, block): (usize, &Zeroizing<Vec<u8>>)| {
        parse_private_block(block).map_err(|error| {
            if several {
                SshKeyParseError::AtPosition(i + 1, Box::new(error))
            } else {
                error
            }
        })
    };
    blocks.iter().enumerate().map(key).collect()
}

/// Decodes the base64 data of every PEM block. Text outside the blocks is ignored, as RFC 7468 §2 allows.
fn decode_pem_blocks(text: &str) -> Result<Vec<Zeroizing<Vec<u8>>>, SshKeyParseError> {
    let mut decoded = Vec::new();
    let mut lines = text.lines().map(str::trim);
    while let Some(line) = lines.next() {
        let Some(label) = line.strip_prefix(PEM_BEGIN) else {
            continue;
        };
        if label != OPENSSH_PEM_LABEL {
            return Err(SshKeyParseError::UnsupportedType(
                label.trim_end_matches('-').to_string(),
            ));
        }
        let mut body = Zeroizing::new(String::with_capacity(text.len()));
        loop {
            match lines.next() {
                Some(line) if line.starts_with(PEM_END) => break,
                Some(line) => body.push_str(line),
                None => return Err(SshKeyParseError::Corrupt("the END line is missing")),
            }
        }
        decoded.push(base64::decode(&body).ok_or(SshKeyParseError::Corrupt("invalid base64"))?);
    }
    if decoded.is_empty() {
        Err(SshKeyParseError::NoKey)
    } else {
        Ok(decoded)
    }
}

fn parse_private_block(bytes: &[u8]) -> Result<Ed25519PrivateKey, SshKeyParseError> {
    let mut reader = SshWireReader(
        bytes
            .strip_prefix(MAGIC)
            .ok_or(SshKeyParseError::Corrupt("not in openssh-key-v1 format"))?,
    );
    let (cipher, kdf, _options) = (
        reader.read_string()?,
        reader.read_string()?,
        reader.read_string()?,
    );
    if cipher != b"none" || kdf != b"none" {
        return Err(SshKeyParseError::Encrypted);
    }
    if reader.read_u32()? != 1 {
        return Err(SshKeyParseError::Corrupt("expected exactly one key per block"));
    }
    reader.read_string()?;
    let mut private = SshWireReader(reader.read_string()?);
    if private.read_u32()? != private.read_u32()? {
        return Err(SshKeyParseError::Corrupt("the check integers do not match"));
    }
    check_key_type(private.read_string()?)?;
    let public: [u8; 32] = to_array(private.read_string()?)?;
    let key_pair = Zeroizing::new(to_array::<64>(private.read_string()?)?);
    let mut seed = Zeroizing::new([0; 32]);
    seed.iter_mut()
        .zip(key_pair.iter())
        .for_each(|(to, from)| *to = *from);
    let key = Ed25519PrivateKey::from_seed(&seed)
        .ok_or(SshKeyParseError::Corrupt("not a valid ed25519 curve point"))?;
    if key.public().ed25519() == &public && key_pair.ends_with(&public) {
        Ok(key)
    } else {
        Err(SshKeyParseError::Corrupt(
            "the private and public parts do not match",
        ))
    }
}

fn parse_public_blob(bytes: &[u8]) -> Result<Ed25519PublicKey, SshKeyParseError> {
    let mut reader = SshWireReader(bytes);
    check_key_type(reader.read_string()?)?;
    let key = to_array(reader.read_string()?)?;
    if !reader.0.is_empty() {
        return Err(SshKeyParseError::Corrupt("unexpected data after the key"));
    }
    Ed25519PublicKey::new(key).ok_or(SshKeyParseError::Corrupt("not a valid ed25519 curve point"))
}

fn check_key_type(name: &[u8]) -> Result<(), SshKeyParseError> {
    if name == KEY_TYPE.as_bytes() {
        Ok(())
    } else {
        Err(SshKeyParseError::UnsupportedType(
            String::from_utf8_lossy(name).into_owned(),
        ))
    }
}

fn to_array<const N: usize>(bytes: &[u8]) -> Result<[u8; N], SshKeyParseError> {
    bytes
        .try_into()
        .map_err(|_| SshKeyParseError::Corrupt("wrong key length"))
}

const TRUNCATED_ERROR: SshKeyParseError = SshKeyParseError::Corrupt("the data is truncated");

/// A cursor over unread data in the SSH wire format.
struct SshWireReader<'a>(&'a [u8]);

impl<'a> SshWireReader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], SshKeyParseError> {
        let (head, rest) = self.0.split_at_checked(length).ok_or(TRUNCATED_ERROR)?;
        self.0 = rest;
        Ok(head)
    }

    fn read_u32(&mut self) -> Result<u32, SshKeyParseError> {
        to_array(self.take(4)?).map(u32::from_be_bytes)
    }

    fn read_string(&mut self) -> Result<&'a [u8], SshKeyParseError> {
        let length = self.read_u32()?;
        self.take(usize::try_from(length).map_err(|_| TRUNCATED_ERROR)?)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::samples::{OTHER_PRIVATE_KEY, PRIVATE_KEY, PUBLIC_KEY, seed};
    use super::*;

    #[test]
    fn parses_ssh_keygen_output() {
        let expected = Ed25519PrivateKey::from_seed(&seed()).unwrap();
        assert!(PUBLIC_KEY.starts_with(&public_key_line(expected.public())));
        assert_eq!(
            fingerprint(expected.public()),
            "SHA256:lbmsoA0yIEcEiVDRnMWuzm+nV+3ZEEpVIURqFoeSspg"
        );
        assert_eq!(parse_public_key(PUBLIC_KEY).unwrap(), *expected.public());
        let keys = parse_private_keys(PRIVATE_KEY).unwrap();
        assert_eq!(keys.len(), 1);
        assert_eq!(keys[0].public(), expected.public());
    }

    #[test]
    fn all_keys_of_a_file_are_read() {
        let text = format!("# first\n{OTHER_PRIVATE_KEY}\n\n{PRIVATE_KEY}");
        let keys = parse_private_keys(&text).unwrap();
        assert_eq!(keys.len(), 2);
        assert_eq!(*keys[1].public(), parse_public_key(PUBLIC_KEY).unwrap());
        let corrupted = text.replace("QyNTUxOQAAACADoQe", "QyNTUxOQAAACADoQf");
        assert!(
            matches!(
                parse_private_keys(&corrupted),
                Err(SshKeyParseError::AtPosition(2, _))
            ),
            "{:?}",
            parse_private_keys(&corrupted)
        );
    }

    #[test]
    fn rejects_invalid_keys_with_specific_error() {
        for (text, part) in [
            ("", "no OpenSSH key"),
            ("ssh-rsa AAAAB3NzaC1yc2E x", "ssh-rsa keys are not supported"),
            ("ecdsa-sha2-nistp256 AAAA x", "not supported"),
            ("ssh-ed25519 AAAA!", "invalid base64"),
            ("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5", "truncated"),
            ("hello world", "no OpenSSH key"),
        ] {
            let error = parse_public_key(text).unwrap_err().to_string();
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
            let error = parse_private_keys(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn detects_passphrase_protected_key() {
        let mut bytes = MAGIC.to_vec();
        for part in [&b"aes256-ctr"[..], b"bcrypt", b""] {
            bytes.extend(u32::try_from(part.len()).unwrap().to_be_bytes());
            bytes.extend(part);
        }
        assert_eq!(
            parse_private_block(&bytes).unwrap_err(),
            SshKeyParseError::Encrypted
        );
    }

    proptest! {
        #[test]
        fn corrupt_input_never_panics(cut in 0usize..300, at in 0usize..300, value: u8) {
            let mut bytes = decode_pem_blocks(PRIVATE_KEY).unwrap().remove(0).to_vec();
            if let Some(byte) = bytes.get_mut(at) { *byte = value; }
            bytes.truncate(cut);
            let _ = parse_private_block(&bytes);
            let _ = parse_public_blob(&bytes);
        }
    }
}

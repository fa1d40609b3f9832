//! Implements `lithos_crypt`, which encrypts, decrypts and checks container secrets, and signs images. It
//! needs no privileges and reads no configuration.

pub(super) mod flags;

use std::fs;
use std::io::{self, Read};
use std::path::Path;

use common::cli::output::{print_raw, print_stderr};
use common::image::signature::ImageSignature;
use common::secrets::{
    self, DecryptedSecret, Ed25519PrivateKey, Ed25519PublicKey, EncryptedSecret, SecretDecryptError, openssh,
};
use sys::fs::{open_parent, replace};
use sys::path::ConfinedRootDir;
use zeroize::Zeroizing;

use self::flags::{CryptCommand, EncryptOptions, TOOL};
use crate::image::{ImageDirOrFile, trust};

/// An encrypted secret is part of a configuration file, and those have the same limit.
const MAX_INPUT_BYTES: u64 = 1 << 20;

/// Runs `lithos_crypt` and returns its exit code.
pub fn main() -> i32 {
    TOOL.main(|command| match command {
        CryptCommand::Encrypt(options) => encrypt(options),
        CryptCommand::Decrypt(options) => decrypt(&private_keys(&options.key_file)?, options.data),
        CryptCommand::CheckKey(options) => check_key(&public_key(&options.key_file)?, options.data),
        CryptCommand::Sign(options) => sign(&private_keys(&options.key_file)?, &options.image),
        CryptCommand::Verify(options) => verify(&public_key(&options.key_file)?, &options.image),
    })
}

fn encrypt(options: EncryptOptions) -> Result<i32, String> {
    let namespace = &options.namespace;
    if !is_valid_namespace(namespace) {
        return Err(format!(
            "invalid namespace {namespace:?}: use only letters, digits, `_`, `.` and `-`"
        ));
    }
    let key = public_key(&options.key_file)?;
    let data = read_input(options.data)?;
    if data.contains('\0') {
        return Err(
            "the secret contains a NUL byte, which is not allowed in an environment variable".to_string(),
        );
    }
    let secret = secrets::encrypt(&key, namespace, &data).map_err(|e| {
        format!(
            "cannot encrypt the secret: {e}; encryption needs random numbers, so check that no seccomp \
             filter blocks getrandom(2)"
        )
    })?;
    print_secret(&(secret + "\n"))
}

/// Signs the image with the first key in the key file.
fn sign(keys: &[Ed25519PrivateKey], path: &Path) -> Result<i32, String> {
    let (image, dir, name) = open_image(path)?;
    let digest = image
        .digest()
        .map_err(|e| format!("cannot read image {name:?}: {e}"))?;
    let signature = keys.first().and_then(|key| ImageSignature::sign(key, &digest));
    let signature = signature.ok_or(
        "the key file contains no key that can be used for signing; use an OpenSSH ed25519 private key",
    )?;
    let path = dir.path().join(format!("{name}.sig"));
    replace(&path, signature.to_string().as_bytes(), 0o644)
        .map_err(|e| format!("cannot write {path:?}: {e}"))?;
    Ok(0)
}

fn verify(key: &Ed25519PublicKey, path: &Path) -> Result<i32, String> {
    let (image, dir, name) = open_image(path)?;
    let fail = |e: &dyn std::fmt::Display| format!("image {name:?} {e}");
    let signature = trust::read_signature(&dir, &name).map_err(|e| fail(&e))?;
    let signed = signature.verified_digest(key);
    let signed = signed.ok_or_else(|| {
        fail(
            &"is signed with a different key; pass the public key of the signer, or sign the image again \
         with lithos crypt sign",
        )
    })?;
    if image.digest().map_err(|e| fail(&e))? == signed {
        Ok(0)
    } else {
        Err(fail(&trust::DIGEST_MISMATCH))
    }
}

/// Opens the image named on the command line. Returns the image, its parent directory and its file name.
fn open_image(path: &Path) -> Result<(ImageDirOrFile, ConfinedRootDir, String), String> {
    let fail = |e: io::Error| format!("cannot open image {path:?}: {e}");
    let (dir, name) = open_parent(path).map_err(fail)?;
    let name = name.to_string_lossy().into_owned();
    Ok((ImageDirOrFile::open(&dir, &name).map_err(fail)?, dir, name))
}

fn private_keys(path: &Path) -> Result<Vec<Ed25519PrivateKey>, String> {
    let fail = |e: &dyn std::fmt::Display| format!("cannot use key file {path:?}: {e}");
    let file = fs::File::open(path).map_err(|e| fail(&e))?;
    let text = secrets::file::read_text(&file).map_err(|e| fail(&e))?;
    openssh::parse_private_keys(&text).map_err(|e| fail(&e))
}

fn decrypt(keys: &[Ed25519PrivateKey], data: Option<String>) -> Result<i32, String> {
    let value = read_input(data)?;
    let decrypted = decrypt_with_matching_key(keys, value.trim())
        .map_err(|e| format!("cannot decrypt the secret: {e}"))?;
    print_stderr(&format!("{}:\n", decrypted.namespace));
    print_secret(&decrypted.secret)
}

/// Decrypts the secret `value` with the matching key from `keys`. Does not check which namespace the secret
/// was encrypted for.
fn decrypt_with_matching_key(
    keys: &[secrets::Ed25519PrivateKey],
    value: &str,
) -> Result<DecryptedSecret, SecretDecryptError> {
    let encrypted = EncryptedSecret::parse(value)?;
    let matching = keys.iter().find(|key| encrypted.matches_key(key.public()));
    let key = matching
        .or(keys.first())
        .ok_or(SecretDecryptError::MissingInput)?;
    encrypted.decrypt(key)
}

fn check_key(key: &Ed25519PublicKey, data: Option<String>) -> Result<i32, String> {
    let value = read_input(data)?;
    let encrypted = EncryptedSecret::parse(value.trim()).map_err(|e| format!("invalid secret: {e}"))?;
    if encrypted.matches_key(key) {
        Ok(0)
    } else {
        Err(
            "the secret was encrypted for a different key; check --key-file, or encrypt the secret again \
         with `lithos crypt encrypt` and the same --key-file"
                .to_string(),
        )
    }
}

fn is_valid_namespace(text: &str) -> bool {
    text.bytes()
        .all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b))
}

fn public_key(path: &Path) -> Result<Ed25519PublicKey, String> {
    let text = fs::read_to_string(path).map_err(|e| format!("cannot read key file {path:?}: {e}"))?;
    openssh::parse_public_key(&text).map_err(|e| format!("cannot use key file {path:?}: {e}"))
}

/// Returns the value of `--data`, or else standard input without its trailing newline. Standard input is
/// safer, because command-line arguments are visible to all users.
fn read_input(data: Option<String>) -> Result<Zeroizing<String>, String> {
    if let Some(data) = data {
        return Ok(Zeroizing::new(data));
    }
    let mut bytes = Zeroizing::new(Vec::new());
    let mut input = io::stdin().lock().take(MAX_INPUT_BYTES + 1);
    input
        .read_to_end(&mut bytes)
        .map_err(|e| format!("cannot read from standard input: {e}"))?;
    if bytes.len() as u64 > MAX_INPUT_BYTES {
        return Err("standard input is larger than 1 MiB; store a larger secret in a volume".to_string());
    }
    let text = std::str::from_utf8(bytes.strip_suffix(b"\n").unwrap_or(&bytes)).map_err(
        |_| "standard input is not valid UTF-8; encode binary data first, for example with base64",
    )?;
    Ok(Zeroizing::new(text.to_string()))
}

/// Writes a secret to stdout. Unlike for ordinary messages, every write failure is an error.
///
/// Files and pipes receive the exact bytes. On a terminal, control characters are escaped, because the secret
/// may come from someone else.
fn print_secret(text: &str) -> Result<i32, String> {
    let printed = print_raw(text.as_bytes());
    printed
        .map(|()| 0)
        .map_err(|e| format!("cannot write to stdout: {e}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_namespace_names() {
        for good in ["", "a", "project1.web", "A_b-c"] {
            assert!(is_valid_namespace(good), "{good}");
        }
        for bad in ["a:b", " ", "é", "a/b", "\0"] {
            assert!(!is_valid_namespace(bad), "{bad}");
        }
    }
}

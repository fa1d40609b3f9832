//! Implements `lithos_crypt`, which encrypts, decrypts and checks container secrets, and signs images. It
//! needs no privileges and reads no configuration.

pub(super) mod flags;

use std::fs;
use std::io::{self, Read};
use std::path::Path;

use zeroize::Zeroizing;

use self::flags::{Opt, TOOL};
use super::image::{trust, Content};
use crate::cli::output::{complain, print_exactly};
use crate::cli::Parsed;
use crate::image::signature::Signature;
use crate::secrets::{self, openssh, Opened, PrivateKey, PublicKey, Reason, Sealed};
use crate::sys::fs::{replace, split};
use crate::sys::path::Root;

/// Runs `lithos_crypt` and returns its exit code.
pub fn main() -> i32 {
    TOOL.run(|parsed| {
        let command = parsed.positionals.first().map(String::as_str);
        match command {
            Some("encrypt") => encrypt(&parsed),
            Some("decrypt") => decrypt(&parsed),
            Some("sign") => sign(&parsed),
            Some("verify") => verify(&parsed),
            _ => check_key(&parsed),
        }
    })
}

fn encrypt(parsed: &Parsed<Opt>) -> Result<i32, String> {
    let namespace = parsed.last(Opt::Namespace).unwrap_or_default();
    if !is_namespace(namespace) {
        return Err(format!(
            "invalid namespace {namespace:?}: use only letters, digits, `_`, `.` and `-`"
        ));
    }
    let key = public_key(parsed)?;
    let data = data(parsed)?;
    if data.contains('\0') {
        return Err(
            "the secret contains a NUL byte, which is not allowed in an environment variable".to_string(),
        );
    }
    let secret = secrets::seal(&key, namespace, &data).map_err(|e| {
        format!(
            "cannot encrypt the secret: {e}; encryption needs random numbers, so check that no seccomp \
             filter blocks getrandom(2)"
        )
    })?;
    write(&(secret + "\n"))
}

/// Signs the image with the first key in the key file.
fn sign(parsed: &Parsed<Opt>) -> Result<i32, String> {
    let keys = private_keys(parsed)?;
    let (image, dir, name) = image(parsed)?;
    let digest = image
        .digest()
        .map_err(|e| format!("cannot read image {name:?}: {e}"))?;
    let signature = keys.first().and_then(|key| Signature::make(key, &digest));
    let signature = signature.ok_or(
        "the key file contains no key that can be used for signing; use an OpenSSH ed25519 private key",
    )?;
    let path = dir.path().join(format!("{name}.sig"));
    replace(&path, signature.to_string().as_bytes(), 0o644)
        .map_err(|e| format!("cannot write {path:?}: {e}"))?;
    Ok(0)
}

fn verify(parsed: &Parsed<Opt>) -> Result<i32, String> {
    let key = public_key(parsed)?;
    let (image, dir, name) = image(parsed)?;
    let fail = |e: &dyn std::fmt::Display| format!("image {name:?} {e}");
    let signature = trust::signature(&dir, &name).map_err(|e| fail(&e))?;
    let signed = signature.digest_by(&key);
    let signed = signed.ok_or_else(|| {
        fail(
            &"is signed with a different key; pass the public key of the signer, or sign the image again \
         with lithos crypt sign",
        )
    })?;
    match image.digest().map_err(|e| fail(&e))? == signed {
        true => Ok(0),
        false => Err(fail(&trust::ANOTHER)),
    }
}

/// Opens the image named on the command line. Returns the image, its parent directory and its file name.
fn image(parsed: &Parsed<Opt>) -> Result<(Content, Root, String), String> {
    let path = parsed.positionals.get(1).map(String::as_str).unwrap_or_default();
    let fail = |e: io::Error| format!("cannot open image {path:?}: {e}");
    let (dir, name) = split(Path::new(path)).map_err(fail)?;
    let name = name.to_string_lossy().into_owned();
    Ok((Content::find(&dir, &name).map_err(fail)?, dir, name))
}

fn private_keys(parsed: &Parsed<Opt>) -> Result<Vec<PrivateKey>, String> {
    let path = key_file(parsed)?;
    let fail = |e: &dyn std::fmt::Display| format!("cannot use key file {path:?}: {e}");
    let file = fs::File::open(path).map_err(|e| fail(&e))?;
    let text = secrets::file::text(&file).map_err(|e| fail(&e))?;
    openssh::private(&text).map_err(|e| fail(&e))
}

fn decrypt(parsed: &Parsed<Opt>) -> Result<i32, String> {
    let keys = private_keys(parsed)?;
    let value = data(parsed)?;
    let opened = first(&keys, value.trim()).map_err(|e| format!("cannot decrypt the secret: {e}"))?;
    complain(&format!("{}:\n", opened.namespace));
    write(&opened.secret)
}

/// Decrypts `value` with the matching key from `keys`, regardless of its namespace.
fn first(keys: &[secrets::PrivateKey], value: &str) -> Result<Opened, Reason> {
    let sealed = Sealed::parse(value)?;
    let fitting = keys.iter().find(|key| sealed.is_for(key.public()));
    let key = fitting.or(keys.first()).ok_or(Reason::Nothing)?;
    sealed.open(key)
}

fn check_key(parsed: &Parsed<Opt>) -> Result<i32, String> {
    let key = public_key(parsed)?;
    let value = data(parsed)?;
    let sealed = Sealed::parse(value.trim()).map_err(|e| format!("invalid secret: {e}"))?;
    match sealed.is_for(&key) {
        true => Ok(0),
        false => Err(
            "the secret was encrypted for a different key; encrypt it again with this public key".to_string(),
        ),
    }
}

fn is_namespace(text: &str) -> bool {
    text.bytes()
        .all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b))
}

fn key_file(parsed: &Parsed<Opt>) -> Result<&str, String> {
    parsed.last(Opt::File).ok_or("--key-file is required".to_string())
}

fn public_key(parsed: &Parsed<Opt>) -> Result<PublicKey, String> {
    let path = key_file(parsed)?;
    let text = fs::read_to_string(path).map_err(|e| format!("cannot read key file {path:?}: {e}"))?;
    openssh::public(&text).map_err(|e| format!("cannot use key file {path:?}: {e}"))
}

/// Returns the value of `--data`, or else standard input without its trailing newline. Standard input is
/// safer, because command-line arguments are visible to all users.
fn data(parsed: &Parsed<Opt>) -> Result<Zeroizing<String>, String> {
    if let Some(data) = parsed.last(Opt::Data) {
        return Ok(Zeroizing::new(data.to_string()));
    }
    let mut text = Zeroizing::new(String::new());
    let read = io::stdin().lock().take(1 << 20).read_to_string(&mut text);
    read.map_err(|e| format!("cannot read from standard input: {e}"))?;
    if text.ends_with('\n') {
        text.pop();
    }
    Ok(text)
}

/// Writes a secret to stdout. Unlike for ordinary messages, every write failure is an error.
///
/// Files and pipes receive the exact bytes. On a terminal, control characters are escaped, because the secret
/// may come from someone else.
fn write(text: &str) -> Result<i32, String> {
    let printed = print_exactly(text.as_bytes());
    printed
        .map(|()| 0)
        .map_err(|e| format!("cannot write to stdout: {e}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespaces() {
        for good in ["", "a", "project1.web", "A_b-c"] {
            assert!(is_namespace(good), "{good}");
        }
        for bad in ["a:b", " ", "é", "a/b", "\0"] {
            assert!(!is_namespace(bad), "{bad}");
        }
    }
}

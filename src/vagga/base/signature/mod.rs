//! Verifies OpenPGP signatures by running `gpgv` or `sqv`. Used for packed images, for the `InRelease` files
//! of Debian archives, and for `Release` files signed by `Release.gpg`.
//!
//! Only verified text is returned: the output of `gpgv`, or exactly the bytes that were passed to `sqv`.

pub mod armor;

use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use armor::{BEGIN_MESSAGE, dearmor, is_armored, split, split_detached};

/// The reason why signature verification of a file failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SignatureVerifyError {
    /// Neither `gpgv` nor `sqv` is installed.
    NoVerifier,
    /// The file has no signature.
    Unsigned,
    /// No key in the keyring signed the file. Holds the IDs of the signing keys, if known.
    UnknownKey(Vec<String>),
    /// The signature is valid but its key has expired, which is common for distribution releases that have
    /// reached end of life.
    ExpiredKey,
    /// Any other failure, such as an invalid signature or a malformed file.
    Bad(String),
}

impl std::fmt::Display for SignatureVerifyError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            SignatureVerifyError::NoVerifier => {
                f.write_str("neither gpgv nor sqv is installed, so signatures cannot be verified")
            }
            SignatureVerifyError::Unsigned => f.write_str("the file is not signed"),
            SignatureVerifyError::UnknownKey(keys) if keys.is_empty() => {
                f.write_str("it is not signed by any key in the keyring")
            }
            SignatureVerifyError::UnknownKey(keys) => write!(
                f,
                "it is signed by {}, which is not in the keyring",
                keys.join(", ")
            ),
            SignatureVerifyError::ExpiredKey => f.write_str("the signing key has expired"),
            SignatureVerifyError::Bad(reason) => f.write_str(reason),
        }
    }
}

/// The OpenPGP keys that are trusted to sign a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpenPgpKeyring {
    /// Key files in binary or armored form. A signature by a key in any of them is accepted.
    Files(Vec<PathBuf>),
    /// Binary keys that are embedded in this program.
    Shipped(&'static [u8]),
}

/// The external program that verifies OpenPGP signatures, with its path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpenPgpVerifier {
    Gpgv(PathBuf),
    Sqv(PathBuf),
}

impl OpenPgpVerifier {
    /// Searches `path` (the value of `PATH`) for `gpgv`, and then for `sqv`.
    pub fn find(path: &std::ffi::OsStr) -> Option<OpenPgpVerifier> {
        let find = |name: &str| sys::host_program::find_in(name, path);
        find("gpgv")
            .map(OpenPgpVerifier::Gpgv)
            .or_else(|| find("sqv").map(OpenPgpVerifier::Sqv))
    }
}

/// Verifies the clear-signed `file` and returns the signed text. `scratch` must be an existing directory that
/// is private to the caller. Temporary files in it are removed afterwards.
pub fn verify(
    verifier: &OpenPgpVerifier,
    keyring: &OpenPgpKeyring,
    file: &Path,
    scratch: &Path,
) -> Result<Vec<u8>, SignatureVerifyError> {
    let message = read(file)?;
    let signed = split(&message).ok_or_else(|| {
        SignatureVerifyError::Bad(
            "the file is not a valid signed message; expected exactly one `BEGIN PGP SIGNED MESSAGE` block \
             with its signature"
                .into(),
        )
    })?;
    with_keys(keyring, scratch, |keys, dir| match verifier {
        OpenPgpVerifier::Gpgv(program) => gpgv(program, keys, &message, dir),
        OpenPgpVerifier::Sqv(program) => {
            // The final newline belongs to the cleartext signature framework, not to the signed text (RFC
            // 9580 §7).
            let text = signed.text.strip_suffix(b"\n").unwrap_or(&signed.text);
            sqv(program, keys, text, &signed.signature, dir)?;
            Ok(signed.text.clone())
        }
    })
}

/// Verifies the release file of a Debian suite and returns the signed text. `file` is either an `InRelease`
/// file or a `Release` file with its signature appended.
pub fn verify_release(
    verifier: &OpenPgpVerifier,
    keyring: &OpenPgpKeyring,
    file: &Path,
    scratch: &Path,
) -> Result<Vec<u8>, SignatureVerifyError> {
    let message = read(file)?;
    if message.starts_with(BEGIN_MESSAGE.as_bytes()) {
        return verify(verifier, keyring, file, scratch);
    }
    let (text, signature) = split_detached(&message).ok_or(SignatureVerifyError::Unsigned)?;
    with_keys(keyring, scratch, |keys, dir| {
        match verifier {
            OpenPgpVerifier::Gpgv(program) => gpgv_detached(program, keys, text, signature, dir)?,
            OpenPgpVerifier::Sqv(program) => sqv(program, keys, text, signature, dir)?,
        }
        Ok(text.to_vec())
    })
}

fn read(file: &Path) -> Result<Vec<u8>, SignatureVerifyError> {
    fs::read(file)
        .map_err(|e| SignatureVerifyError::Bad(format!("cannot read the file {}: {e}", file.display())))
}

/// Calls `check` with the keys of `keyring` as files that `gpgv` and `sqv` can read, and with a temporary
/// directory.
fn with_keys(
    keyring: &OpenPgpKeyring,
    scratch: &Path,
    check: impl FnOnce(&[PathBuf], &Path) -> Result<Vec<u8>, SignatureVerifyError>,
) -> Result<Vec<u8>, SignatureVerifyError> {
    let dir = scratch.join("verify");
    fs::create_dir_all(&dir).map_err(|e| {
        SignatureVerifyError::Bad(format!(
            "cannot create the temporary directory {}: {e}",
            dir.display()
        ))
    })?;
    let result = binary_keyrings(keyring, &dir).and_then(|keys| check(&keys, &dir));
    if let Err(e) = fs::remove_dir_all(&dir) {
        log::warn!(
            "cannot remove {}: {e}; this leftover only uses disk space, and you can delete it",
            dir.display()
        );
    }
    result
}

fn gpgv(
    program: &Path,
    keys: &[PathBuf],
    message: &[u8],
    dir: &Path,
) -> Result<Vec<u8>, SignatureVerifyError> {
    let (input, output) = (dir.join("InRelease"), dir.join("Release"));
    write(&input, message)?;
    let mut args = gpgv_options(keys, dir);
    args.extend(["--output".into(), (&output).into(), "--".into(), input.into()]);
    let finished = run(program, &args)?;
    parse_gpgv_status(&String::from_utf8_lossy(&finished.stdout), 1)?;
    fs::read(&output).map_err(|e| {
        SignatureVerifyError::Bad(format!(
            "gpgv did not write the verified text: {e}; check free disk space and the gpgv installation"
        ))
    })
}

fn gpgv_detached(
    program: &Path,
    keys: &[PathBuf],
    text: &[u8],
    signature: &[u8],
    dir: &Path,
) -> Result<(), SignatureVerifyError> {
    let mut args = gpgv_options(keys, dir);
    args.push("--".into());
    args.extend(write_detached(text, signature, dir)?);
    let finished = run(program, &args)?;
    parse_gpgv_status(&String::from_utf8_lossy(&finished.stdout), 0).map(drop)
}

fn sqv(
    program: &Path,
    keys: &[PathBuf],
    text: &[u8],
    signature: &[u8],
    dir: &Path,
) -> Result<(), SignatureVerifyError> {
    let mut args = keyring_options(keys);
    args.extend(write_detached(text, signature, dir)?);
    let finished = run(program, &args)?;
    if finished.status.success() {
        Ok(())
    } else {
        Err(parse_sqv_error(&String::from_utf8_lossy(&finished.stderr)))
    }
}

/// Returns the `gpgv` arguments that send status lines to stdout and ignore the user's configuration.
fn gpgv_options(keys: &[PathBuf], dir: &Path) -> Vec<OsString> {
    let mut args = vec!["--status-fd".into(), "1".into(), "--homedir".into(), dir.into()];
    args.extend(keyring_options(keys));
    args
}

fn keyring_options(keys: &[PathBuf]) -> Vec<OsString> {
    keys.iter()
        .flat_map(|key| ["--keyring".into(), key.into()])
        .collect()
}

/// Writes the signature and the text to files. Returns their paths in the order that `gpgv` and `sqv` expect.
fn write_detached(text: &[u8], signature: &[u8], dir: &Path) -> Result<[OsString; 2], SignatureVerifyError> {
    let files = [dir.join("Release.gpg"), dir.join("Release")];
    write(&files[0], signature)?;
    write(&files[1], text)?;
    Ok(files.map(OsString::from))
}

/// Converts the stderr of a failed `sqv` into an error. `sqv` prints `Missing key FINGERPRINT, which is
/// needed…` for each unknown key.
fn parse_sqv_error(stderr: &str) -> SignatureVerifyError {
    let lower = stderr.to_ascii_lowercase();
    let unknown = lower.contains("missing key") || lower.contains("no key");
    if !unknown || lower.contains("bad signature") {
        let words: Vec<&str> = stderr.split_whitespace().collect();
        return SignatureVerifyError::Bad(format!("sqv: {}", words.join(" ")));
    }
    let is_key = |word: &&str| word.len() >= 16 && word.bytes().all(|b| b.is_ascii_hexdigit());
    let words = stderr.split(|c: char| !c.is_ascii_alphanumeric());
    SignatureVerifyError::UnknownKey(words.filter(is_key).map(str::to_string).collect())
}

fn run(program: &Path, args: &[OsString]) -> Result<std::process::Output, SignatureVerifyError> {
    Command::new(program)
        .args(args)
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .output()
        .map_err(|e| SignatureVerifyError::Bad(format!("cannot run {}: {e}", program.display())))
}

/// Parses the status lines of `gpgv` (GnuPG `doc/DETAILS`) and returns the fingerprints of the valid
/// signatures. At least one is required. `messages` is the expected number of inline signed texts.
fn parse_gpgv_status(status: &str, messages: usize) -> Result<Vec<String>, SignatureVerifyError> {
    let (mut good, mut unknown, mut other, mut expired) = (Vec::new(), Vec::new(), None, false);
    let (mut texts, mut announced) = (0, false);
    for line in status.lines().filter_map(|l| l.strip_prefix("[GNUPG:] ")) {
        let mut words = line.split(' ');
        match words.next().unwrap_or_default() {
            "PLAINTEXT" => texts += 1,
            "NEWSIG" => announced = false,
            "GOODSIG" => announced = true,
            "VALIDSIG" if announced => {
                let words: Vec<&str> = words.collect();
                // Hash algorithms 1, 2 and 3 are MD5, SHA-1 and RIPEMD-160 (RFC 9580 §9.5).
                match (words.first(), words.get(7)) {
                    (Some(_), Some(&("1" | "2" | "3"))) => {
                        other = Some("the signature uses a weak hash algorithm")
                    }
                    (Some(fingerprint), Some(_)) => good.push(fingerprint.to_string()),
                    _ => other = Some("gpgv reported a malformed signature"),
                }
            }
            "BADSIG" => {
                return Err(SignatureVerifyError::Bad(
                    "bad signature: the file was corrupted or modified after it was signed".into(),
                ));
            }
            "NO_PUBKEY" => unknown.push(words.next().unwrap_or_default().to_string()),
            "EXPKEYSIG" => expired = true,
            "EXPSIG" => other = Some("the signature has expired"),
            "REVKEYSIG" => other = Some("the signing key was revoked"),
            "NODATA" | "UNEXPECTED" | "BADARMOR" => other = Some("it has no valid OpenPGP signature"),
            _ => {}
        }
    }
    match (good.is_empty(), texts, other) {
        (false, n, _) if n == messages => Ok(good),
        (false, _, _) => Err(SignatureVerifyError::Bad(
            "the file contains several signed messages, but exactly one is expected".into(),
        )),
        (true, _, Some(reason)) => Err(SignatureVerifyError::Bad(reason.into())),
        (true, _, None) if expired => Err(SignatureVerifyError::ExpiredKey),
        (true, _, None) => Err(SignatureVerifyError::UnknownKey(unknown)),
    }
}

/// Returns the keyring as binary key files, as `gpgv` requires. ASCII-armored key files are decoded into
/// `dir`. Keys that are embedded in this program are also written to `dir`.
fn binary_keyrings(keyring: &OpenPgpKeyring, dir: &Path) -> Result<Vec<PathBuf>, SignatureVerifyError> {
    let files = match keyring {
        OpenPgpKeyring::Shipped(keys) => {
            let path = dir.join("shipped.gpg");
            write(&path, keys)?;
            return Ok(vec![path]);
        }
        OpenPgpKeyring::Files(files) => files,
    };
    let mut paths = Vec::new();
    for (nth, file) in files.iter().enumerate() {
        let read = fs::read(file).and_then(|b| Ok((b, fs::canonicalize(file)?)));
        let (bytes, path) = read
            .map_err(|e| SignatureVerifyError::Bad(format!("cannot read keyring {}: {e}", file.display())))?;
        if !is_armored(&bytes) {
            paths.push(path);
            continue;
        }
        let binary = dearmor(&bytes).ok_or_else(|| {
            SignatureVerifyError::Bad(format!(
                "keyring {} is not a valid armored key; export it again with `gpg --export --armor`",
                file.display()
            ))
        })?;
        let path = dir.join(format!("key{nth}.gpg"));
        write(&path, &binary)?;
        paths.push(path);
    }
    Ok(paths)
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), SignatureVerifyError> {
    fs::File::create(path)
        .and_then(|mut f| f.write_all(bytes))
        .map_err(|e| SignatureVerifyError::Bad(format!("cannot write {}: {e}", path.display())))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_missing_keys_from_sqv_output() {
        let key = "8338E8A2373583C10EDA78BFF58B00D8EEC9A9B9";
        let missing = format!("Missing key {key}, which is needed to verify signature.\n");
        assert_eq!(
            parse_sqv_error(&missing),
            SignatureVerifyError::UnknownKey(vec![key.to_string()])
        );
        let bad = format!("{missing}Bad signature from X:\n  Message has been manipulated\n");
        assert!(
            matches!(parse_sqv_error(&bad), SignatureVerifyError::Bad(reason) if reason.contains("manipulated"))
        );
        assert!(matches!(parse_sqv_error(""), SignatureVerifyError::Bad(_)));
    }

    const VALID: &str = "[GNUPG:] VALIDSIG FPR 2026-09-12 1 0 4 0 1 8 01 PRIMARY\n";

    #[test]
    fn parses_gpgv_status_lines() {
        let good = format!("[GNUPG:] PLAINTEXT 74 0 \n[GNUPG:] NEWSIG\n[GNUPG:] GOODSIG K name\n{VALID}");
        assert_eq!(parse_gpgv_status(&good, 1).unwrap(), ["FPR"]);
        let with_unknown = format!("{good}[GNUPG:] NEWSIG\n[GNUPG:] ERRSIG K2\n[GNUPG:] NO_PUBKEY K2\n");
        assert_eq!(parse_gpgv_status(&with_unknown, 1).unwrap(), ["FPR"]);
        assert!(matches!(
            parse_gpgv_status(&format!("{good}[GNUPG:] BADSIG K2 x\n"), 1),
            Err(SignatureVerifyError::Bad(_))
        ));
        assert!(parse_gpgv_status(&format!("{good}[GNUPG:] PLAINTEXT 74 0 \n"), 1).is_err());
        assert_eq!(
            parse_gpgv_status("[GNUPG:] NO_PUBKEY K2\n", 1),
            Err(SignatureVerifyError::UnknownKey(vec!["K2".into()]))
        );
        assert!(parse_gpgv_status("", 0).is_err());
        let expired = format!("[GNUPG:] PLAINTEXT 74 0 \n[GNUPG:] EXPKEYSIG K name\n{VALID}");
        assert_eq!(
            parse_gpgv_status(&expired, 1),
            Err(SignatureVerifyError::ExpiredKey)
        );
        let detached = good.replace("[GNUPG:] PLAINTEXT 74 0 \n", "");
        assert!(
            parse_gpgv_status(&detached, 0).is_ok()
                && parse_gpgv_status(&detached, 1).is_err()
                && parse_gpgv_status(&good, 0).is_err()
        );
        let sha1 = good.replace(" 8 01 ", " 2 01 ");
        assert!(parse_gpgv_status(&sha1, 1).is_err());
    }

    proptest! {
        #[test]
        fn never_panics(text in "[-A-Z ]{0,20}\n?[a-z\n -]{0,60}") {
            let _ = parse_gpgv_status(&text, 1);
        }
    }
}

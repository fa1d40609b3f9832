//! Parses the text formats of OpenPGP: clear-signed messages, texts with a detached signature, and armored
//! keys (RFC 9580 §6.2, §7).

use rustc_serialize::base64::FromBase64;

pub const BEGIN_MESSAGE: &str = "-----BEGIN PGP SIGNED MESSAGE-----";
const BEGIN_SIGNATURE: &str = "-----BEGIN PGP SIGNATURE-----";
const END_SIGNATURE: &str = "-----END PGP SIGNATURE-----";

/// A clear-signed OpenPGP message, split into text and signature.
#[derive(Debug, PartialEq, Eq)]
pub struct ClearSignedMessage {
    /// The signed text, with dash escaping removed and a trailing newline.
    pub text: Vec<u8>,
    /// The armored signature.
    pub signature: Vec<u8>,
}

/// Splits `message` into text and signature. Returns `None` unless it is exactly one clear-signed message
/// with nothing before or after it.
pub fn split(message: &[u8]) -> Option<ClearSignedMessage> {
    let message = std::str::from_utf8(message).ok()?;
    let mut lines = message.lines();
    if lines.next()?.trim_end() != BEGIN_MESSAGE {
        return None;
    }
    for header in lines.by_ref() {
        match header.trim_end() {
            "" => break,
            h if h.starts_with("Hash:") => {}
            _ => return None,
        }
    }
    let mut text = String::with_capacity(message.len());
    loop {
        let line = lines.next()?;
        if line.trim_end() == BEGIN_SIGNATURE {
            break;
        }
        let line = match line.strip_prefix("- ") {
            Some(escaped) => escaped,
            None if line.starts_with('-') => return None,
            None => line,
        };
        text.push_str(line.trim_end_matches([' ', '\t', '\r']));
        text.push('\n');
    }
    let mut signature = format!("{BEGIN_SIGNATURE}\n");
    loop {
        let line = lines.next()?.trim_end();
        signature.push_str(line);
        signature.push('\n');
        if line == END_SIGNATURE {
            break;
        }
    }
    let clean = lines.all(|l| l.trim().is_empty());
    clean.then(|| ClearSignedMessage {
        text: text.into_bytes(),
        signature: signature.into_bytes(),
    })
}

/// Concatenates a Debian `Release` file and its signature `Release.gpg`, so that both are always stored
/// together in one file.
pub fn append(mut text: Vec<u8>, signature: &[u8]) -> Vec<u8> {
    text.extend_from_slice(signature);
    text
}

/// Splits a Debian `Release` file with an appended signature into text and signature. The text consists of
/// `Name: value` fields, so it cannot contain the `BEGIN` line that starts the signature.
pub fn split_detached(message: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut at = 0;
    for line in message.split_inclusive(|byte| *byte == b'\n') {
        if line.trim_ascii_end() == BEGIN_SIGNATURE.as_bytes() {
            return message.split_at_checked(at);
        }
        at += line.len();
    }
    None
}

/// Returns the text of a signed message *without* verifying its signature. Used for package repositories that
/// are configured with `trusted: true`. Unsigned text is returned unchanged.
pub fn unverified_text(message: &[u8]) -> Vec<u8> {
    match split(message) {
        Some(signed) => signed.text,
        None => split_detached(message).map_or(message, |(text, _)| text).to_vec(),
    }
}

/// Returns `true` if a key file is ASCII-armored.
pub fn is_armored(bytes: &[u8]) -> bool {
    let head = bytes.get(..4096.min(bytes.len())).unwrap_or_default();
    String::from_utf8_lossy(head).contains("-----BEGIN PGP PUBLIC KEY BLOCK-----")
}

/// Decodes all armored key blocks of a file (RFC 9580 §6.2). The armor checksum is ignored.
pub fn dearmor(bytes: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(bytes).ok()?;
    let mut binary = Vec::new();
    let mut lines = text.lines().map(str::trim);
    while lines
        .by_ref()
        .any(|l| l == "-----BEGIN PGP PUBLIC KEY BLOCK-----")
    {
        let mut body = String::new();
        let mut in_headers = true;
        loop {
            let line = lines.next()?;
            if line.starts_with("-----END PGP") {
                break;
            }
            if in_headers && (line.is_empty() || line.contains(": ")) {
                in_headers = !line.is_empty();
            } else if !line.starts_with('=') {
                in_headers = false;
                body.push_str(line);
            }
        }
        binary.extend(body.from_base64().ok()?);
    }
    (!binary.is_empty()).then_some(binary)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn message(text: &str) -> String {
        format!("{BEGIN_MESSAGE}\nHash: SHA256\n\n{text}\n{BEGIN_SIGNATURE}\n\nabcd\n=x\n{END_SIGNATURE}\n")
    }

    #[test]
    fn splits_one_message_only() {
        let signed = split(message("Suite: a  \n- -x").as_bytes()).unwrap();
        assert_eq!(signed.text, b"Suite: a\n-x\n");
        assert!(
            signed
                .signature
                .ends_with(b"abcd\n=x\n-----END PGP SIGNATURE-----\n")
        );
        let twice = message("a") + &message("b");
        assert!(split(twice.as_bytes()).is_none());
        assert!(split(format!("x\n{}", message("a")).as_bytes()).is_none());
        assert!(split(message("-bad").as_bytes()).is_none());
        assert!(split(b"plain").is_none());
        assert_eq!(unverified_text(b"plain"), b"plain");
    }

    #[test]
    fn text_and_detached_signature_are_kept_together() {
        let signature = format!("{BEGIN_SIGNATURE}\n\nabcd\n{END_SIGNATURE}\n");
        let both = append(b"Suite: a\n".to_vec(), signature.as_bytes());
        assert_eq!(
            split_detached(&both),
            Some((&b"Suite: a\n"[..], signature.as_bytes()))
        );
        assert_eq!(unverified_text(&both), b"Suite: a\n");
        assert_eq!(split_detached(b"Suite: a\n"), None);
    }

    #[test]
    fn removes_armor() {
        let block = "-----BEGIN PGP PUBLIC KEY BLOCK-----\nVersion: x\n\nAQID\nBA==\n=abcd\n-----END PGP PUBLIC KEY BLOCK-----\n";
        assert!(is_armored(block.as_bytes()));
        assert_eq!(dearmor(block.as_bytes()).unwrap(), [1, 2, 3, 4]);
        assert_eq!(dearmor(block.repeat(2).as_bytes()).unwrap().len(), 8);
        let bare = block.replace("Version: x\n\n", "\n");
        assert_eq!(dearmor(bare.as_bytes()).unwrap(), [1, 2, 3, 4]);
        assert!(dearmor(b"nothing").is_none());
    }

    proptest! {
        #[test]
        fn never_panics(text in "[-A-Z ]{0,20}\n?[a-z\n -]{0,60}") {
            let _ = split(text.as_bytes());
            let _ = split_detached(text.as_bytes());
            let _ = dearmor(text.as_bytes());
        }
    }
}

//! Computes OpenPGP key fingerprints (RFC 9580 §5.5.4), to check that a key server returned the requested
//! key.

use rustc_serialize::hex::ToHex;
use sha1::Sha1;
use sha2::{Digest, Sha256};

/// OpenPGP packet tags for public keys and public subkeys.
const PUBLIC_KEY_TAGS: [u8; 2] = [6, 14];

/// Returns the uppercase fingerprints of all keys and subkeys in a binary key file. Data that cannot be
/// parsed is skipped.
pub fn fingerprints(binary: &[u8]) -> Vec<String> {
    let mut all = Vec::new();
    let mut rest = binary;
    while let Some((tag, body, after)) = parse_packet(rest) {
        if PUBLIC_KEY_TAGS.contains(&tag) {
            all.extend(fingerprint(body));
        }
        rest = after;
    }
    all
}

/// Returns whether any of `fingerprints` matches `key_id`, which is a full fingerprint or a suffix of one,
/// with an optional `0x` prefix.
pub fn matches(fingerprints: &[String], key_id: &str) -> bool {
    let key_id = normalize(key_id);
    fingerprints.iter().any(|f| f.ends_with(&key_id))
}

/// Converts a key ID or fingerprint to uppercase, and removes whitespace and the `0x` prefix.
pub fn normalize(key: &str) -> String {
    let hex: String = key.split_whitespace().collect();
    let hex = hex
        .strip_prefix("0x")
        .or_else(|| hex.strip_prefix("0X"))
        .unwrap_or(&hex);
    hex.to_ascii_uppercase()
}

/// Parses one OpenPGP packet (RFC 9580 §4.2). Returns its tag, its body and the remaining input, or `None` if
/// the input is empty or malformed.
fn parse_packet(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&first, rest) = bytes.split_first()?;
    if first & 0x80 == 0 {
        return None;
    }
    let (tag, length, rest) = if first & 0x40 != 0 {
        let (length, rest) = parse_new_format_length(rest)?;
        (first & 0x3f, length, rest)
    } else {
        let size = 1usize << (first & 3);
        if size > 4 {
            return None;
        }
        (
            (first >> 2) & 0xf,
            big_endian(rest.get(..size)?),
            rest.get(size..)?,
        )
    };
    Some((tag, rest.get(..length)?, rest.get(length..)?))
}

fn parse_new_format_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    match *bytes.first()? {
        first @ 0..=191 => Some((usize::from(first), bytes.get(1..)?)),
        first @ 192..=223 => {
            let second = usize::from(*bytes.get(1)?);
            Some((((usize::from(first) - 192) << 8) + second + 192, bytes.get(2..)?))
        }
        255 => Some((big_endian(bytes.get(1..5)?), bytes.get(5..)?)),
        // Key packets must not use partial body lengths.
        _ => None,
    }
}

fn big_endian(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |n, b| (n << 8) | usize::from(*b))
}

fn fingerprint(body: &[u8]) -> Option<String> {
    match body.first()? {
        4 => {
            let mut bytes = vec![0x99];
            bytes.extend(u16::try_from(body.len()).ok()?.to_be_bytes());
            bytes.extend(body);
            Some(Sha1::digest(&bytes).as_slice().to_hex().to_ascii_uppercase())
        }
        6 => {
            let mut digest = Sha256::new();
            digest.update([0x9b]);
            digest.update(u32::try_from(body.len()).ok()?.to_be_bytes());
            digest.update(body);
            Some(digest.finalize().as_slice().to_hex().to_ascii_uppercase())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn finds_debian_release_key_in_keyring() {
        let keys = fingerprints(include_bytes!(
            "../../../../../../assets/keyrings/debian-archive-keyring.gpg"
        ));
        // Debian Stable Release Key (13/trixie).
        assert!(matches(&keys, "41587F7DB8C774BCCF131416762F67A0B2C39DE4"));
        assert!(matches(&keys, "0x762f67a0b2c39de4"));
        assert!(matches(
            &keys,
            "4158 7F7D B8C7 74BC CF13 1416 762F 67A0 B2C3 9DE4"
        ));
        assert!(!matches(&keys, "0000000000000001"));
    }

    proptest! {
        #[test]
        fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = fingerprints(&bytes);
        }
    }
}

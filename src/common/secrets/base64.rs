//! Strict standard base64 with padding (RFC 4648 §4, §3.5). Line breaks, other alphabets and non-zero
//! trailing bits are rejected. Decoded data is zeroed when dropped.

use rustc_serialize::base64::{FromBase64, STANDARD, ToBase64};
use zeroize::Zeroizing;

/// Decodes `text`. Returns `None` unless `text` is canonical base64.
pub fn decode(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let bytes = Zeroizing::new(text.from_base64().ok()?);
    let reencoded = Zeroizing::new(bytes.to_base64(STANDARD));
    (reencoded.as_str() == text).then_some(bytes)
}

/// Encodes `bytes` as standard base64 with padding.
pub fn encode(bytes: &[u8]) -> String {
    bytes.to_base64(STANDARD)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn accepts_only_canonical_encoding() {
        assert_eq!(decode("YQ==").unwrap().as_slice(), b"a");
        assert_eq!(decode("").unwrap().as_slice(), b"");
        for bad in ["YQ", "YQ=", "YR==", "YQ==\n", "Y Q==", "-_8=", "YQ===", "=", "é"] {
            assert!(decode(bad).is_none(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn round_trip(bytes: Vec<u8>) {
            let decoded = decode(&encode(&bytes)).unwrap();
            prop_assert_eq!(decoded.as_slice(), bytes);
        }

        #[test]
        fn never_panics(text: String) {
            let _ = decode(&text);
        }
    }
}

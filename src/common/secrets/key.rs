//! ed25519 keys for signing and encryption. For encryption they are converted to curve25519 (RFC 7748) in the
//! same way as in libsodium.

use std::fmt;

use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use ring::signature::{ED25519, Ed25519KeyPair, UnparsedPublicKey};
use sha2::{Digest, Sha512};
use zeroize::Zeroizing;

/// An ed25519 public key, used to encrypt secrets and verify signatures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ed25519PublicKey {
    /// The ed25519 encoding, as stored in the key file.
    ed25519: [u8; 32],
    /// The same point converted to curve25519 (Montgomery form).
    montgomery: [u8; 32],
}

impl Ed25519PublicKey {
    /// Parses the 32 bytes of an ed25519 public key. Returns `None` if they do not encode a point on the
    /// curve.
    pub fn new(ed25519: [u8; 32]) -> Option<Ed25519PublicKey> {
        let mut y = ed25519;
        // Clear the sign bit of x. The conversion to curve25519 depends only on y: u = (1 + y) / (1 - y).
        y[31] &= 0x7f;
        let point = CompressedEdwardsY(y).decompress()?;
        Some(Ed25519PublicKey {
            ed25519,
            montgomery: point.to_montgomery().to_bytes(),
        })
    }

    /// Returns the key in its ed25519 encoding.
    pub fn ed25519(&self) -> &[u8; 32] {
        &self.ed25519
    }

    /// Returns whether `signature` is a valid signature of `message` for this key.
    pub fn verify_signature(&self, message: &[u8], signature: &[u8; 64]) -> bool {
        UnparsedPublicKey::new(&ED25519, &self.ed25519)
            .verify(message, signature)
            .is_ok()
    }

    pub(super) fn montgomery(&self) -> crypto_box::PublicKey {
        self.montgomery.into()
    }
}

/// An ed25519 private key and its public key, used to decrypt secrets and to sign. Zeroed when dropped.
#[derive(Clone)]
pub struct Ed25519PrivateKey {
    public: Ed25519PublicKey,
    montgomery: Zeroizing<[u8; 32]>,
    seed: Zeroizing<[u8; 32]>,
}

impl Ed25519PrivateKey {
    /// Derives the key pair from an ed25519 seed.
    pub fn from_seed(seed: &[u8; 32]) -> Option<Ed25519PrivateKey> {
        let mut hash = Zeroizing::new([0; 64]);
        Sha512::new_with_prefix(seed).finalize_into((&mut *hash).into());
        let mut scalar = Zeroizing::new([0; 32]);
        scalar
            .iter_mut()
            .zip(hash.iter())
            .for_each(|(to, from)| *to = *from);
        scalar[0] &= 248;
        scalar[31] &= 63;
        scalar[31] |= 64;
        let point = EdwardsPoint::mul_base_clamped(*scalar);
        Some(Ed25519PrivateKey {
            public: Ed25519PublicKey::new(point.compress().to_bytes())?,
            montgomery: scalar,
            seed: Zeroizing::new(*seed),
        })
    }

    /// Returns the corresponding public key.
    pub fn public(&self) -> &Ed25519PublicKey {
        &self.public
    }

    /// Signs `message` (RFC 8032). Returns `None` if the key is invalid.
    pub fn sign(&self, message: &[u8]) -> Option<[u8; 64]> {
        let pair = Ed25519KeyPair::from_seed_unchecked(&*self.seed).ok()?;
        pair.sign(message).as_ref().try_into().ok()
    }

    pub(super) fn seed(&self) -> &[u8; 32] {
        &self.seed
    }

    pub(super) fn montgomery(&self) -> crypto_box::SecretKey {
        crypto_box::SecretKey::from_bytes(*self.montgomery)
    }
}

/// Prints only the public key.
impl fmt::Debug for Ed25519PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrivateKey")
            .field("public", &self.public)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use rustc_serialize::hex::FromHex;

    use super::super::samples::{hex, seed};
    use super::*;

    #[test]
    fn matches_format_test_vector() {
        let key = Ed25519PrivateKey::from_seed(&seed()).unwrap();
        let public = "03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8";
        assert_eq!(hex(key.public().ed25519()), public);
        assert_eq!(
            hex(key.public().montgomery().as_bytes()),
            "4701d08488451f545a409fb58ae3e58581ca40ac3f7f114698cd71deac73ca01"
        );
        assert_eq!(
            hex(key.montgomery.as_slice()),
            "3894eea49c580aef816935762be049559d6d1440dede12e6a125f1841fff8e6f"
        );
        assert!(!format!("{key:?}").contains("3894"));
    }

    #[test]
    fn matches_first_rfc_8032_test_vector() {
        let seed: Vec<u8> = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60"
            .from_hex()
            .unwrap();
        let key = Ed25519PrivateKey::from_seed(&seed.try_into().unwrap()).unwrap();
        let signature = key.sign(b"").unwrap();
        assert_eq!(
            hex(&signature),
            "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e065224901555fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24655141438e7a100b"
        );
        assert!(
            key.public().verify_signature(b"", &signature)
                && !key.public().verify_signature(b"x", &signature)
        );
    }

    #[test]
    fn curve25519_conversion_ignores_sign_bit() {
        let mut bytes = *Ed25519PrivateKey::from_seed(&seed()).unwrap().public().ed25519();
        let plain = Ed25519PublicKey::new(bytes).unwrap();
        bytes[31] ^= 0x80;
        assert_eq!(Ed25519PublicKey::new(bytes).unwrap().montgomery, plain.montgomery);
        assert_eq!(
            Ed25519PublicKey::new([2; 32]).is_some(),
            CompressedEdwardsY([2; 32]).decompress().is_some()
        );
    }
}

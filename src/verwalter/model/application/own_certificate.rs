//! Validates a certificate that the owner provides, and protects its private key.
//!
//! The key is encrypted like an application's secret, so the sandbox file and the schedule need not be secret.

use common::secrets::{self, Ed25519PublicKey};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use super::sites::example_host;
use crate::secrets_key;

/// No application can have this name, so no container can decrypt the key.
const NAMESPACE: &str = "proxy/certificate";

/// Returns the value of `private-key`. `chain` and `key` are in PEM format.
pub fn encrypt_key(
    cluster_key: &Ed25519PublicKey,
    domain: &str,
    chain: &str,
    key: &str,
) -> Result<String, String> {
    check_key(parse_chain(domain, chain)?, key)?;
    secrets::encrypt_with_plain_hash(cluster_key, NAMESPACE, key)
        .map_err(|e| format!("cannot encrypt the private key: {e}"))
}

pub fn decrypt_key(domain: &str, chain: &str, encrypted: &str) -> Result<Zeroizing<String>, String> {
    let key = secrets::decrypt_value(&secrets_key::private_keys()?, encrypted, &[NAMESPACE]).map_err(|_| {
        "`private-key` was not encrypted for this cluster; add the certificate with `verwalter domains add`"
    })?;
    check_key(parse_chain(domain, chain)?, &key)?;
    Ok(key)
}

/// Returns the certificates of `chain`, whose first one must be issued for `domain`.
pub fn parse_chain(domain: &str, chain: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    if chain.contains("PRIVATE KEY") {
        return Err(
            "the certificate file also contains a private key; put the key into a file of its own".into(),
        );
    }
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
    let certificates = certificates.unwrap_or_default();
    let leaf = certificates
        .first()
        .and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
    let leaf = leaf.ok_or("cannot read the certificate; use an X.509 v3 certificate chain in PEM format")?;
    let name = ServerName::try_from(example_host(domain));
    if !name.is_ok_and(|name| rustls::client::verify_server_name(&leaf, &name).is_ok()) {
        return Err(format!(
            "the certificate is not issued for {domain}; the domain's own certificate must come first in the chain"
        ));
    }
    Ok(certificates)
}

fn check_key(chain: Vec<CertificateDer<'static>>, key: &str) -> Result<(), String> {
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).ok();
    let key = key.and_then(|key| rustls::crypto::ring::sign::any_supported_type(&key).ok()).ok_or(
        "cannot read the private key; use an RSA, P-256, P-384 or Ed25519 key in PEM format, without a passphrase",
    )?;
    CertifiedKey::new(chain, key).keys_match().map_err(|_| {
        "the private key belongs to another certificate; use the key of the signing request".into()
    })
}

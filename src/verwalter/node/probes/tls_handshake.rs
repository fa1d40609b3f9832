//! TLS connections to Caddy and to an application's own proxy. They never block, and accept any certificate.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use common::daemon::http_check::ByteStream;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme, StreamOwned};
use sys::connect;
use sys::time::MonotonicTime;

use super::certificate::CertificateValidity;

const TIMEOUT: Duration = Duration::from_secs(5);

static CLIENT_CONFIG: LazyLock<Result<Arc<ClientConfig>, rustls::Error>> = LazyLock::new(|| {
    // The provider with post-quantum algorithms takes minutes to compile.
    #[allow(deprecated)]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate(provider)))
        .with_no_client_auth();
    // A resumed session would show the certificate of an earlier handshake.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
});

#[derive(Debug, Clone, PartialEq)]
pub enum HandshakeError {
    /// The proxy does not work for any domain.
    NoProxy(String),
    /// The proxy has refused this domain, which it does without a certificate.
    Refused,
}

pub struct TlsHandshake {
    stream: TcpStream,
    session: ClientConnection,
    started_at: MonotonicTime,
}

impl TlsHandshake {
    pub fn begin(
        proxy: SocketAddr,
        domain: &str,
        now: MonotonicTime,
    ) -> Result<TlsHandshake, HandshakeError> {
        let name = ServerName::try_from(domain.to_owned()).map_err(|_| HandshakeError::Refused)?;
        let session = CLIENT_CONFIG
            .clone()
            .and_then(|config| ClientConnection::new(config, name));
        Ok(TlsHandshake {
            session: session.map_err(|e| HandshakeError::NoProxy(e.to_string()))?,
            stream: connect::begin(proxy).map_err(classify)?,
            started_at: now,
        })
    }

    pub fn started_at(&self) -> MonotonicTime {
        self.started_at
    }

    /// Returns `None` while the handshake is in progress.
    pub fn poll(&mut self, now: MonotonicTime) -> Option<Result<CertificateValidity, HandshakeError>> {
        let outcome = self.transfer();
        if let Some([leaf, ..]) = self.session.peer_certificates() {
            return Some(CertificateValidity::parse(leaf).ok_or(HandshakeError::Refused));
        }
        match outcome {
            Err(e) if e.kind() != io::ErrorKind::WouldBlock => Some(Err(classify(e))),
            _ if now >= self.started_at + TIMEOUT => Some(Err(HandshakeError::NoProxy(
                "Caddy does not respond on port 443".into(),
            ))),
            _ => None,
        }
    }

    fn transfer(&mut self) -> io::Result<()> {
        if connect::is_connected(&self.stream)? {
            while self.session.is_handshaking() {
                self.session.complete_io(&mut self.stream)?;
            }
        }
        Ok(())
    }
}

/// Starts TLS on the non-blocking `stream`.
pub fn connect(stream: TcpStream, host: &str) -> io::Result<Box<dyn ByteStream>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let session = CLIENT_CONFIG
        .clone()
        .and_then(|config| ClientConnection::new(config, name));
    Ok(Box::new(StreamOwned::new(
        session.map_err(io::Error::other)?,
        stream,
    )))
}

fn classify(error: io::Error) -> HandshakeError {
    let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref());
    match (tls_error, error.kind()) {
        (Some(rustls::Error::AlertReceived(_)), _) => HandshakeError::Refused,
        (_, io::ErrorKind::ConnectionRefused) => HandshakeError::NoProxy("Caddy is not running".into()),
        _ => HandshakeError::NoProxy(format!("a TLS handshake on port 443 failed ({error})")),
    }
}

/// The operator chooses the certificate authority, which this host need not trust. The connection stays within
/// the cluster, and carries at most a request for a public page.
#[derive(Debug)]
struct AnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: rustls::pki_types::UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    fn finish(mut handshake: TlsHandshake) -> HandshakeError {
        loop {
            if let Some(result) = handshake.poll(MonotonicTime::ZERO) {
                return result.unwrap_err();
            }
        }
    }

    #[test]
    fn a_missing_certificate_differs_from_a_frozen_or_dead_proxy() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let begin = || TlsHandshake::begin(address, "shop.example.com", MonotonicTime::ZERO);

        let mut handshake = begin().unwrap();
        let (mut server, _) = listener.accept().unwrap();
        assert_eq!(handshake.poll(MonotonicTime::ZERO), None);
        let frozen = HandshakeError::NoProxy("Caddy does not respond on port 443".into());
        assert_eq!(handshake.poll(MonotonicTime::ZERO + TIMEOUT), Some(Err(frozen)));

        let internal_error_alert = [21, 3, 3, 0, 2, 2, 80];
        server.write_all(&internal_error_alert).unwrap();
        assert_eq!(finish(handshake), HandshakeError::Refused);

        drop(listener);
        let dead = HandshakeError::NoProxy("Caddy is not running".into());
        assert_eq!(begin().map_or_else(|e| e, finish), dead);
    }
}

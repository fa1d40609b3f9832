//! The HTTP client for downloads. It uses the host's trust store and proxies, and supports timeouts,
//! resumption and retries.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sha2::{Digest, Sha256};
use ureq::http::header::{CONTENT_RANGE, ETAG, LAST_MODIFIED, LOCATION};
use ureq::http::{HeaderMap, Response, StatusCode};
use ureq::tls::RootCerts;
use ureq::Body;

use super::address::{escape, join, split_user};
use super::digest::hex;
use super::document::{self, Document};
use super::identity::{Identity, Login};
use super::patience::{Patience, Trouble};
use super::route::{Proxies, Routes};
use super::{trust, FetchError, OnProgress};

/// Amount of progress that resets the retry count. A long download may be interrupted any number of times as
/// long as it keeps advancing.
const GAIN: u64 = 1 << 20;
/// Maximum number of redirects in one request.
const REDIRECTS: u32 = 10;
const CHUNK: usize = 128 * 1024;

/// An HTTP client with a connection pool. Creating one reads the trust store, so reuse it for many files.
#[derive(Debug, Clone)]
pub struct Client {
    routes: Routes,
    /// Whether any CA certificates were found for verifying servers.
    trusts: bool,
    /// Whether redirects to unencrypted URLs are rejected.
    https_only: bool,
    /// Credentials for one server. They are never sent to other servers.
    identity: Option<Identity>,
}

/// The digest and size of a completed download.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetched {
    /// SHA-256 digest of the whole file, in lowercase hex.
    pub sha256: String,
    /// File size in bytes.
    pub size: u64,
}

/// The means of verifying that a partial download still matches the file on the server.
enum Validator {
    /// No validator is available, so a retry starts from the first byte.
    None,
    /// The server's `ETag` or `Last-Modified` value, sent as `If-Range`.
    Tag(String),
    /// The caller verifies the digest of the complete file.
    Digest,
}

impl Client {
    /// Creates a client that trusts the host's CA certificates.
    pub fn new(proxies: &Proxies) -> Client {
        Client::trusting(proxies, &[])
    }

    /// Creates a client that also trusts the certificates in any `*.crt` files in `directories`.
    pub fn trusting(proxies: &Proxies, directories: &[PathBuf]) -> Client {
        let mut certificates = trust::certificates();
        certificates.extend(directories.iter().flat_map(|dir| trust::in_directory(dir)));
        Client {
            trusts: !certificates.is_empty(),
            identity: None,
            https_only: false,
            routes: Routes::new(proxies, &RootCerts::new_with_certs(&certificates)),
        }
    }

    /// Returns a client that shares this connection pool and sends `value` as the `Authorization` header to
    /// the server of `url`.
    pub fn authorized(&self, url: &str, value: Option<String>) -> Client {
        Client {
            identity: Some(Identity::new(url, value, None)),
            ..self.clone()
        }
    }

    /// Returns a client that shares this connection pool and uses `authenticator` for 401 responses from the
    /// server of `url`.
    pub fn known_to(&self, url: &str, login: Arc<dyn Login>) -> Client {
        Client {
            identity: Some(Identity::new(url, None, Some(login))),
            ..self.clone()
        }
    }

    /// Fetches a small response into memory, regardless of its HTTP status. `accept` is the value of the
    /// `Accept` header.
    ///
    /// Fails if the body exceeds `limit` bytes. Errors are one line and name the URL.
    pub fn document(&self, url: &str, accept: &str, limit: u64) -> Result<Document, FetchError> {
        let headers = [("Accept", accept.to_owned())];
        document::read(url, limit, || self.answer(url, &headers))
    }

    /// Posts `form` to `url` without following redirects, and buffers the response like `get_buffered`.
    pub fn post(&self, url: &str, form: &str, limit: u64) -> Result<Document, FetchError> {
        let ask = || {
            let request = self.routes.agent_for(url).post(url);
            let request = request.header("Content-Type", "application/x-www-form-urlencoded");
            request.send(form).map_err(|e| self.trouble(&e))
        };
        document::read(url, limit, ask)
    }

    /// Makes the client reject redirects to unencrypted URLs.
    pub fn https_only(self) -> Client {
        Client {
            https_only: true,
            ..self
        }
    }

    /// Downloads `url` into the file `part`.
    ///
    /// If `resume` is set, the download continues after the existing contents of `part`. Set it only if the
    /// caller verifies the digest, because nothing else detects stale partial data.
    ///
    /// Transient errors are retried a few times, but most 4xx responses are not. Errors are one line and name
    /// the URL.
    pub fn download(
        &self,
        url: &str,
        part: &Path,
        resume: bool,
        limit: Option<u64>,
        progress: OnProgress,
    ) -> Result<Fetched, FetchError> {
        let mut file = open_part(part, resume).map_err(|e| FetchError(format!("{}: {e}", part.display())))?;
        let mut validator = if resume {
            Validator::Digest
        } else {
            Validator::None
        };
        let (mut patience, mut most) = (Patience::default(), 0);
        loop {
            let trouble = match self.attempt(url, &mut file, &mut validator, limit, progress) {
                Ok(fetched) => return Ok(fetched),
                Err(trouble) => trouble,
            };
            let have = file.metadata().map_or(0, |m| m.len());
            if have >= most + GAIN {
                patience.restore();
                most = have;
            }
            patience.wait(url, trouble)?;
        }
    }

    fn attempt(
        &self,
        url: &str,
        file: &mut File,
        validator: &mut Validator,
        limit: Option<u64>,
        progress: OnProgress,
    ) -> Result<Fetched, Trouble> {
        let mut have = file.metadata().map_or(0, |m| m.len());
        let mut headers = Vec::new();
        match validator {
            Validator::None => have = 0,
            Validator::Tag(tag) => headers.push(("If-Range", tag.clone())),
            Validator::Digest => {}
        }
        if have > 0 {
            headers.push(("Range", format!("bytes={have}-")));
        } else {
            headers.clear();
        }
        let mut response = self.answer(url, &headers)?;
        if response.status() == StatusCode::RANGE_NOT_SATISFIABLE && have > 0 {
            file.set_len(0).map_err(disk)?;
            return Err(Trouble::Passing(
                "the file on the server is shorter than what was already downloaded, so the partial \
                 download was discarded"
                    .into(),
            ));
        }
        Trouble::of(response.status(), response.headers())?;
        if response.status() != StatusCode::PARTIAL_CONTENT || !continues_at(response.headers(), have) {
            have = 0;
        }
        if !matches!(validator, Validator::Digest) {
            *validator = validator_of(response.headers()).map_or(Validator::None, Validator::Tag);
        }
        let total = response.body().content_length().map(|n| n + have);
        if limit.is_some_and(|limit| total.unwrap_or(0) > limit) {
            return Err(Trouble::Final(too_large(limit)));
        }
        let mut hash = restart(file, have).map_err(disk)?;
        let size = copy(
            response.body_mut().as_reader(),
            file,
            have,
            total,
            limit,
            &mut hash,
            progress,
        )?;
        Ok(Fetched {
            sha256: hex(&hash.finalize()),
            size,
        })
    }

    /// Sends a GET request, follows redirects and handles authentication challenges. Returns the final
    /// response.
    fn answer(&self, url: &str, headers: &[(&str, String)]) -> Result<Response<Body>, Trouble> {
        let (mut here, user) = split_user(&escape(url));
        let user = user.map(|user| Identity::of_user(&here, user));
        let known = user.as_ref().or(self.identity.as_ref());
        for _ in 0..=REDIRECTS {
            let identity = known.filter(|identity| identity.is_for(&here));
            let mut response = self.request(&here, headers, identity)?;
            if let (StatusCode::UNAUTHORIZED, Some(identity)) = (response.status(), identity) {
                let learnt = identity.answer(response.headers());
                if learnt.map_err(Trouble::Elsewhere)? {
                    response = self.request(&here, headers, Some(identity))?;
                }
            }
            let Some(location) = redirect(&response) else {
                return Ok(response);
            };
            here = join(&here, &escape(&location))
                .filter(|next| !self.https_only || next.starts_with("https://"))
                .ok_or_else(|| {
                    let wanted = if self.https_only {
                        "an https"
                    } else {
                        "an http or https"
                    };
                    Trouble::Final(format!(
                        "the server redirects to {location:?}, which is not {wanted} URL"
                    ))
                })?;
        }
        Err(Trouble::Final("too many redirects".into()))
    }

    fn request(
        &self,
        url: &str,
        headers: &[(&str, String)],
        identity: Option<&Identity>,
    ) -> Result<Response<Body>, Trouble> {
        let mut request = self.routes.agent_for(url).get(url);
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        if let Some(value) = identity.and_then(Identity::value) {
            request = request.header("Authorization", value);
        }
        request.call().map_err(|e| self.trouble(&e))
    }

    fn trouble(&self, error: &ureq::Error) -> Trouble {
        use ureq::Error;
        let text = error.to_string();
        match error {
            Error::Rustls(_) | Error::Tls(_) => Trouble::Final(self.about_trust(text)),
            // The TLS library reports errors during reads as `InvalidData`. The usual cause is an untrusted
            // certificate.
            Error::Io(e) if e.kind() == io::ErrorKind::InvalidData => Trouble::Final(self.about_trust(text)),
            Error::BadUri(_) | Error::Http(_) | Error::InvalidProxyUrl => Trouble::Final(text),
            _ => Trouble::Passing(text),
        }
    }

    fn about_trust(&self, text: String) -> String {
        if !self.trusts {
            return format!(
                "{text} (no CA certificates found on this host; install ca-certificates or set \
                 SSL_CERT_FILE)"
            );
        }
        format!(
            "{text} (if you trust this server, add its certificate to the host's CA certificates or set \
             SSL_CERT_FILE)"
        )
    }
}

/// Returns the `Location` header if `response` is a redirect.
fn redirect(response: &Response<Body>) -> Option<String> {
    let location = response.headers().get(LOCATION)?;
    matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308)
        .then(|| String::from_utf8_lossy(location.as_bytes()).into_owned())
}

fn open_part(part: &Path, resume: bool) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(!resume)
        .open(part)
}

/// Returns `true` if the `Content-Range` of a partial response starts at the requested `offset`.
fn continues_at(headers: &HeaderMap, have: u64) -> bool {
    let range = headers.get(CONTENT_RANGE).and_then(|v| v.to_str().ok());
    range.is_some_and(|r| {
        r.strip_prefix("bytes ")
            .is_some_and(|r| r.starts_with(&format!("{have}-")))
    })
}

/// Returns a value for `If-Range`: a strong entity tag, or else the modification date (RFC 9110 §13.1.5).
fn validator_of(headers: &HeaderMap) -> Option<String> {
    let text = |name| headers.get(name).and_then(|v| v.to_str().ok()).map(str::to_owned);
    text(ETAG)
        .filter(|tag| !tag.starts_with("W/"))
        .or_else(|| text(LAST_MODIFIED))
}

/// Truncates `file` to `offset` bytes, seeks to its end and returns a hasher that has consumed those bytes.
fn restart(file: &mut File, have: u64) -> io::Result<Sha256> {
    file.set_len(have)?;
    file.seek(SeekFrom::Start(0))?;
    let mut hash = Sha256::new();
    io::copy(&mut file.take(have), &mut hash)?;
    file.seek(SeekFrom::Start(have))?;
    Ok(hash)
}

/// Appends `body` to `file` and checks the resulting size against `total` and `limit`.
fn copy(
    mut body: impl Read,
    file: &mut File,
    mut have: u64,
    total: Option<u64>,
    limit: Option<u64>,
    hash: &mut Sha256,
    progress: OnProgress,
) -> Result<u64, Trouble> {
    let mut chunk = vec![0; CHUNK];
    loop {
        progress(have, total);
        let n = body
            .read(&mut chunk)
            .map_err(|e| Trouble::Passing(stopped(have, total, &e.to_string())))?;
        let Some(data) = chunk.get(..n).filter(|data| !data.is_empty()) else {
            break;
        };
        hash.update(data);
        file.write_all(data).map_err(disk)?;
        have += n as u64;
        if limit.is_some_and(|limit| have > limit) {
            return Err(Trouble::Final(too_large(limit)));
        }
    }
    match total {
        Some(total) if total != have => {
            Err(Trouble::Passing(stopped(have, Some(total), "connection closed")))
        }
        _ => Ok(have),
    }
}

pub(super) fn stopped(have: u64, total: Option<u64>, why: &str) -> String {
    match total {
        Some(total) => format!("the transfer stopped after {have} of {total} bytes: {why}"),
        None => format!("the transfer stopped after {have} bytes: {why}"),
    }
}

pub(super) fn too_large(limit: Option<u64>) -> String {
    format!(
        "the file is larger than the expected {} bytes",
        limit.unwrap_or(0)
    )
}

fn disk(error: io::Error) -> Trouble {
    Trouble::Final(format!("cannot write to the cache: {error}"))
}

//! The HTTP client for downloads. It uses the host's trust store and proxies, and supports timeouts,
//! resumption and retries.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use common::url::{escape, is_https, join, split_userinfo};
use sha2::{Digest, Sha256};
use ureq::Body;
use ureq::http::header::{CONTENT_RANGE, ETAG, LAST_MODIFIED, LOCATION};
use ureq::http::{HeaderMap, Response, StatusCode};
use ureq::tls::RootCerts;

use super::buffered::{self, BufferedHttpResponse};
use super::credentials::{HttpAuthenticator, OriginCredentials};
use super::digest::hex;
use super::retry::{DownloadAttemptError, DownloadRetryBudget};
use super::route::{HttpAgentPools, ProxySettingsSource};
use super::{DownloadProgressCallback, FileFetchError, trust_store};

/// The retry count of a download is reset after this many more bytes have been received. A long download may
/// therefore be interrupted any number of times as long as it keeps advancing.
const RETRY_RESET_BYTES: u64 = 1 << 20;
/// Maximum number of redirects in one request.
const MAX_REDIRECTS: u32 = 10;
const READ_BUFFER_BYTES: usize = 128 * 1024;

/// An HTTP client with a connection pool. Creating one reads the trust store, so reuse it for many files.
#[derive(Debug, Clone)]
pub struct DownloadClient {
    routes: HttpAgentPools,
    /// Whether any CA certificates were found for verifying servers.
    has_ca_certificates: bool,
    /// Whether redirects to unencrypted URLs are rejected.
    https_only: bool,
    /// Credentials for one server. They are never sent to other servers.
    credentials: Option<OriginCredentials>,
}

/// The digest and size of a completed download.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompletedDownload {
    /// SHA-256 digest of the whole file, in lowercase hex.
    pub sha256: String,
    /// File size in bytes.
    pub size: u64,
}

/// The way to verify, when a download is resumed, that the partial file still matches the file on the server.
enum DownloadResumeValidator {
    /// No validator is available, so a retry starts from the first byte.
    None,
    /// The server's `ETag` or `Last-Modified` value, sent as `If-Range`.
    Tag(String),
    /// The caller verifies the digest of the complete file.
    Digest,
}

impl DownloadClient {
    /// Creates a client that trusts the host's CA certificates.
    pub fn new(proxies: &ProxySettingsSource) -> DownloadClient {
        DownloadClient::with_extra_certificates(proxies, &[])
    }

    /// Creates a client that also trusts the certificates in any `*.crt` files in `directories`.
    pub fn with_extra_certificates(proxies: &ProxySettingsSource, directories: &[PathBuf]) -> DownloadClient {
        let mut certificates = trust_store::certificates();
        certificates.extend(
            directories
                .iter()
                .flat_map(|dir| trust_store::load_crt_files(dir)),
        );
        DownloadClient {
            has_ca_certificates: !certificates.is_empty(),
            credentials: None,
            https_only: false,
            routes: HttpAgentPools::new(proxies, &RootCerts::new_with_certs(&certificates)),
        }
    }

    /// Returns a client that shares this client's connection pool and sends `value` as the `Authorization`
    /// header to the server of `url`.
    pub fn with_authorization(&self, url: &str, value: Option<String>) -> DownloadClient {
        DownloadClient {
            credentials: Some(OriginCredentials::new(url, value, None)),
            ..self.clone()
        }
    }

    /// Returns a client that shares this connection pool and uses `authenticator` for 401 responses from the
    /// server of `url`.
    pub fn with_authenticator(&self, url: &str, authenticator: Arc<dyn HttpAuthenticator>) -> DownloadClient {
        DownloadClient {
            credentials: Some(OriginCredentials::new(url, None, Some(authenticator))),
            ..self.clone()
        }
    }

    /// Fetches a small response into memory, regardless of its HTTP status. `accept` is the value of the
    /// `Accept` header.
    ///
    /// Fails if the body exceeds `limit` bytes. Errors are one line and name the URL.
    pub fn get_buffered(
        &self,
        url: &str,
        accept: &str,
        limit: u64,
    ) -> Result<BufferedHttpResponse, FileFetchError> {
        let headers = [("Accept", accept.to_owned())];
        buffered::read(url, limit, || self.get_following_redirects(url, &headers))
    }

    /// Posts `form` to `url` without following redirects, and buffers the response like `get_buffered`.
    pub fn post(&self, url: &str, form: &str, limit: u64) -> Result<BufferedHttpResponse, FileFetchError> {
        let send = || {
            let request = self.routes.agent_for(url).post(url);
            let request = request.header("Content-Type", "application/x-www-form-urlencoded");
            request.send(form).map_err(|e| self.classify_error(&e))
        };
        buffered::read(url, limit, send)
    }

    /// Makes the client reject redirects to unencrypted URLs.
    pub fn https_only(self) -> DownloadClient {
        DownloadClient {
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
        progress: DownloadProgressCallback,
    ) -> Result<CompletedDownload, FileFetchError> {
        let mut file = open_part(part, resume)
            .map_err(|e| FileFetchError::Other(format!("cannot open {}: {e}", part.display())))?;
        let mut validator = if resume {
            DownloadResumeValidator::Digest
        } else {
            DownloadResumeValidator::None
        };
        let (mut retries, mut last_reset_offset) = (DownloadRetryBudget::default(), 0);
        loop {
            let error = match self.attempt(url, &mut file, &mut validator, limit, progress) {
                Ok(fetched) => return Ok(fetched),
                Err(error) => error,
            };
            let offset = file.metadata().map_or(0, |m| m.len());
            if offset >= last_reset_offset + RETRY_RESET_BYTES {
                retries.reset_attempts();
                last_reset_offset = offset;
            }
            retries.wait(url, error)?;
        }
    }

    fn attempt(
        &self,
        url: &str,
        file: &mut File,
        validator: &mut DownloadResumeValidator,
        limit: Option<u64>,
        progress: DownloadProgressCallback,
    ) -> Result<CompletedDownload, DownloadAttemptError> {
        let mut offset = file.metadata().map_or(0, |m| m.len());
        let mut headers = Vec::new();
        match validator {
            DownloadResumeValidator::None => offset = 0,
            DownloadResumeValidator::Tag(tag) => headers.push(("If-Range", tag.clone())),
            DownloadResumeValidator::Digest => {}
        }
        if offset > 0 {
            headers.push(("Range", format!("bytes={offset}-")));
        } else {
            headers.clear();
        }
        let mut response = self.get_following_redirects(url, &headers)?;
        if response.status() == StatusCode::RANGE_NOT_SATISFIABLE && offset > 0 {
            file.set_len(0).map_err(cache_write_error)?;
            return Err(DownloadAttemptError::Transient(
                "the file on the server is shorter than what was already downloaded, so the partial \
                 download was discarded; a retry downloads the whole file"
                    .into(),
            ));
        }
        DownloadAttemptError::check_status(response.status(), response.headers())?;
        let mut file_size = None;
        if response.status() == StatusCode::PARTIAL_CONTENT {
            let range = HttpContentRange::parse(response.headers());
            let Some(range) = range.filter(|range| range.start == offset || range.start == 0) else {
                file.set_len(0).map_err(cache_write_error)?;
                return Err(DownloadAttemptError::Transient(
                    "the server sent a part of the file that was not requested, so the partial download \
                     was discarded; a retry downloads the whole file"
                        .into(),
                ));
            };
            (offset, file_size) = (range.start, range.file_size);
        } else {
            offset = 0;
        }
        if !matches!(validator, DownloadResumeValidator::Digest) {
            *validator = if_range_value(response.headers())
                .map_or(DownloadResumeValidator::None, DownloadResumeValidator::Tag);
        }
        let total = file_size.or_else(|| Some(response.body().content_length()?.saturating_add(offset)));
        if limit.is_some_and(|limit| total.unwrap_or(0) > limit) {
            return Err(DownloadAttemptError::Permanent(too_large_message(limit)));
        }
        let mut hash = truncate_and_hash(file, offset).map_err(cache_write_error)?;
        let size = copy_body(
            response.body_mut().as_reader(),
            file,
            offset,
            total,
            limit,
            &mut hash,
            progress,
        )?;
        Ok(CompletedDownload {
            sha256: hex(&hash.finalize()),
            size,
        })
    }

    /// Sends a GET request, follows redirects and handles authentication challenges. Returns the final
    /// response.
    fn get_following_redirects(
        &self,
        url: &str,
        headers: &[(&str, String)],
    ) -> Result<Response<Body>, DownloadAttemptError> {
        let (mut current_url, user) = split_userinfo(&escape(url));
        let user = user.map(|user| OriginCredentials::basic(&current_url, user));
        let credentials = user.as_ref().or(self.credentials.as_ref());
        for _ in 0..=MAX_REDIRECTS {
            let identity = credentials.filter(|identity| identity.applies_to(&current_url));
            let mut response = self.request(&current_url, headers, identity)?;
            if let (StatusCode::UNAUTHORIZED, Some(identity)) = (response.status(), identity) {
                let has_new_credentials = identity.handle_challenge(response.headers());
                if has_new_credentials.map_err(DownloadAttemptError::Prerequisite)? {
                    response = self.request(&current_url, headers, Some(identity))?;
                }
            }
            let Some(location) = redirect_location(&response) else {
                return Ok(response);
            };
            current_url = join(&current_url, &escape(&location))
                .filter(|next| !self.https_only || is_https(next))
                .ok_or_else(|| {
                    let expected_scheme = if self.https_only {
                        "an https"
                    } else {
                        "an http or https"
                    };
                    DownloadAttemptError::Permanent(format!(
                        "the server redirects to {location:?}, which is not {expected_scheme} URL; use a \
                         URL that serves the file directly"
                    ))
                })?;
        }
        Err(DownloadAttemptError::Permanent(
            "too many redirects; use a URL that serves the file directly".into(),
        ))
    }

    fn request(
        &self,
        url: &str,
        headers: &[(&str, String)],
        identity: Option<&OriginCredentials>,
    ) -> Result<Response<Body>, DownloadAttemptError> {
        let mut request = self.routes.agent_for(url).get(url);
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        if let Some(value) = identity.and_then(OriginCredentials::authorization) {
            request = request.header("Authorization", value);
        }
        request.call().map_err(|e| self.classify_error(&e))
    }

    fn classify_error(&self, error: &ureq::Error) -> DownloadAttemptError {
        use ureq::Error;
        let text = error.to_string();
        match error {
            Error::Rustls(_) | Error::Tls(_) => {
                DownloadAttemptError::Permanent(self.add_certificate_hint(text))
            }
            // The TLS library reports errors during reads as `InvalidData`. The usual cause is an untrusted
            // certificate.
            Error::Io(e) if e.kind() == io::ErrorKind::InvalidData => {
                DownloadAttemptError::Permanent(self.add_certificate_hint(text))
            }
            Error::BadUri(_) | Error::Http(_) | Error::InvalidProxyUrl => {
                DownloadAttemptError::Permanent(text)
            }
            _ => DownloadAttemptError::Transient(text),
        }
    }

    fn add_certificate_hint(&self, text: String) -> String {
        if !self.has_ca_certificates {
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
pub(super) fn redirect_location(response: &Response<Body>) -> Option<String> {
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

/// The `Content-Range` header of a partial response (RFC 9110 §14.4).
struct HttpContentRange {
    /// Offset of the first byte of the body within the file.
    start: u64,
    /// Size of the whole file, if the server reports it. The body may end before the file does.
    file_size: Option<u64>,
}

impl HttpContentRange {
    fn parse(headers: &HeaderMap) -> Option<HttpContentRange> {
        let value = headers.get(CONTENT_RANGE)?.to_str().ok()?;
        let (start, rest) = value.strip_prefix("bytes ")?.split_once('-')?;
        Some(HttpContentRange {
            start: start.parse().ok()?,
            file_size: rest.split_once('/').and_then(|(_, size)| size.parse().ok()),
        })
    }
}

/// Returns a value for `If-Range`: a strong entity tag, or else the modification date (RFC 9110 §13.1.5).
fn if_range_value(headers: &HeaderMap) -> Option<String> {
    let text = |name| headers.get(name).and_then(|v| v.to_str().ok()).map(str::to_owned);
    text(ETAG)
        .filter(|tag| !tag.starts_with("W/"))
        .or_else(|| text(LAST_MODIFIED))
}

/// Truncates `file` to `offset` bytes, seeks to its end and returns a hasher that has consumed those bytes.
fn truncate_and_hash(file: &mut File, offset: u64) -> io::Result<Sha256> {
    file.set_len(offset)?;
    file.seek(SeekFrom::Start(0))?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 64 << 10];
    loop {
        match file.read(&mut buffer)? {
            0 => break,
            length => hash.update(&buffer[..length]),
        }
    }
    file.seek(SeekFrom::Start(offset))?;
    Ok(hash)
}

/// Appends `body` to `file` and checks the resulting size against `total` and `limit`.
fn copy_body(
    mut body: impl Read,
    file: &mut File,
    mut offset: u64,
    total: Option<u64>,
    limit: Option<u64>,
    hash: &mut Sha256,
    progress: DownloadProgressCallback,
) -> Result<u64, DownloadAttemptError> {
    let mut chunk = vec![0; READ_BUFFER_BYTES];
    loop {
        progress(offset, total);
        let n = body.read(&mut chunk).map_err(|e| {
            DownloadAttemptError::Transient(interrupted_message(offset, total, &e.to_string()))
        })?;
        let Some(data) = chunk.get(..n).filter(|data| !data.is_empty()) else {
            break;
        };
        hash.update(data);
        file.write_all(data).map_err(cache_write_error)?;
        offset += n as u64;
        if limit.is_some_and(|limit| offset > limit) {
            return Err(DownloadAttemptError::Permanent(too_large_message(limit)));
        }
    }
    match total {
        Some(total) if total != offset => Err(DownloadAttemptError::Transient(interrupted_message(
            offset,
            Some(total),
            "connection closed",
        ))),
        _ => Ok(offset),
    }
}

pub(super) fn interrupted_message(offset: u64, total: Option<u64>, reason: &str) -> String {
    match total {
        Some(total) => format!("the transfer stopped after {offset} of {total} bytes: {reason}"),
        None => format!("the transfer stopped after {offset} bytes: {reason}"),
    }
}

pub(super) fn too_large_message(limit: Option<u64>) -> String {
    format!(
        "the file is larger than the expected {} bytes; check the URL, or try another mirror",
        limit.unwrap_or(0)
    )
}

fn cache_write_error(error: io::Error) -> DownloadAttemptError {
    DownloadAttemptError::Permanent(format!(
        "cannot write to the cache: {error}; check the free space and permissions of the download \
         cache (.vagga/.cache, or the `cache-dir` setting)"
    ))
}

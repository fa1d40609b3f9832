//! Reads small HTTP responses into memory. The caller interprets the status code.

use std::io::Read;

use ureq::Body;
use ureq::http::Response;

use super::FileFetchError;
use super::client::{interrupted_message, too_large_message};
use super::retry::{DownloadAttemptError, DownloadRetryBudget};

/// The status and complete body of a small HTTP response.
#[derive(Debug)]
pub struct BufferedHttpResponse {
    /// HTTP status code.
    pub status: u16,
    pub body: Vec<u8>,
}

/// Calls `send` to make an HTTP request, retries on transient errors, and reads the response into memory. If
/// the last attempt still has an error status, returns that response.
pub fn read(
    url: &str,
    limit: u64,
    send: impl Fn() -> Result<Response<Body>, DownloadAttemptError>,
) -> Result<BufferedHttpResponse, FileFetchError> {
    let mut retries = DownloadRetryBudget::default();
    loop {
        match send().and_then(|response| read_body(response, limit)) {
            Err(error) => retries.wait(url, error)?,
            Ok((document, None)) => return Ok(document),
            Ok((document, Some(error))) => {
                if retries.wait(url, error).is_err() {
                    return Ok(document);
                }
            }
        }
    }
}

/// Reads the whole response. Also returns the retryable error that its status indicates, if any.
fn read_body(
    mut response: Response<Body>,
    limit: u64,
) -> Result<(BufferedHttpResponse, Option<DownloadAttemptError>), DownloadAttemptError> {
    let mut body = Vec::new();
    let mut reader = response.body_mut().as_reader().take(limit + 1);
    reader.read_to_end(&mut body).map_err(|e| {
        DownloadAttemptError::Transient(interrupted_message(body.len() as u64, None, &e.to_string()))
    })?;
    if body.len() as u64 > limit {
        return Err(DownloadAttemptError::Permanent(too_large_message(Some(limit))));
    }
    let error = DownloadAttemptError::check_status(response.status(), response.headers()).err();
    let document = BufferedHttpResponse {
        status: response.status().as_u16(),
        body,
    };
    Ok((
        document,
        error.filter(|error| !matches!(error, DownloadAttemptError::Rejected(_))),
    ))
}

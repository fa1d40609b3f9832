//! Reads small HTTP responses into memory. The caller interprets the status code.

use std::io::Read;

use ureq::http::Response;
use ureq::Body;

use super::client::{stopped, too_large};
use super::patience::{Patience, Trouble};
use super::FetchError;

/// The status and complete body of a small HTTP response.
#[derive(Debug)]
pub struct Document {
    /// HTTP status code.
    pub status: u16,
    pub body: Vec<u8>,
}

/// Calls `send` until the response is not a transient error. If the retries run out on an error status,
/// returns that last response.
pub fn read(
    url: &str,
    limit: u64,
    ask: impl Fn() -> Result<Response<Body>, Trouble>,
) -> Result<Document, FetchError> {
    let mut patience = Patience::default();
    loop {
        match ask().and_then(|response| whole(response, limit)) {
            Err(trouble) => patience.wait(url, trouble)?,
            Ok((document, None)) => return Ok(document),
            Ok((document, Some(trouble))) => {
                if patience.wait(url, trouble).is_err() {
                    return Ok(document);
                }
            }
        }
    }
}

/// Reads the whole response. Also returns the retryable error that its status indicates, if any.
fn whole(mut response: Response<Body>, limit: u64) -> Result<(Document, Option<Trouble>), Trouble> {
    let mut body = Vec::new();
    let mut reader = response.body_mut().as_reader().take(limit + 1);
    reader
        .read_to_end(&mut body)
        .map_err(|e| Trouble::Passing(stopped(body.len() as u64, None, &e.to_string())))?;
    if body.len() as u64 > limit {
        return Err(Trouble::Final(too_large(Some(limit))));
    }
    let trouble = Trouble::of(response.status(), response.headers()).err();
    let document = Document {
        status: response.status().as_u16(),
        body,
    };
    Ok((
        document,
        trouble.filter(|trouble| !matches!(trouble, Trouble::Final(_))),
    ))
}

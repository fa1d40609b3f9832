//! Retry and backoff policy for failed downloads.

use std::thread;
use std::time::Duration;

use common::cli::units;
use sys::calendar;
use ureq::http::header::RETRY_AFTER;
use ureq::http::{HeaderMap, StatusCode};

use super::FileFetchError;

/// Maximum number of attempts to start or resume a download.
const MAX_ATTEMPTS: u32 = 4;
/// Maximum total delay that a server may request with `Retry-After`.
const MAX_TOTAL_RETRY_AFTER: Duration = Duration::from_secs(180);
/// Retry delays of at least this length are logged as warnings.
const WARN_DELAY: Duration = Duration::from_secs(2);

/// The error of one download attempt, classified by whether a retry can help.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DownloadAttemptError {
    /// A temporary error that is worth retrying.
    Transient(String),
    /// The server is overloaded. Contains the `Retry-After` delay, if any.
    Busy(String, Option<Duration>),
    /// The server returned an error status that a retry cannot change.
    Rejected(StatusCode),
    /// Any other error that a retry cannot fix.
    Permanent(String),
    /// Another request that the download depends on has failed, such as the request for a token. The error
    /// already names that request.
    Prerequisite(FileFetchError),
}

impl DownloadAttemptError {
    /// Classifies an HTTP response by its status. Only 200 and 206 count as success.
    pub fn check_status(status: StatusCode, headers: &HeaderMap) -> Result<(), DownloadAttemptError> {
        let reason = || status_message(status);
        let after = headers.get(RETRY_AFTER).and_then(|v| v.to_str().ok());
        let after = after.and_then(|text| retry_after(text, calendar::now()));
        match status.as_u16() {
            200 | 206 => Ok(()),
            429 | 503 => Err(DownloadAttemptError::Busy(reason(), after)),
            408 | 425 | 500..=599 => match after {
                Some(_) => Err(DownloadAttemptError::Busy(reason(), after)),
                None => Err(DownloadAttemptError::Transient(reason())),
            },
            _ => Err(DownloadAttemptError::Rejected(status)),
        }
    }
}

pub fn status_message(status: StatusCode) -> String {
    format!("the server returned HTTP {status}")
}

/// Parses a `Retry-After` value, which is a number of seconds or a date (RFC 9110 §10.2.3).
fn retry_after(text: &str, now: i64) -> Option<Duration> {
    let seconds = text.trim().parse().ok();
    let seconds =
        seconds.or_else(|| u64::try_from(calendar::parse_http_date(text)?.saturating_sub(now).max(0)).ok());
    seconds.map(Duration::from_secs)
}

/// Tracks the failed attempts and server-requested delays of one download.
#[derive(Debug, Default)]
pub struct DownloadRetryBudget {
    failed_attempts: u32,
    waited: Duration,
}

impl DownloadRetryBudget {
    /// Sleeps until the next download attempt is due. Fails if `error` is permanent, or if the limit on
    /// attempts or on total delay has been reached.
    pub fn wait(&mut self, url: &str, error: DownloadAttemptError) -> Result<(), FileFetchError> {
        let (delay, reason) = match error {
            DownloadAttemptError::Prerequisite(error) => return Err(error),
            DownloadAttemptError::Rejected(status) => {
                let url = url.to_owned();
                return Err(FileFetchError::Rejected { url, status });
            }
            error => {
                let variant = match error {
                    DownloadAttemptError::Transient(_) | DownloadAttemptError::Busy(_, None) => {
                        FileFetchError::Unavailable
                    }
                    _ => FileFetchError::Other,
                };
                self.next_delay(error)
                    .map_err(|reason| variant(format!("cannot download {url}: {reason}")))?
            }
        };
        if delay >= WARN_DELAY {
            log::warn!("{url}: {reason}; retrying in {}", units::duration(delay))
        } else {
            log::info!("{url}: {reason}; retrying")
        }
        thread::sleep(delay);
        Ok(())
    }

    /// Resets the count of failed attempts after the download has made substantial progress.
    pub fn reset_attempts(&mut self) {
        self.failed_attempts = 0;
    }

    /// Returns the delay before the next attempt and the reason for the retry. Returns the reason as an error
    /// if no retry is allowed.
    fn next_delay(&mut self, error: DownloadAttemptError) -> Result<(Duration, String), String> {
        let (reason, unit) = match error {
            DownloadAttemptError::Permanent(reason) => return Err(reason),
            DownloadAttemptError::Rejected(status) => return Err(status_message(status)),
            DownloadAttemptError::Prerequisite(error) => return Err(error.to_string()),
            DownloadAttemptError::Busy(reason, Some(requested)) => {
                let delay = requested.max(Duration::from_secs(1));
                if delay > MAX_TOTAL_RETRY_AFTER.saturating_sub(self.waited) {
                    return Err(format!(
                        "{reason} and requested a delay of {}; try again later",
                        units::duration(delay)
                    ));
                }
                self.waited += delay;
                return Ok((delay, reason));
            }
            DownloadAttemptError::Busy(reason, None) => (reason, Duration::from_secs(1)),
            DownloadAttemptError::Transient(reason) => (reason, Duration::from_millis(200)),
        };
        self.failed_attempts += 1;
        if self.failed_attempts < MAX_ATTEMPTS {
            Ok((unit * (1 << self.failed_attempts), reason))
        } else {
            Err(reason)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn busy(seconds: u64) -> DownloadAttemptError {
        DownloadAttemptError::Busy("busy".into(), Some(Duration::from_secs(seconds)))
    }

    #[test]
    fn parses_retry_after_seconds_and_dates() {
        let now = 784_111_777;
        for (text, expected) in [
            ("5", Some(5)),
            (" 120 ", Some(120)),
            ("Sun, 06 Nov 1994 08:50:37 GMT", Some(60)),
            ("Sun, 06 Nov 1994 08:00:00 GMT", Some(0)),
            ("-5", None),
            ("soon", None),
        ] {
            assert_eq!(
                retry_after(text, now),
                expected.map(Duration::from_secs),
                "{text}"
            );
        }
    }

    #[test]
    fn honors_retry_after_up_to_total_limit() {
        let mut retries = DownloadRetryBudget::default();
        for _ in 0..3 {
            assert_eq!(retries.next_delay(busy(60)).unwrap().0, Duration::from_secs(60));
        }
        let error = retries.next_delay(busy(1)).unwrap_err();
        assert_eq!(error, "busy and requested a delay of 1s; try again later");
        assert!(DownloadRetryBudget::default().next_delay(busy(3600)).is_err());
    }

    #[test]
    fn backs_off_exponentially_for_limited_attempts() {
        let mut retries = DownloadRetryBudget::default();
        let mut next = || retries.next_delay(DownloadAttemptError::Transient("broken".into()));
        let delays = [next(), next(), next()].map(|delay| delay.unwrap().0.as_millis());
        assert_eq!(delays, [400, 800, 1600]);
        assert_eq!(next(), Err("broken".into()));
        retries.reset_attempts();
        let delay = retries
            .next_delay(DownloadAttemptError::Busy("busy".into(), None))
            .unwrap()
            .0;
        assert_eq!(delay, Duration::from_secs(2));
        assert!(
            retries
                .next_delay(DownloadAttemptError::Permanent("no".into()))
                .is_err()
        );
    }
}

//! Retry and backoff policy for failed downloads.

use std::thread;
use std::time::Duration;

use ureq::http::header::RETRY_AFTER;
use ureq::http::{HeaderMap, StatusCode};

use super::FetchError;
use crate::cli::units;
use crate::sys::calendar;

/// Maximum number of attempts to start or resume a download.
const ATTEMPTS: u32 = 4;
/// Maximum total delay that a server may request with `Retry-After`.
const PATIENCE: Duration = Duration::from_secs(180);
/// Retry delays of at least this length are logged as warnings.
const LONG: Duration = Duration::from_secs(2);

/// The error of one download attempt, classified by whether a retry can help.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trouble {
    /// A temporary error that is worth retrying.
    Passing(String),
    /// The server is overloaded. Contains the `Retry-After` delay, if any.
    Busy(String, Option<Duration>),
    /// An error that a retry cannot fix.
    Final(String),
    /// A prerequisite request failed, such as fetching a token. The error already names that request.
    Elsewhere(FetchError),
}

impl Trouble {
    /// Classifies an HTTP response by its status. Only 200 and 206 count as success.
    pub fn of(status: StatusCode, headers: &HeaderMap) -> Result<(), Trouble> {
        let why = || format!("the server returned HTTP {status}");
        let after = headers.get(RETRY_AFTER).and_then(|v| v.to_str().ok());
        let after = after.and_then(|text| retry_after(text, calendar::now()));
        match status.as_u16() {
            200 | 206 => Ok(()),
            429 | 503 => Err(Trouble::Busy(why(), after)),
            408 | 425 | 500..=599 => match after {
                Some(_) => Err(Trouble::Busy(why(), after)),
                None => Err(Trouble::Passing(why())),
            },
            _ => Err(Trouble::Final(why())),
        }
    }
}

/// Parses a `Retry-After` value, which is a number of seconds or a date (RFC 9110 §10.2.3).
fn retry_after(text: &str, now: i64) -> Option<Duration> {
    let seconds = text.trim().parse().ok();
    let seconds =
        seconds.or_else(|| u64::try_from(calendar::parse_mail_date(text)?.saturating_sub(now).max(0)).ok());
    seconds.map(Duration::from_secs)
}

/// Tracks the failed attempts and server-requested delays of one download.
#[derive(Debug, Default)]
pub struct Patience {
    failed: u32,
    waited: Duration,
}

impl Patience {
    /// Sleeps until the next attempt is due. Fails if `error` is permanent or the budget is exhausted.
    pub fn wait(&mut self, url: &str, trouble: Trouble) -> Result<(), FetchError> {
        let (pause, why) = match trouble {
            Trouble::Elsewhere(error) => return Err(error),
            trouble => self
                .pause(trouble)
                .map_err(|why| FetchError(format!("cannot download {url}: {why}")))?,
        };
        match pause >= LONG {
            true => log::warn!("{url}: {why}; retrying in {}", units::duration(pause)),
            false => log::info!("{url}: {why}; retrying"),
        }
        thread::sleep(pause);
        Ok(())
    }

    /// Resets the count of failed attempts after the download has made substantial progress.
    pub fn restore(&mut self) {
        self.failed = 0;
    }

    /// Returns the delay before the next attempt and the reason for the retry. Returns the reason as an error
    /// if no retry is allowed.
    fn pause(&mut self, trouble: Trouble) -> Result<(Duration, String), String> {
        let (why, unit) = match trouble {
            Trouble::Final(why) | Trouble::Elsewhere(FetchError(why)) => return Err(why),
            Trouble::Busy(why, Some(asked)) => {
                let pause = asked.max(Duration::from_secs(1));
                if pause > PATIENCE.saturating_sub(self.waited) {
                    return Err(format!(
                        "{why} and requested a delay of {}; try again later",
                        units::duration(pause)
                    ));
                }
                self.waited += pause;
                return Ok((pause, why));
            }
            Trouble::Busy(why, None) => (why, Duration::from_secs(1)),
            Trouble::Passing(why) => (why, Duration::from_millis(200)),
        };
        self.failed += 1;
        match self.failed < ATTEMPTS {
            true => Ok((unit * (1 << self.failed), why)),
            false => Err(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn busy(seconds: u64) -> Trouble {
        Trouble::Busy("busy".into(), Some(Duration::from_secs(seconds)))
    }

    #[test]
    fn seconds_and_dates() {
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
    fn a_server_is_waited_for_as_long_as_it_asks_within_reason() {
        let mut patience = Patience::default();
        for _ in 0..3 {
            assert_eq!(patience.pause(busy(60)).unwrap().0, Duration::from_secs(60));
        }
        let error = patience.pause(busy(1)).unwrap_err();
        assert_eq!(error, "busy and requested a delay of 1s; try again later");
        assert!(Patience::default().pause(busy(3600)).is_err());
    }

    #[test]
    fn attempts_are_few_and_further_and_further_apart() {
        let mut patience = Patience::default();
        let mut next = || patience.pause(Trouble::Passing("broken".into()));
        let pauses = [next(), next(), next()].map(|pause| pause.unwrap().0.as_millis());
        assert_eq!(pauses, [400, 800, 1600]);
        assert_eq!(next(), Err("broken".into()));
        patience.restore();
        let pause = patience.pause(Trouble::Busy("busy".into(), None)).unwrap().0;
        assert_eq!(pause, Duration::from_secs(2));
        assert!(patience.pause(Trouble::Final("no".into())).is_err());
    }
}

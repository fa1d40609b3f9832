//! Waits for a condition that no descriptor signals, by checking it at an interval until a deadline.
//!
//! The condition is checked at once, and a last time after the deadline, so a slow host cannot cause a timeout
//! without a check. These functions block, and therefore do not belong in the event loop of a daemon.

use std::convert::Infallible;
use std::thread;
use std::time::{Duration, Instant};

/// Returns the first value that `attempt` produces, or `None` after `timeout`. An error ends the wait.
pub fn wait_for<T, E>(
    timeout: Duration,
    interval: Duration,
    mut attempt: impl FnMut() -> Result<Option<T>, E>,
) -> Result<Option<T>, E> {
    let deadline = Instant::now() + timeout;
    loop {
        let value = attempt()?;
        if value.is_some() || Instant::now() >= deadline {
            return Ok(value);
        }
        thread::sleep(interval);
    }
}

/// Returns `false` if `is_done` has not become true within `timeout`. An error ends the wait.
pub fn try_wait_until<E>(
    timeout: Duration,
    interval: Duration,
    mut is_done: impl FnMut() -> Result<bool, E>,
) -> Result<bool, E> {
    let value = wait_for(timeout, interval, || Ok(is_done()?.then_some(())))?;
    Ok(value.is_some())
}

/// Like [`try_wait_until`], for a condition that cannot fail.
pub fn wait_until(timeout: Duration, interval: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    try_wait_until(timeout, interval, || Ok::<bool, Infallible>(is_done())) == Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(1);
    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn a_value_or_an_error_ends_the_wait() {
        let mut results = [Ok(None), Ok(Some(7)), Ok(None), Err("failed")].into_iter();
        assert_eq!(wait_for(LONG, INTERVAL, || results.next().unwrap()), Ok(Some(7)));
        assert_eq!(
            wait_for(LONG, INTERVAL, || results.next().unwrap()),
            Err("failed")
        );
    }

    #[test]
    fn the_condition_is_checked_until_the_timeout_and_at_least_once() {
        let start = Instant::now();
        assert!(!wait_until(INTERVAL * 20, INTERVAL, || false));
        assert!(start.elapsed() >= INTERVAL * 20);
        assert!(wait_until(Duration::ZERO, INTERVAL, || true));
    }
}

//! Assigns Caddy's requests to their applications, counts the responses, and detects sustained server errors.

use std::collections::BTreeMap;
use std::time::Duration;

use sys::time::MonotonicTime;
use verwalter_model::application::request_log::{self, LoggedRequest};
use verwalter_model::instances::ClusterProblemKind;

use super::proxy_log::ProxyLogFollower;
use super::CheckFailure;
use crate::network::topology::NetworkTopology;

pub const DURATION_BOUNDS_SECS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// Errors matter from one in this many responses.
const RESPONSES_PER_ERROR: u64 = 20;
const MIN_FAILING_ROUNDS: u32 = 5;
const MIN_OUTAGE: Duration = Duration::from_secs(20);
const MIN_RECOVERY: Duration = Duration::from_secs(10);
/// An outage also ends if no request shows whether it continues.
const MAX_TIME_BETWEEN_ERRORS: Duration = Duration::from_secs(300);

/// The responses of one application during one round of checks.
#[derive(Debug, Default, PartialEq)]
pub struct ResponseCounts {
    /// From 1xx to 5xx.
    pub by_status_class: [u64; 5],
    /// The last bucket has the durations above all bounds.
    pub by_duration: [u64; DURATION_BOUNDS_SECS.len() + 1],
    pub duration_sum_secs: f64,
}

impl ResponseCounts {
    fn add(&mut self, request: &LoggedRequest<'_>) {
        let class = usize::from(request.status / 100).clamp(1, 5);
        self.by_status_class[class - 1] += 1;
        // The duration of a WebSocket is not a response time.
        if class > 1 {
            self.by_duration[DURATION_BOUNDS_SECS.partition_point(|bound| *bound < request.duration_secs)] +=
                1;
            self.duration_sum_secs += request.duration_secs;
        }
    }
}

/// A period in which a significant share of the responses are server errors.
#[derive(Debug, Default)]
struct ErrorPeriod {
    /// The times of the first and the last failing round.
    span: Option<(MonotonicTime, MonotonicTime)>,
    failing_rounds: u32,
    errors: u64,
    /// The number of responses within `span`.
    responses: u64,
    later_responses: u64,
}

impl ErrorPeriod {
    fn record(&mut self, responses: u64, errors: u64, now: MonotonicTime) {
        if errors > 0 && errors * RESPONSES_PER_ERROR >= responses {
            self.span = Some((self.span.map_or(now, |(first, _)| first), now));
            self.failing_rounds += 1;
            self.errors += errors;
            self.responses += std::mem::take(&mut self.later_responses) + responses;
        } else if self.span.is_some() {
            self.later_responses += responses;
        }
        let Some((_, last)) = self.span else { return };
        // At the earlier error rate, the later responses would have included five errors.
        let has_recovered =
            now >= last + MIN_RECOVERY && self.later_responses >= 5 * self.responses / self.errors;
        let is_diluted = self.errors * RESPONSES_PER_ERROR < self.responses;
        if has_recovered || is_diluted || now >= last + MAX_TIME_BETWEEN_ERRORS {
            *self = ErrorPeriod::default();
        }
    }

    fn is_outage(&self) -> bool {
        self.failing_rounds >= MIN_FAILING_ROUNDS
            && self.span.is_some_and(|(first, last)| last >= first + MIN_OUTAGE)
    }
}

#[derive(Default)]
pub struct ResponseMonitor {
    log: Option<ProxyLogFollower>,
    errors: BTreeMap<String, ErrorPeriod>,
}

impl ResponseMonitor {
    /// Returns the responses since the last round, for each application that has a domain.
    pub fn run_round(
        &mut self,
        topology: &NetworkTopology,
        now: MonotonicTime,
    ) -> BTreeMap<String, ResponseCounts> {
        let (mut owners, mut requests) = (BTreeMap::new(), BTreeMap::new());
        for (name, _, network) in topology.networks() {
            owners.extend(network.domains.keys().map(|domain| (domain.as_str(), name)));
        }
        // Caddy creates the file at the first request.
        let _ = self.log.get_or_insert_default().read_new_lines(|line| {
            let Some(request) = LoggedRequest::parse(line) else {
                return;
            };
            let domain = request.domain();
            let by_wildcard = || owners.get(&*format!("*.{}", domain.split_once('.')?.1));
            if let Some(name) = owners.get(&*domain).or_else(by_wildcard) {
                let (counts, lines): &mut (ResponseCounts, String) = requests.entry(*name).or_default();
                counts.add(&request);
                lines.push_str(line);
            }
        });
        let (mut all_counts, mut previous) = (BTreeMap::new(), std::mem::take(&mut self.errors));
        for (name, _, network) in topology
            .networks()
            .filter(|(_, _, network)| !network.domains.is_empty())
        {
            let (counts, lines) = requests.remove(name).unwrap_or_default();
            if let Some(log) = request_log::path(name).filter(|_| !lines.is_empty()) {
                // A full disk has its own alert.
                request_log::append(&log, &lines)
                    .unwrap_or_else(|e| log::debug!("cannot write {}: {e}", log.display()));
            }
            if network.maintenance.is_none() && !network.services.is_empty() {
                let mut errors = previous.remove(name).unwrap_or_default();
                errors.record(
                    counts.by_status_class.iter().sum(),
                    counts.by_status_class[4],
                    now,
                );
                self.errors.insert(name.into(), errors);
            }
            all_counts.insert(name.to_owned(), counts);
        }
        all_counts
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = CheckFailure> + '_ {
        let failing = self.errors.iter().filter(|(_, errors)| errors.is_outage());
        failing.map(|(name, _)| CheckFailure {
            kind: ClusterProblemKind::Responses,
            subject: subject(name),
            text: format!(
                "returns server errors (5xx) for at least {}% of the requests to {name}; see `vagga --on {name} _logs {}`",
                100 / RESPONSES_PER_ERROR, request_log::PROCESS_NAME
            ),
        })
    }
}

pub fn subject(application: &str) -> String {
    format!("requests to {application}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first and the last second of the outage. `traffic` maps a second to its responses and errors.
    fn outage(traffic: impl Fn(u64) -> (u64, bool)) -> Option<(u64, u64)> {
        let mut period = ErrorPeriod::default();
        let seconds = Vec::from_iter((0..1000).step_by(2).filter(|second| {
            let (responses, is_failing) = traffic(*second);
            // A busy site always has a few errors.
            let errors = if is_failing { responses } else { responses / 100 };
            period.record(responses, errors, MonotonicTime::from_millis(second * 1000));
            period.is_outage()
        }));
        Some((*seconds.first()?, *seconds.last()?))
    }

    #[test]
    fn only_sustained_errors_are_an_outage() {
        assert_eq!(
            outage(|second| (1000, (100..=200).contains(&second))),
            Some((120, 208))
        );
        assert_eq!(outage(|second| (1000, second % 60 < 10)), None);
        assert_eq!(outage(|second| (1, second % 100 == 0)), None);
        // A quiet site has one visitor per minute, and then none.
        assert_eq!(
            outage(|second| (u64::from(second % 60 == 0 && second <= 300), true)),
            Some((240, 598))
        );
    }
}

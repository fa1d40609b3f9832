//! Follows the request logs, counts each application's responses, and detects sustained server errors.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::Duration;

use super::CheckFailure;
use crate::sys::time::MonotonicTime;
use crate::verwalter::applications::model::request_log::{self, LoggedRequest};
use crate::verwalter::applications::templates::topology::NetworkTopology;
use crate::verwalter::instances::ClusterProblemKind;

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

struct LogFollower {
    path: PathBuf,
    file: Option<BufReader<File>>,
    partial_line: Vec<u8>,
}

impl LogFollower {
    /// Skips the existing lines, which an earlier run of the daemon has counted.
    fn new(path: PathBuf) -> LogFollower {
        let mut follower = LogFollower {
            path,
            file: None,
            partial_line: Vec::new(),
        };
        follower.file = follower.open(SeekFrom::End(0)).ok();
        follower
    }

    fn open(&self, start: SeekFrom) -> io::Result<BufReader<File>> {
        // The directory belongs to Caddy's user.
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let mut file = OpenOptions::new()
            .read(true)
            .custom_flags(flags)
            .open(&self.path)?;
        file.seek(start)?;
        Ok(BufReader::new(file))
    }

    fn count_new_lines(&mut self, counts: &mut ResponseCounts) -> io::Result<()> {
        let current = fs::metadata(&self.path)?;
        let is_same_file = match &mut self.file {
            Some(file) => {
                file.get_ref().metadata()?.ino() == current.ino() && file.stream_position()? <= current.len()
            }
            None => false,
        };
        if !is_same_file {
            self.read_to_end(counts)?;
            self.partial_line.clear();
            self.file = Some(self.open(SeekFrom::Start(0))?);
        }
        self.read_to_end(counts)
    }

    fn read_to_end(&mut self, counts: &mut ResponseCounts) -> io::Result<()> {
        let (Some(file), line) = (&mut self.file, &mut self.partial_line) else {
            return Ok(());
        };
        while file.read_until(b'\n', line)? > 0 && line.ends_with(b"\n") {
            if let Some(request) = std::str::from_utf8(line).ok().and_then(LoggedRequest::parse) {
                counts.add(&request);
            }
            line.clear();
        }
        Ok(())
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
    applications: BTreeMap<String, (LogFollower, ErrorPeriod)>,
}

impl ResponseMonitor {
    /// Returns the responses since the last round, for each application that has a domain.
    pub fn run_round(
        &mut self,
        topology: &NetworkTopology,
        now: MonotonicTime,
    ) -> BTreeMap<String, ResponseCounts> {
        let mut all_counts = BTreeMap::new();
        for (name, _, network) in topology.networks() {
            let Some(path) = request_log::path(name).filter(|_| !network.domains.is_empty()) else {
                continue;
            };
            let entry = self.applications.entry(name.into());
            let (log, errors) = entry.or_insert_with(|| (LogFollower::new(path), ErrorPeriod::default()));
            let mut counts = ResponseCounts::default();
            // Caddy creates the file at the first request.
            let _ = log.count_new_lines(&mut counts);
            let is_closed = network.maintenance.is_some() || network.services.is_empty();
            if is_closed {
                *errors = ErrorPeriod::default();
            } else {
                errors.record(
                    counts.by_status_class.iter().sum(),
                    counts.by_status_class[4],
                    now,
                );
            }
            all_counts.insert(name.to_owned(), counts);
        }
        self.applications.retain(|name, _| all_counts.contains_key(name));
        all_counts
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = CheckFailure> + '_ {
        let failing = self
            .applications
            .iter()
            .filter(|(_, (_, errors))| errors.is_outage());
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
    use std::io::Write;

    use super::*;
    use crate::sys::fs::tests::TestTempDir;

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

    #[test]
    fn each_new_line_counts_once_across_rotation_and_truncation() {
        let dir = TestTempDir::new();
        let path = dir.0.join("log");
        let line = |status: u16| {
            let request = r#"{"remote_ip":"::1","method":"GET","host":"a.org","uri":"/\"x"}"#;
            format!("{{\"ts\":1.5,\"request\":{request},\"duration\":0.25,\"size\":1,\"status\":{status}}}\n")
        };
        let append = |text: &str| {
            let mut file = OpenOptions::new().append(true).create(true).open(&path).unwrap();
            file.write_all(text.as_bytes()).unwrap();
        };
        append(&line(200));
        let (mut follower, mut counts) = (LogFollower::new(path.clone()), ResponseCounts::default());
        append(&line(200)[..30]);
        follower.count_new_lines(&mut counts).unwrap();
        append(&line(200)[30..]);
        fs::rename(&path, dir.0.join("old")).unwrap();
        append(&(line(502) + "damaged\n" + &line(0)));
        follower.count_new_lines(&mut counts).unwrap();
        fs::write(&path, line(404)).unwrap();
        follower.count_new_lines(&mut counts).unwrap();
        assert_eq!(counts.by_status_class, [1, 1, 0, 1, 1]);
        assert_eq!((counts.by_duration[5], counts.duration_sum_secs), (3, 0.75));
    }
}

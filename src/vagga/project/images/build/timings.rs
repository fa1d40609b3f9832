//! Writes `timings.log`, which records the duration of each build phase.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// A writer for `timings.log`. Each line has the total elapsed seconds, the phase's duration in seconds and a
/// description.
#[derive(Debug)]
pub struct BuildTimingLog {
    file: File,
    start: Instant,
    last: Instant,
}

impl BuildTimingLog {
    /// Creates the log file and writes a `Start` line with the current Unix time.
    pub fn start(path: &Path) -> io::Result<BuildTimingLog> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .open(path)?;
        let now = Instant::now();
        let mut timings = BuildTimingLog {
            file,
            start: now,
            last: now,
        };
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        timings.mark(&format!("Start {}", since_epoch.as_secs()));
        Ok(timings)
    }

    /// Records the end of a phase. A write error is logged and does not fail the build.
    pub fn mark(&mut self, text: &str) {
        let now = Instant::now();
        let line = format!(
            "{:9.3} {:9.3} {text}\n",
            (now - self.start).as_secs_f64(),
            (now - self.last).as_secs_f64()
        );
        self.last = now;
        if let Err(e) = self.file.write_all(line.as_bytes()) {
            log::warn!(
                "cannot write timings.log in the build directory: {e}; the build continues, but its log \
                 of step durations is incomplete"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn writes_one_line_per_phase() {
        let t = TestTempDir::new();
        let path = t.0.join("timings.log");
        let mut log = BuildTimingLog::start(&path).unwrap();
        log.mark("Prepare");
        log.mark("Step: !Sh true");
        let text = std::fs::read_to_string(path).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 3);
        assert!(lines[0].starts_with("    0.000     0.000 Start "), "{text}");
        assert!(lines[2].ends_with("Step: !Sh true"));
    }
}

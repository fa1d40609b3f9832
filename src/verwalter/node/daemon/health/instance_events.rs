//! Wakes the daemon when lithos changes the state of an instance or a job.
//!
//! The periodic scans remain for states that change with time alone.

use std::io;
use std::path::Path;

use sys::inotify::InotifyWatcher;
use sys::poller::{EpollInterest, EpollPoller};

#[derive(Default)]
pub struct InstanceEvents {
    watcher: Option<InotifyWatcher>,
    is_watching: bool,
}

impl InstanceEvents {
    /// Watches the directory of the metric files `prefix`. Fails until lithos has created the directory.
    pub fn watch(&mut self, prefix: &Path, poller: &EpollPoller, token: u64) -> io::Result<()> {
        let watcher = match &self.watcher {
            Some(_) if self.is_watching => return Ok(()),
            Some(watcher) => watcher,
            None => {
                let watcher = InotifyWatcher::new()?.for_metadata_changes();
                poller.add(&watcher, token, EpollInterest::Read)?;
                self.watcher.insert(watcher)
            }
        };
        watcher.add(prefix.parent().unwrap_or(prefix))?;
        self.is_watching = true;
        Ok(())
    }

    pub fn drain(&mut self) {
        self.watcher.take_if(|watcher| watcher.drain().is_err());
        // One of the events may have been the removal of the directory, which ends the watch.
        self.is_watching = false;
    }
}

#[cfg(test)]
mod tests {
    use common::metrics::{MetricsWriter, PublishedMetricSpec};
    use sys::poller::EpollEventBuffer;
    use sys::testing::TestTempDir;
    use sys::time::MonotonicTime;

    use super::*;

    #[test]
    fn notifications_arrive_after_the_directory_is_recreated() {
        let (parent, poller) = (TestTempDir::new(), EpollPoller::new().unwrap());
        let (dir, prefix) = (parent.0.join("run"), parent.0.join("run/metrics"));
        let is_woken = || {
            let mut buffer = EpollEventBuffer::new();
            poller.wait(&mut buffer, Some(MonotonicTime::now())).unwrap();
            buffer.iter().count() > 0
        };
        let mut events = InstanceEvents::default();
        for old_name in ["first", "second"] {
            assert!(events.watch(&prefix, &poller, 1).is_err());
            std::fs::create_dir(&dir).unwrap();
            let writer = MetricsWriter::open(&prefix, &[PublishedMetricSpec::state("a/b.0")]).unwrap();
            events.watch(&prefix, &poller, 1).unwrap();
            assert!(!is_woken());
            writer.notify_readers();
            assert!(is_woken());
            std::fs::rename(&dir, parent.0.join(old_name)).unwrap();
            events.drain();
        }
    }
}

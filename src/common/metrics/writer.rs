//! Publishes this process's metrics in a pair of files. The files are reused after a restart and removed on a
//! clean shutdown.
//!
//! Updating a value is a single store to shared memory. It needs no system call or lock and cannot fail.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use sys::mmap::{MappedAtomicWords, WORD_BYTES};
use sys::path::with_suffix;
use sys::time::UnixTime;

use super::meta::{self, MAX_METADATA_BYTES, MetricFieldKind, MetricLabels};

/// Page size in bytes. The `.values` metrics file is padded to whole pages, because mmap(2) maps whole pages
/// anyway.
const PAGE_BYTES: usize = 4096;
/// Size of a state metric (a status text with a timestamp) in 64-bit words. One word holds the timestamp and
/// the rest hold the text.
const STATE_WORDS: usize = 8;
/// Capacity of a state metric's text, including the terminating NUL.
pub const STATE_TEXT_BYTES: usize = (STATE_WORDS - 1) * WORD_BYTES;
/// Metric files are world-readable.
const FILE_MODE: u32 = 0o644;

/// The type and labels of a metric to publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedMetricSpec {
    /// The metric type: counter, signed gauge or state.
    pub kind: MetricFieldKind,
    /// The key-value pairs that identify the metric.
    pub description: MetricLabels,
}

impl PublishedMetricSpec {
    /// Defines a counter, which starts at zero when the metric files are created.
    pub fn counter(group: &str, metric: &str) -> PublishedMetricSpec {
        PublishedMetricSpec {
            kind: MetricFieldKind::Counter,
            description: MetricLabels::new(group, metric),
        }
    }

    /// Defines a gauge (called a `level` in the file format).
    pub fn level(group: &str, metric: &str) -> PublishedMetricSpec {
        PublishedMetricSpec {
            kind: MetricFieldKind::Signed,
            description: MetricLabels::new(group, metric),
        }
    }

    /// Defines a state metric, which holds a status text and the time at which that status began. State
    /// metrics must be listed after all numeric metrics.
    pub fn state(name: &str) -> PublishedMetricSpec {
        PublishedMetricSpec {
            kind: MetricFieldKind::State,
            description: MetricLabels(vec![("state".into(), name.into())]),
        }
    }

    fn meta_line(&self) -> String {
        let kind = match self.kind {
            MetricFieldKind::Counter => "counter 8",
            MetricFieldKind::State => "state 64",
            MetricFieldKind::Float => "level 8 float",
            _ => "level 8 signed",
        };
        format!("{kind}: {}\n", self.description.to_json())
    }

    fn word_count(&self) -> usize {
        match self.kind {
            MetricFieldKind::State => STATE_WORDS,
            _ => 1,
        }
    }
}

/// Publishes this process's metrics through a `.meta` file and a memory-mapped `.values` file.
#[derive(Debug)]
pub struct MetricsWriter {
    prefix: PathBuf,
    words: MappedAtomicWords,
}

impl MetricsWriter {
    /// Opens the files `PREFIX.meta` and `PREFIX.values` to publish `metrics`, which are stored in the given
    /// order. Numeric metrics take one 64-bit word each and must come before the state (text) metrics.
    ///
    /// Existing files that contain the same metrics are reused in place. Otherwise the files are replaced. In
    /// that case existing counters keep their values and all other metrics start at 0. Errors include the
    /// file path.
    pub fn open(prefix: &Path, metrics: &[PublishedMetricSpec]) -> io::Result<MetricsWriter> {
        let text: String = metrics.iter().map(PublishedMetricSpec::meta_line).collect();
        let old = PreviousMetricFiles::read(prefix);
        let words = match old {
            Some(old) if old.text == text => old.words,
            old => create(prefix, &text, metrics, old)?,
        };
        Ok(MetricsWriter {
            prefix: prefix.to_path_buf(),
            words,
        })
    }

    /// Returns the value of the numeric metric at `index`.
    pub fn get(&self, index: usize) -> u64 {
        self.words.load(index)
    }

    /// Sets the gauge or counter at `index`. The value is stored in two's complement.
    pub fn set(&self, index: usize, value: i64) {
        self.words.store(index, value as u64);
    }

    /// Adds `count` to the counter at `index`.
    pub fn add(&self, index: usize, count: u64) {
        self.words
            .store(index, self.words.load(index).wrapping_add(count));
    }

    /// Adds `amount` to the floating-point sum at `index`. Like a counter, a sum survives the replacement of the files.
    pub fn add_float(&self, index: usize, amount: f64) {
        self.words
            .store(index, (f64::from_bits(self.words.load(index)) + amount).to_bits());
    }

    /// Sets a state metric to `text`, which is truncated if it does not fit.
    ///
    /// `numeric_count` is the number of numeric metrics in the file. `index` is the metric's position among
    /// the state metrics. `since` is the time at which the state began.
    pub fn set_state(&self, numeric_count: usize, index: usize, since: UnixTime, text: &str) {
        let first = numeric_count + index * STATE_WORDS;
        // Unset the state while its text changes, so that readers do not use a partially written text.
        self.words.store(first, 0);
        let mut bytes = [0; STATE_TEXT_BYTES];
        let length = text.len().min(STATE_TEXT_BYTES - 1);
        bytes
            .iter_mut()
            .zip(text.as_bytes().iter().take(length))
            .for_each(|(to, from)| *to = *from);
        for (offset, word) in bytes.as_chunks::<WORD_BYTES>().0.iter().enumerate() {
            self.words.store(first + 1 + offset, u64::from_ne_bytes(*word));
        }
        self.words.store(first, since.as_millis());
    }

    /// Wakes the readers that watch the directory, because a write to a mapping causes no inotify event. Readers
    /// also poll, so a failure only delays them.
    pub fn notify_readers(&self) {
        let (path, now) = (with_suffix(&self.prefix, ".values"), TimeSpec::UTIME_NOW);
        let _ = utimensat(AT_FDCWD, &path, &now, &now, UtimensatFlags::NoFollowSymlink);
    }

    /// Removes the metric files on a clean shutdown. The `.meta` file is removed first so that it never
    /// exists without its `.values` file.
    pub fn remove(self) {
        let _ = fs::remove_file(with_suffix(&self.prefix, ".meta"));
        let _ = fs::remove_file(with_suffix(&self.prefix, ".values"));
    }
}

fn add_path_context(path: &Path) -> impl FnOnce(io::Error) -> io::Error + '_ {
    move |e| io::Error::new(e.kind(), format!("{}: {e}", path.display()))
}

/// Metric files left behind by a previous run of the program.
struct PreviousMetricFiles {
    text: String,
    /// Modification time of the `.meta` file.
    modified: SystemTime,
    words: MappedAtomicWords,
}

impl PreviousMetricFiles {
    /// Opens the existing metric files. Returns `None` if they are missing or unusable.
    fn read(prefix: &Path) -> Option<PreviousMetricFiles> {
        let mut text = String::new();
        let meta = open_owned_file(&with_suffix(prefix, ".meta"), false).ok()?;
        let written = meta.metadata().and_then(|metadata| metadata.modified()).ok()?;
        meta.take(MAX_METADATA_BYTES as u64 + 1)
            .read_to_string(&mut text)
            .ok()?;
        let fields = meta::parse(&text).ok()?;
        let words = |f: &meta::MetricFileField| match f.kind {
            MetricFieldKind::State => (f.length == STATE_WORDS * WORD_BYTES).then_some(STATE_WORDS),
            _ => (f.is_readable() && f.length == WORD_BYTES).then_some(1),
        };
        let count = fields.iter().map(words).sum::<Option<usize>>()?;
        // Reject a file in which a state (text) metric precedes a numeric metric. A counter's offset in the
        // `.values` file is derived from its line number in the `.meta` file. That works only if all earlier
        // metrics are numeric and so take 8 bytes each.
        if !fields.is_sorted_by_key(|f| f.kind == MetricFieldKind::State) {
            return None;
        }
        let values = open_owned_file(&with_suffix(prefix, ".values"), true).ok()?;
        let words = MappedAtomicWords::map(&values, count).ok()?;
        Some(PreviousMetricFiles {
            text,
            modified: written,
            words,
        })
    }

    /// Returns the value of each counter and sum, keyed by the text of the line that describes it in the `.meta`
    /// file.
    fn counters(&self) -> BTreeMap<&str, u64> {
        self.text
            .lines()
            .enumerate()
            .filter(|(_, line)| line.starts_with("counter ") || line.starts_with("level 8 float"))
            .map(|(index, line)| (line, self.words.load(index)))
            .collect()
    }
}

/// Opens `path` only if it is a regular file, is not a symlink, and is owned by the effective user.
fn open_owned_file(path: &Path, write: bool) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .write(write)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_CLOEXEC)
        .open(path)?;
    let metadata = file.metadata()?;
    let owner = std::os::unix::fs::MetadataExt::uid(&metadata);
    if metadata.is_file() && owner == nix::unistd::geteuid().as_raw() {
        return Ok(file);
    }
    Err(io::ErrorKind::InvalidData.into())
}

/// Replaces both metric files, in an order that never leaves a `.meta` file without its `.values` file.
fn create(
    prefix: &Path,
    text: &str,
    metrics: &[PublishedMetricSpec],
    old: Option<PreviousMetricFiles>,
) -> io::Result<MappedAtomicWords> {
    let temporary = with_suffix(prefix, ".tmp");
    let counters = old
        .as_ref()
        .map(PreviousMetricFiles::counters)
        .unwrap_or_default();
    for stale in [&temporary, &with_suffix(prefix, ".meta")] {
        match fs::remove_file(stale) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(add_path_context(stale)(e)),
            _ => (),
        }
    }
    let values = create_new_file(&temporary)?;
    let count: usize = metrics.iter().map(PublishedMetricSpec::word_count).sum();
    let length = (count * WORD_BYTES).next_multiple_of(PAGE_BYTES).max(PAGE_BYTES);
    // Write zeros instead of creating a sparse file. On a full disk, a store to an unallocated page would
    // raise SIGBUS.
    let words = (&values)
        .write_all(&vec![0; length])
        .and_then(|()| MappedAtomicWords::map(&values, count))
        .map_err(add_path_context(&temporary))?;
    for (index, line) in text
        .lines()
        .enumerate()
        .filter(|(_, line)| counters.contains_key(line))
    {
        words.store(index, counters.get(line).copied().unwrap_or(0));
    }
    let target = with_suffix(prefix, ".values");
    fs::rename(&temporary, &target).map_err(add_path_context(&target))?;
    let mut file = create_new_file(&temporary)?;
    file.write_all(text.as_bytes())
        .map_err(add_path_context(&temporary))?;
    // Keep the modification time of the old `.meta` file. The cantal monitoring agent uses this time to
    // detect that the counters continue from earlier values and have not restarted from 0.
    if let Some(old) = old {
        file.set_modified(old.modified)
            .map_err(add_path_context(&temporary))?;
    }
    let target = with_suffix(prefix, ".meta");
    fs::rename(&temporary, &target).map_err(add_path_context(&target))?;
    Ok(words)
}

fn create_new_file(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(FILE_MODE)
        .open(path)
        .map_err(add_path_context(path))
}

#[cfg(test)]
mod tests {
    use super::super::values::{MetricValue, decode};
    use super::*;

    struct MetricsTestDir(PathBuf);

    impl MetricsTestDir {
        fn new(name: &str) -> MetricsTestDir {
            let dir = std::env::temp_dir().join(format!("metrics.{name}.{}", std::process::id()));
            let _ = fs::remove_dir_all(&dir);
            fs::create_dir(&dir).unwrap();
            MetricsTestDir(dir)
        }

        fn prefix(&self) -> PathBuf {
            self.0.join("app.1")
        }

        /// Decodes the metric files as a reader would.
        fn read(&self) -> Vec<MetricValue> {
            let text = fs::read_to_string(self.0.join("app.1.meta")).unwrap();
            let bytes = fs::read(self.0.join("app.1.values")).unwrap();
            assert_eq!(bytes.len(), PAGE_BYTES);
            let fields = meta::parse(&text).unwrap();
            let values = decode(&fields, &bytes).unwrap();
            values.map(|(_, v)| v).collect()
        }
    }

    impl Drop for MetricsTestDir {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn metrics() -> Vec<PublishedMetricSpec> {
        vec![
            PublishedMetricSpec::counter("a", "started"),
            PublishedMetricSpec::level("a", "running"),
        ]
    }

    #[test]
    fn readers_see_counters_and_gauges() {
        let dir = MetricsTestDir::new("see");
        let writer = MetricsWriter::open(&dir.prefix(), &metrics()).unwrap();
        writer.add(0, 2);
        writer.add(0, 1);
        writer.set(1, -4);
        assert_eq!(dir.read(), [MetricValue::Counter(3), MetricValue::Integer(-4)]);
        writer.remove();
        assert_eq!(fs::read_dir(&dir.0).unwrap().count(), 0);
    }

    #[test]
    fn reuses_files_when_metrics_are_unchanged() {
        let dir = MetricsTestDir::new("same");
        MetricsWriter::open(&dir.prefix(), &metrics()).unwrap().add(0, 5);
        let before = fs::metadata(dir.0.join("app.1.values")).unwrap();
        let writer = MetricsWriter::open(&dir.prefix(), &metrics()).unwrap();
        let after = fs::metadata(dir.0.join("app.1.values")).unwrap();
        let inode = |m: &fs::Metadata| std::os::unix::fs::MetadataExt::ino(m);
        assert_eq!((writer.get(0), inode(&before)), (5, inode(&after)));
    }

    #[test]
    fn keeps_counters_when_metric_set_changes() {
        let dir = MetricsTestDir::new("change");
        let writer = MetricsWriter::open(&dir.prefix(), &metrics()).unwrap();
        writer.add(0, 7);
        writer.set(1, 3);
        let mut more = vec![PublishedMetricSpec::counter("b", "started")];
        more.extend(metrics());
        MetricsWriter::open(&dir.prefix(), &more).unwrap();
        let expected = [
            MetricValue::Counter(0),
            MetricValue::Counter(7),
            MetricValue::Integer(0),
        ];
        assert_eq!(dir.read(), expected);
    }

    #[test]
    fn stores_state_time_and_text_without_losing_counters() {
        let dir = MetricsTestDir::new("states");
        let mut all = metrics();
        MetricsWriter::open(&dir.prefix(), &all).unwrap().add(0, 7);
        all.extend([
            PublishedMetricSpec::state("a/b.0"),
            PublishedMetricSpec::state("a/b.1"),
        ]);
        let writer = MetricsWriter::open(&dir.prefix(), &all).unwrap();
        writer.set_state(2, 1, UnixTime::from_millis(5000), "ready");
        let state = |since, text: &str| MetricValue::State(since, text.into());
        let none = state(0, "");
        assert_eq!(
            dir.read(),
            [
                MetricValue::Counter(7),
                MetricValue::Integer(0),
                none.clone(),
                state(5000, "ready")
            ]
        );
        writer.set_state(2, 1, UnixTime::from_millis(6000), &"é".repeat(99));
        assert!(
            matches!(&dir.read()[3], MetricValue::State(6000, text) if text.starts_with("éé") && text.chars().count() < 32)
        );
        // The counter keeps its value when the files are reopened, even if the set of state (text) metrics
        // has changed.
        drop(writer);
        assert_eq!(MetricsWriter::open(&dir.prefix(), &all).unwrap().get(0), 7);
        all.truncate(3);
        MetricsWriter::open(&dir.prefix(), &all).unwrap();
        assert_eq!(
            dir.read(),
            [MetricValue::Counter(7), MetricValue::Integer(0), none]
        );
    }

    #[test]
    fn replaces_symlinks_and_truncated_files() {
        let dir = MetricsTestDir::new("planted");
        let victim = dir.0.join("victim");
        fs::write(&victim, "precious").unwrap();
        for name in ["app.1.meta", "app.1.values", "app.1.tmp"] {
            std::os::unix::fs::symlink(&victim, dir.0.join(name)).unwrap();
        }
        MetricsWriter::open(&dir.prefix(), &metrics()).unwrap().add(0, 1);
        assert_eq!(fs::read_to_string(&victim).unwrap(), "precious");
        assert_eq!(dir.read(), [MetricValue::Counter(1), MetricValue::Integer(0)]);
        // A values file that is too short for its `.meta` file is not mapped.
        fs::write(dir.0.join("app.1.values"), [0; 4]).unwrap();
        MetricsWriter::open(&dir.prefix(), &metrics()).unwrap().add(0, 1);
        assert_eq!(dir.read(), [MetricValue::Counter(1), MetricValue::Integer(0)]);
    }

    #[test]
    fn errors_include_file_path() {
        let error = MetricsWriter::open(Path::new("/proc/none/x"), &metrics()).unwrap_err();
        assert!(error.to_string().contains("/proc/none/x.tmp"), "{error}");
    }
}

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

use super::meta::{self, Description, Kind, MAX_TEXT};
use super::with;
use crate::sys::mmap::{SharedWords, WORD};

/// Page size in bytes. Values files are padded to whole pages, because mmap(2) maps whole pages anyway.
const PAGE: usize = 4096;
/// Size of a state metric in words: one for the start time and the rest for the text.
const STATE: usize = 8;
/// Capacity of a state metric's text, including the terminating NUL.
pub const STATE_TEXT: usize = (STATE - 1) * WORD;
/// Metric files are world-readable.
const MODE: u32 = 0o644;

/// The type and description of a metric to publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metric {
    /// The metric type: counter, signed gauge or state.
    pub kind: Kind,
    /// The key-value pairs that identify the metric.
    pub description: Description,
}

impl Metric {
    /// Defines a counter, which starts at zero when the metric files are created.
    pub fn counter(group: &str, metric: &str) -> Metric {
        Metric {
            kind: Kind::Counter,
            description: Description::new(group, metric),
        }
    }

    /// Defines a gauge (called a `level` in the file format).
    pub fn level(group: &str, metric: &str) -> Metric {
        Metric {
            kind: Kind::Signed,
            description: Description::new(group, metric),
        }
    }

    /// Defines a state metric, which holds a status text and the time at which that status began. State
    /// metrics must be listed after all numeric metrics.
    pub fn state(name: &str) -> Metric {
        Metric {
            kind: Kind::State,
            description: Description(vec![("state".into(), name.into())]),
        }
    }

    fn line(&self) -> String {
        let kind = match self.kind {
            Kind::Counter => "counter 8",
            Kind::State => "state 64",
            _ => "level 8 signed",
        };
        format!("{kind}: {}\n", self.description.to_json())
    }

    fn words(&self) -> usize {
        match self.kind {
            Kind::State => STATE,
            _ => 1,
        }
    }
}

/// Publishes this process's metrics through a `.meta` file and a memory-mapped `.values` file.
#[derive(Debug)]
pub struct Writer {
    prefix: PathBuf,
    words: SharedWords,
}

impl Writer {
    /// Opens `PREFIX.meta` and `PREFIX.values` for `metrics`, which are stored in the given order. Numeric
    /// metrics take one word each and must come before the state metrics.
    ///
    /// Existing files with the same metrics are reused in place. Otherwise they are replaced: existing
    /// counters keep their values and all other metrics start at 0. Errors include the file path.
    pub fn open(prefix: &Path, metrics: &[Metric]) -> io::Result<Writer> {
        let text: String = metrics.iter().map(Metric::line).collect();
        let old = Previous::read(prefix);
        let words = match old {
            Some(old) if old.text == text => old.words,
            old => create(prefix, &text, metrics, old)?,
        };
        Ok(Writer {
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

    /// Sets a state metric. `numeric_count` is the number of numeric metrics in the file, and `index` counts
    /// state metrics only. `since_ms` is the state's start as Unix time. A text that does not fit is
    /// truncated.
    pub fn set_state(&self, numbers: usize, index: usize, since: u64, text: &str) {
        let first = numbers + index * STATE;
        // Unset the state while its text changes, so that readers do not use a partially written text.
        self.words.store(first, 0);
        let mut bytes = [0; STATE_TEXT];
        let most = text.len().min(STATE_TEXT - 1);
        bytes
            .iter_mut()
            .zip(text.as_bytes().iter().take(most))
            .for_each(|(to, from)| *to = *from);
        for (place, word) in bytes.chunks_exact(WORD).enumerate() {
            let word = word.try_into().map_or(0, u64::from_ne_bytes);
            self.words.store(first + 1 + place, word);
        }
        self.words.store(first, since);
    }

    /// Removes the metric files on a clean shutdown. The `.meta` file is removed first so that it never
    /// exists without its `.values` file.
    pub fn remove(self) {
        let _ = fs::remove_file(with(&self.prefix, "meta"));
        let _ = fs::remove_file(with(&self.prefix, "values"));
    }
}

fn named(path: &Path) -> impl FnOnce(io::Error) -> io::Error + '_ {
    move |e| io::Error::new(e.kind(), format!("{}: {e}", path.display()))
}

/// Metric files left behind by a previous run of the program.
struct Previous {
    text: String,
    /// Modification time of the `.meta` file.
    written: SystemTime,
    words: SharedWords,
}

impl Previous {
    /// Opens the existing metric files. Returns `None` if they are missing or unusable.
    fn read(prefix: &Path) -> Option<Previous> {
        let mut text = String::new();
        let meta = open(&with(prefix, "meta"), false).ok()?;
        let written = meta.metadata().and_then(|about| about.modified()).ok()?;
        meta.take(MAX_TEXT as u64 + 1).read_to_string(&mut text).ok()?;
        let fields = meta::parse(&text).ok()?;
        let words = |f: &meta::Field| match f.kind {
            Kind::State => (f.length == STATE * WORD).then_some(STATE),
            _ => (f.is_readable() && f.length == WORD).then_some(1),
        };
        let count = fields.iter().map(words).sum::<Option<usize>>()?;
        // A counter's word index is taken from its line number, so states must come last.
        if !fields.is_sorted_by_key(|f| f.kind == Kind::State) {
            return None;
        }
        let values = open(&with(prefix, "values"), true).ok()?;
        let words = SharedWords::map(&values, count).ok()?;
        Some(Previous { text, written, words })
    }

    /// Returns the counter values, keyed by their line in the `.meta` file.
    fn counters(&self) -> BTreeMap<&str, u64> {
        self.text
            .lines()
            .enumerate()
            .filter(|(_, line)| line.starts_with("counter "))
            .map(|(index, line)| (line, self.words.load(index)))
            .collect()
    }
}

/// Opens `path` only if it is a regular file, is not a symlink, and is owned by the effective user.
fn open(path: &Path, write: bool) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .write(write)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_CLOEXEC)
        .open(path)?;
    let about = file.metadata()?;
    let owner = std::os::unix::fs::MetadataExt::uid(&about);
    if about.is_file() && owner == nix::unistd::geteuid().as_raw() {
        return Ok(file);
    }
    Err(io::ErrorKind::InvalidData.into())
}

/// Replaces both metric files, in an order that never leaves a `.meta` file without its `.values` file.
fn create(prefix: &Path, text: &str, metrics: &[Metric], old: Option<Previous>) -> io::Result<SharedWords> {
    let temporary = with(prefix, "tmp");
    let counters = old.as_ref().map(Previous::counters).unwrap_or_default();
    for stale in [&temporary, &with(prefix, "meta")] {
        match fs::remove_file(stale) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(named(stale)(e)),
            _ => (),
        }
    }
    let values = fresh(&temporary)?;
    let count: usize = metrics.iter().map(Metric::words).sum();
    let length = (count * WORD).next_multiple_of(PAGE).max(PAGE);
    // Write zeros instead of creating a sparse file. On a full disk, a store to an unallocated page would
    // raise SIGBUS.
    let words = (&values)
        .write_all(&vec![0; length])
        .and_then(|()| SharedWords::map(&values, count))
        .map_err(named(&temporary))?;
    for (index, line) in text
        .lines()
        .enumerate()
        .filter(|(_, line)| counters.contains_key(line))
    {
        words.store(index, counters.get(line).copied().unwrap_or(0));
    }
    let target = with(prefix, "values");
    fs::rename(&temporary, &target).map_err(named(&target))?;
    let mut file = fresh(&temporary)?;
    file.write_all(text.as_bytes()).map_err(named(&temporary))?;
    // Keep the old modification time. The cantal agent uses it to tell that the counters did not just start
    // from 0.
    if let Some(old) = old {
        file.set_modified(old.written).map_err(named(&temporary))?;
    }
    let target = with(prefix, "meta");
    fs::rename(&temporary, &target).map_err(named(&target))?;
    Ok(words)
}

fn fresh(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(MODE)
        .open(path)
        .map_err(named(path))
}

#[cfg(test)]
mod tests {
    use super::super::values::{decode, Value};
    use super::*;

    struct Dir(PathBuf);

    impl Dir {
        fn new(name: &str) -> Dir {
            let dir = std::env::temp_dir().join(format!("metrics.{name}.{}", std::process::id()));
            let _ = fs::remove_dir_all(&dir);
            fs::create_dir(&dir).unwrap();
            Dir(dir)
        }

        fn prefix(&self) -> PathBuf {
            self.0.join("app.1")
        }

        /// Decodes the metric files as a reader would.
        fn read(&self) -> Vec<Value> {
            let text = fs::read_to_string(self.0.join("app.1.meta")).unwrap();
            let bytes = fs::read(self.0.join("app.1.values")).unwrap();
            assert_eq!(bytes.len(), PAGE);
            let fields = meta::parse(&text).unwrap();
            let values = decode(&fields, &bytes).unwrap();
            values.map(|(_, v)| v).collect()
        }
    }

    impl Drop for Dir {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn metrics() -> Vec<Metric> {
        vec![Metric::counter("a", "started"), Metric::level("a", "running")]
    }

    #[test]
    fn readers_see_counts_and_levels() {
        let dir = Dir::new("see");
        let writer = Writer::open(&dir.prefix(), &metrics()).unwrap();
        writer.add(0, 2);
        writer.add(0, 1);
        writer.set(1, -4);
        assert_eq!(dir.read(), [Value::Counter(3), Value::Integer(-4)]);
        writer.remove();
        assert_eq!(fs::read_dir(&dir.0).unwrap().count(), 0);
    }

    #[test]
    fn the_same_metrics_go_on_in_the_same_files() {
        let dir = Dir::new("same");
        Writer::open(&dir.prefix(), &metrics()).unwrap().add(0, 5);
        let before = fs::metadata(dir.0.join("app.1.values")).unwrap();
        let writer = Writer::open(&dir.prefix(), &metrics()).unwrap();
        let after = fs::metadata(dir.0.join("app.1.values")).unwrap();
        let inode = |m: &fs::Metadata| std::os::unix::fs::MetadataExt::ino(m);
        assert_eq!((writer.get(0), inode(&before)), (5, inode(&after)));
    }

    #[test]
    fn counters_survive_a_change_of_the_set() {
        let dir = Dir::new("change");
        let writer = Writer::open(&dir.prefix(), &metrics()).unwrap();
        writer.add(0, 7);
        writer.set(1, 3);
        let mut more = vec![Metric::counter("b", "started")];
        more.extend(metrics());
        Writer::open(&dir.prefix(), &more).unwrap();
        let expected = [Value::Counter(0), Value::Counter(7), Value::Integer(0)];
        assert_eq!(dir.read(), expected);
    }

    #[test]
    fn states_have_a_time_and_a_text_and_no_counter_is_lost_by_them() {
        let dir = Dir::new("states");
        let mut all = metrics();
        Writer::open(&dir.prefix(), &all).unwrap().add(0, 7);
        all.extend([Metric::state("a/b.0"), Metric::state("a/b.1")]);
        let writer = Writer::open(&dir.prefix(), &all).unwrap();
        writer.set_state(2, 1, 5000, "ready");
        let state = |since, text: &str| Value::State(since, text.into());
        let none = state(0, "");
        assert_eq!(
            dir.read(),
            [
                Value::Counter(7),
                Value::Integer(0),
                none.clone(),
                state(5000, "ready")
            ]
        );
        writer.set_state(2, 1, 6000, &"é".repeat(99));
        assert!(
            matches!(&dir.read()[3], Value::State(6000, text) if text.starts_with("éé") && text.chars().count() < 32)
        );
        // The counter survives reopening the files, and also a change to the set of states.
        drop(writer);
        assert_eq!(Writer::open(&dir.prefix(), &all).unwrap().get(0), 7);
        all.truncate(3);
        Writer::open(&dir.prefix(), &all).unwrap();
        assert_eq!(dir.read(), [Value::Counter(7), Value::Integer(0), none]);
    }

    #[test]
    fn planted_files_are_replaced() {
        let dir = Dir::new("planted");
        let victim = dir.0.join("victim");
        fs::write(&victim, "precious").unwrap();
        for name in ["app.1.meta", "app.1.values", "app.1.tmp"] {
            std::os::unix::fs::symlink(&victim, dir.0.join(name)).unwrap();
        }
        Writer::open(&dir.prefix(), &metrics()).unwrap().add(0, 1);
        assert_eq!(fs::read_to_string(&victim).unwrap(), "precious");
        assert_eq!(dir.read(), [Value::Counter(1), Value::Integer(0)]);
        // A values file that is too short for its `.meta` file is not mapped.
        fs::write(dir.0.join("app.1.values"), [0; 4]).unwrap();
        Writer::open(&dir.prefix(), &metrics()).unwrap().add(0, 1);
        assert_eq!(dir.read(), [Value::Counter(1), Value::Integer(0)]);
    }

    #[test]
    fn errors_name_the_file() {
        let error = Writer::open(Path::new("/proc/none/x"), &metrics()).unwrap_err();
        assert!(error.to_string().contains("/proc/none/x.tmp"), "{error}");
    }
}

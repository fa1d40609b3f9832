//! Collects supervisor status that the process list lacks: restart counts from the metrics of `lithos_tree`,
//! and configuration drift from its container records and configuration files.
//!
//! Only supervisors run by root or the current user are inspected, because any user can name a program
//! `lithos_tree`. Unreadable data is omitted.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::lithos::running::{sort, Knot, Tree};
use crate::lithos::tree::{self, Verdict};
use crate::metrics::values::Value;
use crate::metrics::{instance, reader, Description};

/// Restart counts, crash loops and configuration drift for the containers of one `lithos_tree`.
#[derive(Debug, Default)]
pub struct Known {
    /// Restart counts, keyed by `SANDBOX/PROCESS`.
    restarts: BTreeMap<String, u64>,
    /// Causes of crash loops, such as `exit code 1, 27 restarts`, keyed by `SANDBOX/PROCESS.N`.
    crashes: BTreeMap<String, String>,
    /// The action that a reload would take, keyed by `SANDBOX/PROCESS.N`. `None` if the configuration cannot
    /// be read.
    verdicts: Option<BTreeMap<String, Verdict>>,
    /// The configuration files edited after each container started, keyed by `SANDBOX/PROCESS.N`.
    edited: BTreeMap<String, Vec<&'static str>>,
    /// A map from each blocked instance (`SANDBOX/PROCESS.N`) to the container that must exit before the
    /// instance can start.
    waits: BTreeMap<String, String>,
}

/// The difference between a running container and the current configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drift {
    /// The container matches the configuration.
    None,
    /// The container runs with an outdated configuration or image.
    Outdated,
    /// The container is running but is not in the configuration.
    Unwanted,
    /// The container matches the processes file, but files that it read at startup have since been edited in
    /// place.
    Edited,
}

impl Known {
    /// Reads the metrics and configuration of `tree`. Returns an empty status if the supervisor is not
    /// running or not trusted.
    pub fn of(tree: &Tree) -> Known {
        let process = PathBuf::from(format!("/proc/{}", tree.pid));
        if tree.pid == 0 || !is_trusted(&process) {
            return Known::default();
        }
        let names: Vec<String> = tree.knots.iter().map(entry).collect();
        let preview =
            master(&process, tree).and_then(|master| tree::preview_of(&master, &BTreeMap::new()).ok());
        let (mut verdicts, rest) = preview.map(|p| (p.verdicts, (p.edited, p.waits))).unzip();
        let (edited, waits) = rest.unwrap_or_default();
        for knot in &tree.knots {
            // The container started during the scan, or is still being set up and has no record yet.
            let verdict = verdicts.as_mut().and_then(|all| all.get_mut(&knot.full_name()));
            if let Some(verdict) = verdict.filter(|verdict| **verdict == Verdict::Start) {
                *verdict = Verdict::Keep;
            }
        }
        let published = published(&process).unwrap_or_default();
        Known {
            restarts: restarts(&published, names.iter().map(String::as_str)),
            crashes: crashes(&published),
            verdicts,
            edited,
            waits: waits
                .into_iter()
                .map(|(name, behind)| (name, behind.name))
                .collect(),
        }
    }

    /// Returns the restart count, summed over all instances of the container's processes file entry.
    pub fn restarts(&self, knot: &Knot) -> Option<u64> {
        self.restarts.get(&entry(knot)).copied()
    }

    /// Returns the cause of each crash loop, keyed by instance name.
    pub fn crashes(&self) -> &BTreeMap<String, String> {
        &self.crashes
    }

    /// Returns the container's configuration drift, or `None` if the configuration cannot be read.
    pub fn drift(&self, knot: &Knot) -> Option<Drift> {
        Some(match self.verdicts.as_ref()?.get(&knot.full_name()) {
            Some(Verdict::Keep) if self.edited(knot).is_some() => Drift::Edited,
            Some(Verdict::Keep) => Drift::None,
            Some(Verdict::Replace) => Drift::Outdated,
            Some(Verdict::Start) => Drift::None,
            Some(Verdict::Stop) | None => Drift::Unwanted,
        })
    }

    /// Returns the label that shows the container's configuration drift, such as `<outdated>`.
    pub fn mark(&self, knot: &Knot) -> Option<String> {
        match self.drift(knot)? {
            Drift::Outdated => Some("<outdated>".into()),
            Drift::Unwanted => Some("<not configured>".into()),
            Drift::Edited => Some(format!("<edited: {}>", self.edited(knot)?.join(", "))),
            Drift::None => None,
        }
    }

    /// Returns the configuration files that were edited after the container started, if any.
    pub fn edited(&self, knot: &Knot) -> Option<&[&'static str]> {
        self.edited.get(&knot.full_name()).map(Vec::as_slice)
    }

    /// Returns the containers of `tree` plus a placeholder with PID 0 for each configured instance that is
    /// not running.
    pub fn with_missing(&self, tree: &Tree) -> Vec<Knot> {
        let mut knots = tree.knots.clone();
        let missing = self.missing().unwrap_or_default();
        knots.extend(missing.iter().filter_map(|name| {
            let (sandbox, rest) = name.split_once('/')?;
            let (process, index) = rest.rsplit_once('.')?;
            Some(Knot {
                pid: 0,
                name: (sandbox.into(), process.into(), index.into()),
                instance: String::new(),
                heads: Vec::new(),
            })
        }));
        sort(&mut knots);
        knots
    }

    /// Returns a map from each blocked instance to the container that must exit before the instance can
    /// start.
    pub fn waits(&self) -> &BTreeMap<String, String> {
        &self.waits
    }

    /// Returns the names of configured instances that are not running, or `None` if the configuration cannot
    /// be read.
    pub fn missing(&self) -> Option<Vec<&str>> {
        let verdicts = self.verdicts.as_ref()?.iter();
        let start = verdicts.filter(|(_, verdict)| **verdict == Verdict::Start);
        Some(start.map(|(name, _)| name.as_str()).collect())
    }

    #[cfg(test)]
    pub fn sample() -> Known {
        let verdict = |name: &str, verdict| (format!("shop/web.{name}"), verdict);
        Known {
            restarts: BTreeMap::from([("shop/web".into(), 3), ("blog/php".into(), 0)]),
            crashes: BTreeMap::from([("shop/web.2".into(), "exit code 1, 3 restarts".into())]),
            verdicts: Some(BTreeMap::from([
                verdict("0", Verdict::Keep),
                verdict("1", Verdict::Start),
                verdict("2", Verdict::Replace),
                verdict("10", Verdict::Stop),
                ("blog/php.0".into(), Verdict::Keep),
            ])),
            edited: BTreeMap::from([("blog/php.0".into(), vec!["container file", "sandbox file"])]),
            waits: BTreeMap::from([("shop/web.1".into(), "blog/php.0".into())]),
        }
    }
}

fn entry(knot: &Knot) -> String {
    format!("{}/{}", knot.name.0, knot.name.1)
}

/// Returns the path of the supervisor's master file.
///
/// A relative path is resolved against the supervisor's working directory, which does not change after
/// startup. Returns `None` if that directory cannot be read.
fn master(process: &Path, tree: &Tree) -> Option<PathBuf> {
    let path = PathBuf::from(&tree.master);
    match path.is_absolute() {
        true => Some(path),
        false => Some(std::fs::read_link(process.join("cwd")).ok()?.join(path)),
    }
}

fn is_trusted(process: &Path) -> bool {
    let me = nix::unistd::geteuid().as_raw();
    std::fs::metadata(process).is_ok_and(|about| about.uid() == 0 || about.uid() == me)
}

/// Reads the metrics that a supervisor publishes at its `CANTAL_PATH`. The values are keyed by their JSON
/// description.
fn published(process: &Path) -> Option<BTreeMap<String, Value>> {
    let environ = std::fs::read(process.join("environ")).ok()?;
    let path = environ
        .split(|b| *b == 0)
        .find_map(|line| line.strip_prefix(b"CANTAL_PATH="))?;
    let values = reader::read(Path::new(OsStr::from_bytes(path))).ok()?;
    Some(values.into_iter().collect())
}

fn restarts<'a>(
    values: &BTreeMap<String, Value>,
    entries: impl Iterator<Item = &'a str>,
) -> BTreeMap<String, u64> {
    let of_entry = |entry: &str| {
        let group = format!("processes.{}", entry.replacen('/', ".", 1));
        match values.get(&Description::new(&group, "restarts").to_json()) {
            Some(Value::Counter(count)) => Some((entry.to_string(), *count)),
            _ => None,
        }
    };
    entries.filter_map(of_entry).collect()
}

fn crashes(values: &BTreeMap<String, Value>) -> BTreeMap<String, String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    let crash = |(about, value): (&String, &Value)| {
        let Value::State(since, text) = value else {
            return None;
        };
        let mut about: BTreeMap<String, String> = serde_json::from_str(about).ok()?;
        let instance = instance::parse(text)?;
        let cause = instance
            .cause
            .filter(|_| instance.crashes(now.saturating_sub(*since) / 1000))?;
        Some((
            about.remove("state")?,
            format!("{cause}, {} restarts", instance.restarts),
        ))
    };
    values.iter().filter_map(crash).collect()
}

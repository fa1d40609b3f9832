//! Decides which images to retain, and runs `lithos_clean` to remove the rest.
//!
//! The names of the retained images are written to a file in each image directory, so `lithos_clean` also
//! respects them when an operator runs it. `lithos_clean` never removes images that lithos uses. Images that
//! were not deployed through verwalter are not touched.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::scheduled::Scheduled;
use super::{load, store, Stock};
use crate::carrier::accept::Rules;
use crate::carrier::lines::{Retention, State};
use crate::carrier::told::Running;
use crate::daemon::program;
use crate::image::NEEDED;
use crate::sys::fs::replace;

/// Time for which a version must run before it counts as known good.
const PROVED: u64 = 10_000;
/// Number of known good images retained per application. The latest one may still turn out to be faulty.
const GOOD: usize = 2;
/// Interval between checks of images that are retained only for lithos or a schedule backup.
const AGAIN: u64 = 3_600_000;
/// Interval between checks of whether `lithos_clean` has exited.
const LOOK: u64 = 200;

/// Tracks which images must be retained and triggers the removal of the others.
#[derive(Debug)]
pub struct Keeping {
    file: PathBuf,
    /// The last known good images of each application, most recent first.
    good: BTreeMap<String, Vec<String>>,
    /// For each application, the running image that is not yet known good and the time at which it started
    /// running.
    trials: BTreeMap<String, (String, u64)>,
    /// The retention reason of each image, indexed by image name.
    reasons: BTreeMap<String, Retention>,
    /// The retained and removable images at the time of the last cleanup.
    listed: Lists,
    cleaner: Option<Child>,
    /// Time of the next check if nothing changes before then.
    again: Option<u64>,
    error: Option<String>,
}

/// The retained and the removable image names of each image directory.
type Lists = BTreeMap<PathBuf, (BTreeSet<String>, BTreeSet<String>)>;

impl Keeping {
    /// Creates a tracker that persists the known good images in `file`.
    pub fn open(file: &Path) -> Keeping {
        Keeping {
            file: file.into(),
            good: load(file),
            trials: BTreeMap::new(),
            reasons: BTreeMap::new(),
            listed: Lists::new(),
            cleaner: None,
            again: None,
            error: None,
        }
    }

    /// Updates the known good images from the version of each application that is active on this node.
    pub fn watch(&mut self, stock: &Stock, runs: &BTreeMap<String, Running>, now: u64) {
        let mut trials = BTreeMap::new();
        for (application, running) in runs.iter().filter(|(_, running)| running.state == State::Runs) {
            let Some(record) = stock.versions.get(&format!("{application}/{}", running.version)) else {
                continue;
            };
            let (image, good) = (
                &record.image().name,
                self.good.entry(application.clone()).or_default(),
            );
            let since = self
                .trials
                .get(application)
                .filter(|(tried, _)| tried == image)
                .map_or(now, |(_, since)| *since);
            if good.first() == Some(image) {
                continue;
            } else if now < since + PROVED {
                trials.insert(application.clone(), (image.clone(), since));
                continue;
            }
            good.retain(|other| other != image);
            good.insert(0, image.clone());
            good.truncate(GOOD);
            store(&self.file, &self.good).unwrap_or_else(|why| log::error!("{why}"));
        }
        self.trials = trials;
    }

    /// Rewrites the retention lists if they have changed, and starts removing unlisted images.
    ///
    /// Returns `true` if `lithos_clean` has exited, so images may have been removed.
    pub fn turn(&mut self, stock: &Stock, rules: &Rules, scheduled: &Scheduled, now: u64) -> bool {
        let has_ended = self.reap(now);
        let mut reasons = self.reasons_now(stock, rules);
        let lists = lists(stock, &reasons);
        let is_due = self.again.take_if(|at| *at <= now).is_some();
        if lists != self.listed || is_due {
            self.error = self.clean(stock, scheduled, &mut reasons, now).err();
            (self.listed, self.reasons) = (lists, reasons);
        } else {
            self.reasons.extend(reasons);
        }
        has_ended
    }

    fn reap(&mut self, now: u64) -> bool {
        let Some(cleaner) = &mut self.cleaner else {
            return false;
        };
        let Some(ended) = cleaner.try_wait().transpose() else {
            self.again = Some(now + LOOK);
            return false;
        };
        if !ended.is_ok_and(|status| status.success()) {
            self.error = Some(
                "cannot remove old images: lithos_clean failed; see the verwalter log for the reason".into(),
            );
        }
        (self.cleaner, self.again) = (None, Some(now + AGAIN));
        true
    }

    fn reasons_now(&self, stock: &Stock, rules: &Rules) -> BTreeMap<String, Retention> {
        let mut reasons = BTreeMap::new();
        for application in stock.versions.applications() {
            let newest = stock
                .versions
                .of(application)
                .into_iter()
                .take(rules.keep(application));
            reasons.extend(newest.map(|record| (record.image().name.clone(), Retention::Recent)));
        }
        reasons.extend(
            self.good
                .values()
                .flatten()
                .map(|image| (image.clone(), Retention::LastKnownGood)),
        );
        reasons.extend(
            stock
                .needed
                .iter()
                .map(|image| (image.clone(), Retention::UsedByRole)),
        );
        for (name, _) in stock.images.iter().filter(|(_, image)| image.is_wanted) {
            reasons.entry(name.clone()).or_insert(Retention::InTransfer);
        }
        reasons
    }

    fn clean(
        &mut self,
        stock: &Stock,
        scheduled: &Scheduled,
        reasons: &mut BTreeMap<String, Retention>,
        now: u64,
    ) -> Result<(), String> {
        if lists(stock, reasons).values().any(|(_, free)| !free.is_empty()) {
            self.again = Some(now + AGAIN);
            for image in scheduled.images().map_err(|why| {
                format!(
                    "cannot remove old images: {why}; all images are kept until verwalter can read that \
                     schedule file, so check its permissions and content"
                )
            })? {
                reasons.entry(image).or_insert(Retention::RecentlyScheduled);
            }
        }
        let lists = lists(stock, reasons);
        for (dir, (staying, _)) in lists.iter().filter(|(dir, _)| dir.exists()) {
            let (path, text) = (
                dir.join(NEEDED),
                staying.iter().fold(String::new(), |all, name| all + name + "\n"),
            );
            if std::fs::read_to_string(&path).ok().as_ref() != Some(&text) {
                replace(&path, text.as_bytes(), 0o644).map_err(|e| format!("{}: {e}", path.display()))?;
            }
        }
        let free: Vec<&String> = lists.values().flat_map(|(_, free)| free).collect();
        if self.cleaner.is_none() && !free.is_empty() {
            let mut command = Command::new(program::sibling("lithos_clean")?);
            command
                .args(["--delete-unused", "--versions-max", "1"])
                .stdin(Stdio::null());
            command.args(free.into_iter().flat_map(|image| ["--only", image]));
            self.cleaner = Some(command.spawn().map_err(|e| {
                format!(
                    "cannot start lithos_clean to remove old images: {e}; check that lithos_clean in the \
                     directory of the verwalter binary is executable"
                )
            })?);
        }
        if self.cleaner.is_some() {
            self.again = Some(now + LOOK);
        }
        Ok(())
    }

    /// Returns the reason why a locally stored image is retained.
    pub fn reason(&self, image: &str) -> Retention {
        self.reasons
            .get(image)
            .copied()
            .unwrap_or(Retention::UsedByLithos)
    }

    /// Returns the error that prevents the removal of old images.
    pub fn error(&self) -> Option<&String> {
        self.error.as_ref()
    }

    /// Returns the time at which `update_known_good` and `collect_garbage` must be called even if no event
    /// occurs.
    pub fn deadline(&self) -> Option<u64> {
        self.trials
            .values()
            .map(|(_, since)| since + PROVED)
            .chain(self.again)
            .min()
    }
}

fn lists(stock: &Stock, reasons: &BTreeMap<String, Retention>) -> Lists {
    let mut lists = Lists::new();
    for (name, image) in stock
        .images
        .iter()
        .filter(|(_, image)| !image.record.is_configuration())
    {
        let Some(dir) = image.dir.as_ref().filter(|_| image.is_begun()) else {
            continue;
        };
        let (staying, free) = lists.entry(dir.clone()).or_default();
        match reasons.contains_key(name) {
            true => staying.insert(name.clone()),
            false => free.insert(name.clone()),
        };
    }
    lists
}

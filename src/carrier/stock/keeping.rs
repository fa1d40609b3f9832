//! Which images stay. Their names are written beside them, where `lithos_clean` finds them also when an operator runs it; it is
//! asked to remove the others, and spares what lithos needs. Images that were not deployed are left alone.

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

/// A version is good when it has run for so long, milliseconds.
const PROVED: u64 = 10_000;
/// Good ones that stay: the last one may yet turn out to be bad.
const GOOD: usize = 2;
/// An image that lithos or a backup holds is looked at again after so long.
const AGAIN: u64 = 3_600_000;
/// How often it is asked whether `lithos_clean` has ended.
const LOOK: u64 = 200;

/// See the module.
#[derive(Debug)]
pub struct Keeping {
    file: PathBuf,
    /// By application the images that ran well last, the last one first.
    good: BTreeMap<String, Vec<String>>,
    /// Images that run and are not among these, by application, and since when.
    trials: BTreeMap<String, (String, u64)>,
    /// Why images stay, by name.
    reasons: BTreeMap<String, Retention>,
    /// What the lists were written for: by directory the images that stay, and those that may go.
    listed: Lists,
    cleaner: Option<Child>,
    /// When to look again though nothing has changed.
    again: Option<u64>,
    error: Option<String>,
}

type Lists = BTreeMap<PathBuf, (BTreeSet<String>, BTreeSet<String>)>;

impl Keeping {
    /// Remembers the good ones in a file.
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

    /// Takes note of what runs here, by application.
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

    /// Writes the lists anew if they have changed, and has removed what is on none. True: images may have gone.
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

    /// Why an image that is here stays.
    pub fn reason(&self, image: &str) -> Retention {
        self.reasons
            .get(image)
            .copied()
            .unwrap_or(Retention::UsedByLithos)
    }

    /// Why nothing is removed.
    pub fn error(&self) -> Option<&String> {
        self.error.as_ref()
    }

    /// When to call [`Keeping::watch`] and [`Keeping::turn`] though nothing has happened.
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

//! Decides which images to retain, and runs `lithos_clean` to remove the rest.
//!
//! The names of the retained images are written to a file in each image directory. `lithos_clean` therefore
//! keeps these images even when an operator runs it manually. `lithos_clean` never removes images that lithos
//! uses. Images that were not deployed through verwalter are not touched.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use common::daemon::executable;
use common::image::NEEDED_IMAGES_FILE;
use sys::fs::{replace, space};
use sys::time::MonotonicTime;
use verwalter_model::distribution::accept::DeployAcceptanceRules;
use verwalter_model::distribution::ipc::{DaemonToDistributionUpdate, ImageRetentionReason, RoleHealthLevel};
use verwalter_model::distribution::messages::ActiveAppVersionHealth;

use super::schedule_reader::ScheduledImageNameReader;
use super::{ImageStore, load_state, save_state};

/// Time for which a version must run before it counts as known good.
const KNOWN_GOOD_AFTER: Duration = Duration::from_secs(10);
/// Number of releases per application whose images are retained because they have run successfully on this node. More
/// than one is kept, because the latest of these images may still turn out to be faulty.
const MAX_KNOWN_GOOD_RELEASES: usize = 2;
/// Interval for checking again whether an image can be removed, if it was kept only because lithos uses it or
/// a schedule backup refers to it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Interval between checks of whether `lithos_clean` has exited.
const CLEANER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Images that only backups need are removed unless this much space, and at least a second reserve, is free above
/// the reserve. The next release must fit there.
const MIN_SPARE_BYTES: u64 = 2 << 30;

/// Returns the names of the releases to which the backups of the last week may belong.
pub(super) fn backup_releases(inputs: &DaemonToDistributionUpdate) -> BTreeSet<String> {
    let names = inputs
        .application_status
        .iter()
        .flat_map(|(application, status)| {
            let versions = status.data.iter().flat_map(|data| &data.backup_releases);
            versions.map(move |version| format!("{application}/{version}"))
        });
    names.collect()
}

/// Returns the names of the releases that a restore is about to install.
pub(super) fn restored_releases(inputs: &DaemonToDistributionUpdate) -> impl Iterator<Item = String> + '_ {
    inputs
        .application_status
        .iter()
        .flat_map(|(application, status)| {
            let pending = status.data.iter().flat_map(|data| &data.operation);
            let operations = pending.chain(&status.data_reservation);
            let versions = operations
                .filter(|operation| operation.restore.choice.with_release)
                .flat_map(|operation| operation.restore.release.versions());
            versions.map(move |version| format!("{application}/{version}"))
        })
}

pub fn has_spare_space(dir: &Path, rules: &DeployAcceptanceRules) -> bool {
    space(dir).is_ok_and(|disk| {
        let reserve = rules.disk_reserve.bytes_for(disk.size);
        disk.available.saturating_sub(reserve) >= reserve.max(MIN_SPARE_BYTES)
    })
}

/// Tracks which images must be retained and triggers the removal of the others.
#[derive(Debug)]
pub struct ImageRetentionTracker {
    file: PathBuf,
    /// The last known good images of each application, most recent first.
    known_good: BTreeMap<String, Vec<String>>,
    /// For each application, the images that are running but have not run long enough to count as known
    /// good, and the time at which they started running.
    probation: BTreeMap<String, (Vec<String>, MonotonicTime)>,
    /// The retention reason of each image, indexed by image name.
    reasons: BTreeMap<String, ImageRetentionReason>,
    /// The retained and removable images at the time of the last cleanup.
    last_lists: ImageRetentionLists,
    /// The images that the roles needed at that time. The schedule on disk may have named an image that no role has
    /// ever needed, so the lists alone do not show when that image becomes removable.
    last_needed: BTreeSet<String>,
    cleaner: Option<Child>,
    /// Whether a cleanup was due while `cleaner` was still running.
    is_cleanup_deferred: bool,
    /// Time of the next check if nothing changes before then.
    next_check_at: Option<MonotonicTime>,
    error: Option<String>,
}

/// For each image directory, two sets of image names: the images to retain, and the images that may be
/// removed.
type ImageRetentionLists = BTreeMap<PathBuf, (BTreeSet<String>, BTreeSet<String>)>;

impl ImageRetentionTracker {
    /// Creates a tracker that persists the known good images in `file`.
    pub fn open(file: &Path) -> ImageRetentionTracker {
        ImageRetentionTracker {
            file: file.into(),
            known_good: load_state(file),
            probation: BTreeMap::new(),
            reasons: BTreeMap::new(),
            last_lists: ImageRetentionLists::new(),
            last_needed: BTreeSet::new(),
            cleaner: None,
            is_cleanup_deferred: false,
            next_check_at: None,
            error: None,
        }
    }

    /// Updates the list of known good images, which are retained because they have run successfully.
    /// `active_versions` has the version of each application on this node, with its health.
    pub fn update_known_good(
        &mut self,
        store: &ImageStore,
        active_versions: &BTreeMap<String, ActiveAppVersionHealth>,
        now: MonotonicTime,
    ) {
        let mut probation = BTreeMap::new();
        for (application, running) in active_versions
            .iter()
            .filter(|(_, running)| running.state == RoleHealthLevel::Running)
        {
            let Some(release) = store.releases.get(&format!("{application}/{}", running.version)) else {
                continue;
            };
            let images: Vec<String> = release.image_names().cloned().collect();
            let good = self.known_good.entry(application.clone()).or_default();
            let since = self
                .probation
                .get(application)
                .filter(|(tried, _)| *tried == images)
                .map_or(now, |(_, since)| *since);
            if good.starts_with(&images) {
                continue;
            } else if now < since + KNOWN_GOOD_AFTER {
                probation.insert(application.clone(), (images, since));
                continue;
            }
            let max_count = MAX_KNOWN_GOOD_RELEASES * images.len();
            good.retain(|other| !images.contains(other));
            good.splice(0..0, images);
            good.truncate(max_count);
            save_state(&self.file, &self.known_good).unwrap_or_else(|reason| log::error!("{reason}"));
        }
        self.probation = probation;
    }

    /// Writes the list of images to retain into each image directory, if the list has changed. Then starts
    /// `lithos_clean` to remove the deployed images that are not on the list.
    ///
    /// Returns `true` if `lithos_clean` has exited, which means that images may have been removed.
    pub fn collect_garbage(
        &mut self,
        store: &ImageStore,
        rules: &DeployAcceptanceRules,
        schedule_reader: &ScheduledImageNameReader,
        now: MonotonicTime,
    ) -> bool {
        let has_exited = self.reap(now);
        let mut reasons = self.current_reasons(store, rules);
        let current_lists = retention_lists(store, &reasons);
        let is_due = self.next_check_at.take_if(|at| *at <= now).is_some();
        let has_changed = current_lists != self.last_lists || store.needed != self.last_needed;
        if has_changed || is_due || has_exited && self.is_cleanup_deferred {
            self.last_needed.clone_from(&store.needed);
            self.is_cleanup_deferred = self.cleaner.is_some() && (has_changed || self.is_cleanup_deferred);
            self.error = self.clean(store, schedule_reader, &mut reasons, now).err();
            (self.last_lists, self.reasons) = (current_lists, reasons);
        } else {
            self.reasons.extend(reasons);
        }
        has_exited
    }

    fn reap(&mut self, now: MonotonicTime) -> bool {
        let Some(cleaner) = &mut self.cleaner else {
            return false;
        };
        let Some(exit_status) = cleaner.try_wait().transpose() else {
            self.next_check_at = Some(now + CLEANER_POLL_INTERVAL);
            return false;
        };
        if !exit_status.is_ok_and(|status| status.success()) {
            self.error = Some(
                "cannot remove old images: lithos_clean failed; see the verwalter log for the reason".into(),
            );
        }
        (self.cleaner, self.next_check_at) = (None, Some(now + RECHECK_INTERVAL));
        true
    }

    fn current_reasons(
        &self,
        store: &ImageStore,
        rules: &DeployAcceptanceRules,
    ) -> BTreeMap<String, ImageRetentionReason> {
        let mut reasons = BTreeMap::new();
        for application in store.releases.applications() {
            let mut releases = store.releases.for_application(application);
            // A restart, a rollback or a changed variable must not displace the images that a rollback needs.
            let mut seen = BTreeSet::new();
            releases.retain(|release| {
                release.processes().is_none() || seen.insert(Vec::from_iter(release.image_names()))
            });
            releases.truncate(rules.retained_versions(application));
            let images = releases.into_iter().flat_map(|release| release.image_names());
            reasons.extend(images.map(|image| (image.clone(), ImageRetentionReason::Recent)));
        }
        let mut has_space = BTreeMap::new();
        let releases = store.backup_releases.iter();
        for name in releases
            .filter_map(|name| store.releases.get(name))
            .flat_map(|release| release.image_names())
        {
            let dir = store.images.get(name).and_then(|image| image.dir.as_ref());
            if dir.is_some_and(|dir| {
                *has_space
                    .entry(dir)
                    .or_insert_with(|| has_spare_space(dir, rules))
            }) {
                reasons.insert(name.clone(), ImageRetentionReason::Recent);
            }
        }
        reasons.extend(
            self.known_good
                .values()
                .flatten()
                .map(|image| (image.clone(), ImageRetentionReason::LastKnownGood)),
        );
        reasons.extend(
            store
                .needed
                .iter()
                .map(|image| (image.clone(), ImageRetentionReason::UsedByRole)),
        );
        for (name, _) in store.images.iter().filter(|(_, image)| image.is_wanted) {
            reasons
                .entry(name.clone())
                .or_insert(ImageRetentionReason::InTransfer);
        }
        reasons
    }

    fn clean(
        &mut self,
        store: &ImageStore,
        schedule_reader: &ScheduledImageNameReader,
        reasons: &mut BTreeMap<String, ImageRetentionReason>,
        now: MonotonicTime,
    ) -> Result<(), String> {
        if retention_lists(store, reasons)
            .values()
            .any(|(_, removable)| !removable.is_empty())
        {
            self.next_check_at = Some(now + RECHECK_INTERVAL);
            for image in schedule_reader.images().map_err(|reason| {
                format!(
                    "cannot remove old images: {reason}; all images are kept until verwalter can read that \
                     schedule file, so check its permissions and content"
                )
            })? {
                reasons
                    .entry(image)
                    .or_insert(ImageRetentionReason::RecentlyScheduled);
            }
        }
        let lists = retention_lists(store, reasons);
        for (dir, (retained, _)) in lists.iter().filter(|(dir, _)| dir.exists()) {
            let (path, text) = (
                dir.join(NEEDED_IMAGES_FILE),
                retained.iter().fold(String::new(), |all, name| all + name + "\n"),
            );
            if std::fs::read_to_string(&path).ok().as_ref() != Some(&text) {
                replace(&path, text.as_bytes(), 0o644)
                    .map_err(|e| format!("cannot write {}: {e}", path.display()))?;
            }
        }
        let removable: Vec<&String> = lists.values().flat_map(|(_, removable)| removable).collect();
        if self.cleaner.is_none() && !removable.is_empty() {
            let mut command = Command::new(executable::sibling("lithos_clean")?);
            command
                .args(["--delete-unused", "--versions-max", "1"])
                .stdin(Stdio::null());
            command.args(removable.into_iter().flat_map(|image| ["--only", image]));
            self.cleaner = Some(command.spawn().map_err(|e| {
                format!(
                    "cannot start lithos_clean to remove old images: {e}; check that lithos_clean in the \
                     directory of the verwalter binary is executable"
                )
            })?);
        }
        if self.cleaner.is_some() {
            self.next_check_at = Some(now + CLEANER_POLL_INTERVAL);
        }
        Ok(())
    }

    /// Returns the reason why a locally stored image is retained.
    pub fn reason(&self, image: &str) -> ImageRetentionReason {
        self.reasons
            .get(image)
            .copied()
            .unwrap_or(ImageRetentionReason::UsedByLithos)
    }

    /// Returns the error that prevents the removal of old images.
    pub fn error(&self) -> Option<&String> {
        self.error.as_ref()
    }

    /// Returns the time at which `update_known_good` and `collect_garbage` must be called even if no event
    /// occurs.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.probation
            .values()
            .map(|(_, since)| *since + KNOWN_GOOD_AFTER)
            .chain(self.next_check_at)
            .min()
    }
}

fn retention_lists(
    store: &ImageStore,
    reasons: &BTreeMap<String, ImageRetentionReason>,
) -> ImageRetentionLists {
    let mut lists = ImageRetentionLists::new();
    for (name, image) in store
        .images
        .iter()
        .filter(|(_, image)| !image.release.is_configuration())
    {
        let Some(dir) = image.dir.as_ref().filter(|_| image.is_started()) else {
            continue;
        };
        let (retained, removable) = lists.entry(dir.clone()).or_default();
        if reasons.contains_key(name) {
            retained.insert(name.clone())
        } else {
            removable.insert(name.clone())
        };
    }
    lists
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::rc::Rc;

    use sys::testing::TestTempDir;
    use verwalter_model::distribution::accept::DiskSpaceReserve;
    use verwalter_model::distribution::manifest::SignedReleaseManifest;
    use verwalter_model::testing::load_rules;
    use verwalter_model::testing::{keys, sample_manifest};

    use super::*;
    use crate::distribution::store::image::{ImageDownloadPhase, LocallyStoredImage};

    #[test]
    fn the_images_of_a_backup_stay_while_the_disk_has_space() {
        let (dir, now) = (TestTempDir::new(), MonotonicTime::ZERO);
        let mut rules = load_rules(&dir.0, "applications: {shop: {keep: 3}}\n")
            .unwrap()
            .unwrap();
        let mut store = ImageStore::open(&dir.0).unwrap();
        let mut names = Vec::new();
        for number in 0..10 {
            let mut manifest = sample_manifest(&format!("v{number}"));
            (manifest.signed_at_secs, manifest.images[0].name) = (number, format!("shop.{number:012}"));
            let release = Rc::new(SignedReleaseManifest::new(manifest, &keys()[0]).unwrap());
            let mut image = LocallyStoredImage::new(&release.manifest.images[0], &release, now);
            (image.dir, image.is_wanted) = (Some(dir.0.clone()), false);
            names.push(release.manifest.images[0].name.clone());
            store
                .images
                .insert(release.manifest.images[0].name.clone(), image);
            store
                .releases
                .add(SignedReleaseManifest::clone(&release))
                .unwrap();
        }
        store.backup_releases.insert("shop/v1".into());
        let tracker = ImageRetentionTracker::open(&dir.0.join("good.json"));
        let has_space = space(&dir.0).unwrap().available >= MIN_SPARE_BYTES;
        for (percent, is_kept) in [(0, has_space), (60, false)] {
            rules.disk_reserve = DiskSpaceReserve::Percent(percent);
            let reasons = tracker.current_reasons(&store, &rules);
            assert!(!reasons.contains_key(&names[0]) && reasons.contains_key(&names[9]));
            assert_eq!(reasons.contains_key(&names[1]), is_kept);
        }
    }

    #[test]
    fn an_image_that_only_a_skipped_schedule_named_is_released_with_the_next_one() {
        let (dir, now) = (TestTempDir::new(), MonotonicTime::ZERO);
        let rules = load_rules(&dir.0, "").unwrap().unwrap();
        let release = Rc::new(SignedReleaseManifest::new(sample_manifest("v1"), &keys()[0]).unwrap());
        let reference = &release.manifest.images[0];
        let mut image = LocallyStoredImage::new(reference, &release, now);
        (image.dir, image.state) = (Some(dir.0.clone()), ImageDownloadPhase::Complete);
        let mut store = ImageStore::open(&dir.0).unwrap();
        store.images.insert(reference.name.clone(), image);

        let schedule = dir.0.join("schedule/schedule.json");
        fs::create_dir(dir.0.join("schedule")).unwrap();
        let mut tracker = ImageRetentionTracker::open(&dir.0.join("good.json"));
        let mut retained = |store: &ImageStore, scheduled: &str| {
            fs::write(&schedule, format!(r#"{{"image": "{scheduled}"}}"#)).unwrap();
            tracker.collect_garbage(store, &rules, &ScheduledImageNameReader::new(&schedule), now);
            fs::read_to_string(dir.0.join(NEEDED_IMAGES_FILE)).unwrap()
        };
        assert_eq!(retained(&store, &reference.name).trim(), reference.name);
        store.needed.insert("shop.0123456789ab".into());
        assert_eq!(retained(&store, "shop.0123456789ab"), "");
    }
}

//! The local image store: release manifests, image indexes, and complete or partial images.
//!
//! ```text
//! STORAGE/carry/versions/APPLICATION/VERSION     signed release manifest
//! STORAGE/carry/index/IMAGE                      image index and file attributes
//! STORAGE/carry/configuration/IMAGE/             received configuration
//! STORAGE/carry/installed.json                   installed configuration versions
//! STORAGE/carry/applications.json                last valid settings of each application
//! STORAGE/carry/removed.json                     removed applications, whose releases must not return
//! STORAGE/carry/good.json                        last known good images
//! STORAGE/carry/revoked.json                     revoked deploy keys that other nodes may still accept
//! STORAGE/carry/revoked-keys.json                deploy keys that must not return
//! STORAGE/carry/restarts.json                    changed sandboxes whose containers have not restarted
//! IMAGE-DIR/.carry.IMAGE/                        partially downloaded image
//! ```
//!
//! Everything except `good.json`, `revoked.json` and `restarts.json` can be recovered from other nodes.

mod assembly;
mod backfill;
pub(crate) mod configuration;
pub(crate) mod file_inspector;
mod image;
pub(crate) mod indexes;
pub(crate) mod preloaded;
mod releases;
pub(crate) mod retention;
mod reuse;
pub(crate) mod revocations;
pub(crate) mod revoked_keys;
mod sandbox_changes;
pub(crate) mod schedule_reader;
mod send_counts;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use cluster::ClockReading;
use common::image::layout::ImageBlockLayout;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sys::fs::{remove_tree, replace};
use sys::time::MonotonicTime;
use verwalter_decisions::image_exchange::MissingImagePartsLookup;
use verwalter_model::distribution::accept::{DeployAcceptanceRules, DiskSpaceReserve};
use verwalter_model::distribution::ipc::DaemonToDistributionUpdate;
use verwalter_model::distribution::manifest::{
    CONFIGURATION, ReleaseManifestImageRef, SignedReleaseManifest, application_of,
};
use verwalter_model::distribution::reader::{self, ImageBlockReader};
use verwalter_model::distribution::sandbox::SandboxImageSettings;

use self::assembly::ImageAssembler;
use self::image::{ImageDownloadPhase, LocallyStoredImage};
use self::indexes::ImageIndexStore;
use self::preloaded::PreloadedBlocks;
use self::releases::ReleaseManifestStore;

/// Delay before a failed download or installation is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Time without new blocks after which a transfer counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(8);
/// Time for which the data of an interrupted upload is kept.
const PARTIAL_UPLOAD_TTL: Duration = Duration::from_secs(24 * 3600);

/// The releases and images that are stored on this node.
#[derive(Debug)]
pub struct ImageStore {
    /// The signed manifests of all known releases.
    pub releases: ReleaseManifestStore,
    /// The image indexes.
    pub indexes: ImageIndexStore,
    /// The blocks that have arrived before the first release, by application.
    pub preloaded: BTreeMap<String, Rc<PreloadedBlocks>>,
    /// Applications whose images this node accepts.
    pub accepted_applications: BTreeSet<String>,
    /// The directories in which this node stores images: the `image-dir` setting of each accepted
    /// application.
    pub image_dirs: BTreeSet<PathBuf>,
    /// The directory that stores received configuration before it is installed.
    config_staging_dir: PathBuf,
    /// The images of all known releases, indexed by name.
    images: BTreeMap<String, LocallyStoredImage>,
    /// The images that the roles (applications) on this node need, and the old and new images of each rolling
    /// update.
    needed: BTreeSet<String>,
    /// The names of the releases that a restore of a recent backup may need.
    backup_releases: BTreeSet<String>,
    /// The image that this node is fetching only for such a restore.
    backfill: Option<String>,
    /// For each configuration directory, the release from which it should be installed, indexed by directory
    /// name.
    effective_config: BTreeMap<String, Rc<SignedReleaseManifest>>,
    /// Time of the last call to `reconcile`.
    reconciled_at: MonotonicTime,
    /// Time at which blocks were last received, sent or searched for.
    pub last_transfer_at: MonotonicTime,
}

impl MissingImagePartsLookup for ImageStore {
    fn needs_manifest(&self, name: &str, precedence_key: &str) -> bool {
        // Fetch the manifests of all applications, even if this node does not accept their images. This node
        // may become the leader, and the scheduler needs all releases.
        let is_configuration = name.split('/').next() == Some(CONFIGURATION);
        self.releases.should_fetch(name, precedence_key)
            && (!is_configuration || self.accepted_applications.contains(CONFIGURATION))
    }

    fn images_missing_index(&self) -> Vec<String> {
        self.wanted_images(|image| !image.has_index)
    }

    fn images_missing_blocks(&self) -> Vec<String> {
        self.wanted_images(|image| matches!(&image.state, ImageDownloadPhase::Assembling(assembly) if assembly.awaits_blocks()))
    }
}

impl ImageStore {
    /// Opens the store in `dir` and loads the saved manifests. Fails if its directories cannot be created.
    pub fn open(dir: &Path) -> Result<ImageStore, String> {
        let [versions, index, config_staging_dir] =
            ["versions", "index", "configuration"].map(|name| dir.join(name));
        for path in [&versions, &index] {
            fs::create_dir_all(path)
                .map_err(|e| format!("cannot create directory {}: {e}", path.display()))?;
        }
        Ok(ImageStore {
            releases: ReleaseManifestStore::open(&versions),
            indexes: ImageIndexStore::new(&index),
            preloaded: BTreeMap::new(),
            accepted_applications: BTreeSet::new(),
            image_dirs: BTreeSet::new(),
            config_staging_dir,
            images: BTreeMap::new(),
            needed: BTreeSet::new(),
            backup_releases: BTreeSet::new(),
            backfill: None,
            effective_config: BTreeMap::new(),
            reconciled_at: MonotonicTime::ZERO,
            last_transfer_at: MonotonicTime::ZERO,
        })
    }

    /// Returns the image settings of `application`, or the reason why this node does not accept it.
    pub fn sandbox(
        &self,
        rules: &DeployAcceptanceRules,
        application: &str,
    ) -> Result<SandboxImageSettings, String> {
        match (rules.accepts(application), application) {
            (false, CONFIGURATION) => Err("its accept.yaml has no `configuration` section; add one to \
                /etc/verwalter/accept.yaml on that node"
                .into()),
            (false, _) => Err("the application is not listed under `applications` in its accept.yaml".into()),
            (true, CONFIGURATION) => Ok(SandboxImageSettings::with_directory(
                self.config_staging_dir.clone(),
            )),
            (true, _) => SandboxImageSettings::read(application),
        }
    }

    /// Returns the newest release that uses `image`.
    pub fn release_for_image(&self, image: &str) -> Option<&Rc<SignedReleaseManifest>> {
        self.images.get(image).map(|image| &image.release)
    }

    /// Returns the entry of `image` in the newest release that uses it.
    pub fn image_reference(&self, image: &str) -> Option<&ReleaseManifestImageRef> {
        self.images.get(image).map(|image| &image.reference)
    }

    /// Maps each configuration directory to the list of all directories that were part of the same
    /// deployment.
    pub fn deployed_together(&self) -> BTreeMap<String, Vec<String>> {
        let origins = self.effective_config.iter();
        origins
            .map(|(name, release)| (name.clone(), release.manifest.directories.clone()))
            .collect()
    }

    /// Returns, for each known image, the newest release that uses the image.
    pub fn image_releases(&self) -> impl Iterator<Item = (&String, &Rc<SignedReleaseManifest>)> {
        self.images.iter().map(|(name, image)| (name, &image.release))
    }

    /// Returns whether a role (application) on this node needs the image `name`, or whether it is the old or
    /// the new image of a rolling update.
    pub fn is_needed(&self, name: &str) -> bool {
        self.needed.contains(name)
    }

    pub fn is_assembling(&self, name: &str) -> bool {
        self.images
            .get(name)
            .is_some_and(|image| image.is_started() && !image.is_complete())
    }

    /// Returns the path of the image if it is complete on this node.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        let image = self.images.get(name).filter(|image| image.is_complete())?;
        Some(image.dir.as_ref()?.join(name))
    }

    /// Decides which images this node should store. Starts assembling each of those images whose index (the
    /// list of files and blocks) is available.
    ///
    /// The node stores the images that its scheduled applications need, the images that are being uploaded to
    /// it, the newest version of each accepted application, and the current configuration. `has_source` reports
    /// whether a reachable peer has an image.
    pub fn reconcile(
        &mut self,
        rules: &DeployAcceptanceRules,
        inputs: &DaemonToDistributionUpdate,
        mut sandboxes: BTreeMap<String, SandboxImageSettings>,
        has_source: impl Fn(&str) -> bool,
        now: ClockReading,
    ) {
        self.reconciled_at = now.monotonic;
        self.effective_config = configuration::effective_releases(&self.releases, rules);
        self.needed = self.needed_images(inputs);
        self.backup_releases = retention::backup_releases(inputs);
        self.sync_with_releases(now.monotonic);
        let staging = SandboxImageSettings::with_directory(self.config_staging_dir.clone());
        sandboxes.insert(CONFIGURATION.into(), staging);
        sandboxes.retain(|name, _| rules.accepts(name));
        self.accepted_applications = sandboxes.keys().cloned().collect();
        let applications = sandboxes.iter().filter(|(name, _)| *name != CONFIGURATION);
        self.image_dirs = applications
            .map(|(_, sandbox)| sandbox.image_dir.clone())
            .collect();
        let newest = self
            .accepted_applications
            .iter()
            .filter(|name| *name != CONFIGURATION);
        let newest =
            newest.filter_map(|application| self.releases.for_application(application).first().copied());
        let newest: BTreeSet<String> = newest
            .chain(self.effective_config.values())
            .flat_map(|release| release.image_names().cloned())
            .collect();
        for (name, image) in &mut self.images {
            let sandbox = application_of(name).and_then(|owner| sandboxes.get(owner));
            let has_partial_upload = image
                .last_upload_at
                .is_some_and(|at| now.monotonic < at + PARTIAL_UPLOAD_TTL)
                && !image.is_complete();
            let is_required = sandbox.is_some()
                && (newest.contains(name) || self.needed.contains(name) || has_partial_upload);
            // The refresh discards the progress of an image that is not wanted.
            image.is_wanted = is_required || self.backfill.as_ref() == Some(name);
            image.refresh_from_disk(name, sandbox, &self.indexes, now.monotonic);
            image.is_wanted = is_required;
        }
        self.advance_backfill(rules, has_source);
        for name in self.wanted_images(|image| image.has_index && !image.is_started()) {
            if !self.awaits_sibling(&name, now.monotonic) {
                self.start_assembly(&name, &sandboxes, rules, now.monotonic);
            }
        }
        self.discard_preloaded(now.monotonic);
        self.remove_obsolete(sandboxes.values().map(|sandbox| &sandbox.image_dir).collect());
    }

    /// An assembly that has started keeps the preloaded blocks until it has searched them.
    fn discard_preloaded(&mut self, now: MonotonicTime) {
        self.preloaded.retain(|application, blocks| {
            let is_started =
                |name: &String| self.images.get(name).is_some_and(LocallyStoredImage::is_started);
            let releases = self.releases.for_application(application);
            let is_used = releases
                .first()
                .is_some_and(|release| release.image_names().all(is_started));
            !is_used && now < blocks.expires_at
        });
    }

    fn needed_images(&self, inputs: &DaemonToDistributionUpdate) -> BTreeSet<String> {
        let mut needed = inputs.needed_images.clone();
        for (role, rollout) in &inputs.rollouts {
            let images = inputs.roles.get(role).into_iter().flat_map(|role| &role.images);
            let applications = images.filter_map(|image| application_of(image)).chain([&**role]);
            let names = applications
                .flat_map(|name| [&rollout.from, &rollout.to].map(|version| format!("{name}/{version}")));
            let releases = names.filter_map(|name| self.releases.get(&name));
            needed.extend(releases.flat_map(|release| release.image_names().cloned()));
        }
        let preparing = inputs
            .application_status
            .iter()
            .filter_map(|(application, status)| {
                self.releases
                    .get(&format!("{application}/{}", status.preparing.as_ref()?))
            });
        needed.extend(preparing.flat_map(|release| release.image_names().cloned()));
        let restored = retention::restored_releases(inputs).filter_map(|name| self.releases.get(&name));
        needed.extend(restored.flat_map(|release| release.image_names().cloned()));
        needed
    }

    /// Deletes old release manifests, and updates the `images` map so that it lists the images of the
    /// remaining releases.
    fn sync_with_releases(&mut self, now: MonotonicTime) {
        let (images, needed, effective_config) = (&self.images, &self.needed, &self.effective_config);
        self.releases.prune(|release| {
            // If a release's image may still be on disk, keep the release manifest until the image has been
            // removed.
            let may_be_on_disk = |name| {
                images
                    .get(name)
                    .is_none_or(|image: &LocallyStoredImage| *image.release == *release && image.is_started())
            };
            release.image_names().any(may_be_on_disk)
                || release.image_names().all(|name| needed.contains(name))
                || self.backup_releases.contains(&release.name())
                || effective_config.values().any(|effective| **effective == *release)
        });
        let mut releases: Vec<&Rc<SignedReleaseManifest>> = self.releases.all().collect();
        // An image that a copy shares with its parent belongs to the parent's release.
        releases.sort_by_key(|release| (release.manifest.copy_of.is_none(), release.recency()));
        let newest: BTreeMap<&String, _> = releases
            .into_iter()
            .flat_map(|release| {
                release
                    .images()
                    .iter()
                    .map(move |image| (&image.name, (image, release)))
            })
            .collect();
        self.images.retain(|name, _| {
            let is_referenced = newest.contains_key(name);
            if !is_referenced {
                self.indexes.remove(name);
            }
            is_referenced
        });
        for (name, (reference, release)) in newest {
            let image = self
                .images
                .entry(name.clone())
                .or_insert_with(|| LocallyStoredImage::new(reference, release, now));
            if image.reference != *reference {
                *image = LocallyStoredImage::new(reference, release, now);
            }
            image.release = Rc::clone(release);
        }
    }

    fn start_assembly(
        &mut self,
        name: &str,
        sandboxes: &BTreeMap<String, SandboxImageSettings>,
        rules: &DeployAcceptanceRules,
        now: MonotonicTime,
    ) {
        let Some(LocallyStoredImage {
            reference, release, ..
        }) = self.images.get(name)
        else {
            return;
        };
        let found = application_of(name)
            .and_then(|owner| sandboxes.get(owner))
            .zip(self.indexes.get(reference));
        let started = found.map(|(sandbox, layout)| {
            sandbox.check_image(reference, &layout, release)?;
            ImageAssembler::start(
                &sandbox.image_dir,
                reference,
                &layout,
                &self.reusable_images(&sandbox.image_dir, name, &layout, release),
                disk_reserve(release, rules),
            )
            .map(|assembly| assembly.with_foreign_images(self.foreign_images(name, release, rules)))
            .map(|assembly| {
                assembly.with_preloaded(self.preloaded.get(&release.manifest.application).cloned())
            })
        });
        let Some(image) = self.images.get_mut(name) else {
            return;
        };
        match started {
            None => image.has_index = false,
            Some(Ok(assembly)) => {
                (image.state, image.last_progress_at) =
                    (ImageDownloadPhase::Assembling(Box::new(assembly)), now)
            }
            Some(Err(error)) => image.fail(error, now),
        }
    }

    /// Removes the partially downloaded images that this node no longer needs, and received configurations
    /// that a newer one has superseded.
    fn remove_obsolete(&mut self, dirs: BTreeSet<&PathBuf>) {
        let is_wanted = |name: &str| {
            self.images
                .get(name)
                .is_some_and(|image| image.is_wanted && !image.is_complete())
        };
        let partial = dirs.into_iter().flat_map(|dir| assembly::partial_images(dir));
        let mut old: Vec<PathBuf> = partial
            .filter(|(name, _)| !is_wanted(name))
            .map(|(_, path)| path)
            .collect();
        for (name, image) in &mut self.images {
            if image.release.is_configuration() && image.is_complete() && !image.is_wanted {
                image.state = ImageDownloadPhase::NotStarted;
                old.push(self.config_staging_dir.join(name));
            }
        }
        for path in old {
            remove_tree(&path).unwrap_or_else(|e| {
                log::warn!(
                    "cannot remove {}, which is no longer needed: {e}; it only uses disk space, so you \
                     can delete it by hand",
                    path.display()
                )
            });
        }
    }

    /// Checks that there is enough disk space for a new image. The error message states the required size.
    ///
    /// Preloaded blocks are discarded if their space is needed.
    pub fn check_disk_space(
        &mut self,
        name: &str,
        layout: &ImageBlockLayout,
        release: &SignedReleaseManifest,
        sandbox: &SandboxImageSettings,
        rules: &DeployAcceptanceRules,
    ) -> Result<(), String> {
        let reusable = self.reusable_images(&sandbox.image_dir, name, layout, release);
        let reserve = disk_reserve(release, rules);
        let check = || assembly::check_space_for_image(&sandbox.image_dir, name, layout, &reusable, reserve);
        check().or_else(|_| {
            self.preloaded.clear();
            check()
        })
    }

    /// Records that a client is uploading the image `name`. This node then stores the image even if it does
    /// not belong to the newest version.
    pub fn mark_uploading(&mut self, name: &str, now: MonotonicTime) {
        if !self.images.contains_key(name) {
            self.sync_with_releases(now);
        }
        let Some(release) = self.release_for_image(name).cloned() else {
            return;
        };
        // The client uploads one image after another, so the other images of the release are not stalled.
        for name in release.image_names() {
            if let Some(image) = self.images.get_mut(name).filter(|image| !image.is_complete()) {
                image.last_upload_at = Some(now);
            }
        }
    }

    /// Advances the images that are being assembled. Each of them gets a limited time.
    ///
    /// Returns two flags: whether work remains, and whether any image was installed or has
    /// failed.
    pub fn advance_assemblies(&mut self, now: MonotonicTime) -> (bool, bool) {
        let (mut has_more, mut has_changed) = (false, false);
        for image in self.images.values_mut() {
            let ImageDownloadPhase::Assembling(assembly) = &mut image.state else {
                continue;
            };
            if assembly.awaits_blocks() {
                continue;
            }
            (image.last_progress_at, self.last_transfer_at) = (now, now);
            match assembly.advance() {
                Ok(true) => (image.state, image.last_upload_at) = (ImageDownloadPhase::Complete, None),
                Ok(false) => has_more |= !assembly.awaits_blocks(),
                Err(error) => image.fail(error, now),
            }
            has_changed |= !matches!(image.state, ImageDownloadPhase::Assembling(_));
        }
        (has_more, has_changed)
    }

    /// Returns the numbers of the image's missing blocks, or `None` during the search and the final check.
    ///
    /// Fails if this node cannot store the image.
    pub fn missing_blocks(&self, name: &str) -> Result<Option<Vec<usize>>, String> {
        let image = self.images.get(name).ok_or_else(|| forgotten_image(name))?;
        match (&image.state, &image.failure) {
            (ImageDownloadPhase::Complete, _) => Ok(Some(Vec::new())),
            (ImageDownloadPhase::Assembling(assembly), _) => {
                Ok(assembly.awaits_blocks().then(|| assembly.missing().collect()))
            }
            (ImageDownloadPhase::NotStarted, Some((error, _))) => Err(error.clone()),
            (ImageDownloadPhase::NotStarted, None) => Ok(None),
        }
    }

    /// Writes a batch of blocks of the image `name`. `body` consists of a line with the block numbers,
    /// followed by the blocks. If any block is invalid, discards the batch and returns `false`.
    ///
    /// Fails if the image is unknown or cannot be written to disk.
    pub fn write_blocks(&mut self, name: &str, body: &[u8], now: MonotonicTime) -> Result<bool, String> {
        let image = self.images.get_mut(name).ok_or_else(|| forgotten_image(name))?;
        let assembly = match (&mut image.state, &image.failure) {
            (ImageDownloadPhase::Assembling(assembly), _) if assembly.awaits_blocks() => assembly,
            (ImageDownloadPhase::NotStarted, Some((error, _))) => return Err(error.clone()),
            // The image is not ready to receive blocks, so ignore this batch of blocks. This is safe, because
            // the sender later asks again which blocks are missing.
            _ => return Ok(true),
        };
        (image.last_progress_at, self.last_transfer_at) = (now, now);
        assembly
            .write_batch(body)
            .inspect_err(|error| image.fail(error.clone(), now))
    }

    /// Reads the `requested` blocks of the image `name` that this node has, up to `max_bytes`. The result
    /// consists of a line with the block numbers, followed by the blocks.
    ///
    /// Prefers the blocks that were sent least often. `random_seed` breaks ties.
    pub fn read_blocks(
        &mut self,
        name: &str,
        requested: &str,
        max_bytes: usize,
        random_seed: usize,
    ) -> Option<Vec<u8>> {
        let image = self.images.get(name).filter(|image| image.is_started())?;
        let (layout, path, assembly) = match &image.state {
            ImageDownloadPhase::Assembling(assembly) => (assembly.layout(), assembly.path(), Some(assembly)),
            _ => (self.indexes.get(&image.reference)?, self.path(name)?, None),
        };
        let requested = verwalter_model::distribution::block_ranges::decode(requested, layout.block_count())?
            .into_iter()
            .flatten();
        let mut available: Vec<usize> = requested
            .filter(|number| assembly.is_none_or(|assembly| assembly.has(*number)))
            .collect();
        let send_counts = &mut self.images.get_mut(name)?.send_counts;
        let from = send_counts.least_sent_run(&available, random_seed)?;
        available.rotate_left(from);
        available.truncate(reader::batch_len(&layout, &available, max_bytes));
        available.sort_unstable();
        send_counts.record_sent(&available);
        let mut body =
            verwalter_model::distribution::block_ranges::encode(available.iter().copied()).into_bytes();
        body.push(b'\n');
        let read = ImageBlockReader::new(&path, &layout).and_then(|mut reader| {
            available
                .into_iter()
                .try_for_each(|number| reader.read(number, &mut body))
        });
        read.inspect_err(|e| {
            log::warn!(
                "cannot read image {} to send it to another node: {e}; check the disk, and whether the \
                 image was modified or deleted",
                path.display()
            )
        })
        .ok()?;
        Some(body)
    }

    /// Returns the locally available fraction of each image, indexed by name. Images without any block are
    /// omitted.
    pub fn available_fractions(&self) -> BTreeMap<String, f64> {
        let fractions = self
            .images
            .iter()
            .map(|(name, image)| (name.clone(), image.available_fraction()));
        fractions.filter(|(_, fraction)| *fraction > 0.0).collect()
    }

    /// Returns, by image name, the error of each image that this node should store but cannot.
    pub fn image_errors(&self) -> BTreeMap<String, String> {
        let wanted = self.images.iter().filter(|(_, image)| image.is_wanted);
        wanted
            .filter(|(name, _)| self.backfill.as_ref() != Some(name))
            .filter_map(|(name, image)| Some((name.clone(), image.failure.as_ref()?.0.clone())))
            .collect()
    }

    /// Returns the images that a client is currently uploading to this node.
    pub fn active_uploads(&self, now: MonotonicTime) -> BTreeSet<String> {
        let uploading = self
            .images
            .iter()
            .filter(|(_, image)| image.last_upload_at.is_some_and(|at| now < at + STALL_TIMEOUT));
        uploading.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the names of the images that this node should store and whose download has stalled.
    pub fn stalled_images(&self, now: MonotonicTime) -> Vec<String> {
        let mut names =
            self.wanted_images(|image| !image.is_complete() && now >= image.last_progress_at + STALL_TIMEOUT);
        names.retain(|name| !self.awaits_sibling(name, now));
        names
    }

    /// Returns whether the store has timed work to do, which means that the time from `deadline` has been
    /// reached.
    pub fn is_due(&self, now: MonotonicTime) -> bool {
        self.deadline().is_some_and(|at| at <= now)
    }

    /// Returns the time at which `reconcile` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        let times = self.images.values().flat_map(|image| {
            let upload_deadlines =
                [STALL_TIMEOUT, PARTIAL_UPLOAD_TTL].map(|time| image.last_upload_at.map(|at| at + time));
            let stalled = image
                .is_pending()
                .then_some(image.last_progress_at + STALL_TIMEOUT);
            upload_deadlines
                .into_iter()
                .chain([stalled, image.failure.as_ref().map(|(_, retry_at)| *retry_at)])
        });
        let expiries = self.preloaded.values().map(|blocks| blocks.expires_at);
        times
            .flatten()
            .chain(expiries)
            .filter(|at| *at > self.reconciled_at)
            .min()
    }

    /// Returns the names of the images that this node should store, that have no error, and that match
    /// `predicate`. Images that contain configuration come first, followed by the images that scheduled
    /// applications need.
    fn wanted_images(&self, predicate: impl Fn(&LocallyStoredImage) -> bool) -> Vec<String> {
        let matching = self
            .images
            .iter()
            .filter(|(_, image)| image.is_wanted && image.failure.is_none() && predicate(image));
        let mut matching: Vec<_> = matching.collect();
        matching
            .sort_by_key(|(name, image)| (!image.release.is_configuration(), !self.needed.contains(*name)));
        matching.into_iter().map(|(name, _)| name.clone()).collect()
    }
}

/// A configuration may use the reserve, because it is small and may revoke a key or free the disk.
fn disk_reserve(release: &SignedReleaseManifest, rules: &DeployAcceptanceRules) -> DiskSpaceReserve {
    if release.is_configuration() {
        DiskSpaceReserve::Size(0)
    } else {
        rules.disk_reserve
    }
}

/// Returns the sorted paths of the non-hidden entries of `dir`.
fn list_directory(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries
        .filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'))
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}

/// Loads a JSON state file. Returns the default value if the file is missing or corrupt.
pub fn load_state<T: DeserializeOwned + Default>(file: &Path) -> T {
    let value = fs::read(file).ok().map(|text| serde_json::from_slice(&text));
    let value = value.transpose().inspect_err(|e| {
        log::warn!(
            "ignoring the corrupt state file {}: {e}; continuing without its content, but check the \
             disk if this repeats",
            file.display()
        )
    });
    value.ok().flatten().unwrap_or_default()
}

pub fn save_state(file: &Path, value: &impl Serialize) -> Result<(), String> {
    let text = serde_json::to_vec(value).map_err(|e| e.to_string())?;
    replace(file, &text, 0o600).map_err(|e| format!("cannot write {}: {e}", file.display()))
}

fn forgotten_image(name: &str) -> String {
    format!(
        "cannot continue the upload of image {name}: this node no longer has its release, which was probably \
         cleaned up as an old version; deploy again to send the release again"
    )
}

//! Tracks the local state of one image that a release refers to.

use std::path::PathBuf;
use std::rc::Rc;

use sys::time::MonotonicTime;
use verwalter_model::distribution::manifest::{ReleaseManifestImageRef, SignedReleaseManifest};
use verwalter_model::distribution::sandbox::SandboxImageSettings;

use super::RETRY_INTERVAL;
use super::assembly::{self, ImageAssembler};
use super::indexes::ImageIndexStore;
use super::send_counts::BlockSendCounts;

/// The download state of an image on this node.
#[derive(Debug)]
pub enum ImageDownloadPhase {
    /// A release refers to the image, but the download has not started.
    NotStarted,
    /// The image is being assembled from blocks.
    Assembling(Box<ImageAssembler>),
    /// The image is complete and installed in its directory.
    Complete,
}

/// An image in the local store, with its download state.
#[derive(Debug)]
pub struct LocallyStoredImage {
    /// The image's entry in `release`.
    pub reference: ReleaseManifestImageRef,
    /// The newest release that uses the image.
    pub release: Rc<SignedReleaseManifest>,
    /// The directory that stores the image. `None` if this node does not accept the application.
    pub dir: Option<PathBuf>,
    pub has_index: bool,
    pub state: ImageDownloadPhase,
    /// The error that prevents storing the image, and the time of the next attempt.
    pub failure: Option<(String, MonotonicTime)>,
    /// Whether a failure to store this image has been logged. Only the first failure is logged.
    has_failed: bool,
    pub is_wanted: bool,
    /// False once the image has been complete or has failed. An image that was removed to free space would otherwise
    /// be fetched and removed in turns.
    pub may_backfill: bool,
    /// Time at which this node decided to download the image, or at which it last received a block.
    pub last_progress_at: MonotonicTime,
    pub send_counts: BlockSendCounts,
    /// Time of the last upload request for the image from a deployment client.
    pub last_upload_at: Option<MonotonicTime>,
}

impl LocallyStoredImage {
    pub fn new(
        reference: &ReleaseManifestImageRef,
        release: &Rc<SignedReleaseManifest>,
        now: MonotonicTime,
    ) -> LocallyStoredImage {
        LocallyStoredImage {
            reference: reference.clone(),
            release: Rc::clone(release),
            dir: None,
            has_index: false,
            state: ImageDownloadPhase::NotStarted,
            failure: None,
            has_failed: false,
            is_wanted: false,
            may_backfill: true,
            last_progress_at: now,
            send_counts: BlockSendCounts::default(),
            last_upload_at: None,
        }
    }

    /// Updates the image's download state to match the disk, because other programs may remove or copy
    /// images.
    ///
    /// `sandbox` holds the application's image settings. It is `None` if this node does not accept the
    /// application.
    pub fn refresh_from_disk(
        &mut self,
        name: &str,
        sandbox: Option<&SandboxImageSettings>,
        indexes: &ImageIndexStore,
        now: MonotonicTime,
    ) {
        let dir = sandbox.map(|sandbox| sandbox.image_dir.clone());
        let exists = dir.as_ref().is_some_and(|dir| dir.join(name).exists());
        self.may_backfill &= !exists && !self.has_failed;
        if dir != self.dir || self.is_complete() && !exists || !self.is_wanted && !self.is_complete() {
            self.state = ImageDownloadPhase::NotStarted;
        }
        if !self.is_pending() {
            self.last_progress_at = now;
        }
        self.failure.take_if(|(_, retry_at)| *retry_at <= now || exists);
        (self.dir, self.has_index) = (dir, indexes.has(&self.reference));
        let Some(sandbox) = sandbox.filter(|_| exists && !self.is_started()) else {
            return;
        };
        (self.state, self.last_upload_at) = (ImageDownloadPhase::Complete, None);
        // Update the image's `.sig` file if necessary. If the application's lithos sandbox file has started
        // to require signed images, the same image may have been deployed again with a signature.
        let image = &self.reference;
        let is_permitted = || {
            indexes
                .get(image)
                .is_some_and(|layout| sandbox.check_image(image, &layout, &self.release).is_ok())
        };
        if !assembly::has_current_signature_file(&sandbox.image_dir, image) && is_permitted() {
            assembly::write_signature_file(&sandbox.image_dir, image)
                .unwrap_or_else(|e| log::error!("{name}.sig: {e}"));
        }
    }

    pub fn available_fraction(&self) -> f64 {
        match &self.state {
            ImageDownloadPhase::NotStarted => 0.0,
            // Report the downloaded fraction of the image rounded down to tenths, because every change causes
            // a message to all peers. Report at least 0.01 once any block is present, because this node can
            // already serve that block.
            ImageDownloadPhase::Assembling(assembly) => match assembly.fraction_complete() {
                0.0 => 0.0,
                fraction => ((fraction * 10.0).floor() / 10.0).clamp(0.01, 0.99),
            },
            ImageDownloadPhase::Complete => 1.0,
        }
    }

    pub fn is_started(&self) -> bool {
        !matches!(self.state, ImageDownloadPhase::NotStarted)
    }

    pub fn is_complete(&self) -> bool {
        matches!(self.state, ImageDownloadPhase::Complete)
    }

    pub fn is_pending(&self) -> bool {
        self.is_wanted && self.failure.is_none() && !self.is_complete()
    }

    /// Records a failure, frees the disk space of the partial image and schedules a retry.
    pub fn fail(&mut self, error: String, now: MonotonicTime) {
        if let ImageDownloadPhase::Assembling(assembly) =
            std::mem::replace(&mut self.state, ImageDownloadPhase::NotStarted)
        {
            assembly.remove_temporary_files();
        }
        if !std::mem::replace(&mut self.has_failed, true) {
            log::warn!("{error}");
        }
        self.failure = Some((error, now + RETRY_INTERVAL));
    }
}

//! Finds out what changes inside the images of a release, for its plan.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::{ReleaseProcess, ReleaseProcesses};
use common::application::pulled_images::{PulledImages, SECONDS_PER_DAY};
use verwalter_model::distribution::image_history::{NamedImage, format_date};
use verwalter_node::distribution::container_summary::ImageSummary;

use super::payload::ImageToUpload;
use super::upload::ReleaseUploader;

/// The age from which a plan mentions that an image has not been pulled.
const MAX_UNREFRESHED_DAYS: u64 = 30;

/// The summaries of the top images that a release replaces or adds, by image name.
#[derive(Default)]
pub struct ChangedImages(pub BTreeMap<String, ImageSummary>);

/// The difference between two images, as it concerns one process.
#[derive(Default)]
pub struct ImageDifference<'a> {
    /// Whether the files or the process's command line and other settings differ.
    pub has_new_content: bool,
    pub variables: BTreeSet<&'a str>,
}

impl ChangedImages {
    /// An image is left out if the node lacks it.
    pub fn fetch(
        node: &mut ReleaseUploader,
        uploads: &[ImageToUpload],
        old: &ReleaseProcesses,
        new: &ReleaseProcesses,
    ) -> ChangedImages {
        let pairs = new
            .iter()
            .filter_map(|(name, new)| Some([&old.get(name)?.image, &new.image]));
        let names = BTreeSet::from_iter(pairs.filter(|[old, new]| old != new).flatten());
        let summarize = |name: &String| {
            let summary = match uploads.iter().find(|upload| upload.name == *name) {
                Some(upload) => ImageSummary::read(&upload.path, upload.layout().ok()?).ok()?,
                None => node.get(&format!("/v1/containers/{name}")).ok()?,
            };
            Some((name.clone(), summary))
        };
        ChangedImages(names.into_iter().filter_map(summarize).collect())
    }

    pub fn difference(&self, name: &str, old: &ReleaseProcess, new: &ReleaseProcess) -> ImageDifference<'_> {
        let find = |process: &ReleaseProcess| {
            let image = self.0.get(&process.image)?;
            Some((&image.files, image.containers.get(name)?))
        };
        match find(old).zip(find(new)) {
            Some(((old_files, old), (new_files, new))) => ImageDifference {
                has_new_content: old_files != new_files || old.settings != new.settings,
                variables: old.changed_variables(new),
            },
            None => ImageDifference {
                has_new_content: old.image != new.image,
                ..ImageDifference::default()
            },
        }
    }
}

/// Returns the running image that `image` replaces: the one with its reference, or the former base of its service.
pub fn predecessor<'a>(running: &'a PulledImages, image: NamedImage) -> Option<NamedImage<'a>> {
    let mut all = running.iter().map(|(reference, old)| NamedImage(reference, old));
    let same_reference = all.clone().find(|old| old.0 == image.0);
    same_reference.or_else(|| all.find(|old| !old.1.base_of.is_disjoint(&image.1.base_of)))
}

/// Returns a reminder if `image` may lack security updates.
pub fn refresh_note(application: &str, image: NamedImage, now_secs: u64) -> Option<String> {
    let NamedImage(reference, record) = image;
    let service = record.used_by.first().map(|name| format!(" {name}"));
    let command = format!(
        "vagga deploy --on {application} --pull{}",
        service.unwrap_or_default()
    );
    let Some(resolved) = &record.resolved else {
        return Some(format!(
            "the digest of {reference} is unknown, so another checkout may deploy another image; pin it with `{command}`"
        ));
    };
    let days = now_secs.saturating_sub(resolved.pulled) / SECONDS_PER_DAY;
    (days > MAX_UNREFRESHED_DAYS && !reference.contains('@')).then(|| {
        format!(
            "{reference} was last pulled on {}, {days} days ago; get its security updates with `{command}`",
            format_date(resolved.pulled)
        )
    })
}

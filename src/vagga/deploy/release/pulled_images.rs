//! Chooses the digest of each registry image of a release, and builds the containers with these digests.
//!
//! A reference keeps the digest of the running release unless the user asks for a pull. A new reference gets the
//! image that this checkout has. The image from development is deployed if it has the right digests. Otherwise the
//! container gets a second version, so that deploying never changes a development database.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::DeployedApplication;
use common::application::pulled_images::{PulledImage, PulledImages, ResolvedImage, record_key};
use vagga_base::failure::{VaggaError, exit};
use vagga_base::options::ContainerRebuildPolicy;
use vagga_project::config::project::ImagePull;
use vagga_project::config::{VaggaProject, VaggaSettings};
use vagga_project::images::build;
use vagga_project::images::build::dockerfile::downloads;
use vagga_project::images::build::step::containers::from_image::FromImageStep;
use vagga_project::images::layers::{has_layers, image_layers};
use vagga_project::storage::{ContainerImage, pulls};

use super::build_inputs::ReleaseBuildInputs;
use super::cross_build;
use crate::notes::report_once;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::registry_images::{base_reference, registry_images};

/// The services that `--pull` names. An empty list means all services, and `None` that the option is absent.
pub type PullRequest<'a> = Option<&'a [String]>;

/// A registry image that keeps the digest of the running release.
pub struct KeptImage {
    pub step: FromImageStep,
    pub digest: String,
    /// A name with which `--pull` updates the image.
    pub service: String,
}

pub struct ReleaseImageBuilder<'a> {
    /// A copy of the project, whose `image_pins` are the digests chosen so far.
    project: VaggaProject,
    inputs: &'a ReleaseBuildInputs,
    mode: ContainerRebuildPolicy,
    /// The references for which a pull was requested.
    requested: BTreeSet<String>,
    /// The kept images by reference.
    pub kept: BTreeMap<String, KeptImage>,
}

impl<'a> ReleaseImageBuilder<'a> {
    /// Contacts a registry only for the `requested` references, and for those that the running release does not pin.
    pub fn new(
        inputs: &'a ReleaseBuildInputs,
        mode: ContainerRebuildPolicy,
        processes: &[PlannedReleaseProcess],
        deployed: &DeployedApplication,
        requested: BTreeSet<String>,
    ) -> Result<Self, VaggaError> {
        let project = &inputs.project;
        let mut builder = ReleaseImageBuilder {
            project: project.clone(),
            inputs,
            mode,
            requested,
            kept: BTreeMap::new(),
        };
        let mut visited = BTreeSet::new();
        for process in processes {
            let container = &process.info.container;
            if !visited.insert(container) {
                continue;
            }
            // A private build starts from the layers of development too.
            let local = inputs
                .storages()
                .find_map(|storage| storage.current_image(container))
                .map(|image| pulls::read(&image.dir));
            for (reference, step) in registry_images(project, container) {
                let cached = local.as_ref().and_then(|local| local.get(&reference));
                if !builder.project.image_pins.contains_key(&reference) {
                    let running = deployed.pulled_images.get(&record_key(&reference));
                    let image = match running.and_then(|running| running.resolved.clone()) {
                        _ if builder.requested.contains(&reference) => resolve(project, &step)?,
                        Some(running) => {
                            let kept = KeptImage {
                                step,
                                digest: running.digest.clone(),
                                service: process.name.clone(),
                            };
                            builder.kept.insert(reference.clone(), kept);
                            running
                        }
                        // The cached image may be older than the running one, but the tag's current image is not.
                        None if cached.is_some() && lacks_digest(deployed, &process.name) => {
                            resolve(project, &step)?
                        }
                        None => continue,
                    };
                    builder.pin(&reference, image);
                }
                if let Some(pin) = builder.project.image_pins.get_mut(&reference) {
                    let is_shared = |cached: &ImagePull| !cached.is_versioned && has_digest(cached, pin);
                    pin.is_versioned |= local.is_some() && !cached.is_some_and(is_shared);
                }
            }
        }
        Ok(builder)
    }

    fn pin(&mut self, reference: &str, image: ResolvedImage) {
        let pins = &mut self.project.image_pins;
        pins.entry(reference.into()).or_insert(ImagePull {
            image,
            is_versioned: false,
        });
    }

    /// Returns an image of the container `name` that has the chosen digests.
    pub fn build(&mut self, name: &str) -> Result<ContainerImage, VaggaError> {
        let references = registry_images(&self.project, name);
        let mut mode = self.mode;
        downloads::refresh(&self.project, self.inputs.storage_of(name), name, mode)?;
        for part in self.inputs.public_parts(name) {
            downloads::refresh(&self.project, self.inputs.public_storage(), &part, mode)?;
        }
        loop {
            let image = self.ensure(name, mode)?;
            let mut used = pulls::read(&image.dir);
            used.retain(|reference, _| references.contains_key(reference));
            let (mut wrong, mut may_retry) = (None, false);
            for (reference, pin) in &mut self.project.image_pins {
                let is_right = used.get(reference).is_some_and(|used| has_digest(used, pin));
                if references.contains_key(reference) && !is_right {
                    may_retry |= !pin.is_versioned;
                    pin.is_versioned = true;
                    wrong = Some(format!("{reference}@{}", pin.image.digest));
                }
            }
            let Some(wrong) = wrong else {
                used.into_iter()
                    .for_each(|(reference, pull)| self.pin(&reference, pull.image));
                return Ok(image);
            };
            if mode == ContainerRebuildPolicy::Normal {
                // A prebuilt image does not record its digests.
                mode = ContainerRebuildPolicy::NoImageDownload;
            } else if !may_retry {
                return Err(VaggaError::new(format!(
                    "the image of container {name:?} was not built from {wrong}, which the release needs"
                ))
                .with_hint("deploy without --no-version-check"));
            }
        }
    }

    fn ensure(&self, name: &str, mode: ContainerRebuildPolicy) -> Result<ContainerImage, VaggaError> {
        let (project, storage) = (&self.project, self.inputs.storage_of(name));
        for part in self.inputs.public_parts(name) {
            build::ensure_layers(project, self.inputs.public_storage(), &part, mode)
                .map_err(cross_build::explain_failure)?;
        }
        let image =
            build::ensure(project, storage, name, mode, false).map_err(cross_build::explain_failure)?;
        // The export verifies the layers that it reads. Without layers, it has to read the image itself.
        if image_layers::stack(&image.dir).is_some_and(|ids| !has_layers(&storage.layers(), &ids)) {
            return build::ensure_for_export(project, storage, name, mode);
        }
        Ok(image)
    }

    /// Returns the release variable `pulled_images` for the built `images`.
    pub fn records(
        &self,
        processes: &[PlannedReleaseProcess],
        images: &BTreeMap<String, ContainerImage>,
    ) -> PulledImages {
        let mut records = PulledImages::new();
        for (container, image) in images {
            let (used, base) = (pulls::read(&image.dir), base_reference(&self.project, container));
            let members = processes
                .iter()
                .filter(|process| process.info.container == *container && !process.is_on_demand());
            let names = members.map(|process| process.name.clone());
            for reference in registry_images(&self.project, container).into_keys() {
                let pin = self.project.image_pins.get(&reference);
                let record = records.entry(record_key(&reference)).or_insert(PulledImage {
                    resolved: pin.map(|pin| pin.image.clone()),
                    ..PulledImage::default()
                });
                record.resolved.take_if(|_| !used.contains_key(&reference));
                record.used_by.extend(names.clone());
                if base.as_ref() == Some(&reference) {
                    record.base_of.extend(names.clone());
                }
            }
        }
        records
    }

    /// Returns the services that run a registry image as it is, and for which no pull was requested.
    pub fn unpulled_services(&self, processes: &[PlannedReleaseProcess]) -> BTreeSet<String> {
        let is_unpulled = |process: &&PlannedReleaseProcess| {
            let container = &process.info.container;
            process.is_service()
                && self.project.is_ready_made_image(container)
                && base_reference(&self.project, container)
                    .is_some_and(|base| !self.requested.contains(&base))
        };
        let unpulled = processes.iter().filter(is_unpulled);
        unpulled.map(|process| process.name.clone()).collect()
    }
}

fn has_digest(pull: &ImagePull, pin: &ImagePull) -> bool {
    pull.image.digest == pin.image.digest
}

/// Returns whether `process` is running with an image whose digest is unknown.
fn lacks_digest(deployed: &DeployedApplication, process: &str) -> bool {
    let mut records = deployed.pulled_images.values();
    deployed.processes.contains_key(process)
        && !records.any(|record| record.resolved.is_some() && record.base_of.contains(process))
}

fn resolve(project: &VaggaProject, step: &FromImageStep) -> Result<ResolvedImage, VaggaError> {
    report_once!("looking up {}", step.image);
    look_up(&project.settings, step)
}

/// Returns the image that the reference of `step` currently names in its registry.
pub fn look_up(settings: &VaggaSettings, step: &FromImageStep) -> Result<ResolvedImage, VaggaError> {
    let lookup = step.lookup(settings)?;
    lookup.find(&mut |_, image| Ok(image.resolved_today()))
}

/// Returns the references that `--pull` and `pull_policy: always` select.
pub fn requested_references(
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    pull: PullRequest,
) -> Result<BTreeSet<String>, VaggaError> {
    let references = |process: &PlannedReleaseProcess| registry_images(project, &process.info.container);
    let candidates = processes.iter().filter(|process| !references(process).is_empty());
    for name in pull.unwrap_or_default() {
        if candidates.clone().all(|process| process.name != *name) {
            let services = candidates.clone().filter(|process| process.is_service());
            let names = Vec::from_iter(services.map(|process| process.name.as_str()));
            let hint = match names.is_empty() {
                true => "remove --pull".into(),
                false => format!("choose from: {}", names.join(", ")),
            };
            let message = format!("--pull: {name:?} is not a deployed service with a registry image");
            return Err(VaggaError::new(message).with_exit(exit::USAGE).with_hint(hint));
        }
    }
    let is_requested = |process: &&PlannedReleaseProcess| {
        process.declared().is_some_and(|declared| declared.always_pulls)
            || pull.is_some_and(|names| names.is_empty() || names.contains(&process.name))
    };
    let requested = candidates.filter(is_requested);
    Ok(requested
        .flat_map(|process| references(process).into_keys())
        .collect())
}

//! Follows the images of an application's services through its releases, so that a data store does not move to
//! an older image by accident.
//!
//! A release need not record digests. Its manifest has the content digest of each base image, however, which
//! does not depend on file times or container settings. It identifies the image of a service in any release.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use common::application::data_store::{is_data_store, is_image_change};
use common::application::process::{PROCESSES_VARIABLE, ReleaseProcess, ReleaseProcesses};
use common::application::pulled_images::{PULLED_IMAGES_VARIABLE, PulledImage, PulledImages};
use common::application::variable::ReleaseVariable;
use serde::Deserialize as _;
use sys::calendar::UtcDateTime;

use super::manifest::ReleaseManifest;
use super::messages::ApplicationReleaseHistory;
use super::release_rules::decode_processes;
use crate::application::status::ApplicationReleaseOutcome;

/// Lists the earlier content digests of each data store, oldest first, because nodes keep only 20 manifests.
pub const EARLIER_IMAGES_VARIABLE: ReleaseVariable<EarlierImages> = ReleaseVariable::new("earlier_images");
const MAX_EARLIER_IMAGES: usize = 50;
const CONTENT_DIGITS: usize = 16;

type EarlierImages = BTreeMap<String, Vec<String>>;

pub fn recorded_images(release: &ReleaseManifest) -> PulledImages {
    PULLED_IMAGES_VARIABLE.get(&release.variables).unwrap_or_default()
}

fn earlier_images(release: &ReleaseManifest) -> EarlierImages {
    EARLIER_IMAGES_VARIABLE
        .get(&release.variables)
        .unwrap_or_default()
}

/// Returns the abbreviated content digest of the base image of `service`. It may have none.
fn content<'a>(release: &'a ReleaseManifest, service: &str) -> Option<&'a str> {
    let process = release.variables.get(PROCESSES_VARIABLE)?.get(service)?;
    let name = ReleaseProcess::deserialize(process).ok()?.base_image?;
    let image = release.images.iter().find(|image| name == image.name)?;
    image.signature.as_ref()?.split(':').nth(1)?.get(..CONTENT_DIGITS)
}

fn processes(release: &ReleaseManifest) -> ReleaseProcesses {
    decode_processes(release).ok().flatten().unwrap_or_default()
}

/// Gives `service` the records that it has in `source`.
fn adopt_records(records: &mut PulledImages, service: &str, source: PulledImages) {
    for record in records.values_mut() {
        record.used_by.remove(service);
        record.base_of.remove(service);
    }
    for (reference, adopted) in source
        .into_iter()
        .filter(|(_, image)| image.used_by.contains(service))
    {
        let record = records.entry(reference).or_default();
        record.resolved = adopted.resolved;
        record.used_by.insert(service.into());
        record.base_of.extend(adopted.base_of.get(service).cloned());
    }
}

/// Updates the variables of a manifest whose `service` has been replaced with that of `newer`.
pub fn keep_records(manifest: &mut ReleaseManifest, service: &str, newer: &ReleaseManifest) {
    let mut records = recorded_images(manifest);
    adopt_records(&mut records, service, recorded_images(newer));
    let mut earlier = earlier_images(manifest);
    earlier.extend(earlier_images(newer).remove_entry(service));
    if !records.is_empty() {
        PULLED_IMAGES_VARIABLE.set(&mut manifest.variables, &records);
    }
    if !earlier.is_empty() {
        EARLIER_IMAGES_VARIABLE.set(&mut manifest.variables, &earlier);
    }
}

/// A registry image with its reference.
#[derive(Clone, Copy)]
pub struct NamedImage<'a>(pub &'a str, pub &'a PulledImage);

impl fmt::Display for NamedImage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.0.split('@').next().unwrap_or_default();
        let Some(image) = &self.1.resolved else {
            return write!(f, "{name} (unknown digest)");
        };
        let date = image.created.map_or("no date".into(), format_date);
        write!(f, "{name}@{:.19} ({date})", image.digest)
    }
}

pub fn format_date(unix_secs: u64) -> String {
    // The limit is the end of the year 9999.
    let time = UtcDateTime::from_seconds(unix_secs.min(253_402_300_799) as i64);
    format!("{:.10}", time.to_string())
}

pub fn base_of<'a>(records: &'a PulledImages, service: &str) -> Option<NamedImage<'a>> {
    let found = records.iter().find(|(_, image)| image.base_of.contains(service));
    found.map(|(reference, image)| NamedImage(reference, image))
}

/// Splits `postgres:16.4-alpine` into `postgres`, `[16, 4]` and `alpine`. A tag such as `stable` has no numbers.
fn split_reference(reference: &str) -> (&str, Vec<u64>, &str) {
    let name = reference.split('@').next().unwrap_or_default();
    let parts = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    let (repository, tag) = parts.unwrap_or((name, "latest"));
    let (version, variant) = tag.split_once('-').unwrap_or((tag, ""));
    match version
        .trim_start_matches('v')
        .split('.')
        .map(str::parse::<u64>)
        .collect()
    {
        Ok(numbers) => (repository, numbers, variant),
        Err(_) => (repository, Vec::new(), tag),
    }
}

/// Orders two images by their tags or dates, if these allow it.
fn compare(first: NamedImage, second: NamedImage) -> Option<Ordering> {
    if first.1.digest().is_some() && first.1.digest() == second.1.digest() {
        return Some(Ordering::Equal);
    }
    let (repository, numbers, variant) = split_reference(first.0);
    let (other_repository, other_numbers, other_variant) = split_reference(second.0);
    if repository != other_repository {
        return None;
    }
    // An old version is rebuilt as often as a new one, so dates count only among equal versions.
    let by_version = numbers
        .iter()
        .zip(&other_numbers)
        .map(|(a, b)| a.cmp(b))
        .find(|order| order.is_ne());
    let created = |image: NamedImage| image.1.resolved.as_ref()?.created;
    by_version.or_else(|| {
        let order = created(first)?.cmp(&created(second)?);
        (variant == other_variant && order.is_ne()).then_some(order)
    })
}

impl ApplicationReleaseHistory {
    pub(crate) fn release(&self, version: &str) -> Option<&ReleaseManifest> {
        self.releases.iter().find(|release| release.version == version)
    }

    /// Returns the release in progress, or else the running one.
    fn target_release(&self) -> Option<&ReleaseManifest> {
        let in_progress = self
            .release_in_progress()
            .and_then(|version| self.release(version));
        in_progress.or_else(|| self.release(&self.rollout.as_ref()?.to))
    }

    fn kept_release(&self, service: &str) -> Option<&ReleaseManifest> {
        self.release(self.status.kept_services.get(service)?)
    }

    /// Returns the records of `release`, or else those of a release in which `service` has the same base image.
    fn records_for(&self, release: &ReleaseManifest, service: &str) -> PulledImages {
        let wanted = content(release, service);
        let same = self
            .releases
            .iter()
            .filter(|other| wanted.is_some() && content(other, service) == wanted);
        let has_digest =
            |records: &PulledImages| base_of(records, service).is_some_and(|base| base.1.resolved.is_some());
        let mut all = std::iter::once(release).chain(same).map(recorded_images);
        all.find(has_digest).unwrap_or_else(|| recorded_images(release))
    }

    /// Returns the images that the next deployment keeps.
    pub fn running_images(&self) -> PulledImages {
        let Some(target) = self.target_release() else {
            return PulledImages::new();
        };
        let replaces_kept =
            self.release_in_progress().is_some() && target.release().kind.repeated_version().is_none();
        let mut records = recorded_images(target);
        let mut services = Vec::from_iter(processes(target));
        // If two services disagree about a reference, the digest of a kept service or one with data wins.
        services.sort_by_key(|(name, process)| (self.kept_release(name).is_some(), process.has_volume));
        for (name, _) in services {
            let kept = self.kept_release(&name).filter(|_| !replaces_kept);
            let has_digest =
                base_of(&recorded_images(target), &name).is_some_and(|base| base.1.resolved.is_some());
            if kept.is_some() || !has_digest {
                adopt_records(
                    &mut records,
                    &name,
                    self.records_for(kept.unwrap_or(target), &name),
                );
            }
        }
        records
    }

    /// Returns the content digests that `service` has had, in the order of their first deployment.
    fn contents_in_order(&self, service: &str) -> Vec<String> {
        use ApplicationReleaseOutcome::{Cancelled, JobFailed, RolledBack};
        let mut order = Vec::new();
        for release in self.releases.iter().rev() {
            let outcome = self
                .status
                .results
                .get(&release.version)
                .map(|result| result.result);
            let has_failed = matches!(outcome, Some(Cancelled | JobFailed | RolledBack))
                && self.status.kept_services.get(service) != Some(&release.version);
            let own = content(release, service).filter(|_| !has_failed);
            let earlier = earlier_images(release).remove(service);
            for digest in earlier.into_iter().flatten().chain(own.map(String::from)) {
                if !order.contains(&digest) {
                    order.push(digest);
                }
            }
        }
        order
    }

    fn data_stores(&self, processes: &ReleaseProcesses) -> Vec<String> {
        let by_name = processes
            .iter()
            .map(|(name, process)| (&**name, process))
            .collect();
        let stores = processes
            .keys()
            .filter(|name| is_data_store(name, &by_name, &self.domains));
        stores.cloned().collect()
    }

    /// Adds [`EARLIER_IMAGES_VARIABLE`] to a new release. The value stays the same while no data store changes.
    pub fn record_earlier_images(&self, release: &mut ReleaseManifest) {
        let mut earlier = EarlierImages::new();
        for service in self.data_stores(&processes(release)) {
            let mut order = self.contents_in_order(&service);
            let own = order
                .iter()
                .position(|digest| Some(&**digest) == content(release, &service));
            order.truncate(own.unwrap_or(order.len()));
            order.drain(..order.len().saturating_sub(MAX_EARLIER_IMAGES));
            if !order.is_empty() {
                earlier.insert(service, order);
            }
        }
        if !earlier.is_empty() {
            EARLIER_IMAGES_VARIABLE.set(&mut release.variables, &earlier);
        }
    }

    /// Returns the data stores whose files `release` opens with another base image, each with a release whose image
    /// may have written these files. The release machine protects the data stores in a rollback.
    fn changed_data_stores(&self, release: &ReleaseManifest) -> Vec<(String, &ReleaseManifest)> {
        let request = release.release();
        if request.kind.repeated_version().is_some() || request.downgrades_data_stores {
            return Vec::new();
        }
        let rollout = self
            .rollout
            .iter()
            .flat_map(|rollout| [&rollout.from, &rollout.to]);
        let shared = BTreeSet::from_iter(rollout.chain(&self.status.preparing));
        let (new, mut changed) = (processes(release), Vec::new());
        let kept = self
            .status
            .kept_services
            .iter()
            .map(|(service, version)| (version, Some(service)));
        for (version, only) in kept.chain(shared.into_iter().map(|version| (version, None))) {
            let Some(running) = self.release(version) else {
                continue;
            };
            let old = processes(running);
            // The planner's decision in the new release replaces an earlier guess.
            let mut stores = BTreeSet::from_iter(self.data_stores(&old));
            stores.retain(|name| new.get(name).is_none_or(|service| service.traits.is_none()));
            stores.extend(
                self.data_stores(&new)
                    .into_iter()
                    .filter(|name| new[name].traits.is_some()),
            );
            for service in stores {
                let pair = old.get(&service).zip(new.get(&service));
                let contents = content(running, &service).zip(content(release, &service));
                if only.is_none_or(|only| *only == service)
                    && pair.is_some_and(|(old, new)| is_image_change(old, new))
                    && contents.is_some_and(|(old, new)| old != new)
                {
                    changed.push((service, running));
                }
            }
        }
        changed
    }

    /// Refuses a deployment that moves a data store to an image that is known to be older.
    pub fn check_downgrade(&self, release: &ReleaseManifest) -> Result<(), String> {
        for (service, running) in self.changed_data_stores(release) {
            let (old, new) = (
                self.records_for(running, &service),
                self.records_for(release, &service),
            );
            let images = base_of(&old, &service).zip(base_of(&new, &service));
            let order = self.contents_in_order(&service);
            let position = |release| {
                let digest = content(release, &service);
                order
                    .iter()
                    .position(|other| Some(&**other) == digest)
                    .unwrap_or(order.len())
            };
            let by_age = images.and_then(|(old, new)| compare(new, old));
            if by_age
                .unwrap_or(position(release).cmp(&position(running)))
                .is_ge()
            {
                continue;
            }
            let change = match images {
                Some((old, new)) => format!("from {old} to the older {new}"),
                None => format!("back to an image that it had before {}", running.version),
            };
            return Err(format!(
                "the release would move the data store {service} {change}, which may not be able to read its data; \
                 to keep the running image, run `git pull` and `vagga build --force {service}`, or confirm with \
                 `vagga deploy --on {} --downgrade-data-stores`",
                release.application
            ));
        }
        Ok(())
    }

    /// Refuses to replace an image of unknown age in one of the `unpulled` data stores, unless its reference changes.
    pub fn check_unrequested_change(
        &self,
        release: &ReleaseManifest,
        unpulled: &BTreeSet<String>,
    ) -> Result<(), String> {
        let new = recorded_images(release);
        for (service, running) in self.changed_data_stores(release) {
            let old = self.records_for(running, &service);
            let is_explained = base_of(&old, &service)
                .zip(base_of(&new, &service))
                .is_some_and(|(old, new)| old.1.resolved.is_some() || old.0 != new.0);
            if unpulled.contains(&service) && !is_explained {
                return Err(format!(
                    "the image of the data store {service} differs from that of {}, which records no digest; to \
                     update it to the current image of its tag, run `vagga deploy --on {} --pull {service}`",
                    running.version, release.application
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;

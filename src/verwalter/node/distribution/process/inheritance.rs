//! Gives a copy the release of its parent that fits a backup. The data node requests this during a refill.
//!
//! The *inherited* release names the parent's images. It starts only together with its data, never by a rollout.

use std::collections::BTreeMap;

use cluster::ClockReading;
use cluster::http::{HttpRequest, HttpResponse};
use verwalter_model::application::copies;
use verwalter_model::application::data::DataRelease;
use verwalter_model::distribution::manifest::{
    ReleaseManifest, SignedReleaseManifest, generate_version_name,
};
use verwalter_model::distribution::release::{Release, ReleaseKind, repeatable_variables};

use super::routes::{DistributionApiResult, parse_body};
use super::{ImageDistributionProcess, release_requests, reports};

/// Takes a [`DataRelease`] of the parent, and responds with the same releases under the copy's version names.
pub fn handle_request(
    process: &mut ImageDistributionProcess,
    application: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult {
    let wanted: DataRelease = parse_body(request)?;
    let parent = check_copy(process, application).map_err(|reason| (409, reason))?;
    let find = |version: &String| {
        let release = process.store.releases.get(&format!("{parent}/{version}"));
        let is_available = |release: &SignedReleaseManifest| {
            (release.image_names()).all(|image| {
                process.store.path(image).is_some() || reports::is_complete_somewhere(process, image)
            })
        };
        release
            .filter(|release| is_available(release))
            .cloned()
            .ok_or_else(|| {
                let next_step = format!("take a new backup with `vagga backup --on {parent}`");
                (
                    409,
                    format!("the images of {parent} {version}, which fit the backup, are gone; {next_step}"),
                )
            })
    };
    let main = find(&wanted.version)?;
    // A rollback may have left a data store on the image of another release.
    let mut stores = BTreeMap::new();
    for (name, version) in &wanted.data_stores {
        let release = find(version)?;
        let image = |release: &SignedReleaseManifest| Some(release.processes()?.get(name)?.image.clone());
        stores.insert(
            name.clone(),
            Some(release).filter(|other| image(other) != image(&main)),
        );
    }
    let mut inherited = DataRelease::default();
    for (name, release) in &stores {
        if let Some(release) = release {
            inherited
                .data_stores
                .insert(name.clone(), inherit(process, application, release, now)?);
        }
    }
    inherited.version = inherit(process, application, &main, now)?;
    Ok(HttpResponse::json(&inherited))
}

/// Returns the parent, if the copy can run its images.
fn check_copy(process: &ImageDistributionProcess, application: &str) -> Result<String, String> {
    let parent = process.applications.parent_of(application);
    let parent = parent.ok_or_else(|| format!("{application} is not a copy"))?;
    copies::check_parent(application, parent, process.applications.get(parent))?;
    let sandbox = |name| process.store.sandbox(&process.rules, name);
    if sandbox(application)? != sandbox(parent)? {
        return Err(format!(
            "{application} runs the images of {parent}; give both sandboxes the same `image-dir`, `image-keys`, \
             `image-files`, `uid-map` and `gid-map`"
        ));
    }
    Ok(parent.clone())
}

/// Stores `original` as the newest release of the copy `application`, and returns its version there.
fn inherit(
    process: &mut ImageDistributionProcess,
    application: &str,
    original: &SignedReleaseManifest,
    now: ClockReading,
) -> DistributionApiResult<String> {
    let releases = process.store.releases.for_application(application);
    let after_newest = releases
        .first()
        .map_or(0, |newest| newest.manifest.signed_at_secs + 1);
    let signed_at_secs = now.wall.as_secs().max(after_newest);
    let mut variables = repeatable_variables(&original.manifest.variables);
    copies::reduce(&mut variables);
    variables.extend(Release::from(ReleaseKind::Inherited(original.manifest.version.clone())).encode());
    let manifest = ReleaseManifest {
        application: application.into(),
        copy_of: Some(original.manifest.application.clone()),
        version: generate_version_name(signed_at_secs),
        variables,
        signed_at_secs,
        based_on: None,
        ..original.manifest.clone()
    };
    let release = release_requests::sign(manifest, &original.manifest.application)?;
    let version = release.manifest.version.clone();
    process
        .store
        .releases
        .add(release)
        .map_err(|reason| (507, reason))?;
    process.needs_reconcile = true;
    Ok(version)
}

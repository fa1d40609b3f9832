//! Handles requests from deployment clients.
//!
//! Only the node that receives an upload checks the client's deploy key. The other nodes trust any peer that
//! has the cluster key, so a release stays deployed after its deploy key is revoked. Configuration
//! deployments are the exception: every node verifies their signature.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use cluster::ClockReading;
use cluster::http::{HttpRequest, HttpResponse};
use common::cli::units;
use common::image::architecture::HOST_ARCHITECTURE;
use common::image::layout::ImageBlockLayout;
use common::image::limits::{DESCRIPTION_TOO_LARGE, MAX_DESCRIPTION_BYTES};
use common::lithos_config::master::LithosDirectories;
use common::lithos_config::sandbox::HOST_PATH_KEYS;
use sys::calendar::UtcDateTime;
use sys::time::{self, MonotonicTime};
use verwalter_model::distribution::accept::AuthorizedSigner;
use verwalter_model::distribution::file_times::{FileTimeTable, ImagePart};
use verwalter_model::distribution::manifest::{
    CONFIGURATION, ReleaseManifestImageRef, SignedReleaseManifest, is_application_name,
};
use verwalter_model::distribution::messages::{
    ApplicationReleaseHistory, DeployPreflightResponse, ImagePartsToUpload,
};
use verwalter_model::distribution::release::repeatable_variables;
use verwalter_model::distribution::sandbox::SandboxImageSettings;
use verwalter_model::distribution::version::{self, OutdatedNodes};
use verwalter_model::distribution::{
    auth, block_ranges, compression, index_delta, listing, release_rules, release_variables,
};
use verwalter_model::secrets_key;

use super::routes::DistributionApiResult;
use super::{ImageDistributionProcess, configuration, key_revocation, reports};
use crate::distribution::container_summary::ImageSummary;
use crate::distribution::process::running_release;
use crate::distribution::secret_rules;
use crate::distribution::store::ImageStore;
use crate::host::spare_space;

/// Maximum difference between a manifest's signing time and this node's clock.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(600);
/// Maximum number of uploaded image indexes (lists of files and blocks) that are kept while no release refers
/// to them. The limit applies separately to partially and to completely uploaded indexes.
const MAX_PENDING_INDEX_UPLOADS: usize = 4;
const INDEX_UPLOAD_TTL: Duration = Duration::from_secs(300);

/// The data that a client must upload, by image name.
pub type RequestedParts = BTreeMap<String, ImagePartsToUpload>;

/// The uploaded image indexes (lists of files and blocks) that no stored release refers to yet. They are
/// stored with their image names, oldest first.
#[derive(Debug, Default)]
pub(super) struct PendingIndexUploads {
    partial: VecDeque<(String, Vec<u8>)>,
    /// Each index is kept both parsed and as text.
    complete: VecDeque<(String, (ImageBlockLayout, String))>,
    last_part_at: Option<MonotonicTime>,
    /// The images of the manifest that was uploaded last, by application.
    offered_images: BTreeMap<String, Vec<ReleaseManifestImageRef>>,
}

impl PendingIndexUploads {
    /// Frees the memory of interrupted uploads.
    pub(super) fn discard_abandoned(&mut self, now: MonotonicTime) {
        if self
            .last_part_at
            .take_if(|at| now > *at + INDEX_UPLOAD_TTL)
            .is_some()
        {
            self.partial.clear();
            self.complete.clear();
        }
    }
}

fn take_upload<T>(queue: &mut VecDeque<(String, T)>, image: &str) -> Option<T> {
    let at = queue.iter().position(|(name, _)| name == image)?;
    queue.remove(at).map(|(_, value)| value)
}

fn push_upload<T>(queue: &mut VecDeque<(String, T)>, image: &str, value: T) {
    queue.push_back((image.into(), value));
    if queue.len() > MAX_PENDING_INDEX_UPLOADS {
        queue.pop_front();
    }
}

/// Authenticates `request` and checks that the key that signed it may deploy `application`.
///
/// Reloads the deployment rules first, so that the revocation of a key takes effect immediately.
pub fn authorize_request(
    process: &mut ImageDistributionProcess,
    application: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult<AuthorizedSigner> {
    process.reload_rules_and_keys();
    let signer = auth::authenticate(&process.rules, request, now.wall).map_err(|reason| (401, reason))?;
    let client_version = request.headers.get(auth::CLIENT_VERSION_HEADER);
    version::check_client(client_version.unwrap_or_default()).map_err(|reason| (409, reason))?;
    if !is_application_name(application) && application != CONFIGURATION {
        return Err((
            400,
            format!("invalid application name {application:?}; use only lowercase letters, digits and _.-"),
        ));
    }
    // A copy has its parent's data and secrets, so only the parent's keys may use it.
    let parent = process.applications.parent_of(application);
    process
        .rules
        .authorize(signer, parent.map_or(application, String::as_str))
        .map_err(|reason| (403, reason))?;
    Ok(signer.clone())
}

pub(super) fn handle_preflight(
    process: &mut ImageDistributionProcess,
    application: &str,
    signer: &AuthorizedSigner,
) -> HttpResponse {
    process.applications.refresh();
    let sandbox = process.store.sandbox(&process.rules, application);
    let unreachable = process.exchange.unreachable_peers().map(|(_, last)| last);
    let peers: Vec<_> = process.exchange.announcements().chain(unreachable).collect();
    // This node's own announcement may not list a sandbox that was installed a moment ago.
    let architectures = peers
        .iter()
        .filter(|announcement| announcement.accepted_applications.contains(application))
        .map(|announcement| (announcement.node.clone(), announcement.architecture.clone()))
        .chain([(process.settings.hostname.clone(), HOST_ARCHITECTURE.into())]);
    let data_directories = |name: &String| {
        let sandbox = LithosDirectories::of_this_host().read_sandbox(name, HOST_PATH_KEYS);
        let directories = sandbox.map(|sandbox| sandbox.writable_paths.into_values().collect());
        // An invalid sandbox file must not block the deployment that fixes it.
        (
            name.clone(),
            directories
                .inspect_err(|error| log::warn!("{error}"))
                .unwrap_or_default(),
        )
    };
    let applications = process.applications.settings.keys();
    let newest = process
        .store
        .releases
        .for_application(application)
        .first()
        .copied();
    let rollout = process.inputs.rollouts.get(application);
    let failed = rollout.and_then(|rollout| rollout.failed.as_ref());
    let status = reports::application_status(process, application);
    let active = running_release::active_releases(process, application).unwrap_or_default();
    let others = process
        .exchange
        .announcements()
        .filter(|announcement| announcement.accepted_applications.contains(application));
    let others = others.filter_map(|announcement| {
        Some((
            announcement.node.clone(),
            process.exchange.address(&announcement.node)?,
        ))
    });
    let directories = process
        .rules
        .directories()
        .iter()
        .filter(|_| application == CONFIGURATION)
        // An unreadable directory is not an error, because the deployment replaces it anyway.
        .map(|(name, dir)| (name.clone(), listing::from_directory(dir).ok().flatten()))
        .collect();
    // The secrets of a copy are compared with those of its parent.
    let original = process
        .applications
        .parent_of(application)
        .map_or(application, String::as_str);
    HttpResponse::json(&DeployPreflightResponse {
        node: process.settings.hostname.clone(),
        other_nodes: others.collect(),
        architectures: architectures.collect(),
        emulated_architectures: peers
            .iter()
            .map(|peer| (peer.node.clone(), peer.emulated_architectures.clone()))
            .collect(),
        is_deploy_key: !signer.is_owner(),
        newest: newest.map(|release| release.manifest.clone()),
        has_newest_failed: newest.is_some_and(|newest| failed == Some(&newest.manifest.version))
            || status.as_ref().is_some_and(|status| status.needs_jobs),
        is_application: status.is_some(),
        monitoring_gaps: process.inputs.monitoring_gaps,
        instance_limit: process
            .applications
            .get(application)
            .map(release_rules::InstanceLimit::of),
        stopped_services: active
            .last()
            .map(|release| release.manifest.release().stopped_services)
            .unwrap_or_default(),
        outdated: OutdatedNodes::new(reports::outdated_nodes(process)),
        fingerprints: secrets_key::export_fingerprints(original, &signer.key),
        fingerprint_key: secrets_key::export_fingerprint_key(original, &signer.key),
        application_data: applications
            .filter(|_| application == CONFIGURATION)
            .map(data_directories)
            .collect(),
        configuration: (application == CONFIGURATION).then(|| configuration::describe(process, &directories)),
        directories,
        deployed_together: (application == CONFIGURATION).then(|| process.store.deployed_together()),
        ids: sandbox
            .as_ref()
            .map(|sandbox| sandbox.id_maps.clone())
            .unwrap_or_default(),
        refusal: sandbox.err(),
    })
}

/// Returns the indexes of the application's newest release, to which an uploaded index may refer. Images that
/// the uploaded release still uses are omitted, because they are not predecessors of a new image.
fn newest_indexes(process: &ImageDistributionProcess, application: &str) -> Vec<String> {
    let releases = process.store.releases.for_application(application);
    let images = releases.iter().take(1).flat_map(|release| release.images());
    let offered = process
        .uploads
        .offered_images
        .get(application)
        .into_iter()
        .flatten();
    images
        .filter(|image| offered.clone().all(|kept| kept.id != image.id))
        .filter_map(|image| process.store.indexes.read_serialized(image))
        .collect()
}

pub(super) fn handle_index_chunks(process: &ImageDistributionProcess, application: &str) -> HttpResponse {
    let indexes = newest_indexes(process, application);
    let chunks = indexes.iter().flat_map(|index| index_delta::chunks(index));
    HttpResponse::json(&Vec::from_iter(chunks.map(|(digest, _)| digest)))
}

pub(super) fn handle_file_times(
    process: &ImageDistributionProcess,
    application: &str,
    process_name: &str,
    part: &str,
) -> DistributionApiResult {
    let part =
        ImagePart::parse(part).ok_or_else(|| (404, format!("unknown image {part:?}; use top or base")))?;
    let store = &process.store;
    // The newest release has no index if its upload was interrupted.
    let layout = store
        .releases
        .for_application(application)
        .into_iter()
        .find_map(|release| {
            let image = part.image_of(release.processes()?.get(process_name)?)?;
            store
                .indexes
                .get(release.images().iter().find(|other| other.name == *image)?)
        });
    Ok(HttpResponse::json(
        &layout.as_deref().map(FileTimeTable::of_image).unwrap_or_default(),
    ))
}

pub(super) fn handle_image_summary(process: &ImageDistributionProcess, image: &str) -> DistributionApiResult {
    let store = &process.store;
    let layout = store
        .image_reference(image)
        .and_then(|image| store.indexes.get(image));
    let (dir, layout) = store
        .path(image)
        .zip(layout)
        .ok_or_else(|| (404, format!("this node does not have {image}")))?;
    let summary =
        ImageSummary::read(&dir, &layout).map_err(|e| (500, format!("cannot read {image}: {e}")))?;
    Ok(HttpResponse::json(&summary))
}

pub(super) fn handle_index_upload(
    process: &mut ImageDistributionProcess,
    [application, image, offset, length]: [&str; 4],
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult {
    let bad_request = |reason: String| (400, reason);
    let number = |text: &str| {
        text.parse::<usize>()
            .ok()
            .filter(|number| *number <= MAX_DESCRIPTION_BYTES)
    };
    let (offset, length) = number(offset)
        .zip(number(length))
        .ok_or_else(|| bad_request(DESCRIPTION_TOO_LARGE.into()))?;
    let body = compression::decompress(&request.body).map_err(bad_request)?;
    process.uploads.last_part_at = Some(now.monotonic);
    // An abbreviated and a complete upload of one index must not be mixed.
    let upload_name = format!("{image}/{length}");
    let mut bytes = take_upload(&mut process.uploads.partial, &upload_name).unwrap_or_default();
    // The image index is uploaded in chunks. If this chunk would leave a gap, drop it; the client is later
    // asked to send the index again. If it overlaps bytes that were already received, skip those bytes,
    // because concurrent uploads of one image are identical.
    let new = bytes
        .len()
        .checked_sub(offset)
        .and_then(|overlap| body.get(overlap..));
    bytes.extend(new.unwrap_or_default());
    if bytes.len() < length {
        push_upload(&mut process.uploads.partial, &upload_name, bytes);
        return Ok(HttpResponse::json(&0));
    }
    let invalid = |reason: String| {
        bad_request(format!(
            "the uploaded list of the image's files is invalid ({reason}); deploy again with the same \
             verwalter version as the nodes"
        ))
    };
    let mut index = String::from_utf8(bytes).map_err(|e| invalid(e.to_string()))?;
    if index_delta::is_abbreviated(&index) {
        match index_delta::restore(&index, &newest_indexes(process, application)) {
            Some(restored) => index = restored,
            // Another release has arrived meanwhile. The client is asked for the index again.
            None => return Ok(HttpResponse::json(&0)),
        }
    }
    process.store.indexes.make_room(index.len());
    let layout = ImageBlockLayout::parse(&index).map_err(invalid)?;
    push_upload(&mut process.uploads.complete, image, (layout, index));
    Ok(HttpResponse::json(&0))
}

pub fn handle_manifest_upload(
    process: &mut ImageDistributionProcess,
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult {
    let parsed = SignedReleaseManifest::parse(&String::from_utf8_lossy(&request.body));
    let application = parsed
        .as_ref()
        .map(|release| release.manifest.application.clone());
    let (signer, release) = match (
        authorize_request(process, &application.unwrap_or_default(), request, now),
        parsed,
    ) {
        (Err(rejection @ (401 | 409, _)), _) | (Err(rejection), Ok(_)) => return Err(rejection),
        (_, Err(reason)) => return Err((400, reason)),
        (Ok(signer), Ok(release)) => (signer, release),
    };
    check_signer(process, &signer, &release)?;
    let is_new = process.store.releases.get(&release.name()).is_none();
    if is_new {
        check_signing_time(process, &release, now)?;
    }
    check_version_name(process, &release)?;
    if is_new && release.is_configuration() {
        spare_space::release_if_disk_is_full(&process.settings.storage);
    }
    let hostname = process.settings.hostname.clone();
    let sandbox = process
        .store
        .sandbox(&process.rules, &release.manifest.application);
    let sandbox = sandbox.map_err(|reason| {
        (
            403,
            format!(
                "{hostname} does not accept {}: {reason}",
                release.manifest.application
            ),
        )
    })?;
    let respond = |mut parts: RequestedParts| {
        Ok(match release.manifest.format {
            ..2 => HttpResponse::json(&parts.remove(&release.image().name)),
            _ => HttpResponse::json(&ImagePartsToUpload::Images(parts)),
        })
    };
    if is_new {
        if release.manifest.release().kind.repeated_version().is_none() {
            version::check_nodes(reports::outdated_nodes(process)).map_err(|reason| (409, reason))?;
        }
        check_base(process, &release)?;
        check_application(process, &release, &sandbox, signer.is_owner()).map_err(|reason| (403, reason))?;
        running_release::check_volumes(process, &release, None)?;
        release_history(process, &release.manifest.application)
            .check_downgrade(&release.manifest)
            .map_err(|reason| (409, reason))?;
    }
    process
        .uploads
        .offered_images
        .insert(release.manifest.application.clone(), release.images().to_vec());
    // The release is stored only after all of its images have passed the checks. Missing indexes come first,
    // so that no image is checked again for each of them.
    let mut images: Vec<&ReleaseManifestImageRef> = release.images().iter().collect();
    images.sort_by_key(|image| process.store.indexes.has(image));
    for image in images {
        // The files of an installed base image passed the checks when they arrived. Only a signature for
        // `image-keys` can differ between releases, and the top image is checked against the ID maps.
        let is_installed_base = release.has_base_image(&image.name)
            && process.store.path(&image.name).is_some()
            && !sandbox.has_image_keys();
        let is_checked =
            (!is_new || is_installed_base) && release.images().len() > 1 && process.store.indexes.has(image);
        // The client repeats this request while it waits for the assembly.
        let is_checked = is_checked || !is_new && process.store.is_assembling(&image.name);
        if !is_checked && !accept_index(process, image, &release, &sandbox, is_new)? {
            return respond([(image.name.clone(), ImagePartsToUpload::Description)].into());
        }
    }
    if is_new {
        let requested = if release.is_configuration() {
            key_revocation::check_configuration(process, &release)
        } else {
            running_release::check_container_files(process, &release)
        };
        if requested.as_ref().is_ok_and(|parts| !parts.is_empty()) {
            return respond(requested?);
        }
        release
            .image_names()
            .for_each(|name| process.inspector.finish(name));
        requested?;
    }
    let storage_error = |reason: String| (507, format!("{hostname}: {reason}"));
    let store = &mut process.store;
    if is_new {
        log::info!(
            "receiving release {} from {}",
            release.name(),
            reports::signer_name(&process.rules, &release)
        );
        store.releases.add(release.clone()).map_err(storage_error)?;
    }
    for name in release.image_names() {
        store.mark_uploading(name, now.monotonic);
    }
    process.applications.refresh();
    process.reconcile_store(now);
    process.needs_reconcile = true;
    let mut parts = BTreeMap::new();
    for name in release.image_names() {
        let missing = process.store.missing_blocks(name).map_err(storage_error)?;
        let blocks = missing.map(|missing| ImagePartsToUpload::Blocks(block_ranges::encode(missing)));
        parts.insert(name.clone(), blocks.unwrap_or(ImagePartsToUpload::Unknown));
    }
    respond(parts)
}

/// Refuses a release that would undo another one, which its sender has not seen.
pub fn check_base(
    process: &ImageDistributionProcess,
    release: &SignedReleaseManifest,
) -> DistributionApiResult<()> {
    let manifest = &release.manifest;
    let known = process.store.releases.for_application(&manifest.application);
    configuration::check_base(manifest, known.first().map(|newest| &newest.manifest))
        .and_then(|()| {
            release_rules::check_base(manifest, known.iter().map(|known| &*known.manifest.version))
        })
        .map_err(|reason| (409, reason))
}

/// Returns the index of an image that has passed [`accept_index`].
pub fn stored_index(
    store: &ImageStore,
    image: &ReleaseManifestImageRef,
) -> DistributionApiResult<Rc<ImageBlockLayout>> {
    let layout = store.indexes.get(image);
    layout.ok_or_else(|| {
        (
            507,
            format!("cannot read the file list of {}; deploy again", image.name),
        )
    })
}

/// Checks one image of `release` and stores its index. Returns `false` if the client must upload the index.
fn accept_index(
    process: &mut ImageDistributionProcess,
    image: &ReleaseManifestImageRef,
    release: &SignedReleaseManifest,
    sandbox: &SandboxImageSettings,
    is_new_release: bool,
) -> DistributionApiResult<bool> {
    let (store, hostname) = (&mut process.store, &process.settings.hostname);
    let (uploaded, text) = take_upload(&mut process.uploads.complete, &image.name).unzip();
    let Some(layout) = uploaded.map(Rc::new).or_else(|| store.indexes.get(image)) else {
        return Ok(false);
    };
    if layout.id != image.id {
        return Err((
            400,
            "the uploaded file list belongs to a different image than the release; deploy again, and report \
             a bug if this repeats"
                .into(),
        ));
    }
    sandbox
        .check_image(image, &layout, release)
        .map_err(|reason| (403, format!("{hostname}: {reason}")))?;
    let storage_error = |reason: String| (507, format!("{hostname}: {reason}"));
    // The text is stored first, which frees its memory before the space check loads other indexes.
    let text = text.filter(|_| !store.indexes.has(image));
    let stored = text.map(|text| store.indexes.add(image, &layout, text.as_bytes()));
    if is_new_release
        && store.path(&image.name).is_none()
        && let Err(reason) = store.check_disk_space(&image.name, &layout, release, sandbox, &process.rules)
    {
        if stored.is_some() {
            store.indexes.remove(&image.name);
        }
        return Err(storage_error(reason));
    }
    stored.transpose().map_err(storage_error)?;
    Ok(true)
}

/// Checks `release` against its sandbox. This suffices for a copy that this node has made of a stored release.
pub fn check_settings(
    process: &ImageDistributionProcess,
    release: &SignedReleaseManifest,
    sandbox: &SandboxImageSettings,
    by_owner: bool,
) -> Result<(), String> {
    let application = &release.manifest.application;
    let settings = process.applications.get(application);
    if let (None, Some(error)) = (settings, process.applications.errors.get(application)) {
        return Err(error.clone());
    }
    release_rules::check_sandbox(release, settings, sandbox.has_image_keys(), by_owner)
}

pub fn check_application(
    process: &ImageDistributionProcess,
    release: &SignedReleaseManifest,
    sandbox: &SandboxImageSettings,
    by_owner: bool,
) -> Result<(), String> {
    let (manifest, application) = (&release.manifest, &release.manifest.application);
    check_settings(process, release, sandbox, by_owner)?;
    let settings = process.applications.get(application);
    let kind = manifest.release().kind;
    let Some(version) = release.processes().and(kind.repeated_version()) else {
        let Some((settings, processes)) = settings.zip(release.processes()) else {
            return Ok(());
        };
        if settings.own_proxy
            && processes
                .values()
                .all(|service| service.proxy_ports().next().is_none())
        {
            return Err(format!(
                "{application} has `own-proxy`, but the release publishes neither port 80 nor 443; publish one \
                 of them, or remove `own-proxy` from the sandbox"
            ));
        }
        return secret_rules::check(application, processes);
    };
    // The client has signed a copy of a manifest that it received over an unauthenticated connection.
    let original = process.store.releases.get(&format!("{application}/{version}"));
    if let Some(original) = original.filter(|original| original.images() == release.images()) {
        let mut expected = original.manifest.clone();
        let variables = repeatable_variables(&manifest.variables);
        if kind.restored_version().is_some() && repeatable_variables(&expected.variables) != variables {
            super::release_secrets::for_rollback(
                process,
                &release_history(process, application),
                &mut expected,
                true,
            )?;
        }
        if repeatable_variables(&expected.variables) == variables {
            return Ok(());
        }
    }
    Err(format!(
        "the release differs from {application} {version}, which it claims to repeat; run the command again"
    ))
}

pub fn release_history(process: &ImageDistributionProcess, application: &str) -> ApplicationReleaseHistory {
    let mut history = ApplicationReleaseHistory {
        rollout: process.inputs.rollouts.get(application).cloned(),
        status: reports::application_status(process, application).unwrap_or_default(),
        domains: process
            .applications
            .get(application)
            .map(|settings| settings.domains.clone())
            .unwrap_or_default(),
        ..ApplicationReleaseHistory::default()
    };
    for release in process.store.releases.for_application(application) {
        if release
            .image_names()
            .all(|image| reports::is_complete_somewhere(process, image))
        {
            history.available.insert(release.manifest.version.clone());
        }
        history.releases.push(release.manifest.clone());
    }
    history
}

/// Checks the signature of an uploaded release, and that its key may set the release's variables.
fn check_signer(
    process: &ImageDistributionProcess,
    signer: &AuthorizedSigner,
    release: &SignedReleaseManifest,
) -> DistributionApiResult<()> {
    let manifest = &release.manifest;
    if !release.is_signed_by(&signer.key) || process.rules.find_signer(&manifest.key) != Some(signer) {
        return Err((
            403,
            "the release manifest and the request are signed with different keys; sign both with the same \
             key, as `verwalter deploy` does"
                .into(),
        ));
    }
    if !signer.is_owner() {
        release.check_shell_safe().map_err(|reason| (403, reason))?;
        if let Some((name, reason)) = release_variables::violations(release)
            .find(|(name, _)| *name != release_variables::IGNORED_VARIABLE)
        {
            return Err((
                403,
                format!("cannot set variable {name:?} with a deploy key: {reason}"),
            ));
        }
    }
    Ok(())
}

fn check_version_name(
    process: &ImageDistributionProcess,
    release: &SignedReleaseManifest,
) -> DistributionApiResult<()> {
    let manifest = &release.manifest;
    let name_collision = release.images().iter().find_map(|image| {
        let stored = process.store.image_reference(&image.name)?;
        process
            .store
            .release_for_image(&image.name)
            .filter(|_| stored.id != image.id)
    });
    match process.store.releases.get(&release.name()).or(name_collision) {
        Some(existing) if !existing.has_same_content(release) => Err((
            409,
            format!(
                "{} {} already exists with different content (signed by {} at {}); choose another --version",
                manifest.application,
                existing.manifest.version,
                reports::signer_name(&process.rules, existing),
                UtcDateTime::from_seconds(existing.manifest.signed_at_secs as i64)
            ),
        )),
        _ => Ok(()),
    }
}

fn check_signing_time(
    process: &ImageDistributionProcess,
    release: &SignedReleaseManifest,
    now: ClockReading,
) -> DistributionApiResult<()> {
    let skew_secs = release.manifest.signed_at_secs.abs_diff(now.wall.as_secs());
    if skew_secs <= MAX_CLOCK_SKEW.as_secs() {
        return Ok(());
    }
    let (hostname, skew) = (&process.settings.hostname, units::seconds(skew_secs));
    Err((
        403,
        format!("the local clock and the clock of {hostname} differ by {skew}; synchronize them"),
    ))
}

pub(super) fn handle_block_upload(
    process: &mut ImageDistributionProcess,
    image: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult {
    let body = compression::decompress(&request.body).map_err(|reason| (400, reason))?;
    if process.inspector.receive(&process.store, image, &body)
        && process.store.image_reference(image).is_none()
    {
        return Ok(HttpResponse::json(&0));
    }
    process.store.mark_uploading(image, now.monotonic);
    process
        .receive_limiter
        .record_transfer(body.len(), process.rules.rate(), now.monotonic);
    match process.store.write_blocks(image, &body, now.monotonic) {
        Ok(true) => Ok(HttpResponse::json(&time::millis(
            process.receive_limiter.delay(now.monotonic),
        ))),
        Ok(false) => Err((
            422,
            "an uploaded block does not match its checksum, so it was probably corrupted in transit; deploy \
             again"
                .into(),
        )),
        Err(reason) => Err((507, format!("{}: {reason}", process.settings.hostname))),
    }
}

pub(super) fn handle_rollout_status(
    process: &mut ImageDistributionProcess,
    application: &str,
    version: &str,
) -> DistributionApiResult {
    let release = process
        .store
        .releases
        .get(&format!("{application}/{version}"))
        .cloned();
    let release = release.ok_or((
        404,
        "this node does not have the requested version; `verwalter images` lists the deployed versions"
            .to_string(),
    ))?;
    let mut status = reports::rollout_status(process, &release);
    if release.is_configuration() {
        configuration::complete_status(process, &release, &mut status);
    }
    Ok(HttpResponse::json(&status))
}

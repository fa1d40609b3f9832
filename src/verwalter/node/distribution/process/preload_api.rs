//! Accepts the blocks of registry images before an application's first release, while the client still builds, and
//! passes them on to the peers.
//!
//! A refusal costs only time, because the release uploads every block that the node lacks.

use std::collections::btree_map::Entry;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use cluster::ClockReading;
use cluster::http::{HttpMethod, HttpRequest, HttpResponse};
use sys::time::{self, MonotonicTime};
use verwalter_model::distribution::accept::AuthorizedSigner;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::distribution::{block_ranges, compression, image_history, preload};

use super::ImageDistributionProcess;
use super::peer_requests::signed_request;
use super::routes::DistributionApiResult;
use crate::distribution::store::preloaded::PreloadedBlocks;
use crate::distribution::store::retention::has_spare_space;

/// A batch is not passed on while this many requests to peers are pending, which bounds their memory.
const MAX_PENDING_BATCHES: usize = 32;
/// The client pauses for this long once half that number is pending, so that slower peers miss no batch.
const PEER_DELAY: Duration = Duration::from_millis(100);

fn check_unreleased(process: &ImageDistributionProcess, application: &str) -> DistributionApiResult<()> {
    if process.store.releases.for_application(application).is_empty() {
        return Ok(());
    }
    Err((409, format!("{application} already has a release")))
}

/// Responds with the positions of the digests that the node lacks, or with `null` if the release can copy the whole
/// registry image from another application.
pub(super) fn handle_query(
    process: &mut ImageDistributionProcess,
    application: &str,
    image_digest: &str,
    signer: &AuthorizedSigner,
    request: &HttpRequest,
) -> DistributionApiResult {
    check_unreleased(process, application)?;
    let releases = &process.store.releases;
    let has_image = |other: &str| {
        let newest = releases.for_application(other).into_iter().take(1);
        let mut pulled =
            newest.flat_map(|release| image_history::recorded_images(&release.manifest).into_values());
        pulled.any(|image| image.digest() == Some(image_digest))
    };
    let mut others = releases.applications().into_iter();
    if others.any(|other| process.rules.authorize(signer, other).is_ok() && has_image(other)) {
        return Ok(HttpResponse::json(&()));
    }
    let preloaded = process.store.preloaded.get(application);
    let digests = request.body.as_chunks().0.iter().enumerate();
    let missing = digests.filter(|(_, digest)| preloaded.is_none_or(|blocks| !blocks.contains(digest)));
    Ok(HttpResponse::json(&block_ranges::encode(
        missing.map(|(position, _)| position),
    )))
}

/// Responds with the milliseconds that the client must wait before the next batch.
pub(super) fn handle_upload(
    process: &mut ImageDistributionProcess,
    application: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult {
    let size = store_batch(process, application, &request.body, now)?;
    let rate = process.rules.rate();
    if rate.is_none() {
        pass_on(process, application, &request.body, now);
    }
    process.receive_limiter.record_transfer(size, rate, now.monotonic);
    let mut delay = process.receive_limiter.delay(now.monotonic);
    if process.pending_preloads.len() > MAX_PENDING_BATCHES / 2 {
        delay = delay.max(PEER_DELAY);
    }
    Ok(HttpResponse::json(&time::millis(delay)))
}

/// Sends a batch to the peers in this zone, without waiting for them. Links between zones carry each block only once, after
/// the release.
fn pass_on(process: &mut ImageDistributionProcess, application: &str, body: &[u8], now: ClockReading) {
    let path = format!("/v1/preloaded/{application}");
    let peers = process.exchange.announcements().filter(|peer| {
        peer.node != process.settings.hostname
            && peer.zone == process.settings.zone
            && peer.accepted_applications.contains(application)
    });
    let requests = peers
        .take(MAX_PENDING_BATCHES.saturating_sub(process.pending_preloads.len()))
        .filter_map(|peer| signed_request(process, &peer.node, HttpMethod::Put, &path, body.into(), now));
    for request in Vec::from_iter(requests) {
        process.pending_preloads.insert(process.client.send(request));
    }
}

/// Returns the uncompressed size of the batch.
pub(super) fn store_batch(
    process: &mut ImageDistributionProcess,
    application: &str,
    body: &[u8],
    now: ClockReading,
) -> DistributionApiResult<usize> {
    if !is_application_name(application) {
        return Err((400, format!("invalid application name {application:?}")));
    }
    check_unreleased(process, application)?;
    let sandbox = process.store.sandbox(&process.rules, application);
    let image_dir = sandbox.map_err(|reason| (403, reason))?.image_dir;
    let body = compression::decompress(body).map_err(|reason| (400, reason))?;
    let blocks = preload::parse_batch(&body).ok_or((400, "invalid batch of blocks".into()))?;
    store_blocks(process, application, &image_dir, &blocks, now.monotonic).map_err(|e| {
        (
            507,
            format!("cannot keep the blocks in {}: {e}", image_dir.display()),
        )
    })?;
    Ok(body.len())
}

fn store_blocks(
    process: &mut ImageDistributionProcess,
    application: &str,
    image_dir: &Path,
    blocks: &[&[u8]],
    now: MonotonicTime,
) -> io::Result<()> {
    let preloaded = match process.store.preloaded.entry(application.into()) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => {
            DirBuilder::new().recursive(true).mode(0o700).create(image_dir)?;
            entry.insert(Rc::new(PreloadedBlocks::create(image_dir, now)?))
        }
    };
    if !has_spare_space(image_dir, &process.rules) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    // Only the assemblies of a release share the blocks.
    Rc::get_mut(preloaded)
        .ok_or(io::ErrorKind::ResourceBusy)?
        .add(blocks, now)
}

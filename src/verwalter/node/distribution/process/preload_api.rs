//! Accepts the blocks of registry images before an application's first release, while the client still builds.
//!
//! A refusal costs only time, because the release uploads every block that the node lacks.

use std::collections::btree_map::Entry;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::rc::Rc;

use cluster::ClockReading;
use cluster::http::{HttpRequest, HttpResponse};
use sys::time::{self, MonotonicTime};
use verwalter_model::distribution::accept::AuthorizedSigner;
use verwalter_model::distribution::{block_ranges, compression, image_history, preload};

use super::ImageDistributionProcess;
use super::deploy_api::authorize_request;
use super::routes::DistributionApiRejection;
use crate::distribution::store::preloaded::PreloadedBlocks;
use crate::distribution::store::retention::has_spare_space;

fn authorize(
    process: &mut ImageDistributionProcess,
    application: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<AuthorizedSigner, DistributionApiRejection> {
    let signer = authorize_request(process, application, request, now)?;
    if !process.store.releases.for_application(application).is_empty() {
        return Err((409, format!("{application} already has a release")));
    }
    Ok(signer)
}

/// Responds with the positions of the digests that the node lacks, or with `null` if the release can copy the whole
/// registry image from another application.
pub(super) fn handle_query(
    process: &mut ImageDistributionProcess,
    [application, image_digest]: [&&str; 2],
    request: &HttpRequest,
    now: ClockReading,
) -> Result<HttpResponse, DistributionApiRejection> {
    let signer = authorize(process, application, request, now)?;
    let releases = &process.store.releases;
    let has_image = |other: &str| {
        let newest = releases.for_application(other).into_iter().take(1);
        let mut pulled =
            newest.flat_map(|release| image_history::recorded_images(&release.manifest).into_values());
        pulled.any(|image| image.digest() == Some(image_digest))
    };
    let mut others = releases.applications().into_iter();
    if others.any(|other| process.rules.authorize(&signer, other).is_ok() && has_image(other)) {
        return Ok(HttpResponse::json(&()));
    }
    let preloaded = process.store.preloaded.get(*application);
    let digests = request.body.as_chunks().0.iter().enumerate();
    let missing = digests.filter(|(_, digest)| preloaded.is_none_or(|blocks| !blocks.contains(digest)));
    Ok(HttpResponse::json(&block_ranges::encode(
        missing.map(|(position, _)| position),
    )))
}

pub(super) fn handle_upload(
    process: &mut ImageDistributionProcess,
    application: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<HttpResponse, DistributionApiRejection> {
    authorize(process, application, request, now)?;
    let sandbox = process.store.sandbox(&process.rules, application);
    let image_dir = sandbox.map_err(|reason| (403, reason))?.image_dir;
    let body = compression::decompress(&request.body).map_err(|reason| (400, reason))?;
    let blocks = preload::parse_batch(&body).ok_or((400, "invalid batch of blocks".into()))?;
    store_blocks(process, application, &image_dir, &blocks, now.monotonic).map_err(|e| {
        (
            507,
            format!("cannot keep the blocks in {}: {e}", image_dir.display()),
        )
    })?;
    let limiter = &mut process.receive_limiter;
    limiter.record_transfer(body.len(), process.rules.rate(), now.monotonic);
    Ok(HttpResponse::json(&time::millis(limiter.delay(now.monotonic))))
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

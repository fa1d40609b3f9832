//! Sends the requests for manifests, image indexes and blocks to peers, as planned by `image_exchange`.
//! Verifies and stores the responses.

use std::io;
use std::time::Duration;

use cluster::http::{HttpMethod, HttpRequestId, OutgoingHttpRequest, ReceivedHttpResponse};
use cluster::{ClockReading, api_client, auth as cluster_auth};
use common::image::layout::ImageBlockLayout;
use common::image::limits::MAX_DESCRIPTION_BYTES;
use sys::random;
use verwalter_decisions::image_exchange::{ImagePeerRequestResult, ImageTransferPeerRequest};
use verwalter_model::distribution::manifest::SignedReleaseManifest;
use verwalter_model::distribution::{auth, block_ranges, compression};

use super::{ImageDistributionProcess, reports};

/// Maximum number of missing blocks listed in one request. The peer chooses which of them to send.
const MAX_REQUESTED_BLOCKS: usize = 32 << 10;
/// Time without data from a peer after which a request fails.
const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Lifetime of the authorization token in a request to a peer.
const AUTH_TOKEN_LIFETIME: Duration = Duration::from_secs(60);

fn request_path(request: &ImageTransferPeerRequest) -> String {
    match request {
        ImageTransferPeerRequest::Announce(..) => "/v1/news".into(),
        ImageTransferPeerRequest::Manifest(_, name) => format!("/v1/version/{name}"),
        ImageTransferPeerRequest::Index(_, image) => format!("/v1/index/{image}"),
        ImageTransferPeerRequest::Blocks(_, image, shard) if shard.is_cross_zone => {
            format!("/v1/far/{image}")
        }
        ImageTransferPeerRequest::Blocks(_, image, _) => format!("/v1/blocks/{image}"),
    }
}

pub(super) fn send_request(
    process: &mut ImageDistributionProcess,
    request: ImageTransferPeerRequest,
    now: ClockReading,
) {
    let (method, body, limit) = match &request {
        ImageTransferPeerRequest::Announce(..) => (
            HttpMethod::Post,
            serde_json::to_vec(process.exchange.local_announcement()).unwrap_or_default(),
            super::MAX_BODY_BYTES,
        ),
        ImageTransferPeerRequest::Manifest(..) => (HttpMethod::Get, Vec::new(), super::MAX_BODY_BYTES),
        ImageTransferPeerRequest::Index(..) => (HttpMethod::Get, Vec::new(), MAX_DESCRIPTION_BYTES),
        ImageTransferPeerRequest::Blocks(_, image, shard) => {
            let missing = shard.select_blocks(
                process
                    .store
                    .missing_blocks(image)
                    .ok()
                    .flatten()
                    .unwrap_or_default(),
            );
            if missing.is_empty() {
                return process.exchange.complete_request(
                    &request,
                    ImagePeerRequestResult::NotAvailable,
                    now.monotonic,
                );
            }
            let from = random::bytes().map_or(0, usize::from_ne_bytes)
                % missing.len().div_ceil(MAX_REQUESTED_BLOCKS)
                * MAX_REQUESTED_BLOCKS;
            (
                HttpMethod::Post,
                block_ranges::encode(missing.into_iter().skip(from).take(MAX_REQUESTED_BLOCKS)).into_bytes(),
                super::MAX_BODY_BYTES,
            )
        }
    };
    let Some(call) = signed_request(
        process,
        request.peer_name(),
        method,
        &request_path(&request),
        body,
        now,
    ) else {
        return process.exchange.complete_request(
            &request,
            ImagePeerRequestResult::Unreachable,
            now.monotonic,
        );
    };
    let call = call
        .header(compression::ACCEPT_HEADER, "zstd")
        .max_response_bytes(limit);
    process
        .pending_requests
        .insert(process.client.send(call), request);
}

/// Returns `None` if the address of `peer` or the cluster key is missing.
pub(super) fn signed_request(
    process: &ImageDistributionProcess,
    peer: &str,
    method: HttpMethod,
    path: &str,
    body: Vec<u8>,
    now: ClockReading,
) -> Option<OutgoingHttpRequest> {
    let signed_parts = cluster_auth::SignedRequestParts {
        method: &method.to_string(),
        path,
        body: &body,
    };
    let expiry = (now.wall + AUTH_TOKEN_LIFETIME).as_secs().to_string();
    let token = cluster_auth::sign_request(process.keys.all().first()?, signed_parts, &expiry);
    let call = OutgoingHttpRequest::new(method, process.exchange.address(peer)?, path);
    let call = call.header("Authorization", &token);
    Some(
        call.body("application/octet-stream", body)
            .idle_timeout(PEER_IDLE_TIMEOUT),
    )
}

pub(super) fn handle_response(
    process: &mut ImageDistributionProcess,
    id: HttpRequestId,
    response: io::Result<ReceivedHttpResponse>,
    now: ClockReading,
) {
    let Some(request) = process.pending_requests.remove(&id) else {
        return;
    };
    let outcome = match response {
        Err(_) => ImagePeerRequestResult::Unreachable,
        Ok(response) => match response.status {
            200 => apply_response(process, &request, &response.body, now).unwrap_or_else(|reason| {
                log::warn!(
"discarding invalid deployment data from node {}: {reason}; if this repeats, check the disk \
                     and the verwalter version of that node", request.peer_name());
                ImagePeerRequestResult::Corrupt
            }),
            404 => ImagePeerRequestResult::NotAvailable,
            503 => ImagePeerRequestResult::Busy,
            _ => {
                log::warn!(
                    "cannot fetch deployment data from node {} (retrying automatically): {}",
                    request.peer_name(),
                    api_client::error_message(&response)
                );
                ImagePeerRequestResult::Unreachable
            }
        },
    };
    process
        .exchange
        .complete_request(&request, outcome, now.monotonic);
}

/// Verifies a response and stores its content. Returns an error if the content is invalid.
fn apply_response(
    process: &mut ImageDistributionProcess,
    request: &ImageTransferPeerRequest,
    body: &[u8],
    now: ClockReading,
) -> Result<ImagePeerRequestResult, String> {
    let body = match request {
        ImageTransferPeerRequest::Index(..) | ImageTransferPeerRequest::Blocks(..) => Some(body),
        ImageTransferPeerRequest::Announce(..) | ImageTransferPeerRequest::Manifest(..) => {
            auth::verify_response_mac(process.keys.all(), &request_path(request), body)
        }
    };
    // Do not ban the peer if its response has an invalid MAC, because a rotation of the cluster key may be in
    // progress.
    let Some(body) = body else {
        return Ok(ImagePeerRequestResult::Unreachable);
    };
    // A local write error, such as a full disk, is not the peer's fault. The request is retried later.
    let storage_outcome = |result: Result<(), String>| {
        result
            .inspect_err(|reason| log::error!("{reason}"))
            .map_or(ImagePeerRequestResult::NotAvailable, |()| {
                ImagePeerRequestResult::Success
            })
    };
    match request {
        ImageTransferPeerRequest::Announce(..) => process
            .exchange
            .receive_announcement(serde_json::from_slice(body).map_err(|e| e.to_string())?),
        ImageTransferPeerRequest::Manifest(_, name) => {
            let release = SignedReleaseManifest::parse(&String::from_utf8_lossy(body))?;
            // The daemon notices an edit of `accept.yaml` only after some seconds. The node that received the
            // upload has already used its current rules.
            process.reload_rules_and_keys();
            let is_forged = process
                .rules
                .find_signer(&release.manifest.key)
                .is_some_and(|signer| !release.is_signed_by(&signer.key));
            if release.name() != *name || is_forged {
                return Err(format!(
                    "the manifest received for release {name} belongs to another version or is forged"
                ));
            }
            return Ok(storage_outcome(store_release(process, release)));
        }
        ImageTransferPeerRequest::Index(_, name) => {
            process.store.indexes.make_room(body.len());
            let layout = ImageBlockLayout::parse(&String::from_utf8_lossy(body))?;
            let Some(image) = process.store.image_reference(name) else {
                return Ok(ImagePeerRequestResult::NotAvailable);
            };
            if layout.id != image.id {
                return Err(format!(
                    "the index received for image {name} belongs to another image"
                ));
            }
            process.needs_reconcile = true;
            return Ok(storage_outcome(process.store.indexes.add(
                image,
                &layout.into(),
                body,
            )));
        }
        ImageTransferPeerRequest::Blocks(_, name, _) => {
            let body = &*compression::decompress(body)?;
            process
                .receive_limiter
                .record_transfer(body.len(), process.rules.rate(), now.monotonic);
            // Ignore disk errors here, because they are reported in the status of the image.
            if process.store.write_blocks(name, body, now.monotonic) == Ok(false) {
                return Err(format!(
                    "a block received for image {name} does not match its checksum"
                ));
            }
        }
    }
    Ok(ImagePeerRequestResult::Success)
}

fn store_release(
    process: &mut ImageDistributionProcess,
    release: SignedReleaseManifest,
) -> Result<(), String> {
    let (manifest, versions) = (&release.manifest, &mut process.store.releases);
    if release.is_configuration() && !process.rules.is_signed_by_owner(&release) {
        let reason = format!(
            "rejected configuration {}: key {} is not listed under `owners` in accept.yaml; \
                 deploy it again with an owner's key",
            manifest.version, manifest.key
        );
        versions.decline(&release);
        if process
            .rejected_releases
            .get(&manifest.application)
            .is_none_or(|(other, _)| other.recency() < release.recency())
        {
            process
                .rejected_releases
                .insert(manifest.application.clone(), (release, reason));
        }
        return Ok(());
    }
    if let Some(existing) = versions.get(&release.name()) {
        if existing.precedence_key() <= release.precedence_key() {
            return Err(format!(
                "the manifest received for release {} differs from the announced one; this node keeps its \
                 existing copy, so no action is needed unless this repeats",
                release.name()
            ));
        }
        if !existing.has_same_content(&release) {
            let reason = format!(
                "{} {} was deployed twice, and the earlier deployment by {} is used; deploy {} again with \
                 another --version",
                manifest.application,
                manifest.version,
                reports::signer_name(&process.rules, &release),
                existing.image().name
            );
            log::error!("{reason}");
            process.rejected_releases.insert(
                manifest.application.clone(),
                (SignedReleaseManifest::clone(existing), reason),
            );
        }
    }
    process.needs_reconcile = true;
    versions.add(release)
}

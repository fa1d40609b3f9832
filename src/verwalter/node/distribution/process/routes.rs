//! Routes the HTTP requests of the distribution process. Every route requires a deploy key or the cluster
//! key.
//!
//! | request | key | purpose |
//! |---|---|---|
//! | `GET /v1/terms/APPLICATION` | deploy | returns the preflight information for a deployment |
//! | `POST /v1/version` | deploy | accepts a release manifest and reports the missing data |
//! | `GET /v1/file_times/APPLICATION/PROCESS/PART` | deploy | returns the file times of the process's newest `top` or `base` image |
//! | `GET /v1/containers/IMAGE` | deploy | returns digests of the files, variables and settings in an image |
//! | `GET /v1/index_chunks/APPLICATION` | deploy | returns the digests of the index chunks that an upload may omit |
//! | `PUT /v1/index/IMAGE/OFFSET/LENGTH` | deploy | accepts a part of an image index |
//! | `PUT /v1/blocks/IMAGE` | deploy | accepts blocks and returns the milliseconds to wait before the next batch |
//! | `POST /v1/preload/APPLICATION/DIGEST` | deploy | returns which blocks of a registry image the node lacks before the first release |
//! | `PUT /v1/preload/APPLICATION` | deploy | accepts such blocks, like `PUT /v1/blocks` |
//! | `GET /v1/follow/APPLICATION/VERSION` | deploy | returns the rollout status |
//! | `GET /v1/application/APPLICATION` | deploy | returns the state and the releases of an application |
//! | `GET /v1/activity/APPLICATION` | deploy | returns the requests, resource usage, waits and published states on this node |
//! | `GET /v1/pages/APPLICATION/SINCE` | deploy | returns the requests on this node by page |
//! | `GET /v1/job_output/APPLICATION/JOB/CURSOR` | deploy | returns the next output lines of a release job or a starting service on this node |
//! | `GET /v1/deployed/APPLICATION` | deploy | returns the running release with its volumes |
//! | `GET /v1/history/APPLICATION` | deploy | returns the manifests for a plan |
//! | `POST /v1/conflicts/APPLICATION` | deploy | returns the files of a checkout that both a service and a new release have changed |
//! | `POST /v1/request/APPLICATION` | deploy | rolls back, restarts, stops, starts or cancels |
//! | `POST /v1/revoke` | owner | revokes deploy keys without a configuration deployment |
//! | `GET /v1/releases/APPLICATION` | cluster | returns the releases for the web UI |
//! | `GET /v1/waits/APPLICATION`, `GET /v1/page_list/APPLICATION/SINCE` | cluster | returns the waits or the pages for the web UI |
//! | `POST /v1/rollback/APPLICATION`, `POST /v1/restart/APPLICATION` | cluster | repeats a stored release for the web UI |
//! | `POST /v1/inherit/APPLICATION` | cluster | stores a release of a copy's parent for a refill |
//! | `POST /v1/restore_secrets/APPLICATION` | cluster | chooses the secrets of a restore, and stores a release that has them |
//! | `POST /v1/news` | cluster | accepts a peer's announcement and returns this node's, with a MAC |
//! | `GET /v1/version/APPLICATION/VERSION` | cluster | returns a release manifest, with a MAC |
//! | `PUT /v1/preloaded/APPLICATION` | cluster | accepts the preloaded blocks that a peer passes on |
//! | `GET /v1/welcome` | cluster | returns the settings for a joining node, with a MAC |
//! | `GET /v1/index/IMAGE` | cluster | returns an image index |
//! | `POST /v1/blocks/IMAGE` | cluster | returns some of the requested blocks |
//! | `POST /v1/far/IMAGE` | cluster | returns some of the requested blocks to a peer in another zone |
//!
//! A batch of blocks starts with a line that lists the block numbers.

use cluster::http::HttpMethod::{Get, Post, Put};
use cluster::http::{HttpConnectionId, HttpMethod, HttpRequest, HttpResponse};
use cluster::{ClockReading, auth as cluster_auth};
use serde::de::DeserializeOwned;
use sys::random;
use verwalter_model::distribution::manifest::{CONFIGURATION, application_of};
use verwalter_model::distribution::messages::ClusterJoinSettings;
use verwalter_model::distribution::rate_limit::TransferRateLimiter;
use verwalter_model::distribution::{auth, compression};
use verwalter_model::secrets_key;
use verwalter_model::ssh::login::NamedLogin;

use super::{
    ImageDistributionProcess, activity_api, checkout_api, deploy_api, inheritance, key_revocation,
    preload_api, release_requests,
};
use crate::distribution::process::{console_api, deploy_audit, job_output, report_api, running_release};
use crate::distribution::store::indexes::LARGE_INDEX_BYTES;

/// Maximum number of concurrent block responses to peers in the same zone and in other zones.
///
/// With a low limit, each peer receives its blocks sooner and can forward them sooner. The limits are
/// separate so that a slow cross-zone link does not delay peers in the same zone.
const MAX_CONCURRENT_BLOCK_RESPONSES: (usize, usize) = (3, 1);

/// The HTTP status code and error message of a rejected request.
pub type DistributionApiRejection = (u16, String);

pub type DistributionApiResult<T = HttpResponse> = Result<T, DistributionApiRejection>;

/// Dispatches `request` to its handler and sends the response.
pub(super) fn handle_request(
    process: &mut ImageDistributionProcess,
    id: HttpConnectionId,
    request: &HttpRequest,
    now: ClockReading,
) {
    let parts: Vec<&str> = request.path.split('/').skip(1).collect();
    let result = match deploy_key_scope(request.method, &parts) {
        Some(application) => handle_deploy_request(process, id, application, &parts, request, now),
        // The manifest names its application, so this handler checks the key itself.
        None if request.method == Post && parts == ["v1", "version"] => {
            let source = client_address(process, id, request);
            deploy_audit::handle_manifest_upload(process, &source, request, now).map(Some)
        }
        None => handle_cluster_request(process, id, &parts, request, now),
    };
    let error_response =
        |(status, message): DistributionApiRejection| match HttpResponse::error(status, &message) {
            response if status == 401 => response.header(
                "WWW-Authenticate",
                verwalter_model::distribution::auth::AUTH_SCHEME.trim_end(),
            ),
            response => response,
        };
    if let Some(result) = result.transpose() {
        process.server.respond(id, result.unwrap_or_else(error_response));
    }
}

/// Returns the application that the client's deploy key must be allowed to deploy, if the route needs such a key.
fn deploy_key_scope<'a>(method: HttpMethod, parts: &[&'a str]) -> Option<&'a str> {
    match (method, parts) {
        (Post, ["v1", "revoke"]) => Some(CONFIGURATION),
        (Get, ["v1", "containers", image]) | (Put, ["v1", "index" | "blocks", image, ..]) => {
            Some(application_of(image).unwrap_or_default())
        }
        (
            Get,
            [
                "v1",
                "terms" | "history" | "index_chunks" | "file_times",
                application,
                ..,
            ],
        )
        | (Get, ["v1", "follow" | "application" | "deployed", application, ..])
        | (Get, ["v1", "activity" | "pages" | "job_output", application, ..])
        | (Post, ["v1", "request" | "conflicts" | "preload", application, ..])
        | (Put, ["v1", "preload", application]) => Some(application),
        _ => None,
    }
}

/// Returns `Ok(None)` if the response will be sent later.
fn handle_deploy_request(
    process: &mut ImageDistributionProcess,
    id: HttpConnectionId,
    application: &str,
    parts: &[&str],
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult<Option<HttpResponse>> {
    let signer = &deploy_api::authorize_request(process, application, request, now)?;
    let response = match (request.method, parts) {
        (Get, ["v1", "terms", _]) => Ok(deploy_api::handle_preflight(process, application, signer)),
        (Get, ["v1", "history", _]) => Ok(HttpResponse::json(&deploy_api::release_history(
            process,
            application,
        ))),
        (Post, ["v1", "request", _]) => {
            let source = client_address(process, id, request);
            release_requests::handle_request(process, application, signer, &source, request, now)
        }
        (Post, ["v1", "revoke"]) => {
            let source = client_address(process, id, request);
            key_revocation::handle_request(process, signer, &source, request)
        }
        (Get, ["v1", "index_chunks", _]) => Ok(deploy_api::handle_index_chunks(process, application)),
        (Get, ["v1", "file_times", _, name, part]) => {
            deploy_api::handle_file_times(process, application, name, part)
        }
        (Get, ["v1", "containers", image]) => deploy_api::handle_image_summary(process, image),
        (Put, ["v1", "index", image, offset, length]) => {
            deploy_api::handle_index_upload(process, [application, image, offset, length], request, now)
        }
        (Put, ["v1", "blocks", image]) => deploy_api::handle_block_upload(process, image, request, now),
        (Post, ["v1", "preload", _, digest]) => {
            preload_api::handle_query(process, application, digest, signer, request)
        }
        (Put, ["v1", "preload", _]) => preload_api::handle_upload(process, application, request, now),
        (Get, ["v1", "follow", _, version]) => {
            deploy_api::handle_rollout_status(process, application, version)
        }
        (Get, ["v1", "application", _]) => report_api::handle_request(process, application, request, now),
        (Get, ["v1", "activity", _]) => return activity_api::start(process, id, application).map(|()| None),
        (Get, ["v1", "pages", _, since]) => activity_api::list_pages(application, since),
        (Get, ["v1", "job_output", _, job, cursor]) => {
            job_output::handle_request(process, [application, job, cursor], now)
        }
        (Post, ["v1", "conflicts", _]) => checkout_api::find_conflicts(application, request),
        (Get, ["v1", "deployed", _]) => running_release::describe(process, application),
        _ => return handle_cluster_request(process, id, parts, request, now),
    };
    response.map(Some)
}

/// Returns `Ok(None)` if the response will be sent later.
fn handle_cluster_request(
    process: &mut ImageDistributionProcess,
    id: HttpConnectionId,
    parts: &[&str],
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult<Option<HttpResponse>> {
    // Reload the cluster keys, because the peer may sign with a key that was just added.
    let _ = process.keys.reload();
    if let Err(rejection) = cluster_auth::authenticate(process.keys.all(), request, now) {
        return Ok(Some(rejection));
    }
    let response = match (request.method, parts) {
        (Get, ["v1", "releases", application]) => Ok(console_api::list_releases(process, application)),
        (Get, ["v1", "waits", application]) => activity_api::describe_waits(application),
        (Get, ["v1", "page_list", application, since]) => activity_api::list_pages(application, since),
        (Put, ["v1", "preloaded", application]) => {
            preload_api::store_batch(process, application, &request.body, now).map(|_| HttpResponse::new(204))
        }
        (Post, ["v1", "restore_secrets", application]) => {
            super::release_secrets::handle_restore(process, application, request, now)
        }
        (Post, ["v1", "inherit", application]) => {
            inheritance::handle_request(process, application, request, now)
        }
        (Post, ["v1", action @ ("rollback" | "restart"), application]) => {
            let version = console_api::redeploy(process, application, action, request, now)?;
            let acknowledgements = &mut process.acknowledgements;
            acknowledgements.add(id, application, version, now.monotonic);
            return Ok(None);
        }
        _ => handle_peer_request(process, id, parts, request, now)
            .map(|bytes| HttpResponse::bytes(200, "application/octet-stream", bytes)),
    };
    response.map(Some)
}

pub fn parse_body<T: DeserializeOwned>(request: &HttpRequest) -> DistributionApiResult<T> {
    serde_json::from_slice(&request.body).map_err(|e| (400, format!("invalid JSON request body: {e}")))
}

/// Returns the address for the audit history. For a relayed request, that is the address of the SSH client.
fn client_address(process: &ImageDistributionProcess, id: HttpConnectionId, request: &HttpRequest) -> String {
    let peer = process
        .server
        .socket_addresses(id)
        .map(|(peer, _)| peer.ip().to_canonical().to_string());
    let login = NamedLogin::from_request(request, process.keys.all());
    login.map(|login| login.source).or(peer).unwrap_or_default()
}

fn handle_peer_request(
    process: &mut ImageDistributionProcess,
    id: HttpConnectionId,
    parts: &[&str],
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult<Vec<u8>> {
    let not_found = || {
        (
            404,
            "this node does not have the requested image data".to_string(),
        )
    };
    let payload = match (request.method, parts) {
        (Post, ["v1", route @ ("blocks" | "far"), image]) => {
            let blocks = serve_blocks(process, (id, *route == "far"), image, &request.body, now)?;
            let blocks = blocks.ok_or_else(not_found)?;
            if request.headers.get(compression::ACCEPT_HEADER).is_none() {
                return Ok(blocks);
            }
            return Ok(compression::compress(blocks, compression::PEER_LEVEL));
        }
        (Get, ["v1", "index", image]) => {
            let indexes = &process.store.indexes;
            let image = process.store.image_reference(image).ok_or_else(not_found)?;
            if indexes.size(&image.name) > LARGE_INDEX_BYTES as u64 {
                if process
                    .large_index_response
                    .is_some_and(|other| process.server.has_pending_output(other))
                {
                    return Err(busy());
                }
                process.large_index_response = Some(id);
            }
            return indexes
                .read_serialized(image)
                .map(String::into_bytes)
                .ok_or_else(not_found);
        }
        (Post, ["v1", "news"]) => {
            let announcement = serde_json::from_slice(&request.body);
            process.exchange.receive_announcement(announcement.map_err(|e| {
                (
                    400,
                    format!(
                        "invalid image announcement: {e}; check that all nodes run compatible verwalter \
                         versions"
                    ),
                )
            })?);
            serde_json::to_vec(process.exchange.local_announcement()).ok()
        }
        (Get, ["v1", "version", application, version]) => {
            let release = process.store.releases.get(&format!("{application}/{version}"));
            release.map(|release| release.text.clone().into_bytes())
        }
        (Get, ["v1", "welcome"]) => {
            // The new node keeps its copy, so the copy must include an edit that was made a moment ago.
            process.reload_rules_and_keys();
            let welcome = ClusterJoinSettings {
                node: process.settings.hostname.clone(),
                cluster: process.settings.cluster.clone(),
                accept: process.rules.text.clone(),
                secrets_key: process.keys.all().first().and_then(secrets_key::export),
            };
            serde_json::to_vec(&welcome).ok()
        }
        _ => None,
    };
    let (payload, key) = payload.zip(process.keys.all().first()).ok_or_else(not_found)?;
    Ok(auth::add_response_mac(key, &request.path, &payload))
}

fn busy() -> DistributionApiRejection {
    (503, "this node is busy; fetch the image from another node".into())
}

fn serve_blocks(
    process: &mut ImageDistributionProcess,
    (id, is_cross_zone): (HttpConnectionId, bool),
    image: &str,
    requested: &[u8],
    now: ClockReading,
) -> DistributionApiResult<Option<Vec<u8>>> {
    let server = &process.server;
    process
        .active_block_responses
        .retain(|(id, _)| server.has_pending_output(*id));
    let others = process
        .active_block_responses
        .iter()
        .filter(|(_, cross_zone)| *cross_zone == is_cross_zone)
        .count();
    if others
        >= if is_cross_zone {
            MAX_CONCURRENT_BLOCK_RESPONSES.1
        } else {
            MAX_CONCURRENT_BLOCK_RESPONSES.0
        }
        || !process.send_limiter.delay(now.monotonic).is_zero()
    {
        return Err(busy());
    }
    let (rate, random_seed) = (
        process.rules.rate(),
        random::bytes().map_or(0, usize::from_ne_bytes),
    );
    let body = process.store.read_blocks(
        image,
        &String::from_utf8_lossy(requested),
        TransferRateLimiter::batch_size(rate),
        random_seed,
    );
    if let Some(body) = &body {
        process
            .send_limiter
            .record_transfer(body.len(), rate, now.monotonic);
        process.store.last_transfer_at = now.monotonic;
        process.active_block_responses.push((id, is_cross_zone));
    }
    Ok(body)
}

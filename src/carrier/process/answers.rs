//! Routes the HTTP requests of the distribution process. Every route requires a deploy key or the cluster
//! key.
//!
//! | request | key | purpose |
//! |---|---|---|
//! | `GET /v1/terms/APPLICATION` | deploy | returns the preflight information for a deployment |
//! | `POST /v1/version` | deploy | accepts a release manifest and reports the missing data |
//! | `PUT /v1/index/IMAGE/OFFSET/LENGTH` | deploy | accepts a chunk of an image index |
//! | `PUT /v1/blocks/IMAGE` | deploy | accepts blocks and returns the milliseconds to wait before the next batch |
//! | `GET /v1/follow/APPLICATION/VERSION` | deploy | returns the rollout status |
//! | `POST /v1/news` | cluster | accepts a peer's announcement and returns this node's, with a MAC |
//! | `GET /v1/version/APPLICATION/VERSION` | cluster | returns a release manifest, with a MAC |
//! | `GET /v1/welcome` | cluster | returns the settings for a joining node, with a MAC |
//! | `GET /v1/index/IMAGE` | cluster | returns an image index |
//! | `POST /v1/blocks/IMAGE` | cluster | returns some of the requested blocks |
//! | `POST /v1/far/IMAGE` | cluster | returns some of the requested blocks to a peer in another zone |
//!
//! A batch of blocks starts with a line that lists the block numbers.

use super::{entry, Carrier};
use crate::carrier::pace::Pace;
use crate::carrier::pass;
use crate::carrier::told::Welcome;
use crate::cluster::{pass as cluster, Now};
use crate::http::{Id, Method, Request, Response};
use crate::sys::random;

/// Maximum number of concurrent block responses to peers in the same zone and in other zones.
///
/// With a low limit, each peer receives its blocks sooner and can forward them sooner. The limits are
/// separate so that a slow cross-zone link does not delay peers in the same zone.
const AT_ONCE: (usize, usize) = (3, 1);

/// The HTTP status code and error message of a rejected request.
pub(super) type Refused = (u16, String);

/// Dispatches `request` to its handler and sends the response.
pub(super) fn answer(carrier: &mut Carrier, id: Id, request: &Request, now: Now) {
    let parts: Vec<&str> = request.path.split('/').skip(1).collect();
    let answer = match (request.method, &parts[..]) {
        (Method::Get, ["v1", "terms", application]) => entry::terms(carrier, application, request, now),
        (Method::Post, ["v1", "version"]) => entry::version(carrier, request, now),
        (Method::Put, ["v1", "index", image, offset, length]) => {
            entry::index(carrier, [image, offset, length], request, now)
        }
        (Method::Put, ["v1", "blocks", image]) => entry::blocks(carrier, image, request, now),
        (Method::Get, ["v1", "follow", application, version]) => {
            entry::follow(carrier, [application, version], request, now)
        }
        (_, parts) => {
            // Reload the cluster keys, because the peer may sign with a key that was just added.
            let _ = carrier.keys.renew();
            match cluster::authenticate(carrier.keys.all(), request, now) {
                Err(refusal) => Ok(refusal),
                Ok(()) => of_machine(carrier, id, parts, request, now)
                    .map(|bytes| Response::bytes(200, "application/octet-stream", bytes)),
            }
        }
    };
    let refusal = |(status, why): Refused| match Response::error(status, &why) {
        refusal if status == 401 => {
            refusal.header("WWW-Authenticate", crate::carrier::pass::SCHEME.trim_end())
        }
        refusal => refusal,
    };
    carrier.server.answer(id, answer.unwrap_or_else(refusal));
}

fn of_machine(
    carrier: &mut Carrier,
    id: Id,
    parts: &[&str],
    request: &Request,
    now: Now,
) -> Result<Vec<u8>, Refused> {
    let nothing = || {
        (
            404,
            "this node does not have the requested image data".to_string(),
        )
    };
    let told = match (request.method, parts) {
        (Method::Post, ["v1", way @ ("blocks" | "far"), image]) => {
            return blocks(carrier, (id, *way == "far"), image, &request.body, now)?.ok_or_else(nothing);
        }
        (Method::Get, ["v1", "index", image]) => {
            let texts = carrier
                .stock
                .record_of(image)
                .and_then(|record| carrier.stock.layouts.texts(record.image()));
            return texts.map(String::into_bytes).ok_or_else(nothing);
        }
        (Method::Post, ["v1", "news"]) => {
            let news = serde_json::from_slice(&request.body);
            carrier
                .exchange
                .heard(news.map_err(|e| (400, format!("invalid image announcement: {e}")))?);
            serde_json::to_vec(carrier.exchange.ours()).ok()
        }
        (Method::Get, ["v1", "version", application, version]) => {
            let record = carrier.stock.versions.get(&format!("{application}/{version}"));
            record.map(|record| record.text.clone().into_bytes())
        }
        (Method::Get, ["v1", "welcome"]) => {
            let welcome = Welcome {
                machine: carrier.settings.hostname.clone(),
                cluster: carrier.settings.cluster.clone(),
                accept: carrier.rules.text.clone(),
            };
            serde_json::to_vec(&welcome).ok()
        }
        _ => None,
    };
    let (told, key) = told.zip(carrier.keys.all().first()).ok_or_else(nothing)?;
    Ok(pass::seal(key, &request.path, &told))
}

fn blocks(
    carrier: &mut Carrier,
    (id, is_far): (Id, bool),
    image: &str,
    wanted: &[u8],
    now: Now,
) -> Result<Option<Vec<u8>>, Refused> {
    let server = &carrier.server;
    carrier.sending.retain(|(id, _)| server.is_behind(*id));
    let others = carrier.sending.iter().filter(|(_, far)| *far == is_far).count();
    if others >= if is_far { AT_ONCE.1 } else { AT_ONCE.0 } || carrier.sent.pause(now.steady) > 0 {
        return Err((503, "this node is busy; fetch the image from another node".into()));
    }
    let (rate, chance) = (
        carrier.rules.rate(),
        random::bytes().map_or(0, usize::from_ne_bytes),
    );
    let body = carrier
        .stock
        .blocks(image, &String::from_utf8_lossy(wanted), Pace::piece(rate), chance);
    if let Some(body) = &body {
        carrier.sent.spend(body.len(), rate, now.steady);
        carrier.sending.push((id, is_far));
    }
    Ok(body)
}

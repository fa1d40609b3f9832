//! Sends the requests that the image exchange has planned, and verifies and stores the responses.

use std::io;

use super::{reports, Carrier};
use crate::carrier::exchange::{Ask, Came};
use crate::carrier::record::Record;
use crate::carrier::{numbers, pass};
use crate::cluster::{pass as cluster, remote, Now};
use crate::http::{Answer, Call, CallId, Method};
use crate::image::description::LONGEST;
use crate::image::layout::Layout;
use crate::sys::random;

/// Maximum number of missing blocks listed in one request. The peer chooses which of them to send.
const OFFERED: usize = 32 << 10;
/// Time without data from a peer after which a request fails.
const SILENCE: u64 = 5000;
/// Lifetime of the authorization token in a request to a peer.
const VALID: u64 = 60;

fn path(ask: &Ask) -> String {
    match ask {
        Ask::News(..) => "/v1/news".into(),
        Ask::Version(_, name) => format!("/v1/version/{name}"),
        Ask::Index(_, image) => format!("/v1/index/{image}"),
        Ask::Blocks(_, image, share) if share.is_far => format!("/v1/far/{image}"),
        Ask::Blocks(_, image, _) => format!("/v1/blocks/{image}"),
    }
}

pub(super) fn ask(carrier: &mut Carrier, request: Ask, now: Now) {
    let (method, body, limit) = match &request {
        Ask::News(..) => (
            Method::Post,
            serde_json::to_vec(carrier.exchange.ours()).unwrap_or_default(),
            super::REQUEST,
        ),
        Ask::Version(..) => (Method::Get, Vec::new(), super::REQUEST),
        Ask::Index(..) => (Method::Get, Vec::new(), LONGEST),
        Ask::Blocks(_, image, share) => {
            let wanted = share.among(carrier.stock.missing(image).ok().flatten().unwrap_or_default());
            if wanted.is_empty() {
                return carrier.exchange.done(&request, Came::Nothing, now.steady);
            }
            let from =
                random::bytes().map_or(0, usize::from_ne_bytes) % wanted.len().div_ceil(OFFERED) * OFFERED;
            (
                Method::Post,
                numbers::write(wanted.into_iter().skip(from).take(OFFERED)).into_bytes(),
                super::REQUEST,
            )
        }
    };
    let (Some(address), Some(key)) = (
        carrier.exchange.address(request.machine()),
        carrier.keys.all().first(),
    ) else {
        return carrier.exchange.done(&request, Came::Silence, now.steady);
    };
    let path = path(&request);
    let asked = cluster::Asked {
        method: &method.to_string(),
        path: &path,
        body: &body,
    };
    let pass = cluster::for_request(key, asked, &(now.wall / 1000 + VALID).to_string());
    let call = Call::new(method, address, &path).header("Authorization", &pass);
    let call = call
        .body("application/octet-stream", body)
        .limit(limit)
        .silence(SILENCE);
    carrier.questions.insert(carrier.client.send(call), request);
}

pub(super) fn answered(carrier: &mut Carrier, id: CallId, answer: io::Result<Answer>, now: Now) {
    let Some(ask) = carrier.questions.remove(&id) else {
        return;
    };
    let came = match answer {
        Err(_) => Came::Silence,
        Ok(answer) => match answer.status {
            200 => learn(carrier, &ask, &answer.body, now).unwrap_or_else(|why| {
                log::warn!(
"discarding invalid deployment data from node {}: {why}; if this repeats, check the disk \
                     and the verwalter version of that node", ask.machine());
                Came::Wrong
            }),
            404 => Came::Nothing,
            503 => Came::Busy,
            _ => {
                log::warn!(
                    "cannot fetch deployment data from node {} (retrying automatically); that node \
                     responded: {}",
                    ask.machine(),
                    remote::refusal(&answer)
                );
                Came::Silence
            }
        },
    };
    carrier.exchange.done(&ask, came, now.steady);
}

/// Verifies a response and stores its content. Returns an error if the content is invalid.
fn learn(carrier: &mut Carrier, ask: &Ask, body: &[u8], now: Now) -> Result<Came, String> {
    let body = match ask {
        Ask::Index(..) | Ask::Blocks(..) => Some(body),
        Ask::News(..) | Ask::Version(..) => pass::open(carrier.keys.all(), &path(ask), body),
    };
    // An invalid MAC does not ban the peer, because a rotation of the cluster key may be in progress.
    let Some(body) = body else {
        return Ok(Came::Silence);
    };
    // A local write error, such as a full disk, is not the peer's fault. The request is retried later.
    let kept = |result: Result<(), String>| {
        result
            .inspect_err(|why| log::error!("{why}"))
            .map_or(Came::Nothing, |()| Came::Good)
    };
    match ask {
        Ask::News(..) => carrier
            .exchange
            .heard(serde_json::from_slice(body).map_err(|e| e.to_string())?),
        Ask::Version(_, name) => {
            let record = Record::read(&String::from_utf8_lossy(body))?;
            let is_forged = carrier
                .rules
                .who(&record.said.key)
                .is_some_and(|who| !record.is_by(&who.key));
            if record.name() != *name || is_forged {
                return Err(format!(
                    "the manifest received for release {name} belongs to another version or is forged"
                ));
            }
            return Ok(kept(version(carrier, record)));
        }
        Ask::Index(_, name) => {
            let layout = Layout::read(&String::from_utf8_lossy(body))?;
            let Some(record) = carrier.stock.record_of(name) else {
                return Ok(Came::Nothing);
            };
            if layout.id != record.image().id {
                return Err(format!(
                    "the index received for image {name} belongs to another image"
                ));
            }
            carrier.is_changed = true;
            return Ok(kept(carrier.stock.layouts.add(record.image(), &layout)));
        }
        Ask::Blocks(_, name, _) => {
            carrier
                .received
                .spend(body.len(), carrier.rules.rate(), now.steady);
            // Disk errors are ignored here because the image's status reports them.
            if carrier.stock.write(name, body, now.steady) == Ok(false) {
                return Err(format!(
                    "a block received for image {name} does not match its checksum"
                ));
            }
        }
    }
    Ok(Came::Good)
}

fn version(carrier: &mut Carrier, record: Record) -> Result<(), String> {
    let (said, versions) = (&record.said, &mut carrier.stock.versions);
    if record.is_configuration() && !carrier.rules.is_by_owner(&record) {
        let why = format!(
            "rejected configuration {}: key {} is not listed under `owners` in accept.yaml; \
                 deploy it again with an owner's key",
            said.version, said.key
        );
        versions.decline(&record);
        if carrier
            .refusals
            .get(&said.application)
            .is_none_or(|(other, _)| other.age() < record.age())
        {
            carrier.refusals.insert(said.application.clone(), (record, why));
        }
        return Ok(());
    }
    if let Some(ours) = versions.get(&record.name()) {
        if ours.mark() <= record.mark() {
            return Err(format!(
                "the manifest received for release {} differs from the announced one",
                record.name()
            ));
        }
        if !ours.says_the_same(&record) {
            let why = format!(
                "{} {} was deployed twice, and the earlier deployment by {} is used; deploy {} again with \
                 another --version",
                said.application,
                said.version,
                reports::signer(&carrier.rules, &record),
                ours.image().name
            );
            log::error!("{why}");
            carrier
                .refusals
                .insert(said.application.clone(), (Record::clone(ours), why));
        }
    }
    carrier.is_changed = true;
    versions.add(record)
}

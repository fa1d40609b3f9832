//! Handles requests from deployment clients.
//!
//! Only the node that receives an upload authorizes the deploy key. The other nodes trust the cluster key, so
//! a release stays deployed after its key is revoked. Configuration is the exception: every node verifies its
//! signature.

use std::collections::VecDeque;
use std::rc::Rc;

use super::answers::Refused;
use super::{configuration, reports, Carrier};
use crate::carrier::accept::Who;
use crate::carrier::record::{application_of, is_application, Record, CONFIGURATION};
use crate::carrier::told::{Lacks, Terms};
use crate::carrier::{listing, numbers, pass, release_variables};
use crate::cli::units;
use crate::cluster::Now;
use crate::http::{Request, Response};
use crate::image::description::LONGEST;
use crate::image::layout::Layout;
use crate::sys::calendar::Date;

/// Maximum difference between a manifest's signing time and this node's clock.
const CLOCKS: u64 = 600;
/// Maximum number of image indexes in each queue of `PendingIndexUploads`.
const UPLOADS: usize = 4;

/// Uploaded image indexes that no stored release refers to yet, with their image names, oldest first.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    begun: VecDeque<(String, Vec<u8>)>,
    whole: VecDeque<(String, Layout)>,
}

fn take<T>(from: &mut VecDeque<(String, T)>, image: &str) -> Option<T> {
    let at = from.iter().position(|(name, _)| name == image)?;
    from.remove(at).map(|(_, value)| value)
}

fn put<T>(into: &mut VecDeque<(String, T)>, image: &str, value: T) {
    into.push_back((image.into(), value));
    if into.len() > UPLOADS {
        into.pop_front();
    }
}

/// Authenticates `request` and checks that its key may deploy `application`.
///
/// Reloads the rules first, so that a revocation takes effect immediately.
fn who(carrier: &mut Carrier, application: &str, request: &Request, now: Now) -> Result<Who, Refused> {
    carrier.renew();
    let who = pass::check(&carrier.rules, request, now.wall / 1000).map_err(|why| (401, why))?;
    if !is_application(application) && application != CONFIGURATION {
        return Err((400, format!("invalid application name {application:?}")));
    }
    carrier.rules.permit(who, application).map_err(|why| (403, why))?;
    Ok(who.clone())
}

pub(super) fn terms(
    carrier: &mut Carrier,
    application: &str,
    request: &Request,
    now: Now,
) -> Result<Response, Refused> {
    who(carrier, application, request, now)?;
    let sandbox = carrier.stock.sandbox(&carrier.rules, application);
    let others = carrier
        .exchange
        .all()
        .filter(|news| news.takes.contains(application));
    let others =
        others.filter_map(|news| Some((news.machine.clone(), carrier.exchange.address(&news.machine)?)));
    let directories = carrier
        .rules
        .directories()
        .iter()
        .filter(|_| application == CONFIGURATION);
    Ok(Response::json(&Terms {
        machine: carrier.settings.hostname.clone(),
        others: others.collect(),
        newest: carrier
            .stock
            .versions
            .of(application)
            .first()
            .map(|record| record.said.clone()),
        // An unreadable directory is not an error, because the deployment replaces it anyway.
        directories: directories
            .map(|(name, dir)| (name.clone(), listing::of(dir).ok().flatten()))
            .collect(),
        deployed_together: (application == CONFIGURATION).then(|| carrier.stock.deployed_together()),
        ids: sandbox
            .as_ref()
            .map(|sandbox| sandbox.ids.clone())
            .unwrap_or_default(),
        refusal: sandbox.err(),
    }))
}

pub(super) fn index(
    carrier: &mut Carrier,
    [image, offset, length]: [&&str; 3],
    request: &Request,
    now: Now,
) -> Result<Response, Refused> {
    who(carrier, application_of(image).unwrap_or_default(), request, now)?;
    let wrong = |why: String| (400, why);
    let number = |text: &str| text.parse::<usize>().ok().filter(|number| *number <= LONGEST);
    let (offset, length) = number(offset).zip(number(length)).ok_or_else(|| {
        wrong(
            "the image index is larger than 32 MiB; reduce the number of files, or deploy a squashfs \
             or erofs image"
                .into(),
        )
    })?;
    let mut bytes = take(&mut carrier.uploads.begun, image).unwrap_or_default();
    // A chunk after a gap is dropped, and the index is requested again later. Concurrent uploads of one image
    // contain identical bytes, so overlaps can be skipped.
    let new = bytes
        .len()
        .checked_sub(offset)
        .and_then(|known| request.body.get(known..));
    bytes.extend(new.unwrap_or_default());
    match bytes.len() >= length {
        true => put(
            &mut carrier.uploads.whole,
            image,
            Layout::read(&String::from_utf8_lossy(&bytes)).map_err(|why| {
                wrong(format!(
                    "the uploaded list of the image's files is invalid ({why}); deploy again with the same \
                     verwalter version as the nodes"
                ))
            })?,
        ),
        false => put(&mut carrier.uploads.begun, image, bytes),
    }
    Ok(Response::json(&0))
}

pub(super) fn version(carrier: &mut Carrier, request: &Request, now: Now) -> Result<Response, Refused> {
    let read = Record::read(&String::from_utf8_lossy(&request.body));
    let application = read.as_ref().map(|record| record.said.application.clone());
    let record = match (who(carrier, &application.unwrap_or_default(), request, now), read) {
        (Err(refused @ (401, _)), _) | (Err(refused), Ok(_)) => return Err(refused),
        (_, Err(why)) => return Err((400, why)),
        (Ok(who), Ok(record)) => admitted(carrier, &who, record, now)?,
    };
    let (image, here) = (record.image(), &carrier.settings.hostname);
    let sandbox = carrier.stock.sandbox(&carrier.rules, &record.said.application);
    let sandbox = sandbox.map_err(|why| {
        (
            403,
            format!("{here} does not accept {}: {why}", record.said.application),
        )
    })?;
    let uploaded = take(&mut carrier.uploads.whole, &image.name).map(Rc::new);
    let Some(layout) = uploaded.or_else(|| carrier.stock.layouts.get(image)) else {
        return Ok(Response::json(&Lacks::Description));
    };
    if layout.id != image.id {
        return Err((
            400,
            "the uploaded list of files (image index) does not match the release manifest; deploy again"
                .into(),
        ));
    }
    sandbox
        .permit(&layout, &record)
        .map_err(|why| (403, format!("{here}: {why}")))?;
    let full = |why: String| (507, format!("{here}: {why}"));
    let stock = &mut carrier.stock;
    let is_new = stock.versions.get(&record.name()).is_none();
    if is_new && stock.path(&image.name).is_none() {
        stock
            .has_room(&image.name, &layout, &sandbox, &carrier.rules)
            .map_err(full)?;
    }
    if !stock.layouts.has(image) {
        stock.layouts.add(image, &layout).map_err(full)?;
    }
    if is_new {
        log::info!(
            "receiving release {} from {}",
            record.name(),
            reports::signer(&carrier.rules, &record)
        );
        stock.versions.add(record.clone()).map_err(full)?;
    }
    stock.offer(&image.name, now.steady);
    stock.settle(&carrier.rules, &carrier.orders, now);
    carrier.is_changed = true;
    let missing = stock.missing(&image.name).map_err(full)?;
    Ok(Response::json(&missing.map_or(Lacks::Unknown, |missing| {
        Lacks::Blocks(numbers::write(missing))
    })))
}

/// Runs the checks that do not need the image: signature, variables, name conflicts and clock skew.
fn admitted(carrier: &Carrier, who: &Who, record: Record, now: Now) -> Result<Record, Refused> {
    let said = &record.said;
    if !record.is_by(&who.key) || carrier.rules.who(&said.key) != Some(who) {
        return Err((
            403,
            "the release manifest and the request are signed with different keys; sign both with the same \
             key, as `verwalter deploy` does"
                .into(),
        ));
    }
    if !who.is_owner() {
        record.is_plain().map_err(|why| (403, why))?;
        if let Some((name, why)) = release_variables::violations(&record).next() {
            return Err((
                403,
                format!("cannot set variable {name:?} with a deploy key: {why}"),
            ));
        }
    }
    let twin = carrier
        .stock
        .record_of(&record.image().name)
        .filter(|twin| twin.image().id != record.image().id);
    match carrier.stock.versions.get(&record.name()).or(twin) {
        Some(known) if known.says_the_same(&record) => Ok(record),
        Some(known) => Err((
            409,
            format!(
                "{} {} already exists with different content (signed by {} at {}); choose another --version",
                said.application,
                known.said.version,
                reports::signer(&carrier.rules, known),
                Date::from_seconds(known.said.signed as i64)
            ),
        )),
        None if said.signed.abs_diff(now.wall / 1000) > CLOCKS => {
            let (here, skew) = (
                &carrier.settings.hostname,
                units::seconds(said.signed.abs_diff(now.wall / 1000)),
            );
            Err((
                403,
                format!("the local clock and the clock of {here} differ by {skew}; synchronize them"),
            ))
        }
        None => Ok(record),
    }
}

pub(super) fn blocks(
    carrier: &mut Carrier,
    image: &str,
    request: &Request,
    now: Now,
) -> Result<Response, Refused> {
    who(carrier, application_of(image).unwrap_or_default(), request, now)?;
    carrier.stock.offer(image, now.steady);
    carrier
        .received
        .spend(request.body.len(), carrier.rules.rate(), now.steady);
    match carrier.stock.write(image, &request.body, now.steady) {
        Ok(true) => Ok(Response::json(&carrier.received.pause(now.steady))),
        Ok(false) => Err((
            422,
            "an uploaded block does not match its checksum; deploy again".into(),
        )),
        Err(why) => Err((507, format!("{}: {why}", carrier.settings.hostname))),
    }
}

pub(super) fn follow(
    carrier: &mut Carrier,
    [application, version]: [&&str; 2],
    request: &Request,
    now: Now,
) -> Result<Response, Refused> {
    who(carrier, application, request, now)?;
    let record = carrier
        .stock
        .versions
        .get(&format!("{application}/{version}"))
        .cloned();
    let record = record.ok_or((
        404,
        "this node does not have the requested version; `verwalter images` lists the deployed versions"
            .to_string(),
    ))?;
    let mut course = reports::course(carrier, &record);
    if record.is_configuration() {
        configuration::complete_status(carrier, &record, &mut course);
    }
    Ok(Response::json(&course))
}

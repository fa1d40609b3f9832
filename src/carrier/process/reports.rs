//! Builds status reports: announcements for peers, the report for the verwalter daemon, and rollout status
//! for clients.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::Carrier;
use crate::carrier::accept::Rules;
use crate::carrier::lines::{Known, Note, ReleaseInfo, Role, State};
use crate::carrier::record::{application_of, Record, CONFIGURATION};
use crate::carrier::release_variables;
use crate::carrier::told::{Course, Machine, News, Running};
use crate::cluster::Now;

/// Returns the name of the key that signed `release`, or its fingerprint if the key is unknown.
pub(super) fn signer<'a>(rules: &'a Rules, record: &'a Record) -> &'a str {
    rules
        .who(&record.said.key)
        .map_or(&record.said.key, |who| &who.name)
}

fn applications(role: &Role) -> impl Iterator<Item = &str> {
    role.images.iter().filter_map(|image| application_of(image))
}

/// Returns, for each application, the newest version that this node's roles use and the worst state among the
/// roles that use it.
pub(super) fn runs(carrier: &Carrier) -> BTreeMap<String, Running> {
    let roles = carrier.orders.roles.values();
    let all: BTreeSet<&str> = roles.clone().flat_map(applications).collect();
    let running = |application: &str| {
        let versions = roles.clone().filter_map(|role| {
            Some((
                carrier.stock.versions.of_role(application, role)?.age(),
                &role.state,
                role.is_observed,
            ))
        });
        let ((_, version), state, is_observed) = versions.max()?;
        Some((
            application.into(),
            Running {
                version: version.into(),
                state: state.clone(),
                is_observed,
            },
        ))
    };
    all.into_iter().filter_map(running).collect()
}

pub(super) fn news(carrier: &Carrier, mut runs: BTreeMap<String, Running>, now: Now) -> News {
    let stock = &carrier.stock;
    runs.extend(
        carrier
            .installer
            .running(stock)
            .map(|running| (CONFIGURATION.into(), running)),
    );
    let mut news = News {
        machine: carrier.settings.hostname.clone(),
        zone: carrier.settings.zone.clone(),
        takes: stock.takes.clone(),
        versions: stock.versions.marks().clone(),
        images: stock.parts(),
        troubles: stock.troubles(),
        receives: stock.receives(now.steady),
        runs,
        grants: Some(carrier.rules.grants()),
        activation: Some(carrier.orders.activation.clone()),
        persistent: carrier.persistent.clone(),
    };
    for (application, (record, why)) in &carrier.refusals {
        // Announce the rejection until a newer release is deployed.
        if stock
            .versions
            .of(application)
            .first()
            .is_none_or(|newest| newest.age() <= record.age())
        {
            news.troubles.insert(record.image().name.clone(), why.clone());
        }
    }
    for image in stock.stalled(now.steady) {
        news.troubles
            .extend(stranded(carrier, &image, news.part(&image)).map(|why| (image, why)));
    }
    news
}

/// Returns an error message if no reachable node has the complete `image` or is receiving an upload of it.
fn stranded(carrier: &Carrier, image: &str, part: f64) -> Option<String> {
    if carrier
        .exchange
        .all()
        .any(|news| news.part(image) >= 1.0 || news.receives.contains(image))
    {
        return None;
    }
    let silent = carrier
        .exchange
        .silent()
        .filter(|(_, news)| news.part(image) > part);
    let silent: Vec<&str> = silent.map(|(name, _)| &**name).collect();
    let back = if silent.is_empty() {
        String::new()
    } else {
        format!(", or bring back {}", silent.join(" or "))
    };
    let percent = (part * 100.0) as u64;
    Some(format!(
        "only {percent} % of {image} is on this node, and no reachable node has the rest; deploy it again{back}"
    ))
}

pub(super) fn known(carrier: &Carrier) -> Known {
    let (mut known, stock) = (Known::default(), &carrier.stock);
    let all: Vec<&News> = carrier.exchange.all().collect();
    for record in stock
        .records_of_images()
        .filter(|record| !record.is_configuration())
    {
        let image = &record.image().name;
        let parts = all
            .iter()
            .filter_map(|news| Some((news.machine.clone(), *news.images.get(image)?)));
        known.images.insert(image.clone(), parts.collect());
        let note = Note {
            version: record.said.version.clone(),
            by: signer(&carrier.rules, record).into(),
            kept: stock.path(image).map(|_| carrier.keeping.reason(image)),
        };
        known.notes.insert(image.clone(), note);
    }
    // Include unreachable nodes, so that a short outage does not hide a release from the scheduler.
    let ever: Vec<&News> = all
        .into_iter()
        .chain(carrier.exchange.silent().map(|(_, news)| news))
        .collect();
    for application in stock.versions.applications() {
        if application != CONFIGURATION {
            add_releases(&mut known, carrier, application, &ever);
        }
    }
    known.zones = ever
        .iter()
        .filter(|news| !news.zone.is_empty())
        .map(|news| (news.machine.clone(), news.zone.clone()))
        .collect();
    let errors = [
        carrier.rules_error.as_ref(),
        carrier.installer.error(),
        carrier.keeping.error(),
    ];
    let errors = errors.into_iter().flatten().chain(&carrier.rules.problems);
    known.errors = errors
        .chain(carrier.exchange.ours().troubles.values())
        .cloned()
        .collect();
    known.errors.extend(carrier.exchange.distrusted());
    known.image_dirs.clone_from(&stock.image_dirs);
    let configuration = carrier.installer.running(stock);
    known.configuration = configuration
        .filter(|it| it.state == State::Runs)
        .map(|it| it.version);
    known
}

/// Returns the variables of `release` that the scheduler may see.
///
/// The check at upload time is not enough, because release 0.10.0 stores and forwards manifests without
/// checking variable names. An unknown key counts as a deploy key, because it may have been revoked.
fn scheduler_variables(rules: &Rules, record: &Record, warnings: &mut Vec<String>) -> Map<String, Value> {
    let refused: Vec<_> = release_variables::violations(record)
        .map(|(name, _)| name)
        .collect();
    if refused.is_empty() || rules.is_by_owner(record) {
        return record.said.variables.clone();
    }
    warnings.push(format!(
        "ignoring the variables {refused:?} of release {}, because only an owner's key may set them",
        record.name()
    ));
    release_variables::restricted(record)
}

/// Adds to `report` the releases of `application` whose image is complete on one of `nodes` or needed on this
/// node.
fn add_releases(known: &mut Known, carrier: &Carrier, application: &str, nodes: &[&News]) {
    let oldest_first = carrier.stock.versions.of(application).into_iter().rev();
    for (sequence, record) in (1..).zip(oldest_first) {
        let (image, version) = (&record.image().name, &record.said.version);
        if !carrier.stock.is_needed(image) && !nodes.iter().any(|news| news.part(image) >= 1.0) {
            continue;
        }
        let variables = scheduler_variables(&carrier.rules, record, &mut known.restricted_releases);
        let versions = known.versions.entry(application.into()).or_default();
        versions.insert(version.clone(), variables.into());
        let release = ReleaseInfo {
            image: image.clone(),
            sequence,
            supersedes: record.said.supersedes,
            by_owner: carrier
                .rules
                .who(&record.said.key)
                .is_some_and(|who| who.is_owner()),
        };
        let deployments = &mut known.deployments;
        let releases = deployments.releases.entry(application.into()).or_default();
        releases.insert(version.clone(), release);
        if let Some(configs) = nodes.iter().find_map(|news| news.persistent.get(image)) {
            deployments.persistent.insert(image.clone(), configs.clone());
        }
    }
}

pub(super) fn course(carrier: &mut Carrier, record: &Record) -> Course {
    let (application, image) = (&record.said.application, &record.image().name);
    let versions = &carrier.stock.versions;
    let mut machines: BTreeMap<String, Machine> = BTreeMap::new();
    for (name, roles) in carrier.scheduled.roles() {
        let newest = roles
            .iter()
            .filter_map(|role| versions.of_role(application, role))
            .map(|record| record.age())
            .max();
        if let Some((_, version)) = newest {
            let why =
                Some("the node is unreachable, or accepts no images because it has no accept.yaml".into());
            machines.insert(
                name.clone(),
                Machine {
                    scheduled: Some(version.into()),
                    why,
                    ..Machine::default()
                },
            );
        }
    }
    for name in carrier.exchange.unheard() {
        machines.entry(name.clone()).or_default().why = None;
    }
    for news in carrier.exchange.all() {
        let takes = news.takes.contains(application);
        if takes || machines.contains_key(&news.machine) {
            let machine = machines.entry(news.machine.clone()).or_default();
            let refusal = (!takes).then(|| {
                format!("the node does not accept {application}; check its accept.yaml and sandboxes")
            });
            machine.part = news.part(image);
            machine.why = refusal.or(news.troubles.get(image).cloned());
            machine.runs = news.runs.get(application).cloned();
        }
    }
    let mut roles = carrier
        .orders
        .roles
        .iter()
        .filter(|(_, role)| applications(role).any(|name| name == application));
    let upgrades = &carrier.orders.upgrades;
    let newer = versions
        .of(application)
        .into_iter()
        .take_while(|other| other.age() > record.age());
    Course {
        machines,
        silent: carrier.exchange.silent().map(|(name, _)| name.clone()).collect(),
        lacks_leader: carrier.orders.lacks_leader.clone(),
        upgrade: upgrades
            .get(application)
            .or_else(|| roles.find_map(|(name, _)| upgrades.get(name)))
            .cloned(),
        newer: newer.map(|other| other.said.version.clone()).collect(),
        content: Some(record.said.content_digest()),
        unrevoked_keys: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::carrier::accept::tests::rules;
    use crate::carrier::record::tests::{keys, said};
    use crate::secrets::openssh;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn a_stored_release_sets_control_variables_only_if_an_owner_signed_it() {
        let dir = Temp::new();
        let rules = rules(&dir.0, "").unwrap().unwrap();
        let [owner, other] = &keys()[..] else {
            unreachable!()
        };
        for (signer, claimed_signer, is_kept) in
            [(owner, owner, true), (other, other, false), (other, owner, false)]
        {
            let mut said = said("v7");
            said.variables.insert("template".into(), "proxy/v1".into());
            said.key = openssh::fingerprint(claimed_signer.public());
            let mut warnings = Vec::new();
            let variables = scheduler_variables(&rules, &Record::new(said, signer).unwrap(), &mut warnings);
            assert_eq!(
                (variables.contains_key("template"), warnings.is_empty()),
                (is_kept, is_kept)
            );
            assert!(variables.contains_key("image") && variables.contains_key("n"));
        }
    }
}

//! Extends the rollout status of a configuration with each node's activation report and pending key
//! revocations.

use std::collections::{BTreeMap, BTreeSet};

use super::Carrier;
use crate::carrier::lines::State;
use crate::carrier::record::{Record, CONFIGURATION};
use crate::carrier::told::{Course, News};

/// Adds activation reports and unrevoked keys to `status`, the rollout status of the configuration `release`.
pub(super) fn complete_status(carrier: &mut Carrier, record: &Record, course: &mut Course) {
    for news in carrier.exchange.all() {
        if let Some(machine) = course.machines.get_mut(&news.machine) {
            machine.activation.clone_from(&news.activation);
        }
    }
    if record.said.directories.iter().any(|name| name == "keys") {
        let unrevoked = unrevoked_keys(carrier, record, course);
        if unrevoked.is_empty() && carrier.exchange.unheard().next().is_none() {
            carrier.revocations.clear();
        }
        course.unrevoked_keys = Some(unrevoked);
    }
}

fn unrevoked_keys(carrier: &Carrier, record: &Record, course: &Course) -> BTreeMap<String, BTreeSet<String>> {
    // Release 0.10.0 does not report its keys, only the configuration that it has installed.
    let is_confirmed_by_version = |news: &News| {
        let installed = news
            .runs
            .get(CONFIGURATION)
            .filter(|runs| runs.state == State::Runs);
        news.grants.is_none()
            && installed.is_some_and(|runs| {
                runs.version == record.said.version || course.newer.contains(&runs.version)
            })
    };
    // A node that is up but has never answered on this port has no accept.yaml, so it accepts no key at all.
    let unreachable = carrier.exchange.silent();
    let unreachable =
        unreachable.filter(|(node, news)| !news.machine.is_empty() || carrier.orders.silent.contains(*node));
    let nodes = carrier
        .exchange
        .all()
        .map(|news| (&news.machine, news))
        .chain(unreachable);
    nodes
        .filter(|(_, news)| !is_confirmed_by_version(news))
        .map(|(node, news)| {
            (
                node.clone(),
                carrier.revocations.accepted_by(news.grants.as_ref()),
            )
        })
        .filter(|(_, keys)| !keys.is_empty())
        .collect()
}

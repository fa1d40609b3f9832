//! Decides which connections within an application the nodes refuse.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::are_separated;
use common::application::replicas::is_replica_name;
use verwalter_model::application::variables::{ApplicationNetwork, IsolationRule};

use super::{NetworkRecords, NetworkStep};
use crate::releases::process::{ScheduledProcess, ScheduledRelease};
use crate::releases::rollout::Phase;

impl NetworkRecords {
    /// Returns the sources that cannot reach a service, and therefore do not resolve its names, by service.
    pub fn hidden_services(&self, network: &ApplicationNetwork) -> BTreeMap<String, BTreeSet<u8>> {
        let slots = &self.slots;
        let sources_of = |name: &String| {
            let of_replica = || slots.iter().find(|(service, _)| is_replica_name(name, service));
            let byte = slots.get_key_value(name).or_else(of_replica)?.1.first()?;
            let rules = network
                .isolation
                .iter()
                .filter(|rule| rule.unreachable.contains(byte));
            let sources = BTreeSet::from_iter(rules.flat_map(|rule| &rule.sources).copied());
            (!sources.is_empty()).then(|| (name.clone(), sources))
        };
        network.services.keys().filter_map(sources_of).collect()
    }
}

impl NetworkStep<'_> {
    /// Returns the rules for the addresses that are allocated so far. While several releases are in use, a connection
    /// is allowed if one of them allows it. A failed candidate decides only about the processes that the others lack.
    pub(super) fn isolation_rules(&self) -> Vec<IsolationRule> {
        let (state, records) = (self.state, self.rollout);
        let is_preparing = matches!(state.phase(), Phase::Preparing { .. });
        let mut versions = vec![&**state.running(), state.target()];
        versions.extend(is_preparing.then_some(&**state.candidate()));
        let all_deny = |denies: &dyn Fn(&ScheduledRelease) -> Option<bool>| {
            let verdicts = versions
                .iter()
                .filter_map(|version| denies(records.release(version)));
            verdicts
                .min()
                .or_else(|| denies(records.release(state.candidate())))
                .unwrap_or(false)
        };
        let mut addresses = BTreeMap::<&str, BTreeSet<u8>>::new();
        for (key, bytes) in &self.network.slots {
            let process = key.split_once(':').map_or(&**key, |(process, _)| process);
            addresses.entry(process).or_default().extend(bytes);
        }
        let mut sources = BTreeMap::<(BTreeSet<u8>, bool), BTreeSet<u8>>::new();
        for (name, own) in &addresses {
            let separated = addresses.iter().filter(|(other, _)| {
                all_deny(&|release| {
                    Some(are_separated(
                        &release.get(*name)?.spec.networks,
                        &release.get(**other)?.spec.networks,
                    ))
                })
            });
            let unreachable = BTreeSet::from_iter(separated.flat_map(|(_, bytes)| bytes).copied());
            let is_internal = all_deny(&|release| Some(release.get(*name)?.spec.is_internal));
            if is_internal || !unreachable.is_empty() {
                sources.entry((unreachable, is_internal)).or_default().extend(own);
            }
        }
        let rules = sources
            .into_iter()
            .map(|((unreachable, is_internal), sources)| IsolationRule {
                sources,
                unreachable,
                is_internal,
            });
        rules.collect()
    }
}

/// Returns the process whose isolation applies to the addresses that `command` shares with similar commands. The name is
/// empty if the command reaches everything.
pub(super) fn address_owner<'a>(release: &'a ScheduledRelease, command: &ScheduledProcess) -> &'a str {
    let spec = &command.spec;
    let is_similar = |other: &ScheduledProcess| {
        other.spec.networks == spec.networks && other.spec.is_internal == spec.is_internal
    };
    let is_isolated = spec.is_internal || !spec.networks.is_empty();
    let owner = release.iter().find(|(_, other)| is_isolated && is_similar(other));
    owner.map_or("", |(name, _)| name)
}

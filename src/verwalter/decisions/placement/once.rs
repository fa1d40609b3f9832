//! Places a singleton: a service whose next instance starts only after the previous one has exited.
//!
//! An instance starts only after a majority of the nodes has stored a schedule that announces it. Every later leader
//! therefore knows where the service may be running.

use std::collections::BTreeSet;

use serde_derive::{Deserialize, Serialize};

use super::{InstanceCounts, Placement, Placer, SpreadRequest, count_on, raise_to, sum};

const ALONE_REASON: &str = "no other node has been reachable yet, and one may be running it; if this is the only node, start \
     the cantal agent without --join";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SingletonRecord {
    /// The instances that may be running.
    #[serde(rename = "on")]
    possible: InstanceCounts,
    #[serde(rename = "at")]
    announced: InstanceCounts,
    #[serde(rename = "waits")]
    wait_reason: Option<String>,
}

impl Placer {
    pub(super) fn place_singleton(&mut self, request: &SpreadRequest) -> Placement {
        let key = request.key();
        let previous = self
            .cluster
            .parent
            .records
            .once
            .get(&key)
            .cloned()
            .unwrap_or_default();
        let scheduled = self
            .cluster
            .parent
            .instances
            .get(&key)
            .cloned()
            .unwrap_or_default();
        let announced = if previous.announced.is_empty() {
            &scheduled
        } else {
            &previous.announced
        };
        let mut possible = self.possible_instances(request, &scheduled);
        let mut away = possible.clone();
        away.retain(|host, _| !self.cluster.is_up(host));
        let (mut target, missing) = match &request.pin {
            Some(pin) => (pin.placed.clone(), pin.missing),
            None => self.choose(request, request.instances.saturating_sub(sum(&away)), announced),
        };

        let mut placed = target.clone();
        for (host, count) in &mut placed {
            *count = count_on(&scheduled, host).min(*count);
        }
        // A new node that has not heard from the others cannot know what they run.
        let is_stored = self.cluster.is_replicated && !self.cluster.is_alone;
        for (host, count) in &target {
            let mut others = possible.clone();
            raise_to(&mut others, &placed);
            others.remove(host);
            let is_known =
                *count <= count_on(&possible, host) || is_stored && *count <= count_on(announced, host);
            if is_known && sum(&others) + count <= request.instances {
                placed.insert(host.clone(), *count);
            }
        }
        placed.retain(|_, count| *count > 0);

        let wait_reason = match request.instances {
            0 => None,
            _ if self.cluster.is_alone && placed.is_empty() => Some(ALONE_REASON.into()),
            _ => self.wait_reason(&request.role, &possible, &placed),
        };
        self.log.extend(
            wait_reason
                .iter()
                .map(|reason| format!("{key} is waiting: {reason}")),
        );
        if wait_reason != previous.wait_reason {
            let text = match &wait_reason {
                Some(reason) => format!("{} is waiting: {reason}", request.service),
                None => format!("{} is no longer waiting", request.service),
            };
            self.record_change(&request.role, &text);
        }
        raise_to(&mut possible, &placed);
        target.extend(away);
        self.records.once.insert(
            key,
            SingletonRecord {
                possible,
                announced: target,
                wait_reason,
            },
        );
        Placement::settled(placed, missing)
    }

    /// Returns the most instances that each node may be running. `scheduled` is the newest schedule's placement.
    fn possible_instances(&self, request: &SpreadRequest, scheduled: &InstanceCounts) -> InstanceCounts {
        let (cluster, key) = (&self.cluster, request.key());
        let mut possible = InstanceCounts::new();
        for parent in cluster.parents() {
            let mut record = parent.records.once.get(&key).cloned().unwrap_or_default();
            // A lost leader may have started an announced instance. A reachable node would have reported that schedule.
            record.announced.retain(|host, _| !cluster.is_up(host));
            for counts in parent
                .instances
                .get(&key)
                .into_iter()
                .chain([&record.possible, &record.announced])
            {
                raise_to(&mut possible, counts);
            }
        }
        possible.retain(|host, count| {
            let node = cluster.nodes.get(host);
            // A node that has applied the only schedule runs exactly its instances.
            if cluster.older_parents.is_empty()
                && node.is_some_and(|node| node.is_up && node.has_confirmed(&request.role))
            {
                *count = count_on(scheduled, host);
            }
            let outage = node
                .filter(|node| !node.is_up)
                .map(|node| cluster.now.duration_since(node.since));
            let is_off = outage
                .zip(request.off_after)
                .is_some_and(|(outage, limit)| outage >= limit)
                || cluster
                    .actions_named("off")
                    .any(|action| action["role"] == request.role && action["host"] == *host);
            *count > 0 && !is_off
        });
        possible
    }

    fn wait_reason(&self, role: &str, possible: &InstanceCounts, placed: &InstanceCounts) -> Option<String> {
        let reasons = possible.keys().filter(|host| !placed.contains_key(*host)).map(|host| {
            let state = match self.cluster.nodes.get(host) {
                Some(node) if node.is_up => return format!("the previous instance has not exited on {host}"),
                Some(_) => "unreachable",
                None => "unknown to the leader",
            };
            format!("{host} is {state} and may still be running it; if it is not, run: verwalter action {role} off host={host}")
        });
        Some(Vec::from_iter(reasons).join(", ")).filter(|text| !text.is_empty())
    }

    /// Keeps track of the singletons that are no longer wanted but may still run, because they may be wanted again.
    pub(super) fn retire_singletons(&mut self) {
        let known = self
            .cluster
            .parents()
            .flat_map(|parent| parent.records.once.keys().cloned());
        for key in BTreeSet::from_iter(known) {
            if let Some((role, service)) = key
                .split_once('/')
                .filter(|_| !self.records.once.contains_key(&key))
            {
                self.place_singleton(&SpreadRequest {
                    role: role.into(),
                    service: service.into(),
                    pin: Some(Default::default()),
                    ..SpreadRequest::default()
                });
                if self.records.once[&key].possible.is_empty() {
                    self.records.once.remove(&key);
                }
            }
        }
    }

    /// Keeps the records of a role that stays as it is, without a placement.
    pub fn keep_singletons(&mut self, role: &str) {
        let records = self.cluster.parent.records.once.clone().into_iter();
        self.records
            .once
            .extend(records.filter(|(key, _)| key.split('/').next() == Some(role)));
    }
}

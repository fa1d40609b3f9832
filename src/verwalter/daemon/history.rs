//! Records cluster events: leader changes, failures and recoveries, schedule changes and operator actions.
//!
//! Every node records the events that it observes, so any node can serve the history.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::instances::Instances;
use super::network::{Network, ELECTION};
use crate::cluster::Now;
use crate::verwalter::events::{Event, Events};
use crate::verwalter::instances::{Trouble, UNREACHABLE};

/// The cluster event log, and the last observed state against which changes are detected.
pub struct History {
    events: Events,
    leader: Option<String>,
    /// Time since which the cluster has had no leader, in monotonic milliseconds.
    lost: Option<u64>,
    /// The node and description of each current problem, indexed by subject. Descriptions exclude counters
    /// that keep changing.
    troubles: BTreeMap<String, (String, String)>,
    schedule: String,
    error: Option<String>,
}

impl History {
    /// Opens the event log in the persistent `storage` directory.
    pub fn new(storage: &Path) -> History {
        History {
            events: Events::new(storage),
            leader: None,
            lost: None,
            troubles: BTreeMap::new(),
            schedule: String::new(),
            error: None,
        }
    }

    /// Returns all recorded events, oldest first.
    pub fn all(&self) -> Vec<Event> {
        self.events.all()
    }

    /// Records an event. A write error is logged only when it differs from the previous one.
    pub fn add(&mut self, time: u64, text: &str) {
        let error = self.events.add(time, text).err();
        if let Some(why) = error.as_ref().filter(|_| error != self.error) {
            log::warn!("{why}");
        }
        self.error = error;
    }

    /// Records the changes since the last call. `hostname` is the name of this node.
    pub fn turn(&mut self, hostname: &str, network: &Network, instances: &Instances, now: Now) {
        self.look_for_leader(hostname, network, now);
        if instances.is_complete(now.steady) {
            let is_known =
                |name: &str| name == hostname || network.peers().values().any(|peer| peer.hostname == name);
            self.compare(instances.troubles(), is_known, now);
        }
        let stable = network.exchange().stable();
        if let Some(schedule) = stable.filter(|schedule| schedule.stamp().hash != self.schedule) {
            self.schedule.clone_from(&schedule.stamp().hash);
            let changes = schedule.data().get("changes").and_then(Value::as_array);
            for change in changes.into_iter().flatten().filter_map(Value::as_str) {
                // Use the schedule's timestamp, so that all nodes record an identical event, and only once.
                self.add(schedule.stamp().timestamp, change);
            }
        }
    }

    fn look_for_leader(&mut self, hostname: &str, network: &Network, now: Now) {
        let status = network.status();
        let other = status.leader.and_then(|id| network.peers().get(&id));
        let leader = match status.is_leader {
            true => Some(hostname),
            false => other.map(|peer| &*peer.hostname),
        };
        match leader {
            Some(name) => {
                let was_lost = self
                    .lost
                    .take()
                    .is_some_and(|since| now.steady >= since + ELECTION);
                if was_lost || self.leader.as_deref() != Some(name) {
                    self.leader = Some(name.into());
                    self.add(now.wall, &format!("{name} became the leader"));
                }
            }
            None => {
                let since = *self.lost.get_or_insert(now.steady);
                if now.steady >= since + ELECTION && self.leader.take().is_some() {
                    self.add(now.date(since), "the cluster has no leader");
                }
            }
        }
    }

    fn compare(&mut self, troubles: &[Trouble], is_known: impl Fn(&str) -> bool, now: Now) {
        let present = troubles.iter().map(|trouble| {
            let text = trouble.description().split(',').next().unwrap_or_default();
            (trouble.subject(), (trouble.node.clone(), text.to_string()))
        });
        let present: BTreeMap<String, (String, String)> = present.collect();
        if present == self.troubles {
            return;
        }
        let before = std::mem::replace(&mut self.troubles, present.clone());
        for (subject, what) in &present {
            if before.get(subject) != Some(what) {
                self.add(now.wall, &format!("{subject} {}", what.1));
            }
        }
        for (subject, (node, text)) in before
            .iter()
            .filter(|(subject, _)| !present.contains_key(*subject))
        {
            // Do not record a recovery if the node is unreachable or was removed, because the state of its
            // services is unknown.
            let is_silent = present.get(node).is_some_and(|(_, text)| text == UNREACHABLE);
            match is_known(node) && !is_silent {
                true if text == UNREACHABLE => self.add(now.wall, &format!("{subject} is up again")),
                true => self.add(now.wall, &format!("{subject} is healthy again")),
                false => {}
            }
        }
    }
}

/// Describes an operator action in one line, such as `an operator requested shop retry version=v2`.
pub fn asked(action: &Value) -> String {
    let Some(button) = action.get("button").and_then(Value::as_object) else {
        return format!("an operator requested {action}");
    };
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), String::from);
    let first = ["role", "action"]
        .into_iter()
        .filter_map(|key| button.get(key))
        .map(text);
    let rest = button
        .iter()
        .filter(|(key, _)| !["role", "action"].contains(&key.as_str()));
    let words: Vec<String> = first
        .chain(rest.map(|(key, value)| format!("{key}={}", text(value))))
        .collect();
    format!("an operator requested {}", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use serde_json::json;

    #[test]
    fn a_crash_loop_is_one_event_until_it_is_over_and_silence_is_not_health() {
        let t = Temp::new();
        let mut history = History::new(&t.0);
        let trouble = |text: &str| Trouble {
            node: "beta".into(),
            role: "shop".into(),
            daemon: "web".into(),
            text: text.into(),
            ..Trouble::default()
        };
        let silent = Trouble {
            node: "beta".into(),
            text: "does not answer".into(),
            ..Trouble::default()
        };
        for (wall, troubles) in [
            (1, vec![]),
            (2, vec![trouble("is in a crash loop: exit code 1, 2 restarts")]),
            (3, vec![trouble("is in a crash loop: exit code 1, 3 restarts")]),
            (4, vec![]),
            (5, vec![trouble("is in a crash loop: signal 9, 2 restarts")]),
            (6, vec![silent.clone()]),
            (7, vec![]),
        ] {
            history.compare(&troubles, |name| name == "beta", Now { wall, steady: wall });
        }
        let texts: Vec<_> = history.all().into_iter().map(|event| event.text).collect();
        let expected = [
            "shop/web on beta is in a crash loop: exit code 1",
            "shop/web on beta is healthy again",
            "shop/web on beta is in a crash loop: signal 9",
            "beta is unreachable",
            "beta is up again",
        ];
        assert_eq!(texts, expected);
    }

    #[test]
    fn actions_are_one_line() {
        let button = json!({"button": {"role": "shop", "action": "retry", "version": "v2", "n": 1}});
        assert_eq!(asked(&button), "an operator requested shop retry n=1 version=v2");
        assert_eq!(asked(&json!("x")), "an operator requested \"x\"");
    }
}

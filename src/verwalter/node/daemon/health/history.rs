//! Records cluster events: leader changes, failures and recoveries, schedule changes and operator actions.
//!
//! Every node records the events that it observes, so any node can serve the history.

use std::collections::BTreeMap;
use std::path::Path;

use cluster::ClockReading;
use serde_json::Value;
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::application::data::{DataRequest, OPERATION_ACTION};
use verwalter_model::application::status::recent_changes;
use verwalter_model::events::{ClusterEvent, ClusterEventLog};
use verwalter_model::instances::{ClusterProblem, ClusterProblemKind};
use verwalter_model::schedule::ClusterSchedule;
use verwalter_model::schedule::roles;

use super::instances::InstanceHealthTracker;
use crate::daemon::membership::network::{ClusterProtocolDriver, ELECTION_GRACE_PERIOD};

/// The attributes of a cluster problem that the event history compares. A change in any of them is an event.
#[derive(Clone, PartialEq, Eq)]
struct RecordedClusterProblem {
    node: String,
    kind: ClusterProblemKind,
    /// The description without counters that keep changing, so that one problem is recorded only once.
    summary: String,
}

/// Records cluster events in the event log. The recorder detects events by comparing the current cluster
/// state with the last state that it observed.
pub struct ClusterEventRecorder {
    events: ClusterEventLog,
    leader: Option<String>,
    /// Time since which the cluster has had no leader.
    leaderless_since: Option<MonotonicTime>,
    /// The current cluster problems, indexed by subject.
    problems: BTreeMap<String, RecordedClusterProblem>,
    schedule: String,
    schedule_time: Option<UnixTime>,
    error: Option<String>,
}

impl ClusterEventRecorder {
    /// Opens the event log in the persistent `storage` directory.
    pub fn new(storage: &Path) -> ClusterEventRecorder {
        ClusterEventRecorder {
            events: ClusterEventLog::new(storage),
            leader: None,
            leaderless_since: None,
            problems: BTreeMap::new(),
            schedule: String::new(),
            schedule_time: None,
            error: None,
        }
    }

    /// Returns all recorded events, oldest first.
    pub fn all(&self) -> Vec<ClusterEvent> {
        self.events.all()
    }

    /// Appends an event to the event log. If the write fails, the error is logged, unless it repeats the
    /// previous write error.
    pub fn add(&mut self, time: UnixTime, text: &str) {
        let error = self.events.add(time, text).err();
        if let Some(reason) = error.as_ref().filter(|_| error != self.error) {
            log::warn!("{reason}");
        }
        self.error = error;
    }

    /// Records an event for each change of the cluster state since the last call. `hostname` is the name of
    /// this node.
    pub fn turn(
        &mut self,
        hostname: &str,
        network: &ClusterProtocolDriver,
        instances: &InstanceHealthTracker,
        now: ClockReading,
    ) {
        self.record_leader_change(hostname, network, now);
        if instances.is_complete(now.monotonic) {
            let is_known =
                |name: &str| name == hostname || network.peers().values().any(|peer| peer.hostname == name);
            self.record_problem_changes(instances.problems(), is_known, now);
        }
        let stable = network.exchange().stable();
        if let Some(schedule) = stable.filter(|schedule| schedule.stamp().hash != self.schedule) {
            self.record_schedule_changes(schedule);
        }
    }

    fn record_schedule_changes(&mut self, schedule: &ClusterSchedule) {
        self.schedule.clone_from(&schedule.stamp().hash);
        let previous_time = self.schedule_time.replace(schedule.stamp().timestamp);
        // This node may have skipped some schedules since the previous one.
        for change in recent_changes(schedule.data()) {
            if previous_time.is_some_and(|time| time < change.time) {
                self.add(change.time, &change.text);
            }
        }
        for change in roles::changes(schedule.data()) {
            // Use the schedule's timestamp as the time of the event. All nodes then record an identical
            // event, and the log can discard duplicates.
            self.add(schedule.stamp().timestamp, change);
        }
    }

    fn record_leader_change(&mut self, hostname: &str, network: &ClusterProtocolDriver, now: ClockReading) {
        let status = network.status();
        let other = status.leader.and_then(|id| network.peers().get(&id));
        let leader = if status.is_leader {
            Some(hostname)
        } else {
            other.map(|peer| &*peer.hostname)
        };
        match leader {
            Some(name) => {
                let was_lost = self
                    .leaderless_since
                    .take()
                    .is_some_and(|since| now.monotonic >= since + ELECTION_GRACE_PERIOD);
                if was_lost || self.leader.as_deref() != Some(name) {
                    self.leader = Some(name.into());
                    self.add(now.wall, &format!("{name} became the leader"));
                }
            }
            None => {
                let since = *self.leaderless_since.get_or_insert(now.monotonic);
                if now.monotonic >= since + ELECTION_GRACE_PERIOD && self.leader.take().is_some() {
                    self.add(now.to_wall_time(since), "the cluster has no leader");
                }
            }
        }
    }

    fn record_problem_changes(
        &mut self,
        problems: &[ClusterProblem],
        is_known: impl Fn(&str) -> bool,
        now: ClockReading,
    ) {
        let current = problems.iter().map(|problem| {
            let summary = problem.description().split(',').next().unwrap_or_default();
            let recorded = RecordedClusterProblem {
                node: problem.node.clone(),
                kind: problem.kind,
                summary: summary.into(),
            };
            (problem.subject(), recorded)
        });
        let current: BTreeMap<String, RecordedClusterProblem> = current.collect();
        if current == self.problems {
            return;
        }
        let before = std::mem::replace(&mut self.problems, current.clone());
        for (subject, details) in &current {
            if before.get(subject) != Some(details) {
                self.add(now.wall, &format!("{subject} {}", details.summary));
            }
        }
        for (subject, problem) in before
            .iter()
            .filter(|(subject, _)| !current.contains_key(*subject))
        {
            // A problem has disappeared. Do not record it as resolved if its node is unreachable or was
            // removed, because the state of that node's services is unknown.
            let is_unreachable = current
                .get(&problem.node)
                .is_some_and(|problem| problem.kind == ClusterProblemKind::Unreachable);
            if is_unreachable || !is_known(&problem.node) {
                continue;
            }
            let state = match problem.kind {
                ClusterProblemKind::Unreachable => "up",
                _ => "healthy",
            };
            self.add(now.wall, &format!("{subject} is {state} again"));
        }
    }
}

/// Describes an operator action in one line, such as `an operator requested shop retry version=v2`.
pub fn describe_action(user: &str, action: &Value) -> String {
    format!("{user} requested {}", action_words(action))
}

/// Describes a step of a restore, move or recovery, whose argument is a JSON document.
fn data_operation_words(button: &Value) -> Option<String> {
    if button["action"] != OPERATION_ACTION {
        return None;
    }
    let (id, step) = match serde_json::from_str(button["request"].as_str()?).ok()? {
        DataRequest::Reserve(operation) => (
            operation.id,
            format!("prepare a {} on {}", operation.kind, operation.target),
        ),
        DataRequest::Begin(operation) => (
            operation.id,
            format!(
                "stop the services for a {} on {}",
                operation.kind, operation.target
            ),
        ),
        DataRequest::Renew(id) => (id, "extend the deadline".into()),
        DataRequest::Commit(id) => (id, "activate the new data".into()),
        DataRequest::Abort(id) => (id, "abort".into()),
    };
    Some(format!(
        "{} data operation {id}: {step}",
        button["role"].as_str()?
    ))
}

pub fn action_words(action: &Value) -> String {
    if let Some(words) = data_operation_words(&action["button"]) {
        return words;
    }
    let Some(button) = action.get("button").and_then(Value::as_object) else {
        return action.to_string();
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
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn a_restore_is_logged_in_words() {
        let request = json!({"begin": {
            "id": "7", "kind": "restore", "target": "alpha", "directory": "d", "replaced_generation": 1, "generation": 2
        }});
        let button = json!({"role": "shop", "action": OPERATION_ACTION, "request": request.to_string()});
        assert_eq!(
            action_words(&json!({ "button": button })),
            "shop data operation 7: stop the services for a restore on alpha"
        );
    }

    #[test]
    fn crash_loop_is_one_event_and_unreachable_node_is_not_a_recovery() {
        let t = TestTempDir::new();
        let mut history = ClusterEventRecorder::new(&t.0);
        let problem = |text: &str| ClusterProblem {
            node: "beta".into(),
            role: "shop".into(),
            daemon: "web".into(),
            text: text.into(),
            ..ClusterProblem::default()
        };
        let unreachable = ClusterProblem {
            node: "beta".into(),
            text: "does not answer".into(),
            kind: ClusterProblemKind::Unreachable,
            ..ClusterProblem::default()
        };
        for (time, problems) in [
            (1, vec![]),
            (2, vec![problem("is in a crash loop: exit code 1, 2 restarts")]),
            (3, vec![problem("is in a crash loop: exit code 1, 3 restarts")]),
            (4, vec![]),
            (5, vec![problem("is in a crash loop: signal 9, 2 restarts")]),
            (6, vec![unreachable.clone()]),
            (7, vec![]),
        ] {
            history.record_problem_changes(
                &problems,
                |name| name == "beta",
                ClockReading {
                    wall: UnixTime::from_millis(time),
                    monotonic: MonotonicTime::from_millis(time),
                },
            );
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
    fn changes_of_a_skipped_schedule_are_recorded_once() {
        let t = TestTempDir::new();
        let mut history = ClusterEventRecorder::new(&t.0);
        let (texts, mut recent) = (["first", "skipped", "last"], Vec::new());
        for (time, text) in (1..).zip(texts) {
            recent.push(json!({"time": time, "text": text}));
            let state = json!({"written_by": "toolbox/applications", "recent_changes": recent});
            let data =
                serde_json::from_value(json!({"changes": [text], "application_state": state})).unwrap();
            let schedule =
                ClusterSchedule::new(data, UnixTime::from_millis(time), "1".repeat(32).parse().unwrap());
            if text != "skipped" {
                history.record_schedule_changes(&schedule);
            }
        }
        assert_eq!(
            Vec::from_iter(history.all().into_iter().map(|event| event.text)),
            texts
        );
    }

    #[test]
    fn actions_are_one_line() {
        let button = json!({"button": {"role": "shop", "action": "retry", "version": "v2", "n": 1}});
        assert_eq!(
            describe_action("an operator", &button),
            "an operator requested shop retry n=1 version=v2"
        );
        assert_eq!(describe_action("ada", &json!("x")), "ada requested \"x\"");
    }
}

//! Reads the state of the instances from a `lithos_tree` of 0.17 or earlier that re-executes itself for an upgrade.

use std::collections::BTreeMap;

use lifecycle::{
    CheckStatus, Event, FinalState, LifecycleRules, Phase, Readiness, RestartCounts, ServiceLifecycle,
    StopReason, StopStep,
};
use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error};
use serde_derive::Deserialize;
use serde_json::{Value, json};
use sys::time::MonotonicTime;

#[derive(Deserialize)]
struct OldInstance {
    state: OldPhase,
    started: Option<MonotonicTime>,
    #[serde(default)]
    ends: u32,
    kill_at: Option<MonotonicTime>,
    #[serde(default)]
    past: OldHistory,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum OldPhase {
    Waiting {
        until: MonotonicTime,
    },
    #[serde(alias = "starting")]
    Running {
        json: String,
        stop: bool,
        /// An instance that is starting has neither `pid` nor `ready`.
        pid: Option<i32>,
        ready: Option<bool>,
    },
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OldHistory {
    late: bool,
    unhealthy_restarts: u32,
}

/// Deserializes the instances of one entry by index.
pub fn deserialize_instances<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<BTreeMap<u32, T>, D::Error> {
    let mut instances = BTreeMap::new();
    for (index, mut instance) in BTreeMap::<u32, Value>::deserialize(deserializer)? {
        if instance.get("state").is_some() {
            add_lifecycle(&mut instance).map_err(Error::custom)?;
        }
        instances.insert(index, serde_json::from_value(instance).map_err(Error::custom)?);
    }
    Ok(instances)
}

fn add_lifecycle(instance: &mut Value) -> serde_json::Result<()> {
    let old = OldInstance::deserialize(&*instance)?;
    let phase = match old.state {
        OldPhase::Waiting { until } if until == MonotonicTime::MAX => Phase::Exited(FinalState::Finished),
        OldPhase::Waiting { until } => Phase::Backoff(until),
        OldPhase::Running {
            json,
            stop,
            pid,
            ready,
        } => {
            instance["json"] = json.into();
            instance["pid"] = pid.into();
            let step = old
                .kill_at
                .map_or(StopStep::Signal, |at| StopStep::Grace(Some(at)));
            match ready {
                _ if stop => Phase::Stopping(StopReason::Recreate, step),
                None => Phase::Starting,
                Some(true) => Phase::Running(Readiness::Ready),
                Some(false) if old.past.late => Phase::Running(Readiness::TimedOut),
                Some(false) => Phase::Running(Readiness::Pending(None)),
            }
        }
    };
    let counts = RestartCounts {
        rapid_exits: old.ends,
        limited: 0,
        unhealthy: old.past.unhealthy_restarts,
    };
    let mut life = ServiceLifecycle::resume(phase, old.started, counts);
    if let Some(check) = instance.pointer("/failure/check").cloned() {
        if check["is_unhealthy"] == true {
            let event = Event::Check(CheckStatus::Unhealthy);
            life.handle(event, &LifecycleRules::default(), MonotonicTime::ZERO);
        }
        instance["failing_check"] = check;
    }
    instance["life"] = json!(life);
    Ok(())
}

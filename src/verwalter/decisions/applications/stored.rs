//! The places of a schedule that belong to one application. [`ApplicationSchedule`] lists them.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use verwalter_model::application::status::STATE_KEY;
use verwalter_model::application::variables::NETWORK_ROLE;
use verwalter_model::schedule::rollout;

use crate::json::{decode, encode_public, fields};
use crate::releases::output::ApplicationSchedule;

const WATCH_KEY: &str = "watched";

/// An [`ApplicationSchedule`] as JSON, so that an application stays as it is even if its state cannot be decoded.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredApplication {
    pub state: Value,
    rollout: Value,
    watch: Value,
    variables: Value,
    roles: BTreeMap<String, Value>,
    pub network: Value,
}

/// Returns the networks in `schedule`, by application.
pub fn networks(schedule: &Value) -> &Value {
    &schedule["roles"][NETWORK_ROLE]["networks"]
}

impl StoredApplication {
    pub fn read(schedule: &Value, name: &str) -> StoredApplication {
        let roles = fields(&schedule["nodes"])
            .filter_map(|(host, node)| Some((host.clone(), node["roles"].get(name)?.clone())));
        StoredApplication {
            state: schedule[STATE_KEY]["applications"][name].clone(),
            rollout: schedule[rollout::KEY][name].clone(),
            watch: schedule[WATCH_KEY][name].clone(),
            variables: schedule["roles"][name].clone(),
            roles: roles.collect(),
            network: networks(schedule)[name].clone(),
        }
    }

    /// Returns whether [`Self::read`] would return this value.
    pub fn is_in(&self, schedule: &Value, name: &str) -> bool {
        let roles =
            fields(&schedule["nodes"]).filter_map(|(host, node)| Some((host, node["roles"].get(name)?)));
        self.state == schedule[STATE_KEY]["applications"][name]
            && self.rollout == schedule[rollout::KEY][name]
            && self.watch == schedule[WATCH_KEY][name]
            && self.variables == schedule["roles"][name]
            && self.network == networks(schedule)[name]
            && roles.eq(&self.roles)
    }

    pub fn write(self, schedule: &mut Value, name: &str) {
        let mut set = |path: &[&str], value: Value| {
            if !value.is_null() {
                *path.iter().fold(&mut *schedule, |parent, key| &mut parent[*key]) = value;
            }
        };
        set(&[STATE_KEY, "applications", name], self.state);
        set(&[rollout::KEY, name], self.rollout);
        set(&[WATCH_KEY, name], self.watch);
        set(&["roles", name], self.variables);
        set(&["roles", NETWORK_ROLE, "networks", name], self.network);
        for (host, role) in self.roles {
            set(&["nodes", &host, "roles", name], role);
        }
    }

    pub fn has_rollout(&self) -> bool {
        self.rollout["from"] != self.rollout["to"]
    }

    pub fn decode(&self) -> Result<ApplicationSchedule, String> {
        let roles = self
            .roles
            .iter()
            .map(|(host, role)| Ok((host.clone(), decode(role)?)));
        Ok(ApplicationSchedule {
            state: decode(&self.state)?,
            rollout: decode(&self.rollout)?,
            watch: decode(&self.watch)?,
            variables: decode(&self.variables)?,
            roles: roles.collect::<Result<_, String>>()?,
            network: decode(&self.network)?,
        })
    }

    pub fn encode(schedule: &ApplicationSchedule) -> StoredApplication {
        let roles = schedule
            .roles
            .iter()
            .map(|(host, role)| (host.clone(), encode_public(role)));
        StoredApplication {
            state: json!(schedule.state),
            rollout: encode_public(&schedule.rollout),
            watch: encode_public(&schedule.watch),
            variables: encode_public(&schedule.variables),
            roles: roles.collect(),
            network: encode_public(&schedule.network),
        }
    }
}

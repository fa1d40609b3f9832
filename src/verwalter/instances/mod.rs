//! How the instances of services fare, whatever was decided about them: each machine reads it from what lithos publishes there
//! ([`lithos`]) and tells the leader, which tells all machines what is wrong.

pub mod lithos;
pub mod log;
pub mod roles;
pub mod state;

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_derive::{Deserialize, Serialize};
use serde_json::{json, Map, Value};

use self::state::{ExitCause, InstanceState};
use crate::metrics::instance::{Cause, Phase};

/// The text of a [`Trouble`] with a machine that the leader does not hear.
pub const SILENT: &str = "does not answer";

/// The displayed form of [`SILENT`].
pub const UNREACHABLE: &str = "is unreachable";

/// An instance, in the words of `metrics::instance`; of another machine perhaps in those of a later version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Instance {
    /// From 0.
    pub number: u32,
    /// Its lifecycle state.
    pub state: InstanceState,
    /// Its last start or end, ms since the epoch.
    pub since: u64,
    /// Restarts after a failure since the instance got its current configuration.
    pub restarts: u32,
    /// Why it ended last: `exit code 1`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<ExitCause>,
    /// It ends again and again.
    pub crashes: bool,
}

impl Instance {
    /// Whether it serves. One that crashes may have begun once more a moment ago.
    pub fn is_ready(&self) -> bool {
        self.state == InstanceState::Reported(Phase::Ready) && !self.crashes
    }

    /// Whether the instance is in a crash loop or has missed its readiness timeout.
    fn is_failing(&self) -> bool {
        self.crashes || self.state == InstanceState::Reported(Phase::Unready)
    }
}

/// Instances by sandbox, which has the name of its role, and process, the daemon of the role.
pub type Services = BTreeMap<String, BTreeMap<String, Vec<Instance>>>;

/// Something that is wrong in the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Trouble {
    /// Name of the machine.
    pub node: String,
    /// Role and daemon; empty: it is the machine itself.
    pub role: String,
    /// See `role`.
    pub daemon: String,
    /// `crashes: exit code 1, 27 restarts`
    pub text: String,
    /// For programs, as `text` is for people.
    pub kind: Kind,
    /// Where the copy is, if it tells of one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
}

/// What a [`Trouble`] is about.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Instances of a daemon do not fare well.
    Instances,
    /// The leader does not hear the machine.
    Silent,
    /// The machine has errors, which its status tells.
    Errors,
    /// Another machine has its id, which only others can notice.
    Copy,
    /// Something else, perhaps known only to a later version.
    #[default]
    #[serde(other)]
    Other,
}

impl Trouble {
    /// What it is about: `shop/web on beta`, `beta`.
    pub fn subject(&self) -> String {
        match self.role.is_empty() {
            true => self.node.clone(),
            false => format!("{}/{} on {}", self.role, self.daemon, self.node),
        }
    }

    /// The text to display. [`SILENT`] keeps its wording on the wire because 0.10.0 nodes compare it.
    pub fn description(&self) -> &str {
        match &*self.text {
            SILENT => UNREACHABLE,
            text => text,
        }
    }
}

/// What one machine tells another, at `/v1/instances`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Said {
    /// Those of the machine.
    pub instances: Services,
    /// Those of the whole cluster, if it leads.
    pub troubles: Vec<Trouble>,
    /// Absent in the report of a 0.10 node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roles: Option<roles::RoleProgress>,
}

/// What is wrong with services on a machine.
pub fn troubles<'a>(node: &'a str, services: &'a Services) -> impl Iterator<Item = Trouble> + 'a {
    let daemons = services
        .iter()
        .flat_map(|(role, daemons)| daemons.iter().map(move |(daemon, all)| (role, daemon, all)));
    daemons.filter_map(move |(role, daemon, all)| {
        Some(Trouble {
            node: node.into(),
            role: role.clone(),
            daemon: daemon.clone(),
            text: trouble(all)?,
            kind: Kind::Instances,
            address: None,
        })
    })
}

/// What is wrong when a daemon serves on `node` whose role the schedule has only on other machines. verwalter takes down only what it
/// remembers to have applied, so this stays after its storage was lost.
pub fn unwanted(services: &Services, schedule: &Map<String, Value>, node: &str) -> Option<String> {
    let nodes = schedule.get("nodes")?.as_object()?;
    let own = nodes.get(node)?.get("roles");
    let mut foreign = services
        .iter()
        .filter(|(role, _)| own.and_then(|own| own.get(role)).is_none());
    foreign.find_map(|(role, daemons)| {
        let is_elsewhere = |daemon: &str| {
            nodes
                .values()
                .any(|node| node["roles"][role]["daemons"][daemon].is_object())
        };
        let (daemon, _) = daemons
            .iter()
            .find(|(daemon, all)| all.iter().any(Instance::is_ready) && is_elsewhere(daemon))?;
        Some(format!(
            "{role}/{daemon} is running on this node, but is scheduled only on other nodes; to stop it, \
             run `lithos switch {role}` with an empty processes file"
        ))
    })
}

/// `None`: all are well, or have only just begun.
fn trouble(instances: &[Instance]) -> Option<String> {
    if instances.iter().any(|one| one.state == InstanceState::Unknown) {
        return Some(
            "has an unknown status: lithos_tree is not running, or its metric files are unreadable".into(),
        );
    }
    let bad: Vec<&Instance> = instances.iter().filter(|one| one.is_failing()).collect();
    let worst = bad.iter().max_by_key(|one| (one.crashes, one.since))?;
    let restarts: u64 = bad.iter().map(|one| u64::from(one.restarts)).sum();
    let part = match bad.len() == instances.len() {
        true => String::new(),
        false => format!(" ({} of {} instances)", bad.len(), instances.len()),
    };
    let text = match (worst.crashes, &worst.cause) {
        (false, _) => "did not become ready in time".into(),
        (true, Some(ExitCause::Reported(Cause::Setup))) => format!("cannot start, {restarts} attempts"),
        (true, Some(cause)) => format!("is in a crash loop: {cause}, {restarts} restarts"),
        (true, None) => format!("is in a crash loop: {restarts} restarts"),
    };
    Some(text + &part)
}

/// For schedulers: how many instances each role has on a machine, how many of them are ready and crash, and the last moment when one
/// of them started or ended.
pub fn counts(services: &Services) -> Value {
    let count = |daemons: &BTreeMap<String, Vec<Instance>>| {
        let all = || daemons.values().flatten();
        json!({
            "total": all().count(),
            "ready": all().filter(|one| one.is_ready()).count(),
            "crashing": all().filter(|one| one.crashes).count(),
            "restarts": all().map(|one| u64::from(one.restarts)).sum::<u64>(),
            "since": all().map(|one| one.since).max(),
        })
    };
    services
        .iter()
        .map(|(role, daemons)| (role.clone(), count(daemons)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(state: &str, restarts: u32, cause: &str) -> Instance {
        Instance {
            state: state.to_string().into(),
            restarts,
            cause: Some(cause.to_string().into()).filter(|_| restarts > 0),
            crashes: restarts > 1,
            ..Instance::default()
        }
    }

    #[test]
    fn what_is_wrong_is_said_in_one_line_for_each_daemon() {
        let well = instance("ready", 0, "");
        let crashing = instance("restarting", 27, "exit code 1");
        for (instances, text) in [
            (vec![], None),
            (vec![well.clone(), instance("restarting", 1, "exit code 1")], None),
            (
                vec![crashing.clone()],
                Some("is in a crash loop: exit code 1, 27 restarts"),
            ),
            (
                vec![well, crashing],
                Some("is in a crash loop: exit code 1, 27 restarts (1 of 2 instances)"),
            ),
            (
                vec![instance("restarting", 5, "cannot start")],
                Some("cannot start, 5 attempts"),
            ),
            (
                vec![instance("not ready", 0, "")],
                Some("did not become ready in time"),
            ),
        ] {
            assert_eq!(trouble(&instances).as_deref(), text);
        }
        let services = Services::from([(
            "shop".into(),
            BTreeMap::from([("web".into(), vec![instance("ready", 2, "signal 9")])]),
        )]);
        let all: Vec<_> = troubles("beta", &services)
            .map(|trouble| trouble.subject())
            .collect();
        assert_eq!(all, ["shop/web on beta"]);
        assert_eq!(counts(&services)["shop"]["crashing"], 1);
    }
}

//! The observed health of service instances, independent of the schedule.
//!
//! Each node reads the state of its instances from the metrics that lithos publishes and reports it to the
//! leader. The leader distributes the resulting list of problems to all nodes.

pub mod roles;
pub mod state;

use std::collections::BTreeMap;
use std::net::IpAddr;

use common::application::activity::InstanceActivity;
use common::metrics::instance::{ServiceInstancePhase, describe_crash_loop};
use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sys::time::UnixTime;

use self::state::{ReportedInstanceExitCause, ReportedInstancePhase};
use crate::application::input::NodeApplicationReport;

/// The `text` of a `ClusterProblem` for a node that the leader cannot reach. This is the wording that nodes
/// send to each other.
pub const UNREACHABLE_WIRE_TEXT: &str = "does not answer";

/// The text that is displayed in place of `UNREACHABLE_WIRE_TEXT`.
const UNREACHABLE_DISPLAY_TEXT: &str = "is unreachable";

/// The status of one service instance. The possible states and exit causes are defined in
/// `metrics::instance`. A status from another node may contain values that only a later version of verwalter
/// defines.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceInstanceStatus {
    /// The instance number, starting at 0.
    pub number: u32,
    /// The lifecycle state of the instance.
    pub state: ReportedInstancePhase,
    /// The time of the last start or exit.
    pub since: UnixTime,
    /// The number of restarts after a failure since the instance got its current configuration.
    pub restarts: u32,
    /// The cause of the last exit, such as `exit code 1`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<ReportedInstanceExitCause>,
    /// Whether the instance is in a crash loop.
    pub crashes: bool,
    /// Describes the check that is failing now, such as `readiness check: nothing listens on port 8000`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<String>,
}

impl ServiceInstanceStatus {
    /// Returns the instance's row for `vagga top`, without its release and metrics.
    pub fn to_activity(&self, service: &str, node: &str) -> InstanceActivity {
        InstanceActivity {
            service: service.into(),
            number: Some(self.number),
            node: Some(node.into()),
            status: if self.is_restarting_repeatedly() {
                "crash loop".into()
            } else {
                self.state.clone().into()
            },
            last_exit: self.cause.as_ref().map(ToString::to_string),
            restarts: Some(self.restarts),
            ..InstanceActivity::default()
        }
    }

    /// Returns whether the instance is ready. An instance in a crash loop is never ready, even if it has just
    /// started again.
    pub fn is_ready(&self) -> bool {
        self.state == ReportedInstancePhase::Reported(ServiceInstancePhase::Ready) && !self.crashes
    }

    /// Returns whether the instance is in a crash loop that its restart limit has not ended.
    pub fn is_restarting_repeatedly(&self) -> bool {
        self.crashes && self.state != ReportedInstancePhase::Reported(ServiceInstancePhase::Failed)
    }

    /// Returns whether the instance was ready and still runs, but fails its health check.
    pub fn is_unhealthy(&self) -> bool {
        self.state == ReportedInstancePhase::Reported(ServiceInstancePhase::Unhealthy)
    }

    /// Returns whether the instance is unhealthy, has missed its readiness timeout or is in a crash loop. Repeated
    /// restarts after failed health checks are a crash loop too.
    pub fn is_failing(&self) -> bool {
        self.crashes
            || self.is_unhealthy()
            || self.state == ReportedInstancePhase::Reported(ServiceInstancePhase::Unready)
    }
}

/// Service instances, indexed by application and then by service. The application (role) name is the name of
/// the lithos sandbox, and the service (daemon) name is the name of the lithos process.
pub type InstancesByRole = BTreeMap<String, BTreeMap<String, Vec<ServiceInstanceStatus>>>;

/// A problem with a node, or with the instances of one service on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterProblem {
    /// The name of the affected node.
    pub node: String,
    /// The affected role (application), or empty if the problem concerns the node itself.
    pub role: String,
    /// The affected service of the application `role`. Without a role, it is a domain, the name of a check of
    /// the request path, or empty.
    pub daemon: String,
    /// The human-readable description, such as `is in a crash loop: exit code 1, 27 restarts`.
    pub text: String,
    /// The machine-readable category of the problem.
    pub kind: ClusterProblemKind,
    /// If the problem is a duplicate machine ID, the IP address of the second host that uses the ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
}

/// The category of a `ClusterProblem`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClusterProblemKind {
    /// Some instances of a service are unhealthy.
    Instances,
    /// The leader cannot reach the node.
    #[serde(rename = "silent")]
    Unreachable,
    /// The node has errors. Its `/v1/status` response lists them.
    Errors,
    /// Another host has the node's machine ID or a copy of its disk.
    #[serde(rename = "copy")]
    DuplicateId,
    /// The node's Caddy serves no domain.
    Proxy,
    /// The node cannot serve one domain as configured.
    Domain,
    /// The certificate of a domain expires soon.
    Renewal,
    /// The node's tunnel or packet forwarding fails.
    Network,
    /// The visitors of one application keep getting server errors from the node.
    Responses,
    /// Any other problem, including kinds that only a later version of verwalter defines.
    #[default]
    #[serde(other)]
    Other,
}

impl ClusterProblemKind {
    /// Returns whether a node finds this kind of problem by checking its own request path.
    pub fn is_on_request_path(self) -> bool {
        matches!(
            self,
            Self::Proxy | Self::Domain | Self::Renewal | Self::Network | Self::Responses
        )
    }
}

impl ClusterProblem {
    /// Returns the affected object, such as `shop/web on beta`, `tunnel on beta` or `beta`.
    pub fn subject(&self) -> String {
        match (&*self.role, &*self.daemon) {
            ("", "") => self.node.clone(),
            ("", check) => format!("{check} on {}", self.node),
            (role, service) => format!("{role}/{service} on {}", self.node),
        }
    }

    /// Returns the description of the problem for display. For an unreachable node, the description differs
    /// from the `text` field. That field keeps its wording, because it is a value of the HTTP API.
    pub fn description(&self) -> &str {
        match self.kind {
            ClusterProblemKind::Unreachable => UNREACHABLE_DISPLAY_TEXT,
            _ => &self.text,
        }
    }
}

/// The health report that a node serves to its peers at `/v1/instances`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeHealthReport {
    /// The instances on the reporting node.
    pub instances: InstancesByRole,
    /// The problems of the whole cluster, if the reporting node is the leader.
    #[serde(rename = "troubles")]
    pub problems: Vec<ClusterProblem>,
    /// The problems of the reporting node's request path.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub request_path: Vec<ClusterProblem>,
    /// The node's progress in applying its roles (applications).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roles: Option<roles::RoleApplyProgress>,
    #[serde(flatten)]
    pub applications: NodeApplicationReport,
}

/// Returns one problem for each service that has unhealthy instances on `node`.
pub fn instance_problems<'a>(
    node: &'a str,
    services: &'a InstancesByRole,
) -> impl Iterator<Item = ClusterProblem> + 'a {
    let daemons = services
        .iter()
        .flat_map(|(role, daemons)| daemons.iter().map(move |(daemon, all)| (role, daemon, all)));
    daemons.filter_map(move |(role, daemon, all)| {
        Some(ClusterProblem {
            node: node.into(),
            role: role.clone(),
            daemon: daemon.clone(),
            text: describe_problem(all)?,
            kind: ClusterProblemKind::Instances,
            address: None,
        })
    })
}

/// Returns an error if a service is running on `node` although its application is scheduled only on other
/// nodes.
///
/// This happens if verwalter's storage directory is lost. verwalter only stops applications that it has an
/// on-disk record of, so the service keeps running.
pub fn misplaced_daemon_error(
    services: &InstancesByRole,
    schedule: &Map<String, Value>,
    node: &str,
) -> Option<String> {
    let nodes = schedule.get("nodes")?.as_object()?;
    let local_roles = nodes.get(node)?.get("roles");
    let mut foreign = services
        .iter()
        .filter(|(role, _)| local_roles.and_then(|roles| roles.get(role)).is_none());
    foreign.find_map(|(role, daemons)| {
        let is_elsewhere = |daemon: &str| {
            nodes
                .values()
                .any(|node| node["roles"][role]["daemons"][daemon].is_object())
        };
        let (daemon, _) = daemons
            .iter()
            .find(|(daemon, all)| all.iter().any(ServiceInstanceStatus::is_ready) && is_elsewhere(daemon))?;
        Some(format!(
            "{role}/{daemon} is running on this node, but is scheduled only on other nodes; to stop it, \
             run `lithos switch {role}` with an empty processes file"
        ))
    })
}

/// Describes the problem with the `instances` of one service. Returns `None` if all instances are healthy or
/// still starting.
fn describe_problem(instances: &[ServiceInstanceStatus]) -> Option<String> {
    if instances
        .iter()
        .any(|instance| instance.state == ReportedInstancePhase::Unknown)
    {
        return Some(
            "has an unknown status: lithos_tree is not running or is frozen, or its metric files are unreadable".into(),
        );
    }
    let failing: Vec<&ServiceInstanceStatus> = instances
        .iter()
        .filter(|instance| instance.is_failing())
        .collect();
    let worst = failing
        .iter()
        .max_by_key(|instance| (instance.crashes, instance.since))?;
    let restarts: u64 = failing.iter().map(|instance| u64::from(instance.restarts)).sum();
    let count_suffix = if failing.len() == instances.len() {
        String::new()
    } else {
        format!(" ({} of {} instances)", failing.len(), instances.len())
    };
    let text = if worst.crashes {
        let cause = match worst.cause {
            Some(ReportedInstanceExitCause::Reported(cause)) => Some(cause),
            Some(ReportedInstanceExitCause::Unrecognized(_)) | None => None,
        };
        describe_crash_loop(cause, !worst.is_restarting_repeatedly(), restarts)
    } else if worst.is_unhealthy() {
        "is unhealthy".into()
    } else {
        "did not become ready in time".into()
    };
    // A process that exits by itself fails its check only as a consequence.
    Some(
        match worst
            .check
            .as_ref()
            .filter(|_| !worst.crashes || worst.is_unhealthy())
        {
            Some(check) => format!("{text}{count_suffix}; {check}"),
            None => text + &count_suffix,
        },
    )
}

/// Returns the failing check of each service that has an instance which has not become ready yet.
pub fn pending_checks(services: &BTreeMap<String, Vec<ServiceInstanceStatus>>) -> BTreeMap<String, String> {
    use ServiceInstancePhase::{Starting, Unready};
    let checks = services.iter().filter_map(|(name, instances)| {
        // A process that exits by itself fails its check only as a consequence.
        let mut pending = instances.iter().filter(|instance| {
            matches!(
                instance.state,
                ReportedInstancePhase::Reported(Starting | Unready)
            ) && !instance.crashes
        });
        Some((name.clone(), pending.find_map(|instance| instance.check.clone())?))
    });
    checks.collect()
}

/// Summarizes the instances of each role (application) on a node for the scheduler. The summary has the
/// numbers of total, ready and crashing instances, the number of restarts, and the time of the last start or
/// exit.
pub fn counts(services: &InstancesByRole) -> Value {
    let count = |daemons: &BTreeMap<String, Vec<ServiceInstanceStatus>>| {
        let all = || daemons.values().flatten();
        json!({
            "total": all().count(),
            "ready": all().filter(|instance| instance.is_ready()).count(),
            "crashing": all().filter(|instance| instance.crashes).count(),
            "restarts": all().map(|instance| u64::from(instance.restarts)).sum::<u64>(),
            "since": all().map(|instance| instance.since).max(),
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

    fn instance(state: &str, restarts: u32, cause: &str) -> ServiceInstanceStatus {
        ServiceInstanceStatus {
            state: state.to_string().into(),
            restarts,
            cause: if restarts > 0 {
                Some(cause.to_string().into())
            } else {
                None
            },
            crashes: restarts > 1,
            ..ServiceInstanceStatus::default()
        }
    }

    #[test]
    fn describes_each_daemons_problem_in_one_line() {
        let healthy = instance("ready", 0, "");
        let crashing = instance("restarting", 27, "exit code 1");
        for (instances, text) in [
            (vec![], None),
            (
                vec![
                    healthy.clone(),
                    ServiceInstanceStatus {
                        check: Some("health check: timed out".into()),
                        ..instance("unhealthy", 0, "")
                    },
                ],
                Some("is unhealthy (1 of 2 instances); health check: timed out"),
            ),
            (
                vec![healthy.clone(), instance("restarting", 1, "exit code 1")],
                None,
            ),
            (
                vec![crashing.clone()],
                Some("is in a crash loop: exit code 1, 27 restarts"),
            ),
            (
                vec![healthy, crashing],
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
            assert_eq!(describe_problem(&instances).as_deref(), text);
        }
        let services = InstancesByRole::from([(
            "shop".into(),
            BTreeMap::from([("web".into(), vec![instance("ready", 2, "signal 9")])]),
        )]);
        let all: Vec<_> = instance_problems("beta", &services)
            .map(|problem| problem.subject())
            .collect();
        assert_eq!(all, ["shop/web on beta"]);
        assert_eq!(counts(&services)["shop"]["crashing"], 1);
    }
}

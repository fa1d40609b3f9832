//! Decides whether a service group can start, given the service groups that are already running in the
//! project. This module does no I/O. The `registry` module stores the list of running groups.
//!
//! | The running group | Requested group is started directly | Requested group is a prerequisite |
//! |---|---|---|
//! | has all requested services | see the following rows | reused |
//! | runs a requested service on the same `!Persistent` volume | refused | refused |
//! | runs a requested service on the same host port | refused | starts, then fails |
//! | has another name and another service on the same volume | warning | warning |
//! | has the same name and the same network | starts with a warning | starts |
//! | any other case | starts | starts |

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};
use vagga_base::anonymous_volume::base_group_name;
use vagga_base::failure::VaggaError;
use vagga_project::config::{ProjectConfig, ServiceSpec, VaggaProject};
use vagga_project::storage::stack::StackName;

use super::addresses::NetworkAttachment;
use super::settings_hash::SettingsHash;
use super::volumes;
use crate::network::topology::{listen_address, udp_addresses};

/// Describes a service group that is running or about to start, as stored in the registry of running groups.
/// Newer vagga releases may add fields, so unknown fields are ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceGroupRecord {
    /// Name of the `!Supervise` command that defines the service group.
    pub command: String,
    /// The project directory. It is recorded because several checkouts of a project can share the same
    /// volumes.
    pub project: PathBuf,
    /// The device and inode numbers of the project directory, which identify it after a rename.
    pub project_inode: Option<(u64, u64)>,
    /// The Compose project name. A project without Compose files has none.
    pub stack: Option<StackName>,
    /// The paths of `-f`, which identify the stack while those files are invalid.
    pub compose_files: Vec<PathBuf>,
    /// PID of the vagga process that supervises the service group, in that process's own PID namespace.
    pub process: u32,
    /// The resources used by each service, by service name.
    pub children: BTreeMap<String, ClaimedPortAndVolumes>,
    /// Whether the services run in an isolated network.
    pub isolated: bool,
    /// Whether the service group was started as a prerequisite of another command. Such a group stops when
    /// the last dependent command exits.
    #[serde(rename = "serves")]
    pub is_prerequisite: bool,
    /// Whether this record describes a single command rather than a service group. The checks for shared
    /// volumes and ports ignore single commands.
    pub single: bool,
    /// The service whose settings a single command uses. `children` then has the command under its own name.
    pub one_off_of: Option<String>,
    /// Whether the group runs with `mode: keep-running`. `children` then lists all of its services, and the
    /// group accepts requests to start them.
    pub keeps_running: bool,
    /// Whether the group was started with `--detach`.
    pub is_detached: bool,
    /// The network settings of every service that a `keep-running` group has had.
    pub attachments: BTreeMap<String, NetworkAttachment>,
    /// PIDs of the vagga processes that supervise this service group's prerequisites. Sharing volumes with a
    /// prerequisite is intended and is not a conflict.
    #[serde(skip)]
    pub prerequisite_pids: BTreeSet<u32>,
}

/// The resources that a service needs exclusive access to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimedPortAndVolumes {
    /// Directory names of the service's `!Persistent` volumes and of its image's `VOLUME`s.
    pub volumes: BTreeSet<String>,
    /// The sources of the writable mounts in the image's `VOLUME`s.
    pub data_sources: BTreeSet<PathBuf>,
    /// The port or address that the service listens on in the host network.
    pub port: Option<String>,
    /// Hash of the service's configuration.
    pub definition: SettingsHash,
    /// Like `definition`, with the dependencies and without the container's build steps.
    pub runtime_settings: SettingsHash,
    pub container: String,
    /// The service's ports by host port, or `None` if the service has no network of its own.
    pub published: Option<BTreeMap<u16, u16>>,
    /// The host ports that listen on all addresses.
    pub public_ports: Vec<u16>,
    /// The host address and the service port of each published UDP port.
    pub udp_ports: Vec<(SocketAddr, u16)>,
}

impl ClaimedPortAndVolumes {
    /// Returns the address on the host and the service's own number of each published port.
    pub fn published_addresses<'a>(
        &'a self,
        moved: &'a BTreeMap<u16, u16>,
    ) -> impl Iterator<Item = (SocketAddr, u16)> + 'a {
        self.published.iter().flatten().map(|(host_port, service_port)| {
            let mut address = listen_address(&self.public_ports, *host_port);
            address.set_port(*moved.get(host_port).unwrap_or(host_port));
            (address, *service_port)
        })
    }

    pub fn has_same_definition(&self, other: &ClaimedPortAndVolumes) -> bool {
        self.definition.matches(&other.definition)
    }
}

/// The decision to start, reuse or refuse a service group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceGroupStartDecision {
    /// Start the service group and print these warnings.
    Start(Vec<String>),
    /// Reuse the service group at this index in the list of running groups.
    Reuse(usize),
    /// Refuse to start the service group, because it needs a volume or port that a running group uses.
    Refuse(VaggaError),
}

impl ServiceGroupRecord {
    /// Creates the record of a service group with the given services.
    pub fn new(
        project: &VaggaProject,
        name: &str,
        isolated: bool,
        children: &[(&str, &ServiceSpec)],
    ) -> ServiceGroupRecord {
        let to_entry = |(child, info): &(&str, &ServiceSpec)| {
            let uses_host_network = !isolated && info.network.is_none();
            let port = info.checks.ready.as_ref().and_then(|ready| ready.endpoint());
            let resources = ClaimedPortAndVolumes {
                volumes: volumes::persistent_volume_names(&project.config, info),
                data_sources: BTreeSet::new(),
                port: port.filter(|_| uses_host_network),
                definition: SettingsHash::of_definition(&project.config, info),
                runtime_settings: SettingsHash::of_runtime_settings(&project.config, info),
                container: info.container.clone(),
                udp_ports: info.network.iter().flat_map(udp_addresses).collect(),
                published: info.network.as_ref().map(|network| network.ports.clone()),
                public_ports: info
                    .network
                    .iter()
                    .flat_map(|network| network.public_ports.clone())
                    .collect(),
            };
            (child.to_string(), resources)
        };
        ServiceGroupRecord {
            command: name.into(),
            project: project.root.clone(),
            isolated,
            children: children.iter().map(to_entry).collect(),
            ..ServiceGroupRecord::default()
        }
    }

    pub fn relative_compose_files(&self) -> impl Iterator<Item = String> + '_ {
        let files = self.compose_files.iter();
        files.map(|file| {
            file.strip_prefix(&self.project)
                .unwrap_or(file)
                .display()
                .to_string()
        })
    }

    /// Returns whether this is the running instance of the `keep-running` group `requested`.
    fn accepts_services_of(&self, requested: &ServiceGroupRecord) -> bool {
        self.keeps_running
            && (&self.command, &self.project, self.isolated)
                == (&requested.command, &requested.project, requested.isolated)
    }

    /// Finds a service that two `keep-running` groups share, as the groups `up` and `up-PROFILE` of `vagga import` do.
    fn common_keep_running_service<'a>(&'a self, requested: &'a ServiceGroupRecord) -> Option<&'a str> {
        let both_on_host = [self, requested]
            .iter()
            .all(|group| group.keeps_running && !group.isolated);
        let is_exclusive = (both_on_host && self.project == requested.project)
            || (requested.keeps_running && self.accepts_services_of(requested));
        // The definitions in a running group can differ by their assigned addresses.
        let are_profiles = base_group_name(&self.command) == base_group_name(&requested.command);
        let has_same_name = || {
            self.children.iter().find(|(name, own)| {
                is_exclusive
                    && are_profiles
                    && !own.volumes.is_empty()
                    && requested
                        .children
                        .get(*name)
                        .is_some_and(|other| other.volumes == own.volumes)
            })
        };
        let conflict = self.find_conflict(requested, |_, _| is_exclusive.then(String::new));
        conflict
            .map(|(child, _)| child)
            .or_else(|| has_same_name().map(|(child, _)| child.as_str()))
    }

    /// Returns whether this group would run `service` with the settings in `info`.
    pub fn has_settings(&self, config: &ProjectConfig, service: &str, info: &ServiceSpec) -> bool {
        self.children.get(service).is_some_and(|own| {
            own.runtime_settings
                .matches(&SettingsHash::of_runtime_settings(config, info))
        })
    }

    /// Returns whether any service uses a persistent volume or a host port.
    pub fn uses_exclusive_resources(&self) -> bool {
        let is_exclusive = |child: &ClaimedPortAndVolumes| !child.volumes.is_empty() || child.port.is_some();
        self.children.values().any(is_exclusive)
    }

    /// Returns whether this service group runs all services of the group `requested`. The groups may have
    /// different names if their services are defined identically.
    fn provides(&self, requested: &ServiceGroupRecord) -> bool {
        let same_group = self.command == requested.command;
        let has_service = |(name, child): (&String, &ClaimedPortAndVolumes)| {
            let own = self.children.get(name);
            own.is_some_and(|own| same_group || own == child || own.has_same_definition(child))
        };
        let same_project_and_network =
            (&self.project, self.isolated) == (&requested.project, requested.isolated);
        same_project_and_network && requested.children.iter().all(has_service)
    }

    /// Finds a service that is in both this service group and `requested`, and whose two instances would use
    /// the same volume or port. Returns the service's name in this group, and that volume or port.
    ///
    /// Two services count as the same if they are defined identically, or if both their names and their group
    /// names match.
    fn find_conflict<'a>(
        &'a self,
        requested: &'a ServiceGroupRecord,
        common_resource: impl Fn(&ClaimedPortAndVolumes, &ClaimedPortAndVolumes) -> Option<String>,
    ) -> Option<(&'a str, String)> {
        let same_group = self.command == requested.command;
        let is_same_service =
            |(name, own): (&String, &ClaimedPortAndVolumes),
             (other, child): (&String, &ClaimedPortAndVolumes)| {
                own.has_same_definition(child) || (same_group && name == other)
            };
        self.children.iter().find_map(|own| {
            let mut matching = requested
                .children
                .iter()
                .filter(|child| is_same_service(own, *child));
            let shared = matching.find_map(|(_, child)| common_resource(own.1, child))?;
            Some((own.0.as_str(), shared))
        })
    }

    /// Returns a warning if `requested` is a second instance of this service group in the same network.
    fn duplicate_warning(&self, requested: &ServiceGroupRecord) -> Option<String> {
        let same_project_and_network =
            !self.isolated && !requested.isolated && self.project == requested.project;
        let has_common_service = requested
            .children
            .keys()
            .any(|child| self.children.contains_key(child));
        let ServiceGroupRecord { command, process, .. } = self;
        if !same_project_and_network || !has_common_service {
            return None;
        }
        Some(format!(
            "{command:?} is already running as process {process}; starting another instance (`vagga \
            ps` lists both)"
        ))
    }

    fn volumes(&self) -> BTreeSet<&String> {
        self.children.values().flat_map(|child| &child.volumes).collect()
    }
}

/// Decides whether to start the service group `requested`, reuse a running group or refuse to start.
/// `prerequisite` is true if another command needs the group, and false if the user started it directly.
pub fn decide(
    requested: &ServiceGroupRecord,
    prerequisite: bool,
    running: &[ServiceGroupRecord],
) -> ServiceGroupStartDecision {
    let reusable = running.iter().position(|r| r.provides(requested));
    if let (true, Some(index)) = (prerequisite, reusable) {
        return ServiceGroupStartDecision::Reuse(index);
    }
    let others = || {
        running
            .iter()
            .filter(|group| !requested.prerequisite_pids.contains(&group.process))
    };
    for group in others() {
        if let Some(child) = group.common_keep_running_service(requested) {
            let reason = format!("its service {child:?} cannot run twice");
            return ServiceGroupStartDecision::Refuse(already_running_error(group, &reason));
        }
        let volume = |own: &ClaimedPortAndVolumes, other: &ClaimedPortAndVolumes| {
            own.volumes.intersection(&other.volumes).next().cloned()
        };
        if let Some((child, volume)) = group.find_conflict(requested, volume) {
            return ServiceGroupStartDecision::Refuse(
                if prerequisite && group.command == requested.command {
                    unusable_prerequisite_error(group, requested)
                } else {
                    already_running_error(
                        group,
                        &format!("its service {child:?} uses the volume {volume:?}"),
                    )
                },
            );
        }
        let port = |own: &ClaimedPortAndVolumes, other: &ClaimedPortAndVolumes| {
            own.port.clone().filter(|_| own.port == other.port)
        };
        if let (false, Some((child, port))) = (prerequisite, group.find_conflict(requested, port)) {
            let text = format!("its service {child:?} listens on {port}");
            return ServiceGroupStartDecision::Refuse(already_running_error(group, &text));
        }
    }
    let requested_volumes = requested.volumes();
    let warning = |group: &ServiceGroupRecord| {
        // Services of the same service group may share volumes, even if they are started separately.
        if group.command == requested.command {
            return group.duplicate_warning(requested).filter(|_| !prerequisite);
        }
        let running_volumes = group.volumes();
        let volume = requested_volumes.intersection(&running_volumes).next()?;
        Some(format!(
            "{:?} and {:?} (running as process {}) share the volume {volume:?}; data may be lost if both \
             write to it",
            requested.command, group.command, group.process
        ))
    };
    ServiceGroupStartDecision::Start(others().filter_map(warning).collect())
}

/// Returns the error for a service group that is already running. `reason` explains why it cannot run twice.
fn already_running_error(group: &ServiceGroupRecord, reason: &str) -> VaggaError {
    let ServiceGroupRecord { command, process, .. } = group;
    let failure = VaggaError::new(format!(
        "{command:?} is already running as process {process}, and {reason}"
    ));
    failure.with_hint(if group.is_prerequisite {
        format!(
            "the group was started as a prerequisite and stops when the last command that needs it \
             exits; to share it, set `prerequisites: [{command}]` on your command"
        )
    } else {
        format!(
            "view its output with `vagga logs -f`, or stop it with `vagga stop {command}`. To use its \
             running services from another command, add `prerequisites: [{command}]` to that command; each \
             service needs a readiness check (`ready`)"
        )
    })
}

/// Returns the error for a service group that is already running but cannot be reused as the requested
/// prerequisite.
fn unusable_prerequisite_error(group: &ServiceGroupRecord, requested: &ServiceGroupRecord) -> VaggaError {
    let ServiceGroupRecord { command, process, .. } = group;
    let missing = requested
        .children
        .keys()
        .find(|child| !group.children.contains_key(*child));
    let reason = match missing {
        Some(child) => format!("without the service {child:?}"),
        None if group.project != requested.project => format!("for the project {:?}", group.project),
        None if group.isolated => "in an isolated network".into(),
        None => "in the host's network".into(),
    };
    VaggaError::new(format!(
        "cannot use the prerequisite {command:?}: it is already running as process {process}, {reason}"
    ))
    .with_hint("stop that process first; two servers on the same volume would corrupt its data")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(command: &str, children: &[(&str, &[&str])]) -> ServiceGroupRecord {
        let to_entry = |(name, volumes): &(&str, &[&str])| {
            let resources = ClaimedPortAndVolumes {
                volumes: volumes.iter().map(|v| v.to_string()).collect(),
                ..ClaimedPortAndVolumes::default()
            };
            (name.to_string(), resources)
        };
        ServiceGroupRecord {
            command: command.into(),
            process: 7,
            children: children.iter().map(to_entry).collect(),
            ..ServiceGroupRecord::default()
        }
    }

    #[test]
    fn same_service_on_same_volume_is_refused_or_reused() {
        let services = group("services", &[("db", &["data"]), ("cache", &[])]);
        let running = [group("other", &[]), services.clone()];
        let ServiceGroupStartDecision::Refuse(failure) = decide(&services, false, &running) else {
            panic!("typed again")
        };
        for part in ["\"services\"", "process 7", "\"db\"", "\"data\""] {
            assert!(failure.message.contains(part), "{failure}");
        }
        assert_eq!(failure.exit, 121);
        assert_eq!(
            decide(&services, true, &running),
            ServiceGroupStartDecision::Reuse(1)
        );
    }

    #[test]
    fn same_service_on_same_port_is_refused() {
        let mut run = group("run", &[("web", &[]), ("db", &[])]);
        run.children.get_mut("web").unwrap().port = Some("8000".into());
        let ServiceGroupStartDecision::Refuse(failure) = decide(&run, false, std::slice::from_ref(&run))
        else {
            panic!("typed again")
        };
        assert!(
            failure.message.ends_with("its service \"web\" listens on 8000"),
            "{failure}"
        );
        let mut other = run.clone();
        other.children.get_mut("web").unwrap().port = Some("8001".into());
        assert!(matches!(
            decide(&other, false, &[run]),
            ServiceGroupStartDecision::Start(_)
        ));
    }

    #[test]
    fn partially_running_prerequisite_is_refused() {
        let all = group("services", &[("db", &["data"]), ("queue", &["jobs"])]);
        let part = [group("services", &[("db", &["data"])])];
        let ServiceGroupStartDecision::Refuse(failure) = decide(&all, true, &part) else {
            panic!("a second server")
        };
        assert!(
            failure.message.ends_with("without the service \"queue\""),
            "{failure}"
        );
        let isolated = ServiceGroupRecord {
            isolated: true,
            ..all.clone()
        };
        let of_another_checkout = ServiceGroupRecord {
            project: "/elsewhere".into(),
            ..all.clone()
        };
        for other in [isolated, of_another_checkout] {
            assert!(matches!(
                decide(&all, true, &[other]),
                ServiceGroupStartDecision::Refuse(_)
            ));
        }
    }

    #[test]
    fn starts_group_with_different_services_or_volumes() {
        let free = ServiceGroupStartDecision::Start(Vec::new());
        let app = group("run", &[("app", &["data"])]);
        assert_eq!(decide(&app, false, &[group("run", &[("db", &["data"])])]), free);
        let tests = group("test", &[("db", &[])]);
        let isolated = ServiceGroupRecord {
            isolated: true,
            ..tests.clone()
        };
        assert_eq!(decide(&isolated, false, std::slice::from_ref(&isolated)), free);
        assert_eq!(decide(&tests, true, std::slice::from_ref(&isolated)), free);
        let ServiceGroupStartDecision::Start(warnings) = decide(&tests, false, std::slice::from_ref(&tests))
        else {
            panic!("nothing is shared")
        };
        assert!(warnings[0].contains("\"test\" is already running as process 7"));
        let elsewhere = [group("run", &[("app", &["other"])])];
        assert!(matches!(
            decide(&app, false, &elsewhere),
            ServiceGroupStartDecision::Start(_)
        ));
    }

    #[test]
    fn warning_names_both_groups_that_share_a_volume() {
        let one = group("one", &[("db", &["data"])]);
        let two = group("two", &[("server", &["data"])]);
        for prerequisite in [false, true] {
            let ServiceGroupStartDecision::Start(warnings) =
                decide(&two, prerequisite, std::slice::from_ref(&one))
            else {
                panic!("it may start")
            };
            assert!(
                warnings.len() == 1 && warnings[0].contains("\"one\"") && warnings[0].contains("\"two\"")
            );
        }
        let needs = BTreeSet::from([one.process]);
        assert_eq!(
            decide(
                &ServiceGroupRecord {
                    prerequisite_pids: needs,
                    ..two
                },
                false,
                &[one]
            ),
            ServiceGroupStartDecision::Start(Vec::new())
        );
    }

    #[test]
    fn same_service_in_two_groups_is_refused() {
        let with_definition = |mut group: ServiceGroupRecord, definition: &str| {
            for child in group.children.values_mut() {
                child.definition.text = definition.into();
            }
            group
        };
        let services = with_definition(group("services", &[("db", &["data"])]), "postgres");
        let run = with_definition(group("run", &[("database", &["data"]), ("app", &[])]), "postgres");
        let ServiceGroupStartDecision::Refuse(failure) = decide(&run, false, std::slice::from_ref(&services))
        else {
            panic!("two servers on one directory")
        };
        assert!(failure.message.contains("\"services\"") && failure.message.contains("\"db\""));
        let backup = with_definition(group("backup", &[("db", &["data"])]), "pg_dump");
        assert!(
            matches!(decide(&backup, false, &[services]), ServiceGroupStartDecision::Start(warnings) if warnings.len() == 1)
        );
    }

    #[test]
    fn reuses_larger_group_that_has_the_same_service() {
        let services = group("services", &[("db", &["data"])]);
        let mut run = group("run", &[("db", &["data"]), ("app", &[])]);
        assert_eq!(
            decide(&services, true, std::slice::from_ref(&run)),
            ServiceGroupStartDecision::Reuse(0)
        );
        if let Some(db) = run.children.get_mut("db") {
            db.definition.text = "another server".into();
        }
        assert!(
            matches!(decide(&services, true, &[run]), ServiceGroupStartDecision::Start(warnings) if warnings.len() == 1)
        );
    }

    #[test]
    fn parses_records_with_unknown_fields() {
        let record = group("run", &[("db", &["data"])]);
        let mut json = serde_json::to_value(&record).unwrap();
        json["new"] = 1.into();
        json["children"]["db"]["new"] = 1.into();
        assert_eq!(
            serde_json::from_value::<ServiceGroupRecord>(json).unwrap(),
            record
        );
    }
}

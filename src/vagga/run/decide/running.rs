//! Decides whether a service group can start, given the groups that are already running in the project. This
//! module does no I/O. Files and locks are handled by the `registry` module.
//!
//! | The running group | Started directly | Started as a prerequisite |
//! |---|---|---|
//! | has all requested services | see the following rows | reused |
//! | runs a requested service on the same `!Persistent` volume | refused | refused |
//! | runs a requested service on the same host port | refused | starts, then fails |
//! | has another name and another service on the same volume | warning | warning |
//! | has the same name and the same network | starts with a warning | starts |
//! | any other case | starts | starts |

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};

use super::volumes;
use crate::vagga::config::{CommandInfo, Config, Project};
use crate::vagga::failure::Failure;

/// Describes a service group that is running or about to start, as stored in its registry file. Newer
/// releases may add fields, so unknown fields are ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// Name of the command that defines the group.
    pub command: String,
    /// The project directory. Several checkouts can share the same volumes.
    #[serde(default)]
    pub project: PathBuf,
    /// PID of the process that supervises the group, in that process's own PID namespace.
    pub process: u32,
    /// The resources used by each service, by service name.
    pub children: BTreeMap<String, Taken>,
    /// Whether the services run in an isolated network.
    #[serde(default)]
    pub isolated: bool,
    /// Whether the group was started as a prerequisite. Such a group stops when the last dependent command
    /// exits.
    #[serde(default)]
    pub serves: bool,
    /// Whether this is a single command rather than a group. Conflict checks ignore single commands.
    #[serde(default)]
    pub single: bool,
    /// PIDs of the group's own prerequisites. Sharing volumes with them is intended and is not a conflict.
    #[serde(skip)]
    pub needs: BTreeSet<u32>,
}

/// The resources that a service needs exclusive access to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    /// Names of the service's `!Persistent` volumes and of its image's `VOLUME`s.
    #[serde(default)]
    pub volumes: BTreeSet<String>,
    /// The port or address that the service listens on in the host network.
    #[serde(default)]
    pub port: Option<String>,
    /// Hash of the service's configuration.
    #[serde(default)]
    pub definition: String,
}

impl Taken {
    fn has_same_definition(&self, other: &Taken) -> bool {
        !self.definition.is_empty() && self.definition == other.definition
    }
}

/// The decision to start, reuse or refuse a service group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Start the group and print these warnings.
    Start(Vec<String>),
    /// Reuse the running group with this index.
    Use(usize),
    /// Refuse to start the group because of a conflict.
    Refuse(Failure),
}

impl Running {
    /// Creates the record of a group with the given services.
    pub fn new(project: &Project, name: &str, isolated: bool, children: &[(&str, &CommandInfo)]) -> Running {
        let taken = |(child, info): &(&str, &CommandInfo)| {
            let in_host = !isolated && info.network.is_none();
            let port = info.ready.as_ref().and_then(|ready| ready.tcp.clone());
            let taken = Taken {
                volumes: volumes::persistent(&project.config, info),
                port: port.filter(|_| in_host),
                definition: definition(&project.config, info),
            };
            (child.to_string(), taken)
        };
        Running {
            command: name.into(),
            project: project.root.clone(),
            isolated,
            children: children.iter().map(taken).collect(),
            ..Running::default()
        }
    }

    /// Returns whether any service uses a persistent volume or a host port.
    pub fn takes_something(&self) -> bool {
        let takes = |child: &Taken| !child.volumes.is_empty() || child.port.is_some();
        self.children.values().any(takes)
    }

    /// Returns whether this group provides all services of `requested`. A group with a different name
    /// qualifies if its services are defined identically.
    fn covers(&self, wanted: &Running) -> bool {
        let same_group = self.command == wanted.command;
        let has = |(name, child): (&String, &Taken)| {
            let own = self.children.get(name);
            own.is_some_and(|own| same_group || own == child || own.has_same_definition(child))
        };
        let same_place = (&self.project, self.isolated) == (&wanted.project, wanted.isolated);
        same_place && wanted.children.iter().all(has)
    }

    /// Finds a service that is in both groups and would use the same resource twice. Returns the service's
    /// name in this group and the resource.
    ///
    /// Two services count as the same if they are defined identically, or if both their names and their group
    /// names match.
    fn shared_by_child<'a>(
        &'a self,
        wanted: &'a Running,
        thing: impl Fn(&Taken, &Taken) -> Option<String>,
    ) -> Option<(&'a str, String)> {
        let same_group = self.command == wanted.command;
        let is_one = |(name, own): (&String, &Taken), (other, child): (&String, &Taken)| {
            own.has_same_definition(child) || (same_group && name == other)
        };
        self.children.iter().find_map(|own| {
            let mut twins = wanted.children.iter().filter(|child| is_one(own, *child));
            let shared = twins.find_map(|(_, child)| thing(own.1, child))?;
            Some((own.0.as_str(), shared))
        })
    }

    /// Returns a warning if `requested` is a second instance of this group in the same network.
    fn is_repeated_by(&self, wanted: &Running) -> Option<String> {
        let same_place = !self.isolated && !wanted.isolated && self.project == wanted.project;
        let again = wanted
            .children
            .keys()
            .any(|child| self.children.contains_key(child));
        let Running { command, process, .. } = self;
        if !same_place || !again {
            return None;
        }
        Some(format!(
            "{command:?} is already running as process {process}; starting another instance (`vagga \
            _ps` lists both)"
        ))
    }

    fn volumes(&self) -> BTreeSet<&String> {
        self.children.values().flat_map(|child| &child.volumes).collect()
    }
}

/// Decides whether to start, reuse or refuse the group `requested`. `prerequisite` is true if another command
/// needs the group, and false if the user started it directly.
pub fn decide(wanted: &Running, prerequisite: bool, running: &[Running]) -> Decision {
    let used = running.iter().position(|r| r.covers(wanted));
    if let (true, Some(index)) = (prerequisite, used) {
        return Decision::Use(index);
    }
    let others = || {
        running
            .iter()
            .filter(|group| !wanted.needs.contains(&group.process))
    };
    for group in others() {
        let volume = |own: &Taken, other: &Taken| own.volumes.intersection(&other.volumes).next().cloned();
        if let Some((child, volume)) = group.shared_by_child(wanted, volume) {
            return Decision::Refuse(match prerequisite && group.command == wanted.command {
                true => unusable(group, wanted),
                false => refusal(
                    group,
                    &format!("its service {child:?} uses the volume {volume:?}"),
                ),
            });
        }
        let port = |own: &Taken, other: &Taken| own.port.clone().filter(|_| own.port == other.port);
        if let (false, Some((child, port))) = (prerequisite, group.shared_by_child(wanted, port)) {
            let text = format!("its service {child:?} listens on {port}");
            return Decision::Refuse(refusal(group, &text));
        }
    }
    let mine = wanted.volumes();
    let warning = |group: &Running| {
        // Services of the same group may share volumes, even if they are started separately.
        if group.command == wanted.command {
            return group.is_repeated_by(wanted).filter(|_| !prerequisite);
        }
        let theirs = group.volumes();
        let volume = mine.intersection(&theirs).next()?;
        Some(format!(
            "{:?} and {:?} (running as process {}) share the volume {volume:?}; data may be lost if both \
             write to it",
            wanted.command, group.command, group.process
        ))
    };
    Decision::Start(others().filter_map(warning).collect())
}

/// Returns the error for a group that is already running. `reason` explains why it cannot run twice.
fn refusal(group: &Running, why: &str) -> Failure {
    let Running { command, process, .. } = group;
    let failure = Failure::new(format!(
        "{command:?} is already running as process {process}, and {why}"
    ));
    failure.with_hint(match group.serves {
        true => format!(
            "the group was started as a prerequisite and stops when the last command that needs it \
             exits; to share it, set `prerequisites: [{command}]` on your command"
        ),
        false => format!(
            "view its output with `vagga _logs -f`, or stop it with `vagga _stop {command}`; a command \
             with `prerequisites: [{command}]` can share the running group if all of its services set \
             `ready`"
        ),
    })
}

/// Returns the error for a running group that cannot serve as the requested prerequisite.
fn unusable(group: &Running, wanted: &Running) -> Failure {
    let Running { command, process, .. } = group;
    let missing = wanted
        .children
        .keys()
        .find(|child| !group.children.contains_key(*child));
    let why = match missing {
        Some(child) => format!("without the service {child:?}"),
        None if group.project != wanted.project => format!("for the project {:?}", group.project),
        None if group.isolated => "in an isolated network".into(),
        None => "in the host's network".into(),
    };
    Failure::new(format!(
        "cannot use the prerequisite {command:?}: it is already running as process {process}, {why}"
    ))
    .with_hint("stop that process first; two servers on the same volume would corrupt its data")
}

/// Hashes the configuration of a service. Identically defined services have the same hash in any group.
fn definition(config: &Config, info: &CommandInfo) -> String {
    let mut hasher = DefaultHasher::new();
    // The service's dependencies (`after`) and its name are not part of its identity.
    let own = CommandInfo {
        after: Vec::new(),
        ..info.clone()
    };
    format!("{own:?} {:?}", config.containers.get(&info.container)).hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(command: &str, children: &[(&str, &[&str])]) -> Running {
        let taken = |(name, volumes): &(&str, &[&str])| {
            let taken = Taken {
                volumes: volumes.iter().map(|v| v.to_string()).collect(),
                ..Taken::default()
            };
            (name.to_string(), taken)
        };
        Running {
            command: command.into(),
            process: 7,
            children: children.iter().map(taken).collect(),
            ..Running::default()
        }
    }

    #[test]
    fn the_same_child_on_the_same_volume_is_refused_or_used() {
        let services = group("services", &[("db", &["data"]), ("cache", &[])]);
        let running = [group("other", &[]), services.clone()];
        let Decision::Refuse(failure) = decide(&services, false, &running) else {
            panic!("typed again")
        };
        for part in ["\"services\"", "process 7", "\"db\"", "\"data\""] {
            assert!(failure.message.contains(part), "{failure}");
        }
        assert_eq!(failure.exit, 121);
        assert_eq!(decide(&services, true, &running), Decision::Use(1));
    }

    #[test]
    fn the_same_child_on_the_same_port_is_refused() {
        let mut run = group("run", &[("web", &[]), ("db", &[])]);
        run.children.get_mut("web").unwrap().port = Some("8000".into());
        let Decision::Refuse(failure) = decide(&run, false, std::slice::from_ref(&run)) else {
            panic!("typed again")
        };
        assert!(
            failure.message.ends_with("its service \"web\" listens on 8000"),
            "{failure}"
        );
        let mut other = run.clone();
        other.children.get_mut("web").unwrap().port = Some("8001".into());
        assert!(matches!(decide(&other, false, &[run]), Decision::Start(_)));
    }

    #[test]
    fn a_part_of_a_prerequisite_is_not_enough() {
        let all = group("services", &[("db", &["data"]), ("queue", &["jobs"])]);
        let part = [group("services", &[("db", &["data"])])];
        let Decision::Refuse(failure) = decide(&all, true, &part) else {
            panic!("a second server")
        };
        assert!(
            failure.message.ends_with("without the service \"queue\""),
            "{failure}"
        );
        let isolated = Running {
            isolated: true,
            ..all.clone()
        };
        let of_another_checkout = Running {
            project: "/elsewhere".into(),
            ..all.clone()
        };
        for other in [isolated, of_another_checkout] {
            assert!(matches!(decide(&all, true, &[other]), Decision::Refuse(_)));
        }
    }

    #[test]
    fn other_children_and_other_volumes_start() {
        let free = Decision::Start(Vec::new());
        let app = group("run", &[("app", &["data"])]);
        assert_eq!(decide(&app, false, &[group("run", &[("db", &["data"])])]), free);
        let tests = group("test", &[("db", &[])]);
        let isolated = Running {
            isolated: true,
            ..tests.clone()
        };
        assert_eq!(decide(&isolated, false, std::slice::from_ref(&isolated)), free);
        assert_eq!(decide(&tests, true, std::slice::from_ref(&isolated)), free);
        let Decision::Start(said) = decide(&tests, false, std::slice::from_ref(&tests)) else {
            panic!("nothing is shared")
        };
        assert!(said[0].contains("\"test\" is already running as process 7"));
        let elsewhere = [group("run", &[("app", &["other"])])];
        assert!(matches!(decide(&app, false, &elsewhere), Decision::Start(_)));
    }

    #[test]
    fn two_groups_on_one_volume_are_both_named() {
        let one = group("one", &[("db", &["data"])]);
        let two = group("two", &[("server", &["data"])]);
        for prerequisite in [false, true] {
            let Decision::Start(said) = decide(&two, prerequisite, std::slice::from_ref(&one)) else {
                panic!("it may start")
            };
            assert!(said.len() == 1 && said[0].contains("\"one\"") && said[0].contains("\"two\""));
        }
        let needs = BTreeSet::from([one.process]);
        assert_eq!(
            decide(&Running { needs, ..two }, false, &[one]),
            Decision::Start(Vec::new())
        );
    }

    #[test]
    fn one_server_in_two_groups_is_refused() {
        let written = |mut group: Running, definition: &str| {
            for child in group.children.values_mut() {
                child.definition = definition.into();
            }
            group
        };
        let services = written(group("services", &[("db", &["data"])]), "postgres");
        let run = written(group("run", &[("database", &["data"]), ("app", &[])]), "postgres");
        let Decision::Refuse(failure) = decide(&run, false, std::slice::from_ref(&services)) else {
            panic!("two servers on one directory")
        };
        assert!(failure.message.contains("\"services\"") && failure.message.contains("\"db\""));
        let backup = written(group("backup", &[("db", &["data"])]), "pg_dump");
        assert!(matches!(decide(&backup, false, &[services]), Decision::Start(said) if said.len() == 1));
    }

    #[test]
    fn a_larger_group_with_the_same_server_serves() {
        let services = group("services", &[("db", &["data"])]);
        let mut run = group("run", &[("db", &["data"]), ("app", &[])]);
        assert_eq!(
            decide(&services, true, std::slice::from_ref(&run)),
            Decision::Use(0)
        );
        if let Some(db) = run.children.get_mut("db") {
            db.definition = "another server".into();
        }
        assert!(matches!(decide(&services, true, &[run]), Decision::Start(said) if said.len() == 1));
    }

    #[test]
    fn files_of_other_releases_are_read() {
        let text = r#"{"command":"run","process":3,"children":{"db":{"volumes":["data"],"new":1}},"new":[]}"#;
        let read: Running = serde_json::from_str(text).unwrap();
        assert_eq!((read.process, read.volumes().len()), (3, 1));
    }
}

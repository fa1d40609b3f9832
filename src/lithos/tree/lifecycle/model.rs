//! A randomized test of the lifecycle state machine against a reference model in a simulation.
//!
//! After any sequence of crashes, reloads and configuration changes, exactly the configured containers must
//! be running. Two containers with the same name must never run at once. No container may start with a
//! persistent directory that a container that is being replaced or removed still uses.

mod random_steps;

use std::collections::BTreeMap;
use std::path::Path;

use sys::time::millis;

use super::tests::ms;
use super::*;

/// The version and instance count of a simulated processes file entry. An entry with an even version number
/// is configured for rolling updates.
type SimulatedDaemonConfig = (u32, u32);

#[derive(Clone)]
enum SimulatedSandboxConfig {
    Broken,
    Good(BTreeMap<&'static str, Option<SimulatedDaemonConfig>>),
}

/// A simulated `lithos_knot` with its container.
struct SimulatedContainer {
    name: String,
    json: String,
    started: MonotonicTime,
    /// The time at which the setup finishes and whether it fails. `None` once the setup has finished.
    setup: Option<(MonotonicTime, bool)>,
    /// The time at which the container will report readiness.
    ready_at: Option<MonotonicTime>,
    /// The time at which the container will exit after a stop request.
    exits_at: Option<MonotonicTime>,
    /// Whether the init process ignores stop requests.
    hangs: bool,
    /// The time of the first stop request.
    stop_requested_at: Option<MonotonicTime>,
    /// Whether the stop request came from the current supervisor process, and not only from one that has
    /// since crashed.
    stopped_by_current_supervisor: bool,
    /// The persistent directories and IP address that the container uses, according to its simulated on-disk
    /// record.
    claims: Option<ClaimedDirsAndAddress>,
}

impl SimulatedContainer {
    fn directory(&self) -> &'static Path {
        directory_for_version(self.json[1..].parse().unwrap())
    }
}

struct ContainerSupervisorSimulation {
    random: u64,
    now: MonotonicTime,
    next_pid: i32,
    containers: BTreeMap<i32, SimulatedContainer>,
    tree: Option<ContainerSupervisionStateMachine>,
    /// The saved last good configuration, which survives a supervisor crash.
    last_good: BTreeMap<String, DesiredDaemonConfig>,
    config: BTreeMap<&'static str, SimulatedSandboxConfig>,
    /// The reference model: the expected version and instance count of each processes file entry. It is
    /// updated whenever the configuration is read.
    expected: BTreeMap<String, SimulatedDaemonConfig>,
    log: Vec<String>,
    /// The number of init processes that had to be killed.
    killed: usize,
    /// The JSON configuration of each container that exited without a stop request, keyed by container name.
    crashed: BTreeMap<String, String>,
    /// The number of starts that had to wait for another container.
    waited: usize,
}

const SANDBOXES: [&str; 2] = ["blue", "green"];
const ENTRIES: [&str; 2] = ["web", "job.x"];
/// The persistent directories that the simulated services use. Successive versions of a service cycle through
/// this list. The last directory is inside the first.
const DIRECTORIES: [&str; 3] = ["/srv/a", "/srv/b", "/srv/a/deep"];
/// The time allowed for a container to stop.
const KILL_TIMEOUT: Duration = Duration::from_secs(3);

fn directory_for_version(version: u32) -> &'static Path {
    Path::new(DIRECTORIES[version as usize % DIRECTORIES.len()])
}

fn entry(key: &str, (version, instances): SimulatedDaemonConfig) -> DesiredDaemonConfig {
    let instance = |index: u32| DesiredContainerInstance {
        name: format!("{key}.{index}"),
        json: format!("v{version}"),
        image: None,
        restart_timeout: Duration::from_secs(1),
        backoff: (version % 3 == 0).then_some(RestartBackoffPolicy {
            max: Duration::from_secs(8),
            jitter: 50,
        }),
        reports_readiness: version % 2 == 0,
        lacks_readiness_check: version % 4 == 0,
        ports: Vec::new(),
        address: None,
        directories: Some(vec![PersistentDirectory {
            path: directory_for_version(version).into(),
            id: None,
        }]),
        ..DesiredContainerInstance::default()
    };
    let rolling = version % 2 == 0;
    let spares = if rolling { version % 3 } else { 0 };
    DesiredDaemonConfig {
        instances: (0..instances).map(instance).collect(),
        surge_instances: (instances..instances + spares).map(instance).collect(),
        max_unavailable: rolling.then_some((version % 4 / 2) as usize),
        ..DesiredDaemonConfig::default()
    }
}

impl ContainerSupervisorSimulation {
    fn new(seed: u64) -> ContainerSupervisorSimulation {
        ContainerSupervisorSimulation {
            random: seed,
            now: MonotonicTime::from_millis(1_000_000),
            next_pid: 100,
            containers: BTreeMap::new(),
            tree: None,
            last_good: BTreeMap::new(),
            config: BTreeMap::new(),
            expected: BTreeMap::new(),
            log: Vec::new(),
            killed: 0,
            crashed: BTreeMap::new(),
            waited: 0,
        }
    }

    fn random_below(&mut self, bound: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % bound
    }

    fn readings(&self) -> SandboxConfigReadResults {
        let entries = |sandbox: &str,
                       all: &BTreeMap<&'static str, Option<SimulatedDaemonConfig>>|
         -> DaemonConfigReadResults {
            let read_entry = |(process, spec): (&&str, &Option<SimulatedDaemonConfig>)| {
                let key = format!("{sandbox}/{process}");
                let reading = spec.map_or_else(
                    || ConfigReadResult::Broken("typo".into()),
                    |spec| ConfigReadResult::Good(entry(&key, spec)),
                );
                (process.to_string(), reading)
            };
            all.iter().map(read_entry).collect()
        };
        let sandboxes = self.config.iter().map(|(name, sandbox)| match sandbox {
            SimulatedSandboxConfig::Broken => (name.to_string(), ConfigReadResult::Broken("typo".into())),
            SimulatedSandboxConfig::Good(all) => {
                (name.to_string(), ConfigReadResult::Good(entries(name, all)))
            }
        });
        ConfigReadResult::Good(sandboxes.collect())
    }

    /// Updates the reference model from the configuration, independently of the state machine.
    fn update_model(&mut self) {
        for sandbox in SANDBOXES {
            for process in ENTRIES {
                let key = format!("{sandbox}/{process}");
                match self.config.get(sandbox) {
                    Some(SimulatedSandboxConfig::Broken) => {}
                    Some(SimulatedSandboxConfig::Good(all)) => match all.get(process) {
                        Some(Some(spec)) => drop(self.expected.insert(key, *spec)),
                        Some(None) => {}
                        None => drop(self.expected.remove(&key)),
                    },
                    None => drop(self.expected.remove(&key)),
                }
            }
        }
    }

    fn read_configuration(&mut self) {
        let readings = self.readings();
        let Some(tree) = &mut self.tree else { return };
        let actions = tree.configure(&readings, self.now);
        let good = tree.last_good().into_iter();
        self.last_good = good
            .map(|(key, entry)| (key.to_string(), entry.clone()))
            .collect();
        self.update_model();
        self.execute_actions(actions);
        self.tick();
    }

    /// Simulates the start of a new `lithos_tree`. It knows only the saved configuration and the running
    /// containers.
    fn start_tree(&mut self) {
        let mut tree = ContainerSupervisionStateMachine::default();
        tree.restore(self.last_good.clone());
        // A new supervisor waits until containers that are being set up have finished their setup. It
        // therefore never takes over a container whose setup fails.
        self.containers
            .retain(|_, knot| !matches!(knot.setup, Some((_, true))));
        for (pid, knot) in &mut self.containers {
            knot.stopped_by_current_supervisor = false;
            if knot.setup.take().is_some() {
                knot.ready_at = Some(self.now + ms(300));
            }
            let found = DiscoveredContainer {
                name: knot.name.clone(),
                pid: *pid,
                json: knot.json.clone(),
                image: None,
                started: Some(knot.started),
                counts: RestartCounts::default(),
                ready: knot.ready_at.is_none().then_some(true),
                claims: knot.claims.clone(),
            };
            assert!(tree.adopt(found, self.now), "two of {}", knot.name);
        }
        self.tree = Some(tree);
        self.read_configuration();
        self.release_hung_containers();
    }

    /// Lets a simulated container that ignores stop requests exit, if its stop request came from a supervisor
    /// that has since crashed.
    ///
    /// The new supervisor does not stop or kill a container whose configuration is unknown. Without this
    /// step, such a container would hang forever.
    fn release_hung_containers(&mut self) {
        let Some(tree) = &self.tree else { return };
        for knot in self
            .containers
            .values_mut()
            .filter(|knot| knot.stop_requested_at.is_some())
        {
            let (key, index) = split_name(&knot.name).expect("a name");
            if !tree.slot(key, index).is_some_and(|slot| slot.life.is_stopping()) {
                knot.exits_at.get_or_insert(self.now + ms(1));
            }
        }
    }

    fn reload(&mut self) {
        if let Some(tree) = self.tree.take() {
            let text = serde_json::to_string(&tree).unwrap();
            self.tree = Some(serde_json::from_str(&text).unwrap());
            self.read_configuration();
        }
    }

    fn execute_actions(&mut self, actions: Vec<ContainerSupervisorAction>) {
        for action in actions {
            self.log.push(format!("{:?} {action:?}", self.now));
            match action {
                ContainerSupervisorAction::Start(instance) => self.spawn(instance),
                ContainerSupervisorAction::Stop(name) => {
                    let at = self.now + ms(self.random_below(millis(KILL_TIMEOUT)));
                    let knot = self.containers.values_mut().find(|knot| knot.name == name);
                    let knot = knot.expect("stops only what lives");
                    knot.stop_requested_at.get_or_insert(self.now);
                    knot.stopped_by_current_supervisor = true;
                    if !knot.hangs {
                        knot.exits_at.get_or_insert(at);
                    }
                    if let Some(tree) = &mut self.tree {
                        tree.record_stop_request(&name, KILL_TIMEOUT, self.now);
                    }
                }
                ContainerSupervisorAction::RestartUnhealthy(name) => panic!("{name} has not failed a check"),
                ContainerSupervisorAction::Kill(name) => {
                    let knot = self.containers.values_mut().find(|knot| knot.name == name);
                    let knot = knot.expect("kills only what lives");
                    assert!(knot.hangs, "{name} would have ended");
                    assert!(
                        knot.stop_requested_at
                            .is_some_and(|at| at + KILL_TIMEOUT < self.now)
                    );
                    knot.exits_at = Some(self.now);
                    self.killed += 1;
                }
                ContainerSupervisorAction::Clean { name, .. } => {
                    assert!(
                        !self.containers.values().any(|knot| knot.name == name),
                        "{name} lives"
                    );
                }
                ContainerSupervisorAction::Wait {
                    instance,
                    blocker: behind,
                } => {
                    let mut others = self.containers.values();
                    assert!(others.any(|knot| knot.name == behind.name), "{}", instance.name);
                    self.waited += 1;
                }
                ContainerSupervisorAction::Finish => panic!("nobody asked"),
            }
        }
    }

    fn spawn(&mut self, instance: DesiredContainerInstance) {
        assert!(
            !self.containers.values().any(|knot| knot.name == instance.name),
            "{} twice",
            instance.name
        );
        self.assert_no_directory_conflict(&instance);
        let setup = (self.now + ms(self.random_below(200)), self.random_below(10) == 0);
        self.next_pid += 1;
        let knot = SimulatedContainer {
            claims: instance.claims(),
            name: instance.name,
            json: instance.json,
            started: self.now,
            setup: Some(setup),
            ready_at: None,
            exits_at: None,
            hangs: self.random_below(8) == 0,
            stop_requested_at: None,
            stopped_by_current_supervisor: false,
        };
        self.containers.insert(self.next_pid, knot);
    }

    /// Asserts that `instance` does not start with a persistent directory that another service is about to
    /// release. A running container of another service may share the directory only if that service is still
    /// configured to use it.
    fn assert_no_directory_conflict(&mut self, instance: &DesiredContainerInstance) {
        if self.crashed.remove(&instance.name).as_ref() == Some(&instance.json) {
            return;
        }
        let version = instance.json[1..].parse().unwrap();
        let (key, _) = split_name(&instance.name).unwrap();
        for knot in self.containers.values() {
            let (other, index) = split_name(&knot.name).unwrap();
            let (existing, new) = (knot.directory(), directory_for_version(version));
            if other == key || !existing.starts_with(new) && !new.starts_with(existing) {
                continue;
            }
            let next = self.expected.get(other).map(|spec| entry(other, *spec));
            let stays = next.is_some_and(|next| next.instance(index).is_some())
                && existing.starts_with(directory_for_version(self.expected[other].0));
            assert!(
                stays,
                "{} {} starts beside {} {}, which should be {:?}\n{}",
                instance.name,
                instance.json,
                knot.name,
                knot.json,
                self.expected.get(other),
                self.log.join("\n")
            );
        }
    }

    /// Processes timers, as the supervisor does after each loop iteration.
    fn tick(&mut self) {
        if let Some(tree) = &mut self.tree {
            let actions = tree.tick(self.now);
            self.execute_actions(actions);
        }
    }

    fn send_event(&mut self, name: &str, event: ContainerLifecycleEvent) {
        self.log.push(format!("{:?} {name} {event:?}", self.now));
        let now = self.now;
        if let Some(tree) = &mut self.tree {
            let actions = tree.handle(name, event, now);
            self.execute_actions(actions);
        }
        self.tick();
    }

    /// Simulates the exit of the container with the given PID.
    fn exit_container(&mut self, pid: i32, normal: bool) {
        let Some(knot) = self.containers.remove(&pid) else {
            return;
        };
        if knot.stopped_by_current_supervisor {
            self.crashed.remove(&knot.name)
        } else {
            self.crashed.insert(knot.name.clone(), knot.json.clone())
        };
        match knot.setup {
            Some(_) => self.send_event(&knot.name, ContainerLifecycleEvent::Failed { counted: true }),
            None => self.send_event(
                &knot.name,
                ContainerLifecycleEvent::Exited(ContainerExitDetails {
                    normal,
                    ..ContainerExitDetails::FAILURE
                }),
            ),
        }
    }

    fn advance(&mut self, by: Duration) {
        let until = self.now + by;
        while let Some(at) = self.next_event_time().filter(|at| *at <= until) {
            self.now = self.now.max(at);
            self.run_due_events();
        }
        self.now = until;
    }

    fn next_event_time(&self) -> Option<MonotonicTime> {
        let containers = self.containers.values().flat_map(|knot| {
            [knot.setup.map(|(at, _)| at), knot.ready_at, knot.exits_at]
                .into_iter()
                .flatten()
        });
        containers
            .chain(
                self.tree
                    .as_ref()
                    .and_then(ContainerSupervisionStateMachine::deadline),
            )
            .min()
    }

    /// Delivers all simulated events that are due at the current time.
    fn run_due_events(&mut self) {
        for pid in self.containers.keys().copied().collect::<Vec<_>>() {
            let now = self.now;
            let Some(knot) = self.containers.get_mut(&pid) else {
                continue;
            };
            let name = knot.name.clone();
            let due = |at: Option<MonotonicTime>| at.is_some_and(|at| at <= now);
            if due(knot.exits_at) {
                self.exit_container(pid, true);
            } else if due(knot.setup.map(|(at, _)| at)) {
                match knot.setup.take() {
                    Some((_, true)) => {
                        if let Some(knot) = self.containers.remove(&pid) {
                            self.crashed.insert(knot.name, knot.json);
                        }
                        self.send_event(&name, ContainerLifecycleEvent::Failed { counted: true });
                    }
                    _ => {
                        knot.ready_at = Some(now + ms(300));
                        self.send_event(&name, ContainerLifecycleEvent::Started(pid));
                    }
                }
            } else if due(knot.ready_at) {
                knot.ready_at = None;
                self.send_event(&name, ContainerLifecycleEvent::Ready(true));
            }
        }
        self.tick();
    }
}

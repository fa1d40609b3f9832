//! A randomized test of the lifecycle state machine against a reference model in a simulation.
//!
//! After any sequence of crashes, reloads and configuration changes, exactly the configured containers must
//! be running. A name must never run twice, and no container may start in a directory that an outgoing
//! container still uses.

mod chance;

use std::collections::BTreeMap;
use std::path::Path;

use super::*;

/// The version and instance count of a simulated entry. Even versions use a rolling update.
type Said = (u32, u32);

#[derive(Clone)]
enum Sandbox {
    Broken,
    Good(BTreeMap<&'static str, Option<Said>>),
}

/// A simulated `lithos_knot` with its container.
struct Knot {
    name: String,
    json: String,
    started: u64,
    /// The time at which the setup finishes and whether it fails. `None` once the setup has finished.
    setup: Option<(u64, bool)>,
    /// The time at which the container will report readiness.
    ready: Option<u64>,
    /// The time at which the container will exit after a stop request.
    stops: Option<u64>,
    /// Whether the init process ignores stop requests.
    hangs: bool,
    /// The time of the first stop request.
    asked: Option<u64>,
    /// Whether the current supervisor process has sent a stop request.
    told: bool,
    /// The claims stored in the container's record.
    claims: Option<Claims>,
}

impl Knot {
    fn place(&self) -> &'static Path {
        place(self.json[1..].parse().unwrap())
    }
}

struct World {
    random: u64,
    now: u64,
    next_pid: i32,
    knots: BTreeMap<i32, Knot>,
    tree: Option<Lifecycle>,
    /// The saved last good configuration, which survives a supervisor crash.
    last_good: BTreeMap<String, Entry>,
    config: BTreeMap<&'static str, Sandbox>,
    /// The reference model: the expected version and instance count of each entry, updated on each
    /// configuration read.
    should: BTreeMap<String, Said>,
    log: Vec<String>,
    /// The number of init processes that had to be killed.
    killed: usize,
    /// The JSON description of each container that exited without a stop request, keyed by name.
    crashed: BTreeMap<String, String>,
    /// The number of starts that had to wait for another container.
    waited: usize,
}

const SANDBOXES: [&str; 2] = ["blue", "green"];
const ENTRIES: [&str; 2] = ["web", "job.x"];
/// The persistent directories that the versions use in turn. The last one is inside the first.
const PLACES: [&str; 3] = ["/srv/a", "/srv/b", "/srv/a/deep"];
/// The time allowed for a container to stop.
const KILL_TIMEOUT: u64 = 3000;

fn place(version: u32) -> &'static Path {
    Path::new(PLACES[version as usize % PLACES.len()])
}

fn entry(key: &str, (version, instances): Said) -> Entry {
    let instance = |index: u32| Instance {
        name: format!("{key}.{index}"),
        json: format!("v{version}"),
        image: None,
        restart_timeout: 1000,
        backoff: (version % 3 == 0).then_some(Backoff {
            max: 8000,
            jitter: 50,
        }),
        waits: version % 2 == 0,
        silent: version % 4 == 0,
        output_log: None,
        ports: Vec::new(),
        address: None,
        places: Some(vec![Place {
            path: place(version).into(),
            id: None,
        }]),
    };
    let rolling = version % 2 == 0;
    let spares = if rolling { version % 3 } else { 0 };
    Entry {
        instances: (0..instances).map(instance).collect(),
        spares: (instances..instances + spares).map(instance).collect(),
        max_unavailable: rolling.then_some((version % 4 / 2) as usize),
    }
}

impl World {
    fn new(seed: u64) -> World {
        World {
            random: seed,
            now: 1_000_000,
            next_pid: 100,
            knots: BTreeMap::new(),
            tree: None,
            last_good: BTreeMap::new(),
            config: BTreeMap::new(),
            should: BTreeMap::new(),
            log: Vec::new(),
            killed: 0,
            crashed: BTreeMap::new(),
            waited: 0,
        }
    }

    fn pick(&mut self, below: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % below
    }

    fn readings(&self) -> Readings {
        let entries = |sandbox: &str, all: &BTreeMap<&'static str, Option<Said>>| -> Entries {
            let one = |(process, said): (&&str, &Option<Said>)| {
                let key = format!("{sandbox}/{process}");
                let reading = said.map_or_else(
                    || Reading::Broken("typo".into()),
                    |said| Reading::Good(entry(&key, said)),
                );
                (process.to_string(), reading)
            };
            all.iter().map(one).collect()
        };
        let sandboxes = self.config.iter().map(|(name, sandbox)| match sandbox {
            Sandbox::Broken => (name.to_string(), Reading::Broken("typo".into())),
            Sandbox::Good(all) => (name.to_string(), Reading::Good(entries(name, all))),
        });
        Reading::Good(sandboxes.collect())
    }

    /// Updates the reference model from the configuration, independently of the state machine.
    fn model_reads(&mut self) {
        for sandbox in SANDBOXES {
            for process in ENTRIES {
                let key = format!("{sandbox}/{process}");
                match self.config.get(sandbox) {
                    Some(Sandbox::Broken) => {}
                    Some(Sandbox::Good(all)) => match all.get(process) {
                        Some(Some(said)) => drop(self.should.insert(key, *said)),
                        Some(None) => {}
                        None => drop(self.should.remove(&key)),
                    },
                    None => drop(self.should.remove(&key)),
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
        self.model_reads();
        self.act(actions);
        self.tick();
    }

    /// Starts a new supervisor from the saved configuration and the running containers only.
    fn start_tree(&mut self) {
        let mut tree = Lifecycle::new(self.random);
        tree.restore(self.last_good.clone());
        // A new supervisor waits for pending setups, so containers whose setup fails are never adopted.
        self.knots
            .retain(|_, knot| !matches!(knot.setup, Some((_, true))));
        for (pid, knot) in &mut self.knots {
            knot.told = false;
            if knot.setup.take().is_some() {
                knot.ready = Some(self.now + 300);
            }
            let found = Found {
                name: knot.name.clone(),
                pid: *pid,
                json: knot.json.clone(),
                image: None,
                started: Some(knot.started),
                ends: 0,
                ready: knot.ready.is_none().then_some(true),
                claims: knot.claims.clone(),
            };
            assert!(tree.adopt(found, self.now), "two of {}", knot.name);
        }
        self.tree = Some(tree);
        self.read_configuration();
        self.wake_forgotten();
    }

    /// Schedules the exit of containers that a crashed supervisor asked to stop but that the new supervisor
    /// is not stopping.
    ///
    /// The new supervisor leaves containers with an unknown configuration alone, so they would otherwise hang
    /// forever.
    fn wake_forgotten(&mut self) {
        let Some(tree) = &self.tree else { return };
        for knot in self.knots.values_mut().filter(|knot| knot.asked.is_some()) {
            let (key, index) = split_name(&knot.name).expect("a name");
            if !tree.slot(key, index).is_some_and(Slot::is_stopping) {
                knot.stops.get_or_insert(self.now + 1);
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

    fn act(&mut self, actions: Vec<Action>) {
        for action in actions {
            self.log.push(format!("{} {action:?}", self.now));
            match action {
                Action::Start(instance) => self.spawn(instance),
                Action::Stop(name) => {
                    let at = self.now + self.pick(KILL_TIMEOUT);
                    let knot = self.knots.values_mut().find(|knot| knot.name == name);
                    let knot = knot.expect("stops only what lives");
                    knot.asked.get_or_insert(self.now);
                    knot.told = true;
                    if !knot.hangs {
                        knot.stops.get_or_insert(at);
                    }
                    if let Some(tree) = &mut self.tree {
                        tree.told(&name, KILL_TIMEOUT, self.now);
                    }
                }
                Action::Kill(name) => {
                    let knot = self.knots.values_mut().find(|knot| knot.name == name);
                    let knot = knot.expect("kills only what lives");
                    assert!(knot.hangs, "{name} would have ended");
                    assert!(knot.asked.is_some_and(|at| at + KILL_TIMEOUT < self.now));
                    knot.stops = Some(self.now);
                    self.killed += 1;
                }
                Action::Clean { name, .. } => {
                    assert!(!self.knots.values().any(|knot| knot.name == name), "{name} lives");
                }
                Action::Wait { instance, behind } => {
                    let mut others = self.knots.values();
                    assert!(others.any(|knot| knot.name == behind.name), "{}", instance.name);
                    self.waited += 1;
                }
                Action::Finish => panic!("nobody asked"),
            }
        }
    }

    fn spawn(&mut self, instance: Instance) {
        assert!(
            !self.knots.values().any(|knot| knot.name == instance.name),
            "{} twice",
            instance.name
        );
        self.check_place(&instance);
        let setup = (self.now + self.pick(200), self.pick(10) == 0);
        self.next_pid += 1;
        let knot = Knot {
            claims: instance.claims(),
            name: instance.name,
            json: instance.json,
            started: self.now,
            setup: Some(setup),
            ready: None,
            stops: None,
            hangs: self.pick(8) == 0,
            asked: None,
            told: false,
        };
        self.knots.insert(self.next_pid, knot);
    }

    /// Asserts that any running container of another entry that shares a directory with `instance` is still
    /// configured to use that directory.
    fn check_place(&mut self, instance: &Instance) {
        if self.crashed.remove(&instance.name).as_ref() == Some(&instance.json) {
            return;
        }
        let version = instance.json[1..].parse().unwrap();
        let (key, _) = split_name(&instance.name).unwrap();
        for knot in self.knots.values() {
            let (other, index) = split_name(&knot.name).unwrap();
            let (is, new) = (knot.place(), place(version));
            if other == key || !is.starts_with(new) && !new.starts_with(is) {
                continue;
            }
            let next = self.should.get(other).map(|said| entry(other, *said));
            let stays = next.is_some_and(|next| next.instance(index).is_some())
                && is.starts_with(place(self.should[other].0));
            assert!(
                stays,
                "{} {} starts beside {} {}, which should be {:?}\n{}",
                instance.name,
                instance.json,
                knot.name,
                knot.json,
                self.should.get(other),
                self.log.join("\n")
            );
        }
    }

    /// Processes timers, as the supervisor does after each loop iteration.
    fn tick(&mut self) {
        if let Some(tree) = &mut self.tree {
            let actions = tree.tick(self.now);
            self.act(actions);
        }
    }

    fn tell(&mut self, name: &str, event: Event) {
        self.log.push(format!("{} {name} {event:?}", self.now));
        let now = self.now;
        if let Some(tree) = &mut self.tree {
            let actions = tree.handle(name, event, now);
            self.act(actions);
        }
        self.tick();
    }

    /// Simulates the exit of the container with the given PID.
    fn end(&mut self, pid: i32, normal: bool) {
        let Some(knot) = self.knots.remove(&pid) else {
            return;
        };
        match knot.told {
            false => self.crashed.insert(knot.name.clone(), knot.json.clone()),
            true => self.crashed.remove(&knot.name),
        };
        match knot.setup {
            Some(_) => self.tell(&knot.name, Event::Failed { counted: true }),
            None => self.tell(
                &knot.name,
                Event::Ended(End {
                    normal,
                    ..End::FAILURE
                }),
            ),
        }
    }

    fn advance(&mut self, by: u64) {
        let until = self.now + by;
        while let Some(at) = self.next_moment().filter(|at| *at <= until) {
            self.now = self.now.max(at);
            self.happen();
        }
        self.now = until;
    }

    fn next_moment(&self) -> Option<u64> {
        let knots = self.knots.values().flat_map(|knot| {
            [knot.setup.map(|(at, _)| at), knot.ready, knot.stops]
                .into_iter()
                .flatten()
        });
        knots
            .chain(self.tree.as_ref().and_then(Lifecycle::deadline))
            .min()
    }

    /// Delivers all simulated events that are due at the current time.
    fn happen(&mut self) {
        for pid in self.knots.keys().copied().collect::<Vec<_>>() {
            let now = self.now;
            let Some(knot) = self.knots.get_mut(&pid) else {
                continue;
            };
            let name = knot.name.clone();
            let due = |at: Option<u64>| at.is_some_and(|at| at <= now);
            if due(knot.stops) {
                self.end(pid, true);
            } else if due(knot.setup.map(|(at, _)| at)) {
                match knot.setup.take() {
                    Some((_, true)) => {
                        if let Some(knot) = self.knots.remove(&pid) {
                            self.crashed.insert(knot.name, knot.json);
                        }
                        self.tell(&name, Event::Failed { counted: true });
                    }
                    _ => {
                        knot.ready = Some(now + 300);
                        self.tell(&name, Event::Started(pid));
                    }
                }
            } else if due(knot.ready) {
                knot.ready = None;
                self.tell(&name, Event::Ready(true));
            }
        }
        self.tick();
    }
}

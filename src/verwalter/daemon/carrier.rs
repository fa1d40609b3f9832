//! Supervises the image distribution process and exchanges state with it.
//!
//! The process runs while `accept.yaml` exists, and exits with the daemon. The daemon sends it the list of
//! peers and the state of this node's roles.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

use serde_json::{json, Map, Value};

use super::activation::InstalledConfiguration;
use super::flags::Options;
use super::in_force::InForce;
use super::instances::Instances;
use super::network::Network;
use super::scheduling::Scheduling;
use crate::carrier::accept::{Rules, FILE};
use crate::carrier::lines::{Activation, Deployments, Known, Lines, Orders, Role, Settings, State};
use crate::carrier::process::{NAME, SOCKET};
use crate::carrier::{image_dir, sandbox, PORT_AFTER};
use crate::sys::calendar;
use crate::sys::monotonic::millis;
use crate::sys::poller::{Interest, Poller};
use crate::sys::process::{spawn, wait, Child, Start, WaitOptions};
use crate::verwalter::apply::RenderState;
use crate::verwalter::instances::{self, troubles, Instance, Services};
use crate::verwalter::schedule::disk;
use crate::verwalter::schedule::rollout::RolloutState;

/// Initial and maximum exponential backoff before the distribution process is restarted.
const AGAIN: (u64, u64) = (1000, 60_000);

/// Maximum time to wait for the first report of a newly started distribution process.
const EARLY: u64 = 10_000;
/// Minimum interval between updates to the distribution process. The leader of a large cluster runs its event
/// loop thousands of times per second.
const TELL: u64 = 100;
/// A deployment succeeds only after each new instance has run this long. Applications often crash
/// at the end of their startup, long after a process without a readiness check counts as ready.
const OBSERVATION_MILLIS: u64 = 20_000;
/// Maximum number of lines of a role's error message that are reported.
const LINES: usize = 4;

/// The daemon's handle to the image distribution process. It starts the process, sends it updates and keeps
/// its latest report.
pub struct Carrier {
    poller: Poller,
    token: u64,
    running: Option<Running>,
    /// A fingerprint of the change times of `accept.yaml`, the deploy keys and the sandboxes.
    files: u64,
    orders: Orders,
    tell_at: u64,
    /// Whether the distribution process may not have received the latest state yet.
    is_owed: bool,
    known: Known,
    configuration: Option<InstalledConfiguration>,
    /// The reason why the distribution process is not running although `accept.yaml` exists.
    error: Option<String>,
    start_at: u64,
    failures: u32,
}

struct Running {
    /// Whether the process has sent its first report.
    is_heard: bool,
    begun: u64,
    child: Child,
    lines: Lines,
}

impl Drop for Running {
    fn drop(&mut self) {
        // SIGKILL is safe, because the next process verifies all partially written data before using it.
        let _ = self.child.signal(libc::SIGKILL);
        let _ = wait(Some(self.child.pid), WaitOptions::default());
    }
}

impl Carrier {
    /// Creates the supervisor without starting the process.
    pub fn new(poller: &Poller, token: u64) -> Carrier {
        Carrier {
            poller: poller.clone(),
            token,
            running: None,
            files: 0,
            orders: Orders::default(),
            tell_at: 0,
            is_owed: false,
            known: Known::default(),
            configuration: None,
            error: None,
            start_at: 0,
            failures: 0,
        }
    }

    /// Starts or stops the process depending on `accept.yaml`, and detects changes to its rules. Must be
    /// called periodically.
    pub fn look(&mut self, options: &Options, now: u64) {
        if options.dry_run || !options.config.join(FILE).exists() {
            (self.running, self.error, self.files) = (None, None, 0);
            self.known = Known::default();
            return;
        }
        let files = stamp(&options.config);
        if self.running.is_some() {
            self.files = files;
            return;
        }
        if files == self.files && self.error.is_some() && self.start_at > now {
            return;
        }
        self.files = files;
        let rules = Rules::read(&settings(options));
        self.error = match rules {
            Err(why) => Some(why),
            Ok(_) if options.keys.all().is_empty() => Some(
                "accept.yaml: accepting images requires a cluster key; create /etc/orchestration.key or \
                 pass --cluster-key"
                    .into(),
            ),
            Ok(_) if now >= self.start_at => self.start(options).err().map(|e| {
                format!(
                    "cannot start the image distribution process: {e}; this node cannot receive \
                     deployments until it starts"
                )
            }),
            Ok(_) => self.error.take(),
        };
    }

    fn start(&mut self, options: &Options) -> io::Result<()> {
        let settings = serde_json::to_string(&settings(options))?;
        let (ours, its) = UnixStream::pair()?;
        let log = std::env::var_os("RUST_LOG").map(|value| ("RUST_LOG".into(), value));
        let child = spawn(&Start {
            program: Path::new("/proc/self/exe"),
            argv: &[NAME.into(), settings.into()],
            env: &log.into_iter().collect::<Vec<_>>(),
            descriptors: &[(its.as_fd(), SOCKET)],
            ignored: 0,
        })?;
        let running = Running {
            is_heard: false,
            begun: millis(),
            child,
            lines: Lines::new(ours)?,
        };
        self.poller.add(&running.lines, self.token, Interest::Read)?;
        self.running = Some(running);
        self.orders = Orders::default();
        Ok(())
    }

    /// Reads the process's latest report and sends it the current state.
    ///
    /// Returns `true` if the releases or the set of complete images on any node have changed.
    pub fn turn(
        &mut self,
        (network, in_force, instances, scheduling): (&Network, &InForce, &Instances, &Scheduling),
        said: bool,
        now: u64,
    ) -> bool {
        let Some(running) = &mut self.running else {
            return false;
        };
        let mut is_news = false;
        if said {
            match running.lines.last::<Known>() {
                Ok(Some(known)) => {
                    is_news = complete(&known) != complete(&self.known)
                        || known.versions != self.known.versions
                        || known.deployments != self.known.deployments;
                    running.is_heard = true;
                    (self.known, self.failures, self.error) = (known, 0, None);
                }
                Ok(None) => {}
                Err(_) => {
                    self.running = None;
                    self.start_at = now + (AGAIN.0 << self.failures.min(6)).min(AGAIN.1);
                    self.failures += 1;
                    self.error = Some(
                        "the image distribution process exited; see the verwalter log for the reason".into(),
                    );
                    return false;
                }
            }
        }
        let watched = self.configuration.as_ref().map(|installed| &installed.version);
        if let Some(version) = self
            .known
            .configuration
            .as_ref()
            .filter(|version| Some(*version) != watched)
        {
            let previous = self.configuration.take();
            self.configuration = Some(InstalledConfiguration::new(
                version.clone(),
                previous,
                in_force,
                now,
            ));
        }
        self.is_owed = now < self.tell_at;
        if !self.is_owed {
            self.tell_at = now + TELL;
            let orders = Orders {
                files: self.files,
                activation: self
                    .configuration
                    .as_mut()
                    .and_then(|installed| installed.report(network, scheduling, in_force, now))
                    .unwrap_or_default(),
                ..orders(network, in_force, instances, now)
            };
            if orders != self.orders {
                running.lines.send(&orders);
                self.orders = orders;
            }
        }
        self.is_owed |= !running.lines.flush();
        self.is_owed |= self
            .configuration
            .as_ref()
            .is_some_and(|installed| installed.is_new(now));
        is_news
    }

    /// Returns the time at which `turn` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<u64> {
        (self.is_owed && self.running.is_some()).then_some(self.tell_at)
    }

    /// Returns the fraction of each image that each node has, indexed by image name and node name.
    pub fn images(&self) -> &BTreeMap<String, BTreeMap<String, f64>> {
        &self.known.images
    }

    /// Returns the response for `/v1/images`: the nodes that have each image, its origin and the reason why
    /// this node retains it.
    pub fn shown(&self) -> Value {
        let shown = self.known.notes.iter().map(|(name, note)| {
            let machines = self.known.images.get(name);
            (
                name.clone(),
                json!({ "machines": machines, "version": note.version, "by": note.by, "kept": note.kept }),
            )
        });
        shown.collect()
    }

    /// Like `images`, but returns `None` while a newly started process has yet to send its first report.
    pub fn known_images(&self, now: u64) -> Option<&BTreeMap<String, BTreeMap<String, f64>>> {
        let is_early = |running: &Running| !running.is_heard && now < running.begun + EARLY;
        (!self.running.as_ref().is_some_and(is_early)).then_some(&self.known.images)
    }

    /// Returns the variables of the releases that some node can run, indexed by application and version.
    pub fn versions(&self) -> &BTreeMap<String, Map<String, Value>> {
        &self.known.versions
    }

    /// Returns the deployment order, signer type and persistent volumes of the deployed releases.
    pub fn deployments(&self) -> &Deployments {
        &self.known.deployments
    }

    /// Returns the zone of `node`, if that node has announced one.
    pub fn zone(&self, machine: &str) -> Option<String> {
        self.known.zones.get(machine).cloned()
    }

    /// Returns a warning if other users can enter an image directory.
    pub fn image_dir_warning(&self) -> Option<String> {
        let open = self.known.image_dirs.iter().filter(|dir| image_dir::is_open(dir));
        let open: Vec<String> = open.map(|dir| dir.display().to_string()).collect();
        if open.is_empty() {
            return None;
        }
        Some(format!(
            "run `chmod 700 {}` on this node; other users can enter an image-dir, so images with setuid files or \
            file capabilities are refused, and existing ones are exposed",
            open.join(" ")
            ))
    }

    /// Returns a warning if release variables are withheld from the scheduler.
    pub fn release_warning(&self) -> Option<String> {
        let releases = &self.known.restricted_releases;
        (!releases.is_empty()).then(|| releases.join("; "))
    }

    /// Returns all image distribution errors, joined into one message.
    pub fn error(&self) -> Option<String> {
        let known = self.known.errors.iter().cloned();
        let all: Vec<String> = self.error.clone().into_iter().chain(known).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }
}

fn settings(options: &Options) -> Settings {
    let mut address = options.address;
    address.set_port(address.port().saturating_add(PORT_AFTER));
    Settings {
        config: options.config.clone(),
        storage: options.storage.clone(),
        schedule: disk::path(&options.storage),
        address,
        hostname: options.hostname.clone(),
        zone: options.zone.clone(),
        cluster: options.cluster.clone(),
        key: options.key_file.clone(),
    }
}

fn orders(network: &Network, in_force: &InForce, instances: &Instances, now: u64) -> Orders {
    let wall_millis = calendar::now().unsigned_abs() * 1000;
    let machine = |id| {
        let mut address = network.address(id)?;
        address.set_port(address.port().saturating_add(PORT_AFTER));
        Some((network.peers().get(&id)?.hostname.clone(), address))
    };
    let none = BTreeMap::new();
    let [asked, given] = in_force.variables().unwrap_or([&none; 2]);
    let mut roles: BTreeMap<String, Role> = given
        .iter()
        .map(|(name, variables)| (name.clone(), Role::of([variables])))
        .collect();
    roles.retain(|_, role| !role.images.is_empty());
    let statuses = if roles.is_empty() {
        Vec::new()
    } else {
        in_force.status(now)
    };
    for status in statuses {
        if let Some(role) = roles.get_mut(&status.role) {
            role.state = state(&status.role, status.state, status.error, instances.own());
            observe(role, instances.own().get(&status.role), wall_millis);
        }
    }
    let mut needed: BTreeSet<String> = Role::of(asked.values()).images;
    needed.extend(roles.values().flat_map(|role| role.images.iter().cloned()));
    let schedule = network.exchange().last();
    let rollouts = schedule
        .into_iter()
        .flat_map(|schedule| RolloutState::all(schedule.data()));
    Orders {
        machines: network.peers().keys().filter_map(|id| machine(*id)).collect(),
        silent: instances
            .silent(network, now)
            .into_iter()
            .map(String::from)
            .collect(),
        needed,
        roles,
        // `/v1/status` has a warning for each state that cannot be decoded.
        upgrades: rollouts
            .filter_map(|(role, state)| Some((role.clone(), state.ok()?.into_summary())))
            .collect(),
        schedule: schedule
            .map(|schedule| schedule.stamp().hash.clone())
            .unwrap_or_default(),
        lacks_leader: network.lacks_leader(now),
        files: 0,
        activation: Activation::default(),
    }
}

/// Derives the health of a role from its render state and its instances.
fn state(role: &str, rendering: RenderState, error: Option<String>, instances: &Services) -> State {
    let trouble = troubles("", instances).find(|trouble| trouble.role == role);
    let mut own = instances
        .get(role)
        .into_iter()
        .flat_map(BTreeMap::values)
        .flatten();
    match (rendering, trouble, error) {
        (RenderState::Applied, Some(trouble), _) | (_, Some(trouble), Some(_)) => {
            let why = format!("{role}/{} {}", trouble.daemon, trouble.text);
            State::Fails(
                [
                    vec![why],
                    instances::log::of_role(role, instances).unwrap_or_default(),
                ]
                .concat(),
            )
        }
        (_, None, Some(error)) => State::Fails(error.lines().take(LINES).map(String::from).collect()),
        (RenderState::Applied, ..) if own.all(|instance| instance.is_ready()) => State::Runs,
        _ => State::Starts,
    }
}

/// Marks a running role whose instances have not yet run for [`OBSERVATION_MILLIS`]. An instance that
/// has failed within that time makes the role count as starting again.
fn observe(role: &mut Role, daemons: Option<&BTreeMap<String, Vec<Instance>>>, wall_millis: u64) {
    let instances = daemons.into_iter().flat_map(BTreeMap::values).flatten();
    for instance in instances.filter(|instance| wall_millis.abs_diff(instance.since) < OBSERVATION_MILLIS) {
        role.is_observed = true;
        if instance.restarts > 0 && role.state == State::Runs {
            role.state = State::Starts;
        }
    }
}

fn complete(known: &Known) -> BTreeSet<(&String, &String)> {
    let parts = known
        .images
        .iter()
        .flat_map(|(image, parts)| parts.iter().map(move |part| (image, part)));
    let whole = parts.filter(|(_, (_, part))| **part >= 1.0);
    whole.map(|(image, (machine, _))| (image, machine)).collect()
}

/// Returns a value that changes whenever `accept.yaml`, a deploy key or a sandbox file is modified.
fn stamp(config: &Path) -> u64 {
    let paths = [config.join(FILE), config.join("keys"), sandbox::DIR.into()];
    let files = paths
        .iter()
        .skip(1)
        .flat_map(std::fs::read_dir)
        .flatten()
        .flatten();
    let all = files.map(|file| file.path()).chain(paths.iter().cloned());
    let time = |path: std::path::PathBuf| {
        let stat = path.metadata().ok()?;
        Some(
            (stat.ctime() as u64)
                .wrapping_mul(1_000_003)
                .wrapping_add(stat.ctime_nsec() as u64 ^ stat.ino()),
        )
    };
    all.filter_map(time).fold(1, u64::wrapping_add)
}

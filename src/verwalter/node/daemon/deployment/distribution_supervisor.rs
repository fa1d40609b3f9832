//! Supervises the image distribution process, a child process that transfers images between nodes.
//!
//! The process runs while `accept.yaml` (the rules for accepting deployments) exists, and exits with the
//! daemon. The daemon sends the process the list of peers and the state of this node's roles (applications).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use common::daemon::journal::JOURNAL_STREAM_VARIABLE;
use common::lithos_config::master::LithosDirectories;
use common::metrics::instance::InstanceExitCause;
use serde_json::{Map, Value};
use sys::poller::{EpollInterest, EpollPoller};
use sys::process::{ChildProcess, ChildWaitOptions, ProcessSpawnOptions, spawn, wait};
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::api::{DeployedImage, DeployedImages, RoleRenderPhase};
use verwalter_model::application::variables::{APPLICATION_TEMPLATE, NETWORK_ROLE};
use verwalter_model::distribution::accept::{ACCEPT_FILE, DeployAcceptanceRules};
use verwalter_model::distribution::ipc::{
    ConfigActivationReport, DaemonToDistributionUpdate, DeployedReleaseCatalog, ImageDistributionReport,
    ImageDistributionSettings, JsonLineChannel, NodeProxyStatus, RoleHealthLevel, RoleImagesAndHealth,
    VariablesByRelease,
};
use verwalter_model::distribution::{DISTRIBUTION_PORT_OFFSET, image_dir};
use verwalter_model::instances::state::{ReportedInstanceExitCause, ReportedInstancePhase};
use verwalter_model::instances::{InstancesByRole, ServiceInstanceStatus, instance_problems, pending_checks};
use verwalter_model::schedule::roles;
use verwalter_model::schedule::rollout::RoleRolloutProgress;

use super::activation::{ConfigActivationTracker, RoleFailureTimes};
use super::active_schedule::ActiveScheduleManager;
use crate::daemon::flags::VerwalterDaemonOptions;
use crate::daemon::health::instances::InstanceHealthTracker;
use crate::daemon::membership::network::ClusterProtocolDriver;
use crate::daemon::scheduling::SchedulerDriver;
use crate::distribution::process::{DAEMON_SOCKET_FD, PROCESS_NAME};
use crate::probes::application_statuses;
use crate::proxy::caddy::served_domains;
use crate::schedule_store::disk;

/// Delay before the distribution process is restarted. It doubles with each further failure.
const INITIAL_RESTART_BACKOFF: Duration = Duration::from_secs(1);
const MAX_RESTART_BACKOFF: Duration = Duration::from_secs(60);

/// Maximum time to wait for the first report of a newly started distribution process.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between updates to the distribution process. The leader of a large cluster runs its event
/// loop thousands of times per second.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// Time for which each new instance must run before a deployment counts as successful. Without a readiness
/// check, a process counts as ready immediately, but applications often crash at the end of their startup.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(20);
/// Minimum interval between two checks of Caddy.
const PROXY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of lines of a role's error message that are reported.
const MAX_ERROR_LINES: usize = 4;

/// The daemon's handle to the image distribution process. It starts the process, sends it updates and keeps
/// its latest report.
pub struct ImageDistributionSupervisor {
    poller: EpollPoller,
    token: u64,
    process: Option<ImageDistributionChildProcess>,
    /// A hash of the change times of `accept.yaml`, the deploy key files and lithos' sandbox files. It is
    /// used to detect changes to these files.
    files_revision: u64,
    last_inputs: DaemonToDistributionUpdate,
    next_update_at: MonotonicTime,
    next_proxy_check_at: MonotonicTime,
    /// Whether the daemon may have newer cluster state than it last sent to the image distribution process.
    update_pending: bool,
    report: ImageDistributionReport,
    configuration: Option<ConfigActivationTracker>,
    role_failures: RoleFailureTimes,
    /// The reason why the image distribution process is not running although its configuration file
    /// `accept.yaml` exists.
    error: Option<String>,
    start_at: MonotonicTime,
    failures: u32,
}

struct ImageDistributionChildProcess {
    /// Whether the process has sent its first report.
    has_reported: bool,
    started_at: MonotonicTime,
    child: ChildProcess,
    channel: JsonLineChannel,
}

impl Drop for ImageDistributionChildProcess {
    fn drop(&mut self) {
        // Killing the image distribution process with SIGKILL is safe, because its successor verifies all
        // partially written data before using it.
        let _ = self.child.signal(libc::SIGKILL);
        let _ = wait(Some(self.child.pid), ChildWaitOptions::default());
    }
}

impl ImageDistributionSupervisor {
    /// Creates the supervisor without starting the process.
    pub fn new(poller: &EpollPoller, token: u64) -> ImageDistributionSupervisor {
        ImageDistributionSupervisor {
            poller: poller.clone(),
            token,
            process: None,
            files_revision: 0,
            last_inputs: DaemonToDistributionUpdate::default(),
            next_update_at: MonotonicTime::ZERO,
            next_proxy_check_at: MonotonicTime::ZERO,
            update_pending: false,
            report: ImageDistributionReport::default(),
            configuration: None,
            role_failures: RoleFailureTimes::default(),
            error: None,
            start_at: MonotonicTime::ZERO,
            failures: 0,
        }
    }

    /// Starts the image distribution process if its configuration file `accept.yaml` exists, and stops the
    /// process otherwise. Also detects changes to the deployment rules. Must be called periodically.
    pub fn check_config(&mut self, options: &VerwalterDaemonOptions, now: MonotonicTime) {
        if options.dry_run || !options.config.join(ACCEPT_FILE).exists() {
            (self.process, self.error, self.files_revision) = (None, None, 0);
            self.report = ImageDistributionReport::default();
            return;
        }
        let files = config_fingerprint(&options.config);
        if self.process.is_some() {
            self.files_revision = files;
            return;
        }
        if files == self.files_revision && self.error.is_some() && self.start_at > now {
            return;
        }
        self.files_revision = files;
        let rules = DeployAcceptanceRules::read(&settings(options));
        self.error = match rules {
            Err(reason) => Some(reason),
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

    fn start(&mut self, options: &VerwalterDaemonOptions) -> io::Result<()> {
        let settings = serde_json::to_string(&settings(options))?;
        let (daemon_socket, child_socket) = UnixStream::pair()?;
        let log =
            ["RUST_LOG", JOURNAL_STREAM_VARIABLE].map(|name| Some((name.into(), std::env::var_os(name)?)));
        let child = spawn(&ProcessSpawnOptions {
            program: Path::new("/proc/self/exe"),
            argv: &[PROCESS_NAME.into(), settings.into()],
            env: &log.into_iter().flatten().collect::<Vec<_>>(),
            descriptors: &[(child_socket.as_fd(), DAEMON_SOCKET_FD)],
            signals_to_reset: 0,
        })?;
        let running = ImageDistributionChildProcess {
            has_reported: false,
            started_at: MonotonicTime::now(),
            child,
            channel: JsonLineChannel::new(daemon_socket)?,
        };
        self.poller
            .add(&running.channel, self.token, EpollInterest::Read)?;
        self.process = Some(running);
        self.last_inputs = DaemonToDistributionUpdate::default();
        Ok(())
    }

    /// Reads the latest report from the image distribution process, and sends the process the current cluster
    /// state.
    ///
    /// Returns `true` if the scheduler must run, because the deployed releases, the configuration or the set of
    /// complete images on any node has changed.
    pub fn turn(
        &mut self,
        (network, active_schedule, instances, scheduling): (
            &ClusterProtocolDriver,
            &mut ActiveScheduleManager,
            &InstanceHealthTracker,
            &SchedulerDriver,
        ),
        is_readable: bool,
        now: MonotonicTime,
    ) -> bool {
        self.role_failures
            .update(&active_schedule.failed(), UnixTime::now());
        let Some(running) = &mut self.process else {
            return false;
        };
        let mut has_changed = false;
        if is_readable {
            match running.channel.receive_latest::<ImageDistributionReport>() {
                Ok(Some(report)) => {
                    has_changed = complete_images(&report) != complete_images(&self.report)
                        || report.versions != self.report.versions
                        || report.deployments != self.report.deployments;
                    running.has_reported = true;
                    (self.report, self.failures, self.error) = (report, 0, None);
                }
                Ok(None) => {}
                Err(_) => {
                    self.process = None;
                    let backoff = INITIAL_RESTART_BACKOFF * (1 << self.failures.min(6));
                    self.start_at = now + backoff.min(MAX_RESTART_BACKOFF);
                    self.failures += 1;
                    self.error = Some(
                        "the image distribution process exited; see the verwalter log for the reason".into(),
                    );
                    return false;
                }
            }
        }
        let scheduler = scheduling.scheduler();
        let watched = self.configuration.as_ref().map(|installed| &installed.version);
        if let Some(version) = self
            .report
            .configuration
            .as_ref()
            .filter(|version| Some(*version) != watched)
        {
            let previous = self.configuration.take();
            self.configuration = Some(ConfigActivationTracker::new(
                version.clone(),
                previous,
                self.role_failures
                    .failing_before(self.report.configuration_deployed_at),
                scheduler.stats().succeeded,
                now,
            ));
            // The new files may repair a role without changing its template or variables, for example by adding
            // its sandbox. Earlier failures must not count against them.
            active_schedule.retry_failed(now);
        }
        if let Some(installed) = &mut self.configuration {
            has_changed |= installed.observe_scheduler(scheduler.stats().succeeded, scheduler.is_running());
        }
        self.update_pending = now < self.next_update_at;
        if !self.update_pending {
            self.next_update_at = now + UPDATE_INTERVAL;
            let proxy = if now < self.next_proxy_check_at {
                self.last_inputs.proxy.clone()
            } else {
                self.next_proxy_check_at = now + PROXY_CHECK_INTERVAL;
                proxy_status(active_schedule, instances, now)
            };
            let inputs = DaemonToDistributionUpdate {
                proxy,
                files_revision: self.files_revision,
                activation: self
                    .configuration
                    .as_mut()
                    .and_then(|installed| installed.report(network, scheduling, active_schedule, now))
                    .unwrap_or_default(),
                ..collect_inputs(network, active_schedule, instances, &self.report.deployments, now)
            };
            if inputs != self.last_inputs {
                running.channel.send(&inputs);
                self.last_inputs = inputs;
            }
        }
        self.update_pending |= !running.channel.flush();
        self.update_pending |= self
            .configuration
            .as_ref()
            .is_some_and(|installed| installed.is_new(now));
        has_changed
    }

    /// Returns the time at which `turn` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        (self.update_pending && self.process.is_some()).then_some(self.next_update_at)
    }

    /// Returns the fraction of each image that each node has, indexed by image name and node name.
    pub fn images(&self) -> &BTreeMap<String, BTreeMap<String, f64>> {
        &self.report.images
    }

    /// Returns the response for `/v1/images`.
    pub fn deployed_images(&self) -> DeployedImages {
        let images = self.report.notes.iter().map(|(name, details)| {
            let image = DeployedImage {
                nodes: self.report.images.get(name).cloned(),
                details: details.clone(),
            };
            (name.clone(), image)
        });
        images.collect()
    }

    /// Returns the fraction of each image that each node has, indexed by image name and node name. Returns
    /// `None` while a newly started distribution process has not sent its first report.
    pub fn images_if_reported(&self, now: MonotonicTime) -> Option<&BTreeMap<String, BTreeMap<String, f64>>> {
        let awaits_report = |running: &ImageDistributionChildProcess| {
            !running.has_reported && now < running.started_at + FIRST_REPORT_TIMEOUT
        };
        (!self.process.as_ref().is_some_and(awaits_report)).then_some(&self.report.images)
    }

    /// Returns the template variables of each deployed release that at least one node can run.
    pub fn versions(&self) -> &VariablesByRelease {
        &self.report.versions
    }

    /// Returns metadata of the deployed releases: the order in which they were deployed, whether an owner key
    /// or a deploy key signed them, and their persistent volumes.
    pub fn deployments(&self) -> &DeployedReleaseCatalog {
        &self.report.deployments
    }

    /// Returns whether the distribution process is running and has sent a report.
    pub fn has_reported(&self) -> bool {
        self.process.as_ref().is_some_and(|running| running.has_reported)
    }

    /// Returns the zone of `node`, if that node has announced one.
    pub fn zone(&self, node: &str) -> Option<String> {
        self.report.zones.get(node).cloned()
    }

    /// Returns a warning if other users can enter an image directory.
    pub fn image_dir_warning(&self) -> Option<String> {
        let exposed = self
            .report
            .image_dirs
            .iter()
            .filter(|dir| image_dir::is_accessible_to_others(dir));
        let exposed: Vec<String> = exposed.map(|dir| dir.display().to_string()).collect();
        if exposed.is_empty() {
            return None;
        }
        Some(format!(
            "run `chmod 700 {}` on this node; other users can enter an image-dir, so images with setuid files or \
            file capabilities are refused, and existing ones are exposed",
            exposed.join(" ")
        ))
    }

    /// Returns a warning if variables of a release are withheld from the scheduler. This happens if the
    /// release was signed with a deploy key and sets variables that only an owner key may set.
    pub fn release_warning(&self) -> Option<String> {
        let releases = &self.report.restricted_releases;
        (!releases.is_empty()).then(|| releases.join("; "))
    }

    /// Returns all image distribution errors, joined into one message.
    pub fn error(&self) -> Option<String> {
        let reported = self.report.errors.iter().cloned();
        let all: Vec<String> = self.error.clone().into_iter().chain(reported).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }
}

/// Returns the address on which this node's distribution process listens.
pub fn listen_address(options: &VerwalterDaemonOptions) -> SocketAddr {
    let port = options.address.port().saturating_add(DISTRIBUTION_PORT_OFFSET);
    let mut address = options.address;
    address.set_port(port);
    address
}

fn settings(options: &VerwalterDaemonOptions) -> ImageDistributionSettings {
    ImageDistributionSettings {
        config: options.config.clone(),
        storage: options.storage.clone(),
        schedule: disk::path(&options.storage),
        address: listen_address(options),
        binds_localhost: options.mesh.is_some(),
        hostname: options.hostname.clone(),
        zone: options.zone.clone(),
        cluster: options.cluster.clone(),
        key: options.key_file.clone(),
        lithos_metrics: options.lithos.clone(),
        cantal: options.cantal,
    }
}

fn collect_inputs(
    network: &ClusterProtocolDriver,
    active_schedule: &ActiveScheduleManager,
    instances: &InstanceHealthTracker,
    catalog: &DeployedReleaseCatalog,
    now: MonotonicTime,
) -> DaemonToDistributionUpdate {
    let wall_time = UnixTime::now();
    let peer_entry = |id| {
        let mut address = network.address(id)?;
        address.set_port(address.port().saturating_add(DISTRIBUTION_PORT_OFFSET));
        Some((network.peers().get(&id)?.hostname.clone(), address))
    };
    let empty = BTreeMap::new();
    let [scheduled, applied] = active_schedule.variables().unwrap_or([&empty; 2]);
    let mut roles: BTreeMap<String, RoleImagesAndHealth> = applied
        .iter()
        .map(|(name, variables)| (name.clone(), RoleImagesAndHealth::from_variables([variables])))
        .collect();
    roles.retain(|_, role| !role.images.is_empty());
    let statuses = active_schedule.status(now);
    let local_roles = statuses.iter().map(|status| status.role.clone()).collect();
    for status in statuses {
        if let Some(role) = roles.get_mut(&status.role) {
            let application = applied
                .get(&status.role)
                .filter(|variables| roles::template(variables) == Some(APPLICATION_TEMPLATE));
            role.state = role_state(
                &status.role,
                application,
                status.state,
                status.error,
                instances.local_instances(),
            );
            let services = instances.local_instances().get(&status.role);
            observe(role, services, wall_time);
            role.pending_checks = services.map(pending_checks).unwrap_or_default();
            role.oom_kills = instances.oom_kills(&status.role);
        }
    }
    let mut needed: BTreeSet<String> = RoleImagesAndHealth::from_variables(scheduled.values()).images;
    needed.extend(roles.values().flat_map(|role| role.images.iter().cloned()));
    let schedule = network.exchange().last();
    let rollouts = schedule
        .into_iter()
        .flat_map(|schedule| RoleRolloutProgress::all(schedule.data()));
    let mut local_instances = instances
        .local_instances()
        .values()
        .flat_map(BTreeMap::values)
        .flatten();
    DaemonToDistributionUpdate {
        has_unknown_instances: local_instances
            .any(|instance| instance.state == ReportedInstancePhase::Unknown),
        peers: network.peers().keys().filter_map(|id| peer_entry(*id)).collect(),
        unreachable_nodes: instances
            .unreachable_nodes(network, now)
            .into_iter()
            .map(String::from)
            .collect(),
        needed_images: needed,
        local_roles,
        roles,
        // Skip each role (application) whose rollout state in the schedule cannot be decoded. `/v1/status`
        // shows a warning for these roles.
        rollouts: rollouts
            .filter_map(|(role, state)| Some((role.clone(), state.ok()?.into_summary())))
            .collect(),
        application_status: schedule
            .map(|schedule| {
                application_statuses(schedule.data(), &catalog.applications, instances.problems())
            })
            .unwrap_or_default(),
        former_data_nodes: schedule
            .map(|schedule| verwalter_model::application::status::former_data_nodes(schedule.data()))
            .unwrap_or_default(),
        schedule: schedule
            .map(|schedule| schedule.stamp().hash.clone())
            .unwrap_or_default(),
        no_leader_reason: network.no_leader_error(now),
        write_quorum: network.election().write_quorum(),
        monitoring_gaps: network.monitoring_gaps(),
        files_revision: 0,
        activation: ConfigActivationReport::default(),
        proxy: None,
    }
}

fn proxy_status(
    active_schedule: &ActiveScheduleManager,
    instances: &InstanceHealthTracker,
    now: MonotonicTime,
) -> Option<NodeProxyStatus> {
    let mut roles = active_schedule.status(now).into_iter();
    let served = match roles.find(|status| status.role == NETWORK_ROLE)?.error {
        // After a failed reload, the Caddyfile is not the configuration that Caddy runs.
        Some(error) => Err(format!(
            "role {NETWORK_ROLE} fails: {}",
            error.lines().next().unwrap_or_default()
        )),
        None => served_domains(),
    };
    Some(NodeProxyStatus {
        error: served.as_ref().err().cloned(),
        domains: served.unwrap_or_default(),
        unverified_domains: instances.unverified_domains().clone(),
    })
}

/// Derives the health of a role (application) on this node from the result of rendering its templates and
/// from the status of its instances. `application` has the role's variables if the role is an application.
fn role_state(
    role: &str,
    application: Option<&Map<String, Value>>,
    rendering: RoleRenderPhase,
    error: Option<String>,
    instances: &InstancesByRole,
) -> RoleHealthLevel {
    let is_application = application.is_some();
    let problem = instance_problems("", instances).find(|problem| problem.role == role);
    // If lithos has refused an application's release, the instances still belong to the previous one. A custom
    // template may instead fail because it waits for its own instances.
    let problem = problem.filter(|_| !is_application || error.is_none());
    let mut role_instances = instances
        .get(role)
        .into_iter()
        .flat_map(BTreeMap::values)
        .flatten();
    let lacks_instances =
        role_instances.clone().next().is_none() && application.is_some_and(roles::has_instances);
    match (rendering, problem, error) {
        (RoleRenderPhase::Applied, Some(problem), _) | (_, Some(problem), Some(_)) => {
            let mut reason = format!("{role}/{} {}", problem.daemon, problem.text);
            let success = Some(ReportedInstanceExitCause::Reported(InstanceExitCause::Code(0)));
            let failing = instances
                .get(role)
                .and_then(|services| services.get(&problem.daemon));
            if is_application
                && failing
                    .into_iter()
                    .flatten()
                    .any(|instance| instance.crashes && instance.cause == success)
            {
                reason += "; if it should run only once per release, list it under `jobs` in the deploy file";
            }
            RoleHealthLevel::Failing(
                [
                    vec![reason],
                    crate::host::instance_log::read_failure_lines(role, instances).unwrap_or_default(),
                ]
                .concat(),
            )
        }
        (_, None, Some(error)) => {
            RoleHealthLevel::Failing(error.lines().take(MAX_ERROR_LINES).map(String::from).collect())
        }
        (RoleRenderPhase::Applied, ..)
            if !lacks_instances && role_instances.all(|instance| instance.is_ready()) =>
        {
            RoleHealthLevel::Running
        }
        _ => RoleHealthLevel::Starting,
    }
}

/// Sets `role.is_observed` if an instance of the role has run for less than [`OBSERVATION_PERIOD`], and is
/// therefore not yet considered stable. If such an instance has also been restarted after a failure, a
/// running role is reported as starting.
fn observe(
    role: &mut RoleImagesAndHealth,
    daemons: Option<&BTreeMap<String, Vec<ServiceInstanceStatus>>>,
    now: UnixTime,
) {
    let instances = daemons.into_iter().flat_map(BTreeMap::values).flatten();
    let is_recent = |since: UnixTime| since < now + OBSERVATION_PERIOD && now < since + OBSERVATION_PERIOD;
    for instance in instances.filter(|instance| is_recent(instance.since)) {
        role.is_observed = true;
        if instance.restarts > 0 && role.state == RoleHealthLevel::Running {
            role.state = RoleHealthLevel::Starting;
        }
    }
}

fn complete_images(report: &ImageDistributionReport) -> BTreeSet<(&String, &String)> {
    let fractions = report
        .images
        .iter()
        .flat_map(|(image, by_node)| by_node.iter().map(move |entry| (image, entry)));
    let complete = fractions.filter(|(_, (_, fraction))| **fraction >= 1.0);
    complete.map(|(image, (node, _))| (image, node)).collect()
}

/// Returns a value that changes whenever `accept.yaml`, a deploy key file or one of lithos' sandbox files is
/// modified.
fn config_fingerprint(config: &Path) -> u64 {
    let paths = [
        config.join(ACCEPT_FILE),
        config.join("keys"),
        LithosDirectories::of_this_host().sandboxes,
    ];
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_application_without_its_scheduled_instances_is_not_running() {
        for (count, expected) in [(2, RoleHealthLevel::Starting), (0, RoleHealthLevel::Running)] {
            let variables = json!({"daemons": {"web": {"instances": count}}});
            let state = role_state(
                "shop",
                variables.as_object(),
                RoleRenderPhase::Applied,
                None,
                &InstancesByRole::new(),
            );
            assert_eq!(state, expected);
        }
    }

    #[test]
    fn only_the_checks_of_new_instances_are_pending() {
        let services = json!({
            "web": [{"state": "ready"}, {"state": "starting", "check": "no port"}],
            "db": [{"state": "unhealthy", "check": "timeout"}],
            "worker": [{"state": "starting", "crashes": true, "check": "no port"}],
        });
        let checks = pending_checks(&serde_json::from_value(services).unwrap());
        assert_eq!(json!(checks), json!({"web": "no port"}));
    }

    #[test]
    fn an_application_reports_the_error_of_its_own_release() {
        let headline = |cause: &str, error: Option<&str>| {
            let instances =
                json!({"shop": {"web": [{"state": "restarting", "crashes": true, "cause": cause}]}});
            let instances = serde_json::from_value(instances).unwrap();
            match role_state(
                "shop",
                Some(&Map::new()),
                RoleRenderPhase::Applied,
                error.map(String::from),
                &instances,
            ) {
                RoleHealthLevel::Failing(lines) => lines[0].clone(),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(headline("exit code 1", Some("no mount point")), "no mount point");
        assert!(!headline("exit code 1", None).contains("`jobs`"));
        assert!(headline("exit code 0", None).contains("`jobs`"));
    }
}

//! Initializes the supervisor from the command line, on a first start, after a reload or after a crash.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use common::daemon::handover::claim;
use common::daemon::journal::DaemonLogger;
use common::daemon::pid_file::PidFile;
use common::daemon::{executable, metric_files, service_manager};
use sys::cgroup::{CgroupDetectionOptions, CgroupManager};
use sys::crash;
use sys::poll::SignalReceiver;
use sys::process::{self, close_from};
use sys::time::MonotonicTime;

use super::{NodeContainerSupervisor, cgroup_placement};
use crate::config::LithosMasterConfig;
use crate::freeze;
use crate::policy;
use crate::running::{KNOT_PROCESS_NAME, TREE_PROCESS_NAME};
use crate::tree::configuration::BackgroundConfigLoader;
use crate::tree::configuration::read::LoadedNodeConfig;
use crate::tree::containers::ContainerManager;
use crate::tree::containers::cleanup::ContainerCleaner;
use crate::tree::containers::launcher::LithosKnotLauncher;
use crate::tree::containers::records::ContainerRecordStore;
use crate::tree::finished_store::FinishedInstanceStore;
use crate::tree::freeze_server::FreezeServer;
use crate::tree::job_store::JobRunStore;
use crate::tree::lifecycle::ContainerSupervisionStateMachine;
use crate::tree::metrics::{self, SupervisorMetricsPublisher};
use crate::tree::options::{self, TreeOptions};
use crate::tree::output_logs::LogMaintenanceScheduler;
use crate::tree::takeover::handover::{self, SupervisorReexecSnapshot};
use crate::tree::{restart_requests, switch_requests, takeover};
use crate::{boot_delay, init, log};

/// The signals that the event loop handles.
const HANDLED_SIGNALS: [i32; 10] = [
    libc::SIGCHLD,
    libc::SIGTERM,
    libc::SIGINT,
    libc::SIGHUP,
    libc::SIGQUIT,
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGPWR,
    restart_requests::SIGNAL,
    switch_requests::SIGNAL,
];

/// The maximum time that removing one container's state directory may block the event loop.
const STATE_REMOVAL_TIME_LIMIT: Duration = Duration::from_millis(20);
/// The environment variable that tells the supervisor that it has re-executed itself after a crash.
pub const AFTER_FAULT_ENV_VAR: &str = "LITHOS_AFTER_FAULT";

/// The exit code and message of an error that prevents the supervisor from starting.
pub type FatalStartupError = (i32, String);

/// Initializes this process as the node's supervisor and takes over any running containers.
pub fn start(options: &TreeOptions) -> Result<NodeContainerSupervisor, FatalStartupError> {
    let fatal = |text: String| (1, text);
    let (state, handover_error) = match handover::receive() {
        Ok(state) => (state, None),
        Err(e) => (None, Some(e)),
    };
    if state.is_none() {
        // Close inherited file descriptors, which the supervisor would otherwise keep open indefinitely. The
        // supervisor has not opened any of its own yet.
        close_from(3).map_err(|e| {
            fatal(format!(
                "cannot close inherited file descriptors: {e}; the supervisor cannot start; this is \
             probably a bug, please report it"
            ))
        })?;
    }
    let signals = SignalReceiver::with_hangup(&HANDLED_SIGNALS).map_err(|e| {
        fatal(format!(
            "cannot set up signal handling: {e}; check the limits on open files and memory"
        ))
    })?;
    if !nix::unistd::geteuid().is_root() {
        return Err(fatal("lithos_tree must be run as root".into()));
    }
    // When the supervisor runs as PID 1, `/proc` is not mounted until this call.
    let init_warnings = if init::is_pid1() {
        init::set_up()
    } else {
        Vec::new()
    };
    let program = executable::current_path().map_err(fatal)?;
    recover_from_faults(&program).map_err(|e| {
        fatal(format!(
            "cannot set up signal handling: {e}; check the limits on open files and memory"
        ))
    })?;
    let loaded = options::load(&options.master, state.as_ref()).map_err(fatal)?;
    let missing = ensure_prerequisites(&loaded.master, state.is_some())?;
    // A reload re-executes the supervisor and passes its state in a file descriptor. Detect a reload by the
    // environment variable that names this descriptor, because the state itself may be unreadable.
    let is_first = std::env::var_os(handover::STATE_FD).is_none();
    let metrics = loaded.master.runtime_dir.join("metrics");
    let metrics = metric_files::resolve_base_path(&program, &metrics, is_first);
    let journal = open_journal(&loaded.master, options);
    let pid_file = acquire_pid_file(&loaded.master, state.as_ref()).map_err(fatal)?;
    init_warnings.iter().for_each(|warning| journal.warn(warning));
    if let Err(e) = log::umask::publish(&loaded.master.runtime_dir) {
        journal.error(&format!(
            "cannot save the umask for log files, so `lithos cmd` may create logs with other permissions: \
             {e}; check free space and permissions in runtime-dir (default /run/lithos)"
        ));
    }
    let problems = handover_error.iter().chain(&missing);
    problems.for_each(|problem| journal.error(problem));
    let cleaner = ContainerCleaner {
        state: loaded.master.state_dir(),
        scratch: loaded.master.scratch_dir.clone(),
        cgroups: set_up_cgroups(&loaded.master, state.is_some(), &journal).map_err(fatal)?,
        removal_time_limit: Some(STATE_REMOVAL_TIME_LIMIT),
        removers: Vec::new(),
    };
    let launcher = LithosKnotLauncher {
        knot: program.with_file_name(KNOT_PROCESS_NAME),
        master: loaded.path.clone(),
        log: options.log.clone(),
        die_with_tree: options.die_with_tree,
        ignored_signals: process::ignored_signals(),
    };
    let records = ContainerRecordStore::new(&loaded.master.runtime_dir);
    raise_descriptor_limit();
    let mut supervisor = NodeContainerSupervisor {
        lifecycle: ContainerSupervisionStateMachine::default(),
        containers: ContainerManager::new(launcher, records, cleaner),
        config_loader: BackgroundConfigLoader::default(),
        boot_delay_end: None,
        next_timer_at: None,
        removed_entries: Default::default(),
        freezes: FreezeServer::default(),
        jobs: JobRunStore::open(&loaded.master.processes_dir(&loaded.path)),
        finished_instances: FinishedInstanceStore::new(&loaded.master.processes_dir(&loaded.path)),
        logs: LogMaintenanceScheduler::default(),
        publisher: SupervisorMetricsPublisher::new(metrics),
        master_file: loaded,
        program,
        pid_file,
        journal,
        signals,
        memory_release_pending: true,
        finished: false,
        shutdown_signal: libc::SIGPWR,
        has_unreaped_children: false,
    };
    supervisor.take_over(state);
    service_manager::notify_ready();
    Ok(supervisor)
}

/// Implements `lithos_tree --check`. The sandbox files (per-application settings) are not checked, because
/// one invalid file must not prevent the other applications from starting.
pub fn check(master: &Path) -> Result<(), FatalStartupError> {
    let loaded = options::load(master, None).map_err(|text| (1, text))?;
    ensure_prerequisites(&loaded.master, false).map(drop)
}

/// Creates the supervisor's directories and checks that the configured `devfs-dir` directory and the
/// `lithos_knot` executable exist.
///
/// `reloaded` means that the supervisor has re-executed itself, which cannot be undone. In that case problems
/// are not fatal and are returned as log messages. A missing directory or executable may also reappear before
/// it is needed.
fn ensure_prerequisites(
    master: &LithosMasterConfig,
    reloaded: bool,
) -> Result<Vec<String>, FatalStartupError> {
    if !master.devfs_dir.is_dir() && !reloaded {
        let dir = master.devfs_dir.display();
        return Err((
            1,
            format!("devfs-dir {dir} does not exist; run lithos mkdev {dir}"),
        ));
    }
    let mut missing = Vec::new();
    for (code, result) in [
        (1, options::make_directories(master)),
        (127, executable::sibling(KNOT_PROCESS_NAME).map(|_| Vec::new())),
    ] {
        match result {
            Ok(warnings) => missing.extend(warnings),
            Err(e) if reloaded => missing.push(e),
            Err(e) => return Err((code, e)),
        }
    }
    Ok(missing)
}

fn recover_from_faults(program: &Path) -> std::io::Result<()> {
    let argv: Vec<_> = std::env::args_os().collect();
    let inherited =
        std::env::vars_os().filter(|(name, _)| name != handover::STATE_FD && name != AFTER_FAULT_ENV_VAR);
    let env: Vec<_> = inherited
        .chain([(AFTER_FAULT_ENV_VAR.into(), "1".into())])
        .map(|(mut name, value)| {
            name.push("=");
            name.push(value);
            name
        })
        .collect();
    crash::restart_on_fatal_signals(program, &argv, &env)
}

/// Opens the supervisor's log. Falls back to standard error if that fails, for example on a full or read-only
/// disk.
fn open_journal(master: &LithosMasterConfig, options: &TreeOptions) -> DaemonLogger {
    let path = master.log_file();
    let level = options.log.level.as_deref().unwrap_or(&master.log_level);
    let opened = log::umask::with_log_file_umask(|| DaemonLogger::open(&path, level, options.log.stderr));
    let journal = opened.unwrap_or_else(|e| {
        let journal = DaemonLogger::stderr(level, true);
        journal.error(&format!("cannot open log {}: {e}", path.display()));
        journal
    });
    journal
        .with_syslog(log::syslog(master, &format!("[{}]", std::process::id())))
        .with_journald()
}

fn acquire_pid_file(
    master: &LithosMasterConfig,
    state: Option<&SupervisorReexecSnapshot>,
) -> Result<PidFile, String> {
    let path = master.runtime_dir.join("master.pid");
    match state.and_then(|state| PidFile::inherit(claim(Some(state.pid_file))?, TREE_PROCESS_NAME)) {
        Some(held) => held.ensure_locked_at(&path),
        None => PidFile::acquire(&path, TREE_PROCESS_NAME),
    }
}

/// Sets up and enters the supervisor's cgroup, if one is configured. An error is fatal on the first start and
/// is only logged after a reload.
fn set_up_cgroups(
    master: &LithosMasterConfig,
    reloaded: bool,
    journal: &DaemonLogger,
) -> Result<Option<CgroupManager>, String> {
    let Some(name) = &master.cgroup_name else {
        return Ok(None);
    };
    let options = CgroupDetectionOptions {
        name,
        controllers: &master.cgroup_controllers,
        tree_pid: None,
    };
    let entered = cgroup_placement::detect(&options).and_then(|groups| groups.enter().map(|()| groups));
    match entered {
        Ok(groups) => Ok(Some(groups)),
        Err(e) if reloaded => {
            journal.error(&format!(
                "cannot set up cgroups: {e}; the supervisor keeps running, but cannot remove the cgroups of \
                 exited containers until you fix this and reload it"
            ));
            Ok(None)
        }
        // These errors come with their own, more specific advice.
        Err(e)
            if matches!(
                e.kind(),
                std::io::ErrorKind::InvalidInput | std::io::ErrorKind::ResourceBusy
            ) =>
        {
            Err(format!("cannot set up cgroups: {e}"))
        }
        Err(e) => Err(format!(
            "cannot set up cgroups: {e}; make /sys/fs/cgroup writable for lithos, or set cgroup-name: \
             null in the master file to run without cgroups"
        )),
    }
}

/// Raises the limit on open files.
///
/// The supervisor needs several file descriptors for each container that it starts or adopts. The total can
/// exceed both the usual soft limit and the inherited hard limit. Without free descriptors, the supervisor
/// could not monitor a container.
fn raise_descriptor_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        // Root may raise the hard limit, too.
        let candidates = [hard.max(policy::DEFAULT_HARD_FILENO_LIMIT), hard];
        let _ = candidates
            .into_iter()
            .find(|limit| setrlimit(Resource::RLIMIT_NOFILE, *limit, *limit).is_ok());
    }
}

impl NodeContainerSupervisor {
    /// Takes over the running containers and starts loading the configuration. Configured containers that are
    /// not running are started once the configuration is loaded.
    fn take_over(&mut self, state: Option<SupervisorReexecSnapshot>) {
        let reloaded = state.is_some();
        match state {
            Some(state) => {
                let SupervisorReexecSnapshot {
                    lifecycle,
                    containers: lives,
                    sockets,
                    log_watch,
                    jobs,
                    ..
                } = state;
                self.logs.growth.inherit(log_watch);
                self.lifecycle = lifecycle;
                self.jobs.inherit(jobs);
                self.lifecycle.restore_started_jobs(self.jobs.started_jobs());
                self.jobs
                    .recover(self.containers.records(), |name| lives.contains_key(name));
                for (name, pid) in self.containers.inherit(lives, sockets, &self.journal) {
                    self.write_record(&name, pid);
                }
            }
            None => self.adopt(),
        }
        match self.finished_instances.load() {
            Ok(finished) => self.lifecycle.restore_finished_instances(finished),
            Err(e) => self.journal.error(&e),
        }
        self.lifecycle.counters.restarts += 1;
        self.reap();
        let alive: BTreeSet<String> = self.lifecycle.alive().map(|(name, _)| name).collect();
        self.containers.remove_orphans(&alive, &self.journal);
        if std::env::var_os(AFTER_FAULT_ENV_VAR).is_some() && !reloaded {
            self.resume_after_crash()
        } else {
            self.start_config_load()
        }
        self.publish_metrics();
    }

    /// Adopts the running containers on a first start or after a previous supervisor died.
    fn adopt(&mut self) {
        // The previous supervisor may have died during a snapshot.
        if let Some(cgroups) = self.containers.cgroups() {
            freeze::thaw_containers(cgroups, "");
        }
        let runtime = &self.master_file.master.runtime_dir;
        if let Err(e) = boot_delay::record_supervisor_start(runtime) {
            self.journal.warn(&format!(
                "{e}; boot delays may end early, so check free space and permissions in runtime-dir"
            ));
        }
        let (lifecycle, containers) = (&mut self.lifecycle, &mut self.containers);
        lifecycle.restore_started_jobs(self.jobs.started_jobs());
        takeover::restore(lifecycle, runtime, &self.journal);
        let knot = self.program.with_file_name(KNOT_PROCESS_NAME);
        for (name, pid) in takeover::adopt(
            lifecycle,
            containers,
            &mut self.jobs,
            &self.master_file.path,
            &knot,
            &self.journal,
        ) {
            self.write_record(&name, pid);
        }
        self.lifecycle.init_entry_counters();
        self.publisher.set_releases(self.lifecycle.instance_releases());
        let names = metrics::instance_names(self.lifecycle.instance_statuses());
        if let Err(e) = self
            .publisher
            .restore_counters(&mut self.lifecycle.counters, names)
        {
            self.journal.error(&e);
        }
    }

    /// Resumes with the last valid configuration after the supervisor has crashed. The configuration files
    /// are not read until the next reload, because reading them may have caused the crash.
    fn resume_after_crash(&mut self) {
        let reason = "lithos_tree crashed and restarted with its last good configuration; reload it to read the \
         configuration files again";
        self.apply_config(Some((
            LoadedNodeConfig::broken(reason.into()),
            MonotonicTime::now(),
        )));
    }
}

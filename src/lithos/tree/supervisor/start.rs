//! Initializes the supervisor from the command line, on a first start, after a reload or after a crash.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Supervisor;
use crate::cli::Parsed;
use crate::daemon::handover::claim;
use crate::daemon::journal::Journal;
use crate::daemon::pid_file::PidFile;
use crate::daemon::{metric_files, program};
use crate::lithos::config::Master;
use crate::lithos::policy;
use crate::lithos::running::{KNOT, TREE};
use crate::lithos::tree::configuration::read::Configuration;
use crate::lithos::tree::configuration::Reader;
use crate::lithos::tree::containers::launcher::Launcher;
use crate::lithos::tree::containers::leftovers::Leftovers;
use crate::lithos::tree::containers::records::Records;
use crate::lithos::tree::containers::Containers;
use crate::lithos::tree::lifecycle::Lifecycle;
use crate::lithos::tree::metrics::{self, Publisher};
use crate::lithos::tree::options::{self, Opt};
use crate::lithos::tree::output_logs::OutputLogs;
use crate::lithos::tree::takeover;
use crate::lithos::tree::takeover::handover::{self, State};
use crate::lithos::{init, log};
use crate::sys::cgroup::{Cgroups, Options};
use crate::sys::poll::Signals;
use crate::sys::process::{self, close_from};
use crate::sys::{crash, monotonic};

/// The signals that the event loop handles.
const SIGNALS: [i32; 8] = [
    libc::SIGCHLD,
    libc::SIGTERM,
    libc::SIGINT,
    libc::SIGHUP,
    libc::SIGQUIT,
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGPWR,
];

/// The maximum time that removing one container's state directory may block the event loop.
const PATIENCE: Duration = Duration::from_millis(20);
/// The environment variable that indicates that the previous program crashed.
pub const AFTER_FAULT: &str = "LITHOS_AFTER_FAULT";

/// The exit code and message of an error that prevents the supervisor from starting.
pub type Fatal = (i32, String);

/// Initializes this process as the node's supervisor and takes over any running containers.
pub fn start(parsed: &Parsed<Opt>) -> Result<Supervisor, Fatal> {
    let fatal = |text: String| (1, text);
    let (state, remark) = match handover::receive() {
        Ok(state) => (state, None),
        Err(e) => (None, Some(e)),
    };
    if state.is_none() {
        // Close inherited descriptors, which the supervisor would otherwise keep open indefinitely. It has
        // not opened any of its own yet.
        close_from(3).map_err(|e| {
            fatal(format!(
                "cannot close inherited file descriptors: {e}; the supervisor cannot start; this is \
             probably a bug, please report it"
            ))
        })?;
    }
    let signals = Signals::with_hangup(&SIGNALS).map_err(|e| {
        fatal(format!(
            "cannot set up signal handling: {e}; check the limits on open files and memory"
        ))
    })?;
    if !nix::unistd::geteuid().is_root() {
        return Err(fatal("lithos_tree must be run as root".into()));
    }
    // When the supervisor runs as PID 1, `/proc` is not mounted until this call.
    let begun = if init::is_first() {
        init::begin()
    } else {
        Vec::new()
    };
    let program = program::own().map_err(fatal)?;
    recover_from_faults(&program).map_err(|e| {
        fatal(format!(
            "cannot set up signal handling: {e}; check the limits on open files and memory"
        ))
    })?;
    let loaded = options::load(parsed, state.as_ref()).map_err(fatal)?;
    let missing = require(&loaded.master, state.is_some())?;
    // Use the environment variable to distinguish a reload from a first start, because the handover state may
    // be unreadable.
    let is_first = std::env::var_os(handover::STATE_FD).is_none();
    let metrics = loaded.master.runtime_dir.join("metrics");
    let metrics = metric_files::place(&program, &metrics, is_first);
    let journal = journal(&loaded.master, parsed);
    let pid_file = pid_file(&loaded.master, state.as_ref()).map_err(fatal)?;
    begun.iter().for_each(|remark| journal.warn(remark));
    if let Err(e) = log::umask::publish(&loaded.master.runtime_dir) {
        journal.error(&format!(
            "cannot save the log umask for lithos cmd: {e}; log files that lithos cmd creates may get \
             different permissions, so check free space and permissions in runtime-dir"
        ));
    }
    let problems = remark.iter().chain(&missing);
    problems.for_each(|problem| journal.error(problem));
    let leftovers = Leftovers {
        state: loaded.master.state_dir(),
        cgroups: cgroups(&loaded.master, state.is_some(), &journal).map_err(fatal)?,
        patience: Some(PATIENCE),
        removers: Vec::new(),
    };
    let launcher = launcher(parsed, program.with_file_name(KNOT), &loaded.path);
    let records = Records::new(&loaded.master.runtime_dir);
    raise_descriptor_limit();
    let mut supervisor = Supervisor {
        lifecycle: Lifecycle::new(u64::from(std::process::id()) ^ monotonic::millis()),
        containers: Containers::new(launcher, records, leftovers),
        reader: Reader::default(),
        logs: OutputLogs::default(),
        publisher: Publisher::new(metrics),
        loaded,
        program,
        pid_file,
        journal,
        signals,
        settling: true,
        finished: false,
        asked: libc::SIGPWR,
        more_ended: false,
    };
    supervisor.take_over(state);
    Ok(supervisor)
}

/// Implements `--check`. Sandboxes are not checked, because a broken sandbox must not keep the others from starting.
pub fn check(parsed: &Parsed<Opt>) -> Result<(), Fatal> {
    let loaded = options::load(parsed, None).map_err(|text| (1, text))?;
    require(&loaded.master, false).map(drop)
}

/// Creates the required directories and checks that `devfs-dir` and `lithos_knot` exist.
///
/// A reload cannot be undone, so after a reload failures are returned as messages for the log. The missing
/// item may reappear before it is needed.
fn require(master: &Master, reloaded: bool) -> Result<Vec<String>, Fatal> {
    if !master.devfs_dir.is_dir() && !reloaded {
        let dir = master.devfs_dir.display();
        return Err((
            1,
            format!("devfs-dir {dir} does not exist; run lithos mkdev {dir}"),
        ));
    }
    let mut missing = Vec::new();
    for (code, done) in [
        (1, options::make_directories(master)),
        (127, program::sibling(KNOT).map(|_| Vec::new())),
    ] {
        match done {
            Ok(remarks) => missing.extend(remarks),
            Err(e) if reloaded => missing.push(e),
            Err(e) => return Err((code, e)),
        }
    }
    Ok(missing)
}

fn recover_from_faults(program: &Path) -> std::io::Result<()> {
    let argv: Vec<_> = std::env::args_os().collect();
    let kept = std::env::vars_os().filter(|(name, _)| name != handover::STATE_FD && name != AFTER_FAULT);
    let env: Vec<_> = kept
        .chain([(AFTER_FAULT.into(), "1".into())])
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
fn journal(master: &Master, parsed: &Parsed<Opt>) -> Journal {
    let path = master.log_file();
    let level = parsed.last(Opt::LogLevel).unwrap_or(&master.log_level);
    let opened = log::umask::with(|| Journal::open(&path, level, parsed.has(Opt::LogStderr)));
    let journal = opened.unwrap_or_else(|e| {
        let journal = Journal::stderr(level, true);
        journal.error(&format!("cannot open log {}: {e}", path.display()));
        journal
    });
    journal.with_syslog(log::syslog(master, &format!("[{}]", std::process::id())))
}

fn pid_file(master: &Master, state: Option<&State>) -> Result<PidFile, String> {
    let path = master.runtime_dir.join("master.pid");
    match state.and_then(|state| PidFile::inherit(claim(Some(state.pid_file))?, TREE)) {
        Some(held) => held.stay_at(&path),
        None => PidFile::take(&path, TREE),
    }
}

fn launcher(parsed: &Parsed<Opt>, knot: PathBuf, master: &Path) -> Launcher {
    let mut options = Vec::new();
    if parsed.has(Opt::LogStderr) {
        options.push("--log-stderr".to_string());
    }
    if let Some(level) = parsed.last(Opt::LogLevel) {
        options.extend(["--log-level".to_string(), level.to_string()]);
    }
    Launcher {
        knot,
        master: master.to_path_buf(),
        options,
        die_with_tree: parsed.has(Opt::DieWithTree),
        ignored: process::ignored_signals(),
    }
}

/// Sets up and enters the supervisor's cgroup, if one is configured. An error is fatal on the first start and
/// is only logged after a reload.
fn cgroups(master: &Master, running: bool, journal: &Journal) -> Result<Option<Cgroups>, String> {
    let Some(name) = &master.cgroup_name else {
        return Ok(None);
    };
    let options = Options {
        name,
        controllers: &master.cgroup_controllers,
        tree: None,
    };
    let entered = Cgroups::detect(&options).and_then(|groups| groups.enter().map(|()| groups));
    match entered {
        Ok(groups) => Ok(Some(groups)),
        Err(e) if running => {
            journal.error(&format!(
                "cannot set up cgroups: {e}; the supervisor keeps running, but cannot remove the cgroups of \
                 exited containers until you fix this and reload it"
            ));
            Ok(None)
        }
        Err(e) => Err(format!(
            "cannot set up cgroups: {e} (to run without cgroups, set cgroup-name: null in the master file)"
        )),
    }
}

/// Raises the limit on open files.
///
/// Each starting or adopted container needs several descriptors, and the total can exceed both the usual soft
/// limit and the inherited hard limit. A container for which no descriptor is available would go
/// unsupervised.
fn raise_descriptor_limit() {
    use nix::sys::resource::{getrlimit, setrlimit, Resource};
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        // Root may raise the hard limit, too.
        let wanted = [hard.max(policy::MOST_FILENO), hard];
        let _ = wanted
            .into_iter()
            .find(|limit| setrlimit(Resource::RLIMIT_NOFILE, *limit, *limit).is_ok());
    }
}

impl Supervisor {
    /// Takes over the running containers and starts loading the configuration, which starts any missing
    /// containers.
    fn take_over(&mut self, state: Option<State>) {
        let reloaded = state.is_some();
        match state {
            Some(state) => {
                let State {
                    lifecycle,
                    lives,
                    sockets,
                    log_watch,
                    standbys,
                    ..
                } = state;
                self.logs.growth.inherit(log_watch);
                self.lifecycle = lifecycle;
                standbys.into_values().for_each(takeover::former::Standby::end);
                for (name, pid) in self.containers.inherit(lives, sockets, &self.journal) {
                    self.record(&name, pid);
                }
            }
            None => self.adopt(),
        }
        self.lifecycle.figures.restarts += 1;
        self.reap();
        let alive: BTreeSet<String> = self.lifecycle.alive().map(|(name, _)| name).collect();
        self.containers.sweep(&alive, &self.journal);
        match std::env::var_os(AFTER_FAULT).is_some() && !reloaded {
            true => self.go_on_after_fault(),
            false => self.configure(),
        }
        self.publish();
    }

    /// Adopts the running containers on a first start or after a previous supervisor died.
    fn adopt(&mut self) {
        let runtime = &self.loaded.master.runtime_dir;
        let (lifecycle, containers) = (&mut self.lifecycle, &mut self.containers);
        takeover::restore(lifecycle, runtime, &self.journal);
        let knot = self.program.with_file_name(KNOT);
        for (name, pid) in takeover::adopt(lifecycle, containers, &self.loaded.path, &knot, &self.journal) {
            self.record(&name, pid);
        }
        self.lifecycle.count_configured();
        let names = metrics::names(self.lifecycle.fares());
        if let Err(e) = self.publisher.recall(&mut self.lifecycle.figures, names) {
            self.journal.error(&e);
        }
    }

    /// Resumes with the last good configuration after a crash. The files are not read until the next reload,
    /// because reading them may have caused the crash.
    fn go_on_after_fault(&mut self) {
        let why =
            "lithos_tree crashed and restarted with its last good configuration; reload it to read the \
         configuration files again";
        self.apply(Some((Configuration::broken(why.into()), monotonic::millis())));
    }
}

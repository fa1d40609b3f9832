//! From the command line to a running loop: as a first start, as the program after a reload, or as the one
//! after a crash.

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

/// Signals the loop hears about.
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

/// Longest time that the files of one container may keep the others waiting.
const PATIENCE: Duration = Duration::from_millis(20);
/// Variable that says that the former program ended by a fault.
pub const AFTER_FAULT: &str = "LITHOS_AFTER_FAULT";

/// Why it cannot start, and the exit code.
pub type Fatal = (i32, String);

/// Becomes the supervisor of this machine.
pub fn start(parsed: &Parsed<Opt>) -> Result<Supervisor, Fatal> {
    let fatal = |text: String| (1, text);
    let (state, remark) = match handover::receive() {
        Ok(state) => (state, None),
        Err(e) => (None, Some(e)),
    };
    if state.is_none() {
        // Whatever the starter left open would be kept open by us for years. Nothing of ours is open yet.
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
    // The first process of a machine has no /proc before this.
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
    // The variable tells a reload from a first start, since the state itself may be unreadable.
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

/// Makes or finds what nothing works without. A reload has no way back: what is missing then is returned, to
/// be said; it may be there again when it is needed.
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

/// If the log cannot be opened, as on a full or read-only disk, the tree logs to standard error and goes on.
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

/// Errors are fatal at the first start only.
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

/// Containers that are being started or were taken over need some descriptors each: together more than the
/// usual limit of a service, or than the hard one of the shell that started this tree. What it has no descriptor
/// for would be left alone.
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
    /// Takes over what runs, reads the configuration, starts what is missing.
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

    /// After the death of another tree, or at the first start.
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

    /// The last good configuration stays in force until a reload is requested: it may have been the reading
    /// of a file that ended the former program.
    fn go_on_after_fault(&mut self) {
        let why =
            "lithos_tree crashed and restarted with its last good configuration; reload it to read the \
         configuration files again";
        self.apply(Some((Configuration::broken(why.into()), monotonic::millis())));
    }
}

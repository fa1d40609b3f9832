//! The host side of `lithos_knot`. It loads the configuration, creates the host resources, and clones the
//! container's init process.
//!
//! With a start channel, the init process becomes a child of the caller (`lithos_tree` or `lithos_cmd`) and
//! this process exits. Otherwise this process waits for the container.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;

use log::Level;

use crate::cli::output::complain;
use crate::cli::Parsed;
use crate::container::{Op, Plan, Prepared, Source};
use crate::daemon::journal::Journal;
use crate::daemon::syslog::Syslog;
use crate::lithos;
use crate::lithos::config::ProcessKind;
use crate::lithos::knot::decide::design::{Design, Network, Socket};
use crate::lithos::knot::decide::load::{load, Loaded};
use crate::lithos::knot::make::bridged;
use crate::lithos::knot::make::decrypted::Plain;
use crate::lithos::knot::make::first::{fork, wait_for_release};
use crate::lithos::knot::make::inherited;
use crate::lithos::knot::make::inner::Inner;
use crate::lithos::knot::make::own_cgroup;
use crate::lithos::knot::make::rlimits;
use crate::lithos::knot::make::secret_files;
use crate::lithos::knot::make::state;
use crate::lithos::knot::message::{self, exit, Message, START_FD};
use crate::lithos::knot::options::{Opt, TOOL};
use crate::lithos::knot::watch::callers;
use crate::lithos::knot::watch::init::Init;
use crate::lithos::knot::watch::record::Record;
use crate::lithos::knot::watch::report::Report;
use crate::lithos::knot::watch::shortage::Shortage;
use crate::lithos::knot::watch::standalone::wait_for;
use crate::lithos::log::lines::Form;
use crate::lithos::log::renewal::Intake;
use crate::lithos::log::umask;
use crate::lithos::network::Claim;
use crate::sys::cgroup::Scope;
use crate::sys::descriptors::{close_all_but, inherited};
use crate::sys::listen;
use crate::sys::mount::Flags;
use crate::sys::namespace::{write_maps, MapMethod};
use crate::sys::passing::Passage;
use crate::sys::process::{self, Child, Fork, Namespaces, WaitOptions};

/// Runs `lithos_knot` and returns its exit code.
pub fn main() -> i32 {
    if let Err(e) = crate::sys::start::begin() {
        complain(&format!("Fatal error: {e}\n"));
        return exit::SETUP.into();
    }
    let parsed = match TOOL.start() {
        Ok(parsed) => parsed,
        Err(code) => return code,
    };
    let channel = start_channel();
    if channel.is_none() {
        inherited::replace();
        inherited::replace_score();
    }
    run(&parsed, channel)
}

/// Launches the container described by the command line and returns the exit code.
fn run(parsed: &Parsed<Opt>, channel: Option<Passage>) -> i32 {
    let (Some(name), Some(json)) = (parsed.last(Opt::Name), parsed.last(Opt::Config)) else {
        return TOOL.wrong("--name and --config are required");
    };
    let hidden = std::env::var(message::INSTANCE)
        .ok()
        .filter(|_| channel.is_some());
    match Launch::begin(parsed, name, hidden.as_deref().unwrap_or(json), channel.as_ref()) {
        Ok(launch) => launch.run(channel).into(),
        Err(e) => {
            tell_failure(channel.as_ref(), e);
            exit::SETUP.into()
        }
    }
}

fn start_channel() -> Option<Passage> {
    let number = std::env::var(START_FD).ok()?.parse().ok()?;
    Passage::inherited(inherited(number)?).ok()
}

/// Sends a setup error over the start channel, for the caller to report. Prints it to stderr if there is no
/// working channel.
fn tell_failure(channel: Option<&Passage>, why: String) {
    let is_told =
        channel.is_some_and(|channel| message::send(channel, &Message::Failed(why.clone()), None).is_ok());
    if !is_told {
        complain(&format!("Fatal error: {why}\n"));
    }
}

/// A fully planned container that is ready to be created.
struct Launch {
    loaded: Loaded,
    design: Design,
    report: Report,
    sockets: Vec<(OwnedFd, i32)>,
    /// Decrypted secrets to provide as files.
    secrets: Vec<Plain>,
    /// Whether the process inherits the caller's stdout and stderr, respectively.
    kept: [bool; 2],
    /// Receives reopened log files from `lithos_tree`.
    intake: Option<Intake>,
}

impl Launch {
    fn begin(
        parsed: &Parsed<Opt>,
        name: &str,
        json: &str,
        channel: Option<&Passage>,
    ) -> Result<Launch, String> {
        let master = parsed.last(Opt::Master);
        let master = Path::new(master.unwrap_or(crate::lithos::config::master::DEFAULT_PATH));
        if channel.is_some() && std::env::var_os(message::STANDBY).is_some() {
            // `lithos_knot` was upgraded, but the running `lithos_tree` is older. Refuse standby mode,
            // because two containers with the same name must not run.
            return Err(
                "the running lithos_tree is older than lithos_knot; reload it with lithos tree --reload"
                    .into(),
            );
        }
        let loaded = load(master, name, json)?;
        let level = parsed.last(Opt::LogLevel).or(loaded.sandbox.log_level.as_deref());
        let level = level.unwrap_or(&loaded.master.log_level).to_string();
        let log = loaded.sandbox.log_file(&loaded.name.sandbox, &loaded.master);
        let stderr = parsed.has(Opt::LogStderr);
        if channel.is_none() {
            umask::adopt(&loaded.master.runtime_dir);
            state::make_bases(&loaded.master)?;
        }
        let form = Form {
            format: loaded.sandbox.output_format,
            name: name.to_string(),
        };
        // Tag syslog messages with the sandbox name, because every container's init logs with PID 1.
        let syslog = lithos::log::syslog(&loaded.master, &format!("-{}", loaded.name.sandbox));
        let syslog = syslog.map(|syslog| syslog.map(Syslog::connected));
        let journal = umask::with(|| Journal::open_or_stderr(&log, &level, stderr)).with_syslog(syslog);
        let report = Report::open(form, journal, &loaded.output_log());
        let said = |e: String| {
            report.say(Level::Error, &format!("{name}: {e}"));
            e
        };
        let mut design = loaded
            .design(&parsed.positionals, std::env::var("TERM").ok())
            .map_err(said)?;
        // `interactive` applies only to commands. An image must not get the standard streams of
        // `lithos_tree`.
        design.process.interactive &= !loaded.is_of_tree(channel);
        // Secrets override the container file's environment variables, but not the reserved ones that lithos
        // sets.
        let secrets = crate::lithos::knot::make::decrypted::open(&loaded).map_err(said)?;
        design.process.set(secrets.environ);
        let kept = match channel.is_some() && !loaded.is_of_tree(channel) {
            true => callers::output(&design.process, &loaded.output_log()),
            false => [design.process.interactive; 2],
        };
        // Containers that `lithos_tree` does not supervise are too short-lived to need log reopening.
        let intake = loaded
            .is_of_tree(channel)
            .then(|| Intake::new(loaded.output_log(), log));
        let intake = intake.transpose().map_err(|e| said(e.to_string()))?;
        let mut keep = report.fds();
        keep.push(loaded.image.root.as_fd());
        keep.extend(intake.iter().flat_map(Intake::fds));
        let sockets = Self::sockets(&design, &keep, channel).map_err(said)?;
        Ok(Launch {
            loaded,
            design,
            report,
            sockets,
            secrets: secrets.files,
            kept,
            intake,
        })
    }

    /// Returns the container's listening sockets in the host network, and closes all other inherited
    /// descriptors except `keep_open` and `channel`.
    ///
    /// `lithos_tree` passes sockets at their configured descriptor numbers. Missing sockets are opened here,
    /// which is necessary without `lithos_tree` and for `reuse-port` (one socket per process).
    ///
    /// The image chooses the numbers, and may have changed since `lithos_tree` read it. An inherited
    /// descriptor is therefore passed on only if it is the expected socket.
    fn sockets(
        design: &Design,
        known: &[BorrowedFd<'_>],
        channel: Option<&Passage>,
    ) -> Result<Vec<(OwnedFd, i32)>, String> {
        let mut sockets = Vec::new();
        let wanted = |socket: &&Socket| !socket.inside;
        if channel.is_some() {
            for socket in design.sockets.iter().filter(wanted) {
                let found = listen::inherited(socket.fd, socket.address, &socket.options);
                sockets.extend(found.map(|fd| (fd, socket.fd)));
            }
        }
        let mut keep = known.to_vec();
        keep.extend(sockets.iter().map(|(fd, _)| fd.as_fd()));
        keep.extend(channel.map(AsFd::as_fd));
        close_all_but(3, &keep).map_err(|e| {
            format!(
                "cannot close inherited file descriptors: {e}; the container was not started; this is \
             probably a bug, please report it"
            )
        })?;
        for socket in design.sockets.iter().filter(wanted) {
            if !sockets.iter().any(|(_, fd)| *fd == socket.fd) {
                let fd = listen::tcp(socket.address, &socket.options)
                    .map_err(|e| format!("cannot listen on {}: {e}", socket.address))?;
                sockets.push((fd, socket.fd));
            }
        }
        Ok(sockets)
    }

    fn fail(&self, channel: Option<&Passage>, why: String) -> u8 {
        self.report
            .say(Level::Error, &format!("{}: {why}", self.design.name));
        tell_failure(channel, why);
        exit::SETUP
    }

    /// Starts the container and returns the exit code. Without a start channel, waits for the container to
    /// exit and removes its state directory.
    fn run(self, channel: Option<Passage>) -> u8 {
        let (name, base) = (self.design.name.clone(), self.loaded.master.state_dir());
        if channel.is_some() {
            return self.start(channel).0;
        }
        let (code, cleanable) = self.start(None);
        if cleanable {
            let _ = state::remove(&base, &name);
        }
        code
    }

    /// Creates the container. Returns the exit code, and `true` in the host process or `false` in the cloned
    /// child.
    fn start(mut self, channel: Option<Passage>) -> (u8, bool) {
        let prepared = self.make(channel.is_some()).and_then(|made| {
            let root = self.root(channel.as_ref())?;
            Ok((made, root))
        });
        let (made, root) = match prepared {
            Ok(prepared) => prepared,
            Err(e) => return (self.fail(channel.as_ref(), e), true),
        };
        let cloned = process::pipe().and_then(|(read, write)| {
            let side = fork(self.namespaces(), channel.is_some(), made.scope.as_ref())?;
            Ok((side, read, write))
        });
        match cloned {
            Err(e) => (
                self.fail(
                    channel.as_ref(),
                    format!(
                        "cannot create namespaces: {e}; check that lithos runs as root, and check the \
                     limits in /proc/sys/user/max_*_namespaces"
                    ),
                ),
                true,
            ),
            Ok((Fork::Child, read, write)) => {
                drop(write);
                if !wait_for_release(read.as_fd()) {
                    return (exit::SETUP, false);
                }
                drop(read);
                self.inner(channel, made).run(root)
            }
            Ok((Fork::Parent(child), _, write)) => {
                // The descriptors are closed when this process or the container exits.
                std::mem::forget(root);
                let code = self.outside(&child, write, channel.as_ref(), made.scope.as_ref());
                if channel.is_some() {
                    // Exit immediately, so that the kernel closes all descriptors at once instead of one by
                    // one.
                    process::exit_now(code.into());
                }
                (code, true)
            }
        }
    }

    /// Opens the host resources for the root file system. Also opens `/dev/null` as the standard input of a
    /// supervised daemon.
    fn root(&mut self, channel: Option<&Passage>) -> Result<Prepared<'static>, String> {
        // The plan must live as long as this process and its clones.
        let plan: &'static Plan = Box::leak(Box::new(Plan {
            base: self.design.root.base.clone(),
            ops: std::mem::take(&mut self.design.root.ops),
        }));
        let base = self
            .loaded
            .image
            .detach()
            .map_err(|e| format!("{}: {e}", plan.base))?;
        let root = plan.prepare(base).map_err(|e| e.to_string())?;
        if self.loaded.is_of_tree(channel) && self.sockets.iter().all(|(_, number)| *number != 0) {
            let null = root.null_device();
            self.sockets.push((
                null.map_err(|e| {
                    format!(
                        "cannot open /dev/null as standard input: {e}; check that devfs-dir was created \
                     with lithos mkdev"
                    )
                })?,
                0,
            ));
        }
        Ok(root)
    }

    fn namespaces(&self) -> Namespaces {
        let mut set = Namespaces::MOUNT | Namespaces::PID | Namespaces::IPC | Namespaces::UTS;
        if self.design.ids.is_mapped() {
            set = set | Namespaces::USER;
        }
        if self.design.network != Network::Host {
            set = set | Namespaces::NET;
        }
        set
    }

    /// Creates the host resources that must exist before the root file system is prepared.
    fn make(&mut self, has_tree: bool) -> Result<Made, String> {
        let master = &self.loaded.master;
        let own = &self.design.name;
        let state = state::make(&master.state_dir(), own).map_err(|e| {
            format!(
                "cannot create the state directory {}: {e}",
                master.state_dir().join(own).display()
            )
        })?;
        for directory in &self.design.directories {
            state::make_directory(directory).map_err(|e| format!("cannot prepare {directory}: {e}"))?;
        }
        let mut files = Vec::new();
        for file in &self.design.files {
            let fd = state::write_file(&state, file).map_err(|e| format!("{file}: {e}"))?;
            if let Some(target) = &file.target {
                self.design.root.ops.push(Op::Volume {
                    source: Source::Host(format!("/proc/self/fd/{}", fd.as_raw_fd()).into()),
                    target: target.clone(),
                    flags: Flags::READ_ONLY | Flags::NOSUID | Flags::NODEV | Flags::NOEXEC,
                });
                files.push(fd);
            }
        }
        // Drop and zeroize the secrets here, because the container's init is a copy of this process.
        let secrets = std::mem::take(&mut self.secrets);
        if !secrets.is_empty() {
            let made = secret_files::make(&secrets, &self.design.ids);
            let (tree, op) = made.map_err(|e| format!("secret-files: {e}"))?;
            self.design.root.ops.push(op);
            files.push(tree);
        }
        inherited::give_up_protection().map_err(|e| e.to_string())?;
        rlimits::permit(&self.design.process).map_err(|e| e.to_string())?;
        let scope = own_cgroup::make(&self.loaded, &self.design, &self.report, has_tree)?;
        if let Some(scope) = &scope {
            // Failure is not fatal, because programs can run without seeing their cgroup.
            match own_cgroup::show(scope) {
                Ok((trees, ops)) => {
                    self.design.root.ops.extend(ops);
                    files.extend(trees);
                }
                Err(e) => self.report.say(
                    Level::Warn,
                    &format!("{own}: cannot mount the container's cgroup, so its program cannot read its own resource limits: {e}"),
                ),
            }
        }
        let living = message::Living {
            logs: self.intake.as_ref().map(Intake::logs),
            ..self.design.supervision.living()
        };
        let record = Record::begin(if has_tree { Some(self.record()?) } else { None }, living);
        Ok(Made { files, scope, record })
    }

    /// Creates the container's exit record file.
    fn record(&self) -> Result<File, String> {
        let dir = self.loaded.master.runtime_dir.join("knots");
        let path = dir.join(format!("{}.exit", self.design.name));
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        std::os::unix::fs::OpenOptionsExt::custom_flags(&mut options, libc::O_NOFOLLOW);
        // The directory usually exists, because `lithos_tree` creates it.
        let made = match (options.open(&path), path.parent()) {
            (Err(e), Some(parent)) if e.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(parent).and_then(|()| options.open(&path))
            }
            (opened, _) => opened,
        };
        made.map_err(|e| {
            format!(
                "cannot open the exit status file {}: {e}; check free space and permissions in runtime-dir",
                path.display()
            )
        })
    }

    fn inner(self, channel: Option<Passage>, made: Made) -> Inner {
        // Keep the descriptors open until the root is assembled. A detached mount disappears with its last
        // descriptor, and the host process may have exited by then.
        std::mem::forget(made.files);
        let counter = made.scope.as_ref().and_then(Scope::oom_counter);
        let Design {
            name,
            settings,
            ids,
            process,
            sockets,
            network,
            supervision,
            ..
        } = self.design;
        Inner {
            settings,
            inside: sockets.into_iter().filter(|socket| socket.inside).collect(),
            network,
            init: Init {
                name,
                ids,
                process,
                supervision,
                daemon: self.loaded.instance.kind == ProcessKind::Daemon,
                report: self.report,
                relay: None,
                kept: self.kept,
                intake: self.intake,
                sockets: self.sockets,
                record: made.record,
                channel,
                shortage: counter.map(Shortage::new),
                has_others: false,
            },
        }
    }

    /// Announces the new container on the start channel.
    fn tell(&self, channel: &Passage, pid: i32) {
        // Send the fingerprints first, because `lithos_tree` includes them in the record that it writes on
        // `Started`.
        let _ = message::send(channel, &Message::Origin(self.loaded.origin), None);
        let _ = message::send(channel, &Message::Started(pid), None);
    }

    /// Completes the setup from the host process and then releases the container's init through
    /// `release_pipe`. Returns the exit code.
    fn outside(&self, child: &Child, go: OwnedFd, channel: Option<&Passage>, scope: Option<&Scope>) -> u8 {
        if let Some(channel) = channel {
            self.tell(channel, child.pid);
        }
        // When started manually, this process keeps running and must stay outside the container's cgroup.
        let alone = channel.is_none();
        let group = scope.filter(|_| alone);
        let done = self.equip(child.pid, group).and_then(|claim| {
            let released = nix::unistd::write(&go, b"x").map_err(|e| {
                format!(
                    "cannot resume the container's init process after setup: {e}; it was probably \
                     killed, so check the kernel log for the OOM killer"
                )
            });
            released.map(|_| claim)
        });
        let claim = match done {
            Ok(claim) => claim,
            Err(e) => {
                // Report the error first, because the caller stops waiting for messages once the container
                // has exited.
                let code = self.fail(channel, e);
                // With a start channel, exiting is enough. It closes the pipe on which the container's init
                // is waiting.
                if alone {
                    let _ = child.signal(libc::SIGKILL);
                    let _ = process::wait(Some(child.pid), WaitOptions::default());
                }
                return code;
            }
        };
        drop(go);
        let (name, report) = (&self.design.name, &self.report);
        if alone {
            return wait_for(child, |signals| {
                bridged::claim(claim, Some(signals), name, report)
            });
        }
        bridged::claim(claim, None, name, report);
        exit::NORMAL
    }

    /// Writes the ID mappings of `pid`, adds it to `cgroup`, and connects its network. Returns the pending
    /// announcement of its IP address.
    fn equip(&self, pid: i32, group: Option<&Scope>) -> Result<Option<Claim>, String> {
        let ids = &self.design.ids;
        if ids.is_mapped() {
            write_maps(pid, &ids.uid_map, &ids.gid_map, &MapMethod::Direct)
                .map_err(|e| format!("cannot set up the user namespace: {e}; check uid-map and gid-map"))?;
        }
        if let Some(group) = group {
            group.add(pid).map_err(|e| {
                format!(
                    "cannot add the container to its cgroup: {e}; if lithos runs under systemd, \
                     check that its unit has Delegate=yes"
                )
            })?;
        }
        bridged::connect(&self.design.network, pid, &self.report)
    }
}

/// Host resources that are created for a container before its root file system is prepared.
struct Made {
    /// Descriptors of the generated files and detached file systems to mount.
    files: Vec<OwnedFd>,
    scope: Option<Scope>,
    record: Record,
}

//! Implements `lithos_cmd`, which runs a one-off command in a container of a sandbox (application), in the
//! foreground.
//!
//! `lithos_cmd` acts as a minimal supervisor for that one container. It starts `lithos_knot`, which sets up
//! the container. It then forwards signals and cleans up afterwards. `lithos_knot` reports the command's exit
//! status over a socket pair, which the code calls the start channel.

mod address;
pub(super) mod flags;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use common::cli::output::print_stderr;
use common::cli::{ToArgs, process_args};
use common::container::overrides::{OVERRIDES_VARIABLE, ServiceSettingOverrides};
use common::daemon::executable;
use sys::error_hint::with_os_error_hint;
use sys::fd_passing::FdPassingSocket;
use sys::fs::FileLock;
use sys::poll::{self, SignalReceiver};
use sys::process::{self, ChildWaitOptions, ProcessSpawnOptions};

use self::flags::{CmdOptions, TOOL};
use crate::boot_delay::BootDelayFiles;
use crate::config::{self, ConfiguredProcessKind, LithosMasterConfig, ProcessesFileConfig, SandboxConfig};
use crate::instance::{ContainerInstanceConfig, ContainerInstanceName};
use crate::knot::message::{
    self, ContainerExitStatus, DIE_WITH_TREE, INSTANCE, KnotStartChannelMessage, START_FD,
};
use crate::knot::options::identifying_arguments;
use crate::knot::setup::{cgroup, inherited, scratch, state};
use crate::log::umask;
use crate::running::KNOT_PROCESS_NAME;
use crate::tree::containers::cleanup::ContainerCleaner;

/// Exit code when the command could not be run or has no usable exit status.
const EXIT_FAILURE: i32 = 1;
/// Maximum time to wait for the cgroup of a finished command to become empty.
const CGROUP_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The descriptor number under which `lithos_knot` receives the socket on which it reports the container's
/// status to `lithos_cmd`. No other descriptors are passed, because `lithos_knot` opens a command's listening
/// sockets itself.
const START_CHANNEL_FD: i32 = 3;

/// The value of `--image` that selects the image named in the processes file.
const CURRENT_IMAGE: &str = "current";

/// Runs `lithos_cmd` and returns its exit code.
pub fn main() -> i32 {
    if let Err(e) = sys::startup::init_process() {
        print_stderr(&format!("Fatal error: {e}\n"));
        return EXIT_FAILURE;
    }
    inherited::reset_attributes();
    inherited::reset_oom_score();
    let options = match TOOL.parse(process_args()) {
        Ok(options) => options,
        Err(code) => return code,
    };
    match OneOffCommand::from_options(options).and_then(|command| command.run()) {
        Ok(code) => code,
        Err(e) => {
            print_stderr(&format!("Fatal error: {}\n", with_os_error_hint(&e)));
            EXIT_FAILURE
        }
    }
}

/// Looks up the command `name` in the processes file `file`. Returns it with all its IP addresses.
fn listed_command(file: &Path, name: &str) -> Result<(ContainerInstanceConfig, Vec<IpAddr>), String> {
    let processes: ProcessesFileConfig = config::read(file).map_err(|e| e.to_string())?;
    let file = file.display();
    match processes.get(name) {
        Some(entry) if entry.kind == ConfiguredProcessKind::Command => Ok((
            ContainerInstanceConfig::from_entry(entry, 0),
            entry.ip_addresses.clone(),
        )),
        Some(entry) if entry.kind == ConfiguredProcessKind::Job => Err(format!(
            "{file}: {name} is a job, which lithos runs once by itself; to run it again, change its \
             `revision` in this file and reload lithos"
        )),
        Some(_) => Err(format!(
            "{file}: {name} is a daemon: only a process with `kind: Command` can be run with `lithos cmd`; \
             choose such a process from this file, or add one"
        )),
        None => Err(format!(
            "{file}: process {name} not found; check the name. If the command is defined only in the \
             deployed image (as /config/{name}.yaml), run `lithos cmd` with --image {CURRENT_IMAGE} before \
             the sandbox name"
        )),
    }
}

/// Returns the one image that all entries of the processes file use. Fails if the file has no entries or if
/// its entries use different images.
fn current_image(file: &Path) -> Result<String, String> {
    let processes: ProcessesFileConfig = config::read(file).map_err(|e| e.to_string())?;
    let images: BTreeSet<&str> = processes.values().map(|entry| entry.image.as_str()).collect();
    let file = file.display();
    match Vec::from_iter(images).as_slice() {
        [image] => Ok(image.to_string()),
        [] => Err(format!(
            "{file} lists no processes; run the command on a node where the sandbox is deployed, or name an \
             image with --image"
        )),
        images => Err(format!(
            "{file} uses several images ({}); name one with --image",
            images.join(", ")
        )),
    }
}

/// A one-off command to run in a container, with everything needed to start `lithos_knot` for it.
struct OneOffCommand {
    master: LithosMasterConfig,
    name: ContainerInstanceName,
    argv: Vec<OsString>,
    /// The instance configuration as JSON.
    instance_json: String,
    overrides: ServiceSettingOverrides,
    knot_path: PathBuf,
    /// Keeps other commands from taking the IP address of this one.
    _address_reservation: Option<FileLock>,
}

impl OneOffCommand {
    fn from_options(options: CmdOptions) -> Result<OneOffCommand, String> {
        let CmdOptions {
            master: path,
            sandbox,
            name: entry,
            ..
        } = &options;
        for word in [sandbox, entry] {
            if !is_valid_name(word) {
                return Err(format!(
                    "invalid name {word:?}: use only letters, digits, `_` and `-`"
                ));
            }
        }
        let master: LithosMasterConfig = config::read(path).map_err(|e| e.to_string())?;
        let file = master.sandbox_file(sandbox, path);
        let settings: SandboxConfig = config::read(&file).map_err(|e| e.to_string())?;
        let file = master.processes_file(sandbox, &settings, path);
        if BootDelayFiles::new(sandbox, &file, &master.runtime_dir)
            .held_until()?
            .is_some()
        {
            return Err(format!(
                "sandbox {sandbox} has not started since the reboot; try again after its boot delay or the next lithos switch"
            ));
        }
        let (mut instance, addresses) = match options.image.as_deref() {
            Some(CURRENT_IMAGE) => (
                ContainerInstanceConfig::command(&current_image(&file)?, entry),
                Vec::new(),
            ),
            Some(image) => (ContainerInstanceConfig::command(image, entry), Vec::new()),
            None => listed_command(&file, entry)?,
        };
        umask::adopt(&master.runtime_dir);
        state::create_base_dirs(&master)?;
        let mut reservation = None;
        if let Some(network) = settings
            .bridged_network
            .as_ref()
            .filter(|_| !addresses.is_empty())
        {
            let (ip, lock) = address::reserve_first_free(&master.runtime_dir, &network.bridge, &addresses)?;
            (instance.ip_address, reservation) = (Some(ip), Some(lock));
        }
        let name = ContainerInstanceName::command(sandbox, entry, std::process::id());
        let json = instance.to_json();
        let mut argv = vec![KNOT_PROCESS_NAME.into()];
        argv.extend(identifying_arguments(&name.to_string(), path, &json));
        let words = [options.log.to_args(), vec!["--".into()], options.args].concat();
        argv.extend(words.into_iter().map(OsString::from));
        Ok(OneOffCommand {
            master,
            name,
            argv,
            instance_json: json,
            overrides: options.overrides.resolve().or_inherited()?,
            knot_path: executable::sibling(KNOT_PROCESS_NAME)?,
            _address_reservation: reservation,
        })
    }

    fn run(&self) -> Result<i32, String> {
        self.clean_up_stale_commands();
        let signals = SignalReceiver::new(&[libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGCHLD])
            .map_err(|e| {
                format!("cannot set up signal handling: {e}; check the open file limit (`ulimit -n`)")
            })?;
        let result = self.start().and_then(|channel| wait_for_exit(&channel, &signals));
        let was_oom_killed = matches!(result, Ok(OneOffCommandResult::Unknown))
            && self.leftovers().oom_kills(&self.name.to_string()) > 0;
        self.clean_up();
        let result = result.map_err(|e| {
            format!(
                "cannot run the command's container {}: {e}; check the process and open file limits \
                 (`ulimit -a`)",
                self.name
            )
        });
        match result? {
            OneOffCommandResult::Exited(outcome) => Ok(exit_code(&outcome)),
            OneOffCommandResult::Failed(reason) => {
                print_stderr(&format!("Fatal error: {}\n", with_os_error_hint(&reason)));
                Ok(EXIT_FAILURE)
            }
            OneOffCommandResult::Unknown if was_oom_killed => Err(
                "the command ran out of memory; raise memory-limit in its container configuration (files in \
                 !Tmpfs volumes and /dev/shm count against memory-limit)"
                    .into(),
            ),
            OneOffCommandResult::Unknown => Err(
                "the command has no exit code: its container was killed, or could not be started; \
                     see the sandbox's log on the host (by default in /var/log/lithos, named after the \
                      sandbox)"
                    .into(),
            ),
        }
    }

    fn start(&self) -> io::Result<FdPassingSocket> {
        let (parent_end, child_end) = FdPassingSocket::pair()?;
        let mut env: Vec<(OsString, OsString)> = ["TERM", "RUST_LOG", "RUST_BACKTRACE", umask::LOG_UMASK_VAR]
            .iter()
            .filter_map(|name| std::env::var_os(name).map(|value| (name.into(), value)))
            .collect();
        env.push((START_FD.into(), START_CHANNEL_FD.to_string().into()));
        env.push((INSTANCE.into(), (&self.instance_json).into()));
        if !self.overrides.is_empty() {
            env.push((
                OVERRIDES_VARIABLE.into(),
                serde_json::json!(self.overrides).to_string().into(),
            ));
        }
        // Make the container exit together with `lithos_cmd`, because no other process could stop the
        // container or notice its exit.
        env.push((DIE_WITH_TREE.into(), "1".into()));
        process::spawn(&ProcessSpawnOptions {
            program: &self.knot_path,
            argv: &self.argv,
            env: &env,
            descriptors: &[(child_end.as_fd(), START_CHANNEL_FD)],
            signals_to_reset: 0,
        })
        .map_err(|e| io::Error::other(format!("cannot execute {}: {e}", self.knot_path.display())))?;
        Ok(parent_end)
    }

    fn leftovers(&self) -> ContainerCleaner {
        ContainerCleaner {
            state: self.master.state_dir(),
            scratch: self.master.scratch_dir.clone(),
            cgroups: cgroup::find_tree_cgroups(&self.master).unwrap_or_default(),
            removal_time_limit: None,
            removers: Vec::new(),
        }
    }

    /// Cleans up after earlier commands that were killed together with their `lithos_cmd` process.
    fn clean_up_stale_commands(&self) {
        for name in self.leftovers().remove_orphaned_commands() {
            let record = self.master.runtime_dir.join("knots").join(format!("{name}.exit"));
            let _ = std::fs::remove_file(record);
        }
    }

    /// Removes the exited container's state directory, exit status file, cgroup and scratch directory.
    fn clean_up(&self) {
        let name = self.name.to_string();
        if let Err(e) = state::remove(&self.master.state_dir(), &name) {
            print_stderr(&format!(
                "cannot remove the state directory {}: {e}; the command has finished, so you \
                 can delete the directory by hand\n",
                self.master.state_dir().join(&name).display()
            ));
        }
        let record = self.master.runtime_dir.join("knots").join(format!("{name}.exit"));
        let _ = std::fs::remove_file(record);
        if let Err(e) = self.remove_cgroup(&name) {
            print_stderr(&format!(
                "cannot remove the cgroup of {name}: {e}; processes of the command may still be running, so \
                 look for them with `systemd-cgls` (under lithos.slice by default)\n"
            ));
        }
        if let Err(reason) = scratch::remove_unused(&self.master.scratch_dir) {
            print_stderr(&format!("{reason}\n"));
        }
    }

    fn remove_cgroup(&self, name: &str) -> io::Result<()> {
        let Some(cgroups) = cgroup::find_tree_cgroups(&self.master)? else {
            return Ok(());
        };
        let Some(scope) = cgroups.open(name)? else {
            return Ok(());
        };
        // The container's last process may still be exiting. It is not a child of `lithos_cmd` and cannot be
        // waited for, so wait until the cgroup is empty instead.
        scope.wait_empty(Some(Instant::now() + CGROUP_DRAIN_TIMEOUT))?;
        scope.remove()
    }
}

/// Converts `outcome` to an exit code. As in a shell, a fatal signal maps to 128 plus the signal number.
fn exit_code(outcome: &ContainerExitStatus) -> i32 {
    match (outcome.normal, outcome.code, outcome.signal) {
        (true, ..) => 0,
        (_, Some(0), _) => EXIT_FAILURE,
        (_, Some(code), _) => code.into(),
        (_, _, Some(signal)) => 128 + signal,
        _ => EXIT_FAILURE,
    }
}

enum OneOffCommandResult {
    Exited(ContainerExitStatus),
    Failed(String),
    /// `lithos_knot` was killed before it reported a result.
    Unknown,
}

/// Forwards stop signals to the container and reads status messages from `channel`, until the container's
/// init process exits. `lithos_knot` creates that process as a child of `lithos_cmd`.
fn wait_for_exit(channel: &FdPassingSocket, signals: &SignalReceiver) -> io::Result<OneOffCommandResult> {
    let mut result = OneOffCommandResult::Unknown;
    let mut init = None;
    let mut is_channel_open = true;
    loop {
        let mut fds = vec![signals.fd()];
        fds.extend(is_channel_open.then(|| channel.as_fd()));
        let ready = poll::wait(&fds, None)?;
        if ready.get(1) == Some(&true) {
            match channel.receive()? {
                None => is_channel_open = false,
                Some((packet, _)) => match message::parse(&packet) {
                    Some(KnotStartChannelMessage::Started(pid)) => init = Some(pid),
                    Some(KnotStartChannelMessage::Exit(outcome)) => {
                        result = OneOffCommandResult::Exited(outcome)
                    }
                    Some(KnotStartChannelMessage::Failed(reason)) => {
                        result = OneOffCommandResult::Failed(reason)
                    }
                    _ => {}
                },
            }
        }
        for signal in signals.drain()? {
            if let (true, Some(pid)) = (is_stop_signal(signal), init) {
                let _ = process::kill(pid, libc::SIGTERM);
            }
        }
        // Read the channel to EOF before concluding that all child processes have exited.
        if !is_channel_open && all_children_exited()? {
            return Ok(result);
        }
    }
}

/// Returns `true` if `signal` should stop the container.
///
/// If `lithos_cmd` runs on a terminal, SIGINT does not stop the container. The terminal already delivers
/// Ctrl-C to the command itself, and a command such as an interactive shell handles it without exiting.
fn is_stop_signal(signal: i32) -> bool {
    match signal {
        libc::SIGINT => !sys::tty::is_terminal(io::stdin().as_fd()),
        libc::SIGTERM | libc::SIGHUP => true,
        _ => false,
    }
}

fn all_children_exited() -> io::Result<bool> {
    loop {
        match process::wait(None, ChildWaitOptions::NONBLOCKING) {
            Ok(None) => return Ok(false),
            Ok(Some(_)) => {}
            Err(e) if e.raw_os_error() == Some(libc::ECHILD) => return Ok(true),
            Err(e) => return Err(e),
        }
    }
}

fn is_valid_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || c == '_' || c == '-')
}

//! Implements `lithos_cmd`, which runs a one-off command of a sandbox in the foreground.
//!
//! It acts as a minimal `lithos_tree` for a single container: it starts `lithos_knot`, forwards signals,
//! reads the exit status from the start channel, and cleans up afterwards.

pub(super) mod flags;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use self::flags::{Opt, TOOL};
use super::config::{self, Master, ProcessKind, Processes, Sandbox};
use super::instance::{Instance, InstanceName};
use super::knot::make::{inherited, own_cgroup, state};
use super::knot::message::{self, Message, Outcome, DIE_WITH_TREE, INSTANCE, START_FD};
use super::log::umask;
use super::tree::containers::leftovers::Leftovers;
use crate::cli::output::complain;
use crate::cli::Parsed;
use crate::daemon::program;
use crate::sys::passing::Passage;
use crate::sys::poll::{self, Signals};
use crate::sys::process::{self, Fork, Namespaces, Status, WaitOptions};

/// Exit code when the command could not be run or has no usable exit status.
const FAILED: i32 = 1;
/// Maximum time to wait for the cgroup of a finished command to become empty.
const PATIENCE: Duration = Duration::from_secs(2);
/// File descriptor of the start channel in `lithos_knot`. No other descriptors are passed, because
/// `lithos_knot` opens a command's sockets itself.
const CHANNEL: i32 = 3;

/// The value of `--image` that selects the image named in the processes file.
const CURRENT_IMAGE: &str = "current";

/// Runs `lithos_cmd` and returns its exit code.
pub fn main() -> i32 {
    if let Err(e) = crate::sys::start::begin() {
        complain(&format!("Fatal error: {e}\n"));
        return FAILED;
    }
    inherited::replace();
    inherited::replace_score();
    let parsed = match TOOL.start() {
        Ok(parsed) => parsed,
        Err(code) => return code,
    };
    match Command::find(&parsed).and_then(|command| command.run()) {
        Ok(code) => code,
        Err(e) => {
            complain(&format!("Fatal error: {e}\n"));
            FAILED
        }
    }
}

/// Looks up the command `name` in the processes file `file`.
fn listed_command(file: &Path, name: &str) -> Result<Instance, String> {
    let processes: Processes = config::read(file).map_err(|e| e.to_string())?;
    let file = file.display();
    match processes.get(name) {
        Some(entry) if entry.kind == ProcessKind::Command => Ok(Instance::of(entry, 0)),
        Some(_) => Err(format!(
            "{file}: {name} is a daemon: only a process with `kind: Command` can be run"
        )),
        None => Err(format!(
            "{file}: process {name} not found; to run /config/{name}.yaml from the deployed image, add \
             --image {CURRENT_IMAGE}"
        )),
    }
}

/// Returns the image that all entries of the processes file use. Fails unless there is exactly one.
fn current_image(file: &Path) -> Result<String, String> {
    let processes: Processes = config::read(file).map_err(|e| e.to_string())?;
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

/// A one-off sandbox command, with everything needed to start `lithos_knot` for it.
struct Command {
    master: Master,
    name: InstanceName,
    argv: Vec<OsString>,
    /// The instance configuration as JSON.
    json: String,
    knot: PathBuf,
}

impl Command {
    fn find(parsed: &Parsed<Opt>) -> Result<Command, String> {
        let mut words = parsed.positionals.iter();
        let (Some(sandbox), Some(entry)) = (words.next(), words.next()) else {
            return Err("a sandbox name and a command name are required".into());
        };
        for word in [sandbox, entry] {
            if !is_word(word) {
                return Err(format!(
                    "invalid name {word:?}: use only letters, digits, `_` and `-`"
                ));
            }
        }
        let path = Path::new(parsed.last(Opt::Master).unwrap_or(config::master::DEFAULT_PATH));
        let master: Master = config::read(path).map_err(|e| e.to_string())?;
        let file = master.sandboxes_dir(path).join(format!("{sandbox}.yaml"));
        let settings: Sandbox = config::read(&file).map_err(|e| e.to_string())?;
        let file = settings.processes_file(sandbox, &master, path);
        let instance = match parsed.last(Opt::Image) {
            Some(CURRENT_IMAGE) => Instance::command(&current_image(&file)?, entry),
            Some(image) => Instance::command(image, entry),
            None => listed_command(&file, entry)?,
        };
        let name = InstanceName::command(sandbox, entry, std::process::id());
        let json = instance.to_json();
        let argv = arguments(parsed, path, &name, &json, words.as_slice());
        Ok(Command {
            master,
            name,
            argv,
            json,
            knot: program::sibling("lithos_knot")?,
        })
    }

    fn run(&self) -> Result<i32, String> {
        umask::adopt(&self.master.runtime_dir);
        state::make_bases(&self.master)?;
        self.clean_after_others();
        let signals = Signals::new(&[libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGCHLD])
            .map_err(|e| e.to_string())?;
        let result = self.start().and_then(|channel| watch(&channel, &signals));
        let was_oom_killed =
            matches!(result, Ok(End::Unknown)) && self.leftovers().oom_kills(&self.name.to_string()) > 0;
        self.clean();
        match result.map_err(|e| e.to_string())? {
            End::Outcome(outcome) => Ok(exit_code(&outcome)),
            End::Failed(why) => {
                complain(&format!("Fatal error: {why}\n"));
                Ok(FAILED)
            }
            End::Unknown if was_oom_killed => Err(
                "the command ran out of memory; files in !Tmpfs volumes and /dev/shm count against memory-limit".into(),
            ),
            End::Unknown => {
                Err("the command has no exit code: its container was killed, or could not be started; \
                     see the sandbox's log-file (by default /var/log/lithos/SANDBOX.log)".into())
            }
        }
    }

    fn start(&self) -> io::Result<Passage> {
        let (ours, theirs) = Passage::pair()?;
        match process::fork(Namespaces::empty())? {
            Fork::Parent(_) => Ok(ours),
            Fork::Child => {
                let arranged = crate::sys::descriptors::arrange(&[(theirs.as_fd(), CHANNEL)]);
                let mut env: Vec<(OsString, OsString)> = ["TERM", "RUST_LOG", "RUST_BACKTRACE", umask::UMASK]
                    .iter()
                    .filter_map(|name| std::env::var_os(name).map(|value| (name.into(), value)))
                    .collect();
                env.push((START_FD.into(), CHANNEL.to_string().into()));
                env.push((INSTANCE.into(), (&self.json).into()));
                // The container must exit with this process, because nothing else could stop it or notice its
                // exit.
                env.push((DIE_WITH_TREE.into(), "1".into()));
                let error = match arranged {
                    Ok(()) => process::exec(&self.knot, &self.argv, &env),
                    Err(e) => e,
                };
                complain(&format!("Fatal error: {}: {error}\n", self.knot.display()));
                process::exit_now(FAILED)
            }
        }
    }

    fn leftovers(&self) -> Leftovers {
        Leftovers {
            state: self.master.state_dir(),
            cgroups: own_cgroup::groups(&self.master).unwrap_or_default(),
            patience: None,
            removers: Vec::new(),
        }
    }

    /// Cleans up after earlier commands that were killed together with their `lithos_cmd` process.
    fn clean_after_others(&self) {
        for name in self.leftovers().sweep_commands() {
            let record = self.master.runtime_dir.join("knots").join(format!("{name}.exit"));
            let _ = std::fs::remove_file(record);
        }
    }

    /// Removes the state directory, exit record and cgroup of the exited container.
    fn clean(&self) {
        let name = self.name.to_string();
        if let Err(e) = state::remove(&self.master.state_dir(), &name) {
            complain(&format!(
                "cannot remove the state directory {}: {e}; the command has finished, so you \
                 can delete the directory by hand\n",
                self.master.state_dir().join(&name).display()
            ));
        }
        let record = self.master.runtime_dir.join("knots").join(format!("{name}.exit"));
        let _ = std::fs::remove_file(record);
        if let Err(e) = self.remove_group(&name) {
            complain(&format!(
                "cannot remove the cgroup of {name}: {e}; find it below cgroup-name (lithos.slice by default) in \
                 /sys/fs/cgroup, and check its cgroup.procs file for processes that are still running\n"
            ));
        }
    }

    fn remove_group(&self, name: &str) -> io::Result<()> {
        let Some(groups) = own_cgroup::groups(&self.master)? else {
            return Ok(());
        };
        let Some(scope) = groups.open(name)? else {
            return Ok(());
        };
        // The container's last process may still be exiting. It is not our child, so wait on the cgroup
        // instead.
        scope.wait_empty(Some(Instant::now() + PATIENCE))?;
        scope.remove()
    }
}

/// Converts `outcome` to an exit code. As in a shell, a fatal signal maps to 128 plus the signal number.
fn exit_code(outcome: &Outcome) -> i32 {
    match (outcome.normal, outcome.code, outcome.signal) {
        (true, ..) => 0,
        (_, Some(0), _) => FAILED,
        (_, Some(code), _) => code.into(),
        (_, _, Some(signal)) => 128 + signal,
        _ => FAILED,
    }
}

enum End {
    Outcome(Outcome),
    Failed(String),
    /// `lithos_knot` was killed before it reported a result.
    Unknown,
}

/// Forwards stop signals and reads messages from `channel` until the container's init process exits. That
/// process is reparented to `lithos_cmd`.
fn watch(channel: &Passage, signals: &Signals) -> io::Result<End> {
    let mut end = End::Unknown;
    let mut init = None;
    let mut open = true;
    loop {
        let mut fds = vec![signals.fd()];
        fds.extend(open.then(|| channel.as_fd()));
        let ready = poll::wait(&fds, None)?;
        if ready.get(1) == Some(&true) {
            match channel.receive()? {
                None => open = false,
                Some((packet, _)) => match message::parse(&packet) {
                    Some(Message::Started(pid)) => init = Some(pid),
                    Some(Message::Exit(outcome)) => end = End::Outcome(outcome),
                    Some(Message::Failed(why)) => end = End::Failed(why),
                    _ => {}
                },
            }
        }
        for signal in signals.drain()? {
            if let (true, Some(pid)) = (is_request(signal), init) {
                let _ = process::kill(pid, libc::SIGTERM);
            }
        }
        // Read the channel to EOF before concluding that all child processes have exited.
        if !open && no_children()? {
            return Ok(end);
        }
    }
}

/// Returns `true` if `signal` should stop the container.
///
/// On a terminal, SIGINT does not. Ctrl-C also reaches the command itself, and an interactive shell, for
/// example, handles it.
fn is_request(signal: i32) -> bool {
    match signal {
        libc::SIGINT => !crate::sys::tty::is_terminal(io::stdin().as_fd()),
        libc::SIGTERM | libc::SIGHUP => true,
        _ => false,
    }
}

fn no_children() -> io::Result<bool> {
    let any = WaitOptions {
        nohang: true,
        ..WaitOptions::default()
    };
    loop {
        match process::wait(None, any) {
            Ok(None) => return Ok(false),
            Ok(Some((_, Status::Stopped(_) | Status::Continued))) | Ok(Some(_)) => {}
            Err(e) if e.raw_os_error() == Some(libc::ECHILD) => return Ok(true),
            Err(e) => return Err(e),
        }
    }
}

fn arguments(
    parsed: &Parsed<Opt>,
    master: &Path,
    name: &InstanceName,
    json: &str,
    rest: &[String],
) -> Vec<OsString> {
    let mut argv: Vec<OsString> = vec![
        "lithos_knot".into(),
        "--name".into(),
        name.to_string().into(),
        "--master".into(),
        master.into(),
        "--config".into(),
        Instance::shown(json).unwrap_or_else(|| json.into()).into(),
    ];
    if parsed.has(Opt::LogStderr) {
        argv.push("--log-stderr".into());
    }
    if let Some(level) = parsed.last(Opt::LogLevel) {
        argv.extend(["--log-level".into(), level.into()]);
    }
    argv.push("--".into());
    argv.extend(rest.iter().map(OsString::from));
    argv
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || c == '_' || c == '-')
}

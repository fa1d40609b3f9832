//! `lithos exec` runs a program in the running container of a service.
//!
//! This process never enters the container. It sends a request to the container's init process, which starts
//! the program, and then relays the standard streams and signals.

use std::io;
use std::os::fd::AsFd;
use std::time::Instant;

use common::container::overrides::ServiceSettingOverrides;
use common::daemon::executable;
use sys::fd_passing::{FdPassingSocket, MAX_PAYLOAD_BYTES};
use sys::namespace::{self, UserNamespaceIdMap};
use sys::path::ConfinedRootDir;
use sys::poll::{self, SignalReceiver};
use sys::{pidfd, proc, tty};

use super::exec_streams::ExecStreamRelay;
use super::flags::{EXEC, ExecOptions};
use super::{SelectedService, require_root};
use crate::knot::message::{ContainerExecRequest, ContainerExecResult};
use crate::knot::planning::overrides::AllowedOverrides;
use crate::running::KNOT_PROCESS_NAME;
use crate::tree::containers::records::ContainerRecordStore;
use crate::tree::lifecycle::split_name;
use crate::tree::takeover::adoption::{AdoptedContainer, scan_containers};

const DEFAULT_PROGRAM: &str = "sh";
const KILLED_EXIT_CODE: u8 = 128 + libc::SIGKILL as u8;
const HANDLED_SIGNALS: [i32; 5] = [
    libc::SIGHUP,
    libc::SIGINT,
    libc::SIGQUIT,
    libc::SIGTERM,
    libc::SIGWINCH,
];

/// Runs `lithos exec` and returns its exit code.
pub fn main() -> i32 {
    EXEC.main(run)
}

fn run(options: ExecOptions) -> Result<i32, String> {
    require_root()?;
    let service = SelectedService::from_options(&options.service)?;
    let records = ContainerRecordStore::new(&service.master.runtime_dir);
    let knot = executable::sibling(KNOT_PROCESS_NAME).unwrap_or_default();
    let running = scan_containers(&records, &service.master_path, &knot, None).adopted;
    let selected = running
        .into_iter()
        .filter(|found| service.includes(&found.container.name));
    let index = |found: &AdoptedContainer| split_name(&found.container.name).map(|(_, index)| index);
    let Some(found) = selected.min_by_key(index) else {
        let name = options.service.name;
        return Err(format!(
            "{name} is not running; see `lithos ps` and `lithos logs {name}`"
        ));
    };
    let mut words = options.command.into_iter().peekable();
    words.next_if_eq("--");
    let has_terminal = tty::is_terminal(io::stdin().as_fd()) && tty::is_terminal(io::stdout().as_fd());
    let request = ContainerExecRequest {
        program: words.next().unwrap_or_else(|| DEFAULT_PROGRAM.into()),
        arguments: words.collect(),
        terminal: has_terminal.then(|| std::env::var("TERM").unwrap_or_else(|_| "dumb".into())),
        overrides: None,
    };
    let settings = options.overrides.resolve().or_inherited()?;
    let name = &found.container.name;
    let result = run_in_container(&service, &found, &records, request, settings);
    let (exit_code, error) = result.map_err(|e| format!("{name}: {e}"))?;
    if let Some(reason) = error {
        EXEC.fatal(&format!("{name}: {reason}"));
    }
    Ok(exit_code.into())
}

/// Returns the UID and GID maps of a process. They are empty if the process has no user namespace of its own.
fn read_id_maps(pid: i32) -> io::Result<[UserNamespaceIdMap; 2]> {
    if namespace::is_current(namespace::open(pid, "user")?.as_fd(), "user")? {
        return Ok(Default::default());
    }
    UserNamespaceIdMap::read_both(pid)
}

fn run_in_container(
    service: &SelectedService,
    found: &AdoptedContainer,
    records: &ContainerRecordStore,
    mut request: ContainerExecRequest,
    settings: ServiceSettingOverrides,
) -> io::Result<(u8, Option<String>)> {
    let status = records.knot_status(&found.container.name);
    let status = status.filter(|status| status.applies_overrides || settings.is_empty());
    let Some((logs, mut uid)) = status.and_then(|status| status.logs.zip(status.exec_uid)) else {
        return Err(io::Error::other(
            "the container is exiting or was started by an older lithos; run `lithos restart` and try again",
        ));
    };
    // Until init has started the service, its root directory may still be that of the host.
    if proc::children(found.container.pid).is_empty() {
        return Err(io::Error::other("the service's process is starting; try again"));
    }
    if !settings.is_empty() {
        let pid = found.container.pid;
        let sandbox = service.read_sandbox().map_err(io::Error::other)?;
        let root = ConfinedRootDir::open(format!("/proc/{pid}/root"))?;
        let [uids, gids] = read_id_maps(pid)?;
        let allowed =
            AllowedOverrides::check(settings, &sandbox, &root, [&uids, &gids]).map_err(io::Error::other)?;
        if let Some(account) = &allowed.account {
            uid = uids.to_outside(account.uid).unwrap_or(account.uid);
        }
        request.overrides = Some(allowed);
    }
    let packet = serde_json::to_vec(&request)?;
    if packet.len() > MAX_PAYLOAD_BYTES {
        return Err(io::Error::other(
            "the command and the values of --env exceed 4 kB; pass long scripts and values on standard input",
        ));
    }
    let init = pidfd::get_fd(found.pidfd.as_fd(), logs.sender_fd).map_err(|e| {
        io::Error::other(format!(
            "cannot connect to the container's init process: {e}; this needs CAP_SYS_PTRACE and pidfd_getfd(2)"
        ))
    })?;
    let (mut relay, [stdin, stdout, stderr]) = match request.terminal {
        Some(_) => ExecStreamRelay::with_terminal(found.container.pid, uid)?,
        None => ExecStreamRelay::with_pipes()?,
    };
    let signals = SignalReceiver::new(&HANDLED_SIGNALS)?;
    let (session, session_in_init) = FdPassingSocket::pair()?;
    let fds = [
        session_in_init.as_fd(),
        stdin.as_fd(),
        stdout.as_fd(),
        stderr.as_fd(),
    ];
    FdPassingSocket::from(init).send(&packet, &fds)?;
    drop((session_in_init, stdin, stdout, stderr));
    relay.start_input()?;
    relay_until_exit(&mut relay, &session, &signals)
}

/// Returns the exit code, and the reason if the program did not start or was killed with its container.
fn relay_until_exit(
    relay: &mut ExecStreamRelay,
    session: &FdPassingSocket,
    signals: &SignalReceiver,
) -> io::Result<(u8, Option<String>)> {
    loop {
        let mut fds = vec![session.as_fd(), signals.fd()];
        fds.extend(relay.output_fds());
        let has_result = poll::wait(&fds, None)?.first() == Some(&true);
        relay.copy_output()?;
        if has_result {
            break;
        }
        for signal in signals.drain()? {
            match signal {
                libc::SIGWINCH => relay.copy_window_size(),
                // Sending fails only if the program has exited, which the next iteration detects.
                _ => drop(session.send(&[signal as u8], &[])),
            }
        }
    }
    // A background process may keep the streams open, so only the output that is already there is copied.
    while relay.copy_output()? && !poll::wait(&[signals.fd()], Some(Instant::now()))?.contains(&true) {}
    // If init left a signal unread, the kernel reports a reset connection before it delivers the result.
    let packets = [session.receive()?, session.receive()?, session.receive()?];
    let mut exit_code = KILLED_EXIT_CODE;
    let mut error = None;
    if packets.iter().all(Option::is_none) {
        error = Some("the program was killed because the container stopped".into());
    }
    for (packet, _) in packets.into_iter().flatten() {
        match serde_json::from_slice::<ContainerExecResult>(&packet)? {
            Ok(code) => exit_code = code,
            Err(reason) => (exit_code, error) = (1, Some(reason)),
        }
    }
    Ok((exit_code, error))
}

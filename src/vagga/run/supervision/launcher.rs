//! The launcher: the event loop that starts the init process of each container and supervises it. The
//! launcher performs the actions of `ServiceGroupStateMachine` until all containers have exited. It uses a
//! single poll loop that wakes up only for events and deadlines.

use std::cell::RefCell;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Instant;

use common::cli::output::{print, print_stderr_colored};
use common::service::Pid1Mode;
use sys::poll::{self, FdPollCondition, SignalReceiver};
use sys::process::{self, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags};
use sys::tty;

use super::background::BackgroundServiceGroupHandle;
use super::control::{ControlRequestAction, error_response};
use super::control_socket::ServiceGroupControlSocket;
use super::deletion_watch::ProjectDeletionWatch;
use super::group::{ServiceGroupAction, ServiceGroupEvent, ServiceGroupStateMachine};
use super::init_channel::{InitProcessChannel, InitToLauncherMessage, LauncherToInitMessage};
use super::output::ServiceOutputForwarder;
pub use super::process_handle::ContainerProcessHandle;
use super::process_handle::next_report;
use super::relay::ReplacementOutputStreams;
use super::status::TerminalStatusBlock;
use super::terminal::{ControllingTerminal, HANDLED_SIGNALS};
use super::update::GroupUpdate;
use crate::planning::spec::VaggaProcessSpec;
use crate::setup::init_process;
use crate::setup::service_record::ServiceRecord;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_base::sandbox::namespaces_refused;

/// Signals that terminate vagga. vagga exits only after its child processes have exited.
const FATAL_SIGNALS: [i32; 3] = [libc::SIGHUP, libc::SIGUSR1, libc::SIGUSR2];

/// A callback that starts the service with the given index.
pub type ServiceStartCallback<'a> =
    dyn FnMut(&RunningCommandEventLoop, usize) -> Result<ContainerProcessHandle, VaggaError> + 'a;

/// A callback that applies a new configuration to the group and to its output.
pub type GroupUpdateCallback<'a> = dyn Fn(&GroupUpdate, &mut ServiceGroupStateMachine, &mut ServiceOutputForwarder) -> Result<(), VaggaError>
    + 'a;

/// The processes of a service group's services, by service index, and the callback that starts them.
pub struct ServiceProcessTable<'a> {
    starter: &'a mut ServiceStartCallback<'a>,
    running: Vec<ContainerProcessHandle>,
    /// Returns whether a service's image or settings have changed since the service started.
    pub is_outdated: &'a dyn Fn(usize) -> bool,
    pub update: Option<&'a GroupUpdateCallback<'a>>,
}

impl<'a> ServiceProcessTable<'a> {
    /// Creates a table for `count` services that have not been started yet.
    pub fn new(count: usize, starter: &'a mut ServiceStartCallback<'a>) -> ServiceProcessTable<'a> {
        ServiceProcessTable {
            starter,
            is_outdated: &|_| false,
            update: None,
            running: (0..count)
                .map(|_| ContainerProcessHandle::not_started())
                .collect(),
        }
    }
}

/// The event loop state of one running command: signal handling, the terminal and output.
#[derive(Debug)]
pub struct RunningCommandEventLoop {
    signals: SignalReceiver,
    terminal: ControllingTerminal,
    /// The messages from the commands' `banner` keys that have not been printed yet, with their due times.
    banners: Vec<(Instant, String)>,
    fatal_signal: Option<i32>,
    /// The socket through which other commands use or control the services.
    control_socket: Option<ServiceGroupControlSocket>,
    deletion_watch: Option<ProjectDeletionWatch>,
    /// The connection to each prerequisite service group, and the message to print if that group exits.
    prerequisites: Vec<(OwnedFd, String)>,
    /// The status display at the bottom of the terminal.
    status_block: RefCell<Option<TerminalStatusBlock>>,
    /// Captures and forwards the output of the services. If `None`, the services write directly to vagga's
    /// stdout and stderr.
    output: RefCell<Option<ServiceOutputForwarder>>,
    /// The stdout and stderr of the service that is about to start.
    streams: RefCell<ReplacementOutputStreams>,
    /// Whether the invoking process waits until the program of a single command runs in the background.
    pub detaches_after_exec: bool,
}

impl RunningCommandEventLoop {
    /// Creates the event loop for a command and starts receiving signals. If `status_block` is given, it
    /// displays the state of the services in the terminal. If `output` is given, it captures their output.
    pub fn new(
        status_block: Option<TerminalStatusBlock>,
        output: Option<ServiceOutputForwarder>,
    ) -> Result<RunningCommandEventLoop, VaggaError> {
        let mut signals = HANDLED_SIGNALS.to_vec();
        // SIGHUP is not received if vagga runs under nohup(1), which sets that signal to be ignored.
        signals.extend([libc::SIGUSR1, libc::SIGUSR2]);
        signals.extend(output.is_some().then_some(libc::SIGWINCH));
        let signals = SignalReceiver::new(&signals).map_err(|e| {
            VaggaError::new(format!(
                "cannot set up signal handling, so the command was not started: {e}; check the open \
                 file limit (`ulimit -n`)"
            ))
        })?;
        Ok(RunningCommandEventLoop {
            signals,
            terminal: ControllingTerminal::open(),
            banners: Vec::new(),
            fatal_signal: None,
            control_socket: None,
            deletion_watch: None,
            prerequisites: Vec::new(),
            status_block: RefCell::new(status_block),
            output: RefCell::new(output),
            streams: RefCell::new(ReplacementOutputStreams::new()),
            detaches_after_exec: false,
        })
    }

    /// Schedules `text` to be printed to stderr at the time `at`, unless the shutdown begins first.
    pub fn add_banner(&mut self, at: Instant, text: String) {
        self.banners.push((at, text));
    }

    /// Sets the socket through which other commands can use or control the services.
    pub fn set_control_socket(&mut self, control_socket: Option<ServiceGroupControlSocket>) {
        self.control_socket = control_socket;
    }

    /// Stops the services once `project` is deleted. Call this after [`Self::set_control_socket`].
    pub fn watch_project(&mut self, project: &Path) {
        let registration = self
            .control_socket
            .as_ref()
            .and_then(|socket| socket.registration.as_ref());
        self.deletion_watch = registration.and_then(|registration| {
            ProjectDeletionWatch::new(project, registration)
                .inspect_err(|e| log::info!("cannot watch {project:?} for its deletion: {e}"))
                .ok()
        });
    }

    /// Monitors the prerequisite service groups `services`, and prints a message if one of them exits.
    pub fn set_prerequisites(&mut self, services: &[&BackgroundServiceGroupHandle]) {
        let to_entry = |group: &&BackgroundServiceGroupHandle| {
            Some((
                group.connection_fd().try_clone_to_owned().ok()?,
                group.unexpected_exit_message(),
            ))
        };
        self.prerequisites = services.iter().filter_map(to_entry).collect();
    }

    /// Lets a single command start as the terminal's foreground process group, if possible.
    pub fn lend_terminal(&self, process: &VaggaProcessSpec, group: &mut ServiceGroupStateMachine) {
        // With `pid1mode: wait-all-children`, terminal signals must reach all processes of the container, so
        // vagga stays in the terminal's foreground and forwards them.
        if process.pid1 == Pid1Mode::wait && self.terminal.lend() {
            group.lend_terminal(0);
        }
    }

    /// Starts `process` in new namespaces. Fails with exit code 121.
    pub fn start(&self, process: &VaggaProcessSpec) -> Result<ContainerProcessHandle, VaggaError> {
        let fail =
            |what: &str, e: &io::Error, advice: &str| VaggaError::new(format!("{what}: {e}; {advice}"));
        let (ours, theirs) = InitProcessChannel::pair().map_err(|e| {
            fail(
                "cannot create a socket pair to start the container",
                &e,
                "check the open file limit (`ulimit -n`)",
            )
        })?;
        let namespaces =
            NamespaceFlags::USER | NamespaceFlags::MOUNT | NamespaceFlags::PID | NamespaceFlags::IPC;
        let fork = process::fork(process::ForkOptions {
            blocked_signals: &HANDLED_SIGNALS,
            ..namespaces.into()
        })
        .map_err(|e| namespaces_refused("cannot create a user namespace", &e))?;
        let ForkParentOrChild::Parent(child) = fork else {
            drop(ours);
            self.run_init_process(process, theirs);
        };
        drop(theirs);
        let started = process.maps.write(child.pid).and_then(|()| {
            ours.message(LauncherToInitMessage::Begin).map_err(|e| {
                fail(
                    "the container's first process exited during startup",
                    &e,
                    "if no error is shown above, check the kernel log for the OOM killer",
                )
            })
        });
        if let Err(e) = started {
            // The init process exits when its channel is closed.
            drop(ours);
            let _ = process::wait(Some(child.pid), ChildWaitOptions::default());
            return Err(e);
        }
        Ok(ContainerProcessHandle::new(process, child, ours))
    }

    /// Runs the container's init process in a forked child. This function never returns, even on a panic, so
    /// that the child cannot continue in the parent's code.
    pub fn run_init_process(&self, process: &VaggaProcessSpec, channel: InitProcessChannel) -> ! {
        for (stream, numbers) in self.streams.borrow().iter() {
            for number in numbers {
                // If the redirection fails, the container keeps writing to vagga's own stream.
                let _ = process::dup_to(stream.as_fd(), *number);
            }
        }
        let captured: Vec<i32> = self
            .streams
            .borrow()
            .iter()
            .flat_map(|(_, numbers)| numbers.clone())
            .filter(|number| *number != libc::STDIN_FILENO)
            .collect();
        let code = catch_unwind(AssertUnwindSafe(|| {
            init_process::run(process, channel, &self.terminal, &captured)
        }));
        process::exit_now(code.unwrap_or(exit::SETUP).into())
    }

    /// Starts and supervises the services of the service group `group` until all have exited. Returns the
    /// exit code for vagga.
    pub fn supervise(
        &mut self,
        group: &mut ServiceGroupStateMachine,
        processes: &mut ServiceProcessTable<'_>,
    ) -> Result<u8, VaggaError> {
        let fail = |e: io::Error| {
            VaggaError::new(format!(
                "cannot monitor the running containers: {e}; check free memory and the open file limit \
             (`ulimit -n`), then run the command again"
            ))
        };
        self.refresh_status_block(group);
        self.dispatch(group, processes, ServiceGroupEvent::Begin);
        if processes.running.iter().any(|r| r.is_command)
            && processes.running.len() == 1
            && self.terminal.is_foreground()
        {
            // The command runs as PID 1. The kernel does not suspend a PID 1 that reads from the terminal in
            // the background, so the command must own the terminal from the start.
            self.execute(group, processes, vec![ServiceGroupAction::GiveTerminal(0)]);
        }
        loop {
            if group.exit_code().is_none() {
                // A request can end a group that has no running service, so check the exit code afterwards.
                self.serve_control_socket(group, processes);
            }
            self.refresh_status_block(group);
            if let Some(result) = group.exit_code() {
                self.hide_status_block();
                self.terminal.reclaim();
                return Ok(result);
            }
            self.wait(group, &processes.running).map_err(fail)?;
            self.forward_output(group);
            self.report_exited_prerequisites();
            if self.deletion_watch.take_if(|watch| watch.is_deleted()).is_some() {
                common::report!(
                    "vagga: stopping the services, because the project's files have been deleted"
                );
                self.dispatch(group, processes, ServiceGroupEvent::Terminate(libc::SIGTERM));
            }
            self.show_banners(group);
            self.handle_reports(group, processes);
            for signal in self.signals.drain().map_err(fail)? {
                match signal {
                    libc::SIGCHLD => {}
                    libc::SIGWINCH => {
                        self.hide_status_block();
                        self.output
                            .borrow()
                            .iter()
                            .for_each(ServiceOutputForwarder::resize);
                    }
                    signal if FATAL_SIGNALS.contains(&signal) => {
                        self.fatal_signal = Some(signal);
                        self.dispatch(group, processes, ServiceGroupEvent::Terminate(signal));
                    }
                    signal => self.dispatch(group, processes, ServiceGroupEvent::Signal(signal)),
                }
            }
            self.reap(group, processes).map_err(fail)?;
            self.dispatch(group, processes, ServiceGroupEvent::Deadline);
        }
    }

    fn wait(&self, group: &ServiceGroupStateMachine, running: &[ContainerProcessHandle]) -> io::Result<()> {
        let mut fds: Vec<BorrowedFd<'_>> = vec![self.signals.fd()];
        fds.extend(running.iter().filter_map(|r| Some(r.channel.as_ref()?.fd())));
        fds.extend(
            self.control_socket
                .iter()
                .flat_map(ServiceGroupControlSocket::fds),
        );
        fds.extend(
            self.prerequisites
                .iter()
                .map(|(connection, _)| connection.as_fd()),
        );
        fds.extend(self.deletion_watch.as_ref().map(ProjectDeletionWatch::fd));
        let output = self.output.borrow();
        let blocked = output
            .as_ref()
            .map(ServiceOutputForwarder::blocked)
            .unwrap_or_default();
        fds.extend(output.iter().flat_map(ServiceOutputForwarder::readable));
        let banner = self.banners.iter().map(|(at, _)| *at).min();
        let deadline = [group.deadline(), banner].into_iter().flatten().min();
        let writable = blocked.into_iter().map(FdPollCondition::Connected);
        poll::wait_with_conditions(&fds, writable, deadline).map(drop)
    }

    fn forward_output(&self, group: &ServiceGroupStateMachine) {
        if let Some(output) = self.output.borrow_mut().as_mut() {
            output.forward(group.terminal_owner());
        }
    }

    fn refresh_status_block(&self, group: &ServiceGroupStateMachine) {
        if let Some(status_block) = self.status_block.borrow_mut().as_mut() {
            status_block.refresh(group, &self.terminal);
        }
    }

    fn hide_status_block(&self) {
        if let Some(status_block) = self.status_block.borrow_mut().as_mut() {
            status_block.hide();
        }
    }

    /// Handles the clients of the control socket. If the service group runs only as a prerequisite and has no
    /// clients left, starts its shutdown. That shutdown does not print the usual message about a received
    /// signal.
    fn serve_control_socket(
        &mut self,
        group: &mut ServiceGroupStateMachine,
        processes: &mut ServiceProcessTable<'_>,
    ) {
        let ready = group.is_ready();
        let is_unused = self
            .control_socket
            .as_mut()
            .is_some_and(|control_socket| control_socket.process_clients(ready));
        if is_unused && !group.is_stopping() {
            self.dispatch(group, processes, ServiceGroupEvent::Terminate(libc::SIGTERM));
        }
        self.handle_control_requests(group, processes);
    }

    /// Handles the pending requests from commands such as `vagga stop` and `vagga logs` in other terminals.
    fn handle_control_requests(
        &mut self,
        group: &mut ServiceGroupStateMachine,
        processes: &mut ServiceProcessTable<'_>,
    ) {
        let pending_requests = self
            .control_socket
            .as_mut()
            .map(|control_socket| std::mem::take(&mut control_socket.pending_requests));
        let mut timeouts = pending_requests
            .iter()
            .flatten()
            .filter_map(|request| request.stop_timeout());
        group.requested_stop_timeout = timeouts.next_back();
        for mut request in pending_requests.into_iter().flatten() {
            let response = loop {
                let log = self.output.borrow();
                let action = request.next_action(group, log.as_ref().map(|output| &output.log));
                drop(log);
                match action {
                    ControlRequestAction::ControlService(child, service_request) => self.dispatch(
                        group,
                        processes,
                        ServiceGroupEvent::Requested(child, service_request),
                    ),
                    ControlRequestAction::Update(file) => {
                        if let Err(e) = self.update(group, processes, file) {
                            break Some(error_response(format!(
                                "{e}; run `vagga stop`, and start the group again"
                            )));
                        }
                    }
                    ControlRequestAction::StartServices {
                        services,
                        no_deps,
                        no_recreate,
                        run_once,
                    } => {
                        let is_outdated = |child| !no_recreate && (processes.is_outdated)(child);
                        let actions =
                            group.start_services(&services, no_deps, &run_once, &is_outdated, Instant::now());
                        self.execute(group, processes, actions);
                    }
                    ControlRequestAction::KillServices { services, signal } => {
                        for child in services {
                            self.kill(group, processes, child, signal);
                        }
                    }
                    ControlRequestAction::StopGroup => {
                        self.dispatch(group, processes, ServiceGroupEvent::Signal(libc::SIGTERM))
                    }
                    ControlRequestAction::Wait => break None,
                    ControlRequestAction::Respond(mut response) => {
                        for status in response.children.iter_mut().filter(|status| status.pid.is_some()) {
                            let process = group
                                .find_by_name(&status.name)
                                .and_then(|index| processes.running.get(index));
                            status
                                .moved_ports
                                .extend(process.iter().flat_map(|process| &process.moved_ports));
                        }
                        break Some(response);
                    }
                }
            };
            match (response, self.control_socket.as_mut()) {
                (None, Some(control_socket)) => control_socket.pending_requests.push(request),
                (response, _) => request.response(&response.unwrap_or_default()),
            }
        }
    }

    fn kill(
        &self,
        group: &mut ServiceGroupStateMachine,
        processes: &mut ServiceProcessTable<'_>,
        child: usize,
        signal: i32,
    ) {
        if signal == libc::SIGKILL {
            let actions = group.kill(child, Instant::now());
            self.execute(group, processes, actions);
        } else if let (true, Some(process)) = (group.is_running(child), processes.running.get(child)) {
            process.signal_command(signal);
        }
    }

    fn update(
        &mut self,
        group: &mut ServiceGroupStateMachine,
        processes: &mut ServiceProcessTable<'_>,
        file: OwnedFd,
    ) -> Result<(), VaggaError> {
        // The number of status lines may change.
        self.hide_status_block();
        let registration = self
            .control_socket
            .as_mut()
            .and_then(|socket| socket.registration.as_mut());
        let (Some(apply), Some(output), Some(registration)) =
            (processes.update, self.output.get_mut(), registration)
        else {
            return Err(VaggaError::new("this command cannot be reconfigured"));
        };
        let update = GroupUpdate::read(file)?;
        let result = apply(&update, group, output);
        processes
            .running
            .resize_with(group.statuses().len(), ContainerProcessHandle::not_started);
        result?;
        registration
            .update(|record| update.apply_to_record(record))
            .with_action("record the new configuration")
    }

    fn report_exited_prerequisites(&mut self) {
        self.prerequisites.retain(|(connection, exit_message)| {
            let has_exited =
                poll::wait(&[connection.as_fd()], Some(Instant::now())).is_ok_and(|r| r == [true]);
            if has_exited {
                common::report!("vagga: {exit_message}");
            }
            !has_exited
        });
    }

    fn show_banners(&mut self, group: &ServiceGroupStateMachine) {
        if group.is_stopping() {
            self.banners.clear();
        }
        let now = Instant::now();
        let banners = std::mem::take(&mut self.banners);
        let (due, later): (Vec<_>, Vec<_>) = banners.into_iter().partition(|(at, _)| *at <= now);
        self.banners = later;
        for (_, text) in due {
            print_stderr_colored(&self.on_fresh_line(io::stderr().as_fd(), &text));
        }
    }

    /// Handles the pending messages from the containers' init processes, such as readiness and exit
    /// notifications.
    fn handle_reports(&self, group: &mut ServiceGroupStateMachine, processes: &mut ServiceProcessTable<'_>) {
        for index in 0..processes.running.len() {
            while let Some(report) = next_report(processes.running.get_mut(index)) {
                match report {
                    InitToLauncherMessage::Exited(status) => {
                        if let Some(r) = processes.running.get_mut(index) {
                            r.status = Some(status);
                        }
                    }
                    InitToLauncherMessage::Ready => {
                        self.dispatch(group, processes, ServiceGroupEvent::Ready(index))
                    }
                    InitToLauncherMessage::Executed if self.detaches_after_exec => {
                        if let Err(failure) = crate::detach::finish_setup(self.control_socket.as_ref()) {
                            log::warn!("{failure}");
                        }
                        self.dispatch(group, processes, ServiceGroupEvent::Executed(index))
                    }
                    InitToLauncherMessage::Executed => {
                        self.dispatch(group, processes, ServiceGroupEvent::Executed(index))
                    }
                    InitToLauncherMessage::Unhealthy => {
                        self.dispatch(group, processes, ServiceGroupEvent::Unhealthy(index))
                    }
                    InitToLauncherMessage::CheckFailed(text) => group.set_check_failure(index, text),
                    InitToLauncherMessage::PortInUse => {
                        self.dispatch(group, processes, ServiceGroupEvent::PortInUse(index))
                    }
                    InitToLauncherMessage::Stopped(signal) => {
                        self.dispatch(group, processes, ServiceGroupEvent::Stopped(index, signal))
                    }
                }
            }
        }
    }

    /// Reaps the containers' init processes that have exited. If a command runs as PID 1 itself, also
    /// notifies the state machine `group` when that command is suspended.
    fn reap(
        &self,
        group: &mut ServiceGroupStateMachine,
        processes: &mut ServiceProcessTable<'_>,
    ) -> io::Result<()> {
        let options = ChildWaitOptions {
            nohang: true,
            stopped: true,
            continued: false,
        };
        loop {
            let (pid, status) = match process::wait(None, options) {
                Ok(Some(found)) => found,
                Ok(None) => return Ok(()),
                Err(e) if e.raw_os_error() == Some(libc::ECHILD) => return Ok(()),
                Err(e) => return Err(e),
            };
            let Some(index) = group.find_by_pid(pid) else {
                continue;
            };
            match status {
                ChildWaitStatus::Stopped(signal) => {
                    if processes.running.get(index).is_some_and(|r| r.is_command) {
                        self.dispatch(group, processes, ServiceGroupEvent::Stopped(index, signal));
                    }
                }
                ChildWaitStatus::Continued => {}
                init_status => {
                    // Process the container's remaining output and messages before handling its exit.
                    if let Some(output) = self.output.borrow_mut().as_mut() {
                        output.finish(index, group.terminal_owner());
                    }
                    self.handle_reports(group, processes);
                    let command_status = processes.running.get_mut(index).and_then(|r| {
                        r.channel = None;
                        r.port_forwarder = None;
                        r.status
                    });
                    let status = command_status.unwrap_or(init_status);
                    self.dispatch(group, processes, ServiceGroupEvent::Exited(index, status));
                    if let Some(record) = processes.running.get(index).and_then(|r| r.record.as_ref()) {
                        record_exit(record, group, index, status);
                    }
                }
            }
        }
    }

    /// Passes `event` to the service group's state machine and performs the resulting actions.
    fn dispatch(
        &self,
        group: &mut ServiceGroupStateMachine,
        processes: &mut ServiceProcessTable<'_>,
        dispatch: ServiceGroupEvent,
    ) {
        let asks_for_terminal = matches!(
            dispatch,
            ServiceGroupEvent::Stopped(..) | ServiceGroupEvent::Signal(libc::SIGCONT)
        );
        let foreground = asks_for_terminal && self.terminal.is_foreground();
        let actions = group.step(dispatch, Instant::now(), foreground);
        self.execute(group, processes, actions);
    }

    fn execute(
        &self,
        group: &mut ServiceGroupStateMachine,
        processes: &mut ServiceProcessTable<'_>,
        actions: Vec<ServiceGroupAction>,
    ) {
        for action in actions {
            match action {
                ServiceGroupAction::Start(index) => self.start_child(group, processes, index),
                ServiceGroupAction::Signal(index, signal) => {
                    if let Some(r) = processes.running.get(index) {
                        r.signal(signal);
                    }
                }
                ServiceGroupAction::GiveTerminal(index) => {
                    self.hide_status_block();
                    self.output
                        .borrow_mut()
                        .iter_mut()
                        .for_each(|o| o.lend_terminal(index));
                    if let Some(r) = processes.running.get(index) {
                        r.give_terminal(&self.terminal);
                    }
                }
                ServiceGroupAction::TakeTerminal => self.terminal.take(),
                ServiceGroupAction::Note {
                    child,
                    text,
                    interactive_only: detail,
                } => {
                    let is_terminal = tty::is_terminal(io::stderr().as_fd());
                    let in_block = self
                        .status_block
                        .borrow()
                        .as_ref()
                        .is_some_and(TerminalStatusBlock::is_shown);
                    if !detail || (is_terminal && !in_block) {
                        let note = format_note(group.name(child), &text, is_terminal);
                        print_stderr_colored(&self.on_fresh_line(io::stderr().as_fd(), &note));
                    }
                }
                // A closed pipe is not an error.
                ServiceGroupAction::PrintStdout(line) => drop(print(
                    &self.on_fresh_line(io::stdout().as_fd(), &format!("{line}\n")),
                )),
                ServiceGroupAction::PrintStderr(line) => {
                    common::report!("{}", self.on_fresh_line(io::stderr().as_fd(), &line))
                }
                ServiceGroupAction::SuspendSelf(signal, whole_group) => {
                    self.suspend(group, processes, signal, whole_group)
                }
            }
        }
    }

    /// Prepends a newline to vagga's own message `text` if a service has left an unfinished line on the
    /// stream `to`.
    fn on_fresh_line(&self, to: BorrowedFd<'_>, text: &str) -> String {
        let mut output = self.output.borrow_mut();
        let end = output.as_mut().map_or("", |output| output.pending_newline(to));
        end.to_string() + text
    }

    fn start_child(
        &self,
        group: &mut ServiceGroupStateMachine,
        processes: &mut ServiceProcessTable<'_>,
        index: usize,
    ) {
        if let Some(output) = self.output.borrow_mut().as_mut() {
            let streams = output.open(index);
            *self.streams.borrow_mut() = streams
                .inspect_err(|e| {
                    log::warn!(
                        "cannot capture the output of {}; it goes directly to the terminal: {e}; the \
                         service still runs, but `vagga logs` will not show its output",
                        group.name(index)
                    )
                })
                .unwrap_or_default();
        }
        let started = (processes.starter)(self, index);
        // Close vagga's copies of the write ends of the service's output streams, so that reading returns EOF
        // when the service exits.
        self.streams.borrow_mut().clear();
        group.begin_start(
            index,
            started.as_ref().is_ok_and(|running| running.has_healthcheck),
        );
        let event = match started {
            Ok(running) => {
                let pid = running.pid();
                if let Some((record, output)) = running.record.as_ref().zip(self.output.borrow_mut().as_mut())
                {
                    output.log.attach(index, Some(record));
                    record.update(|state| (state.last_state, state.exit_code) = (None, None));
                }
                if let Some(slot) = processes.running.get_mut(index) {
                    *slot = running;
                }
                ServiceGroupEvent::Started(index, pid)
            }
            Err(e) => {
                common::report!("vagga: {}", e.report());
                if let Some(output) = self.output.borrow_mut().as_mut() {
                    output.log.add(
                        index,
                        libc::STDERR_FILENO,
                        format!("vagga: {}\n", e.report()).as_bytes(),
                    );
                }
                ServiceGroupEvent::StartFailed(index)
            }
        };
        self.dispatch(group, processes, event);
    }

    fn suspend(
        &self,
        group: &mut ServiceGroupStateMachine,
        processes: &mut ServiceProcessTable<'_>,
        signal: i32,
        whole_group: bool,
    ) {
        self.hide_status_block();
        let _ = tty::suspend(signal, whole_group);
        // A suspended process receives SIGCONT when it is resumed. If there is no SIGCONT, the kernel did not
        // suspend this process.
        let signals = self.signals.drain().unwrap_or_default();
        let continued = signals.contains(&libc::SIGCONT);
        if !continued {
            self.dispatch(group, processes, ServiceGroupEvent::Signal(libc::SIGCONT));
        }
        let is_group_signal = |s: &i32| ![libc::SIGCHLD, libc::SIGWINCH].contains(s);
        for signal in signals.into_iter().filter(is_group_signal) {
            self.dispatch(group, processes, ServiceGroupEvent::Signal(signal));
        }
    }

    /// Returns the signal from `FATAL_SIGNALS` that vagga received, if any. The caller must then clean up and
    /// exit.
    pub fn fatal_signal(&self) -> Option<i32> {
        self.fatal_signal
    }
}

/// Stores the result of a service's process, unless the service has already been restarted.
fn record_exit(
    record: &ServiceRecord,
    group: &ServiceGroupStateMachine,
    index: usize,
    status: ChildWaitStatus,
) {
    if !group.is_running(index) {
        let last_state = group
            .statuses()
            .into_iter()
            .nth(index)
            .filter(|_| group.has_exited(index));
        record.update(|state| {
            state.last_state = last_state.map(|status| status.state.to_string());
            state.exit_code = Some(status.exit_code());
        });
    }
}

/// Formats a status message about a service. The line is built as one string so that it is not interleaved
/// with service output.
fn format_note(name: &str, text: &str, is_terminal: bool) -> String {
    if is_terminal {
        format!("vagga: \x1b[1m{name}\x1b[0m: {text}\n")
    } else {
        format!("vagga: {name}: {text}\n")
    }
}

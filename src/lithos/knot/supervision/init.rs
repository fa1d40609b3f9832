//! The event loop of a container's init process. It starts and monitors the service, relays its output, and
//! reaps orphaned processes.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use common::dns::server::DnsServer;
use log::Level;
use sys::capability::{self, CapabilitySet};
use sys::fd_passing::FdPassingSocket;
use sys::poll::{self, SignalReceiver};
use sys::process::{self, ChildProcess, ChildWaitOptions, ChildWaitStatus};
use sys::{memory, proc, tty};

use super::drain::RequestDrain;
use super::exec_session::ContainerExecSession;
use super::health::liveness::LivenessProblem;
use super::health::{HealthCheckEvent, ServiceHealthMonitor};
use super::hooks::HookState;
use super::logger::ContainerLogger;
use super::oom::OomKillMonitor;
use super::record::ExitRecordWriter;
use super::relay::ServiceOutputRelay;
use super::supervise::{MainProcessAction, MainProcessStateMachine};
use crate::freeze::RESUME_SIGNAL;
use crate::knot::message::{self, ContainerExecRequest, FailingCheck, KnotStartChannelMessage};
use crate::knot::planning::spec::{ContainerProcessSpec, ContainerUidGidSettings, ProcessSupervisionSpec};
use crate::knot::setup::service::{self, ServiceFileDescriptors, ServiceTerminalMode};
use crate::log::reopen::{self, ReopenedLogFdReceiver};
use crate::network::dns::ContainerDnsZone;

/// Maximum number of processes to reap per event loop iteration.
const MAX_REAPS_PER_POLL: usize = 64;

/// The init process (PID 1) of a container, which supervises the service.
#[derive(Debug)]
pub struct ContainerInitProcess {
    /// The container name, such as `SANDBOX/PROCESS.NUMBER`.
    pub name: String,
    /// The user and group that the service runs as.
    pub ids: ContainerUidGidSettings,
    /// The program to run.
    pub process: ContainerProcessSpec,
    /// Stop, restart and health check settings.
    pub supervision: ProcessSupervisionSpec,
    /// Whether the service is a daemon rather than a one-off command.
    pub daemon: bool,
    /// The logger for the container's two log files: one for the messages of `lithos_knot`, and one for the
    /// service's stdout and stderr.
    pub report: ContainerLogger,
    /// The pipes that carry the service's output to the output log.
    pub relay: Option<ServiceOutputRelay>,
    pub dns: Option<(DnsServer, ContainerDnsZone)>,
    /// Two flags, for stdout and then stderr. Each is `true` if the service inherits that stream from the
    /// caller.
    pub inherits_output: [bool; 2],
    /// Listening sockets, and any stdin of a daemon, with their descriptor numbers in the service.
    pub sockets: Vec<(OwnedFd, i32)>,
    /// The writer of the `.exit` file, which stores the container's state and exit status for `lithos_tree`.
    pub record: ExitRecordWriter,
    /// The socket on which this process reports the container's status to `lithos_tree` or `lithos_cmd` (the
    /// start channel). `None` once it is closed.
    pub channel: Option<FdPassingSocket>,
    /// Receives reopened log files and the requests of `lithos exec`. `None` unless `lithos_tree` supervises
    /// this container.
    pub log_receiver: Option<ReopenedLogFdReceiver>,
    /// Tracks OOM kills in the container's cgroup.
    pub oom_monitor: Option<OomKillMonitor>,
    /// Whether the container's init process still had child processes after it last reaped the exited ones.
    pub has_other_processes: bool,
    /// Set from the exit of a stopping main process until the other processes have exited too.
    pub orphans: Option<process::OrphanSignaller>,
    pub exec_sessions: Vec<ContainerExecSession>,
    pub hooks: HookState,
}

/// Time that init waits before it releases unused memory, after the service has started or written output.
/// Releasing memory at once would compete with other starting containers, and is wasted if this container
/// exits soon.
const MEMORY_TRIM_DELAY: Duration = Duration::from_secs(1);

/// A function that starts the service process.
type SpawnServiceFn = fn(
    &ContainerProcessSpec,
    &ContainerUidGidSettings,
    &ServiceFileDescriptors<'_>,
) -> io::Result<ChildProcess>;

impl ContainerInitProcess {
    /// Returns the capabilities of the service and its hooks. A hook can run as root beside a service that does not.
    pub fn bounding_set(&self) -> CapabilitySet {
        let ProcessSupervisionSpec {
            post_start, pre_stop, ..
        } = &self.supervision;
        let hooks = post_start
            .iter()
            .chain(pre_stop)
            .map(|hook| hook.process.capabilities);
        hooks.fold(self.process.capabilities, CapabilitySet::union)
    }

    /// Returns the capabilities that init keeps: the bounding set, and those needed to signal the service and
    /// to switch to its user.
    pub fn capabilities(&self) -> CapabilitySet {
        self.bounding_set()
            .union(CapabilitySet::KILL)
            .union(CapabilitySet::SETUID)
            .union(CapabilitySet::SETGID)
    }

    /// Logs that container setup failed, and sends `reason` to the program that started the container
    /// (`lithos_tree` or `lithos_cmd`).
    pub fn report_failure(&self, reason: &str) {
        self.report.log(Level::Error, &format!("{}: {reason}", self.name));
        self.send_message(&KnotStartChannelMessage::Failed(reason.to_string()));
    }

    fn send_message(&self, message: &KnotStartChannelMessage) {
        if let Some(channel) = &self.channel {
            // The container keeps running even if `lithos_tree` has exited or is not reading.
            let _ = message::send(channel, message, None);
        }
    }

    /// Reports the result of the readiness check. The result is written to the container's `.exit` file and
    /// sent on the status socket to `lithos_tree` or `lithos_cmd`.
    ///
    /// For a ready daemon that has no in-place restarts or health to report, the socket is then closed, so that
    /// `lithos_tree` does not hold a descriptor for every running container. The daemon's exit status is
    /// later written to the `.exit` file. For a one-off command, the socket stays open, because `lithos_cmd`
    /// waits for the exit status on it.
    pub(super) fn report_readiness(&mut self, is_ready: bool) {
        self.hooks.has_passed_readiness_check = is_ready;
        if is_ready && self.hooks.delays_readiness {
            return;
        }
        self.record.set_ready(is_ready);
        self.send_message(&KnotStartChannelMessage::Ready(is_ready));
        if is_ready && self.daemon && !self.supervision.restart_in_place && !self.supervision.reports_health {
            self.channel = None;
        }
    }

    fn start(&self, health: &ServiceHealthMonitor) -> io::Result<ChildProcess> {
        self.log_start();
        self.spawn_with(health, service::start)
    }

    /// Restarts the service in the same container.
    ///
    /// Leftover processes could suspend the child before `execve`. The wait for `execve` therefore has a
    /// timeout, so that init can still handle stop requests.
    fn restart(&self, health: &ServiceHealthMonitor) -> io::Result<ChildProcess> {
        self.log_start();
        self.relay
            .as_ref()
            .map_or(Ok(()), ServiceOutputRelay::reset_blocking)?;
        self.spawn_with(health, service::start_with_timeout)
    }

    fn log_start(&self) {
        self.report
            .log_start(&self.process.program, &self.process.loggable_arguments);
    }

    fn spawn_with(&self, health: &ServiceHealthMonitor, spawn: SpawnServiceFn) -> io::Result<ChildProcess> {
        let process = health.with_notify_environment(&self.process);
        let descriptors = ServiceFileDescriptors {
            output: self.output_fds(),
            sockets: &self.sockets,
            terminal: match &self.relay {
                Some(relay) if relay.is_terminal() => ServiceTerminalMode::FromStdin,
                _ if self.has_terminal() => ServiceTerminalMode::Inherited,
                _ => ServiceTerminalMode::None,
            },
        };
        spawn(&process, &self.ids, &descriptors)
    }

    /// Returns the service's stdout and stderr, or `None` for an inherited stream.
    pub(super) fn output_fds(&self) -> [Option<BorrowedFd<'_>>; 2] {
        let relayed = self.relay.as_ref().map(ServiceOutputRelay::outputs);
        [0, 1].map(|n| (!self.inherits_output[n]).then_some(relayed?[n]))
    }

    /// Returns `true` if the container runs in a terminal, whose Ctrl-C must reach the service.
    fn has_terminal(&self) -> bool {
        let is_supervised_by_tree = self.log_receiver.is_some();
        !is_supervised_by_tree && tty::any_stdio_is_terminal()
    }

    /// Starts the service and supervises it until its final exit. Returns the exit code of `lithos_knot`.
    pub fn supervise(&mut self, signals: &SignalReceiver) -> io::Result<u8> {
        if let Some(oom_monitor) = &self.oom_monitor {
            self.record.set_earlier_oom_kills(oom_monitor.earlier_kills());
        }
        let health = ServiceHealthMonitor::new(&self.supervision, &self.name)?;
        let child = self.start(&health)?;
        if self.process.mounts_before_exec() {
            capability::restrict_to(self.capabilities(), false)?;
        }
        self.run_event_loop(signals, child, health)
    }

    fn run_event_loop(
        &mut self,
        signals: &SignalReceiver,
        mut child: ChildProcess,
        mut health: ServiceHealthMonitor,
    ) -> io::Result<u8> {
        let mut main = MainProcessStateMachine::new(self.supervision.clone(), self.daemon, Instant::now());
        self.start_health_checks(&mut health);
        let mut trim_at = Some(Instant::now() + MEMORY_TRIM_DELAY);
        let mut has_unreaped = false;
        let mut drain: Option<RequestDrain> = None;
        let mut woken_at = Instant::now();
        loop {
            let immediately = has_unreaped.then(Instant::now);
            let oom_deadline = self.oom_monitor.as_ref().and_then(OomKillMonitor::deadline);
            let dns = self.dns.as_ref().map(|(server, _)| server);
            let dns_deadline = dns.and_then(DnsServer::deadline);
            let deadlines = [
                main.deadline(),
                health.deadline(),
                self.hooks.runner.as_ref().map(|runner| runner.deadline()),
                drain.as_ref().map(RequestDrain::deadline),
                immediately,
                trim_at,
                oom_deadline,
                dns_deadline,
            ];
            let deadline = deadlines.into_iter().flatten().min();
            let mut fds = vec![signals.fd()];
            fds.extend(self.log_receiver.as_ref().map(ReopenedLogFdReceiver::fd));
            fds.extend(health.fd());
            fds.extend(self.relay.iter().flat_map(ServiceOutputRelay::fds));
            fds.extend(self.exec_sessions.iter().map(ContainerExecSession::fd));
            let first_dns_fd = fds.len();
            fds.extend(dns.into_iter().flat_map(DnsServer::listeners));
            let oom_event = self.oom_monitor.as_ref().and_then(OomKillMonitor::poll_event);
            let polls_oom = oom_event.is_some();
            let dns_events = dns.into_iter().flat_map(DnsServer::conditions);
            let extra_events = health.poll_conditions().chain(dns_events).chain(oom_event);
            let ready = poll::wait_with_conditions(&fds, extra_events, deadline)?;
            let has_query = ready
                .get(first_dns_fd..fds.len())
                .is_some_and(|flags| flags.contains(&true));
            if let (Some((server, zone)), true) = (&mut self.dns, has_query || dns_deadline.is_some()) {
                server.serve(zone, Instant::now());
            }
            if polls_oom && ready.last() == Some(&true) {
                self.oom_monitor
                    .iter_mut()
                    .for_each(|oom_monitor| oom_monitor.schedule_check(Instant::now()));
            }
            if self.log_receiver.is_some() && ready.get(1) == Some(&true) {
                self.receive_from_host();
            }
            self.exec_sessions.retain(ContainerExecSession::forward_signal);
            if self.relay_output() {
                trim_at.get_or_insert_with(|| Instant::now() + MEMORY_TRIM_DELAY);
            }
            // The health checks use a time from before the signals are read. They therefore never see the time that
            // has passed in a freeze before they are notified of that freeze.
            let previously_woken_at = std::mem::replace(&mut woken_at, Instant::now());
            let mut received = signals.drain()?;
            received.extend(has_unreaped.then_some(libc::SIGCHLD));
            for signal in received {
                let actions = match signal {
                    libc::SIGTERM => {
                        if self.supervision.drains_requests && !main.is_draining() {
                            drain = Some(RequestDrain::start(self.supervision.drain_timeout, woken_at));
                        }
                        main.stop(Instant::now())
                    }
                    message::UNROUTED_SIGNAL => {
                        drain.iter_mut().for_each(|drain| drain.mark_unrouted(woken_at));
                        Vec::new()
                    }
                    message::RESTART_UNHEALTHY_SIGNAL if health.is_unhealthy() => main.on_unhealthy(woken_at),
                    libc::SIGINT => main.disable_restart(),
                    RESUME_SIGNAL => {
                        health.resume_after_freeze(previously_woken_at, Instant::now());
                        Vec::new()
                    }
                    _ => self.reap(&mut main, &child, &mut health, &mut has_unreaped)?,
                };
                if let Some(code) = self.perform(actions, &mut main, &mut child, &mut health)? {
                    return Ok(code);
                }
            }
            let now = Instant::now();
            if trim_at.take_if(|at| *at <= now).is_some() {
                // The service was started with `vfork`, so it used this process's memory until `execve`.
                // Release that memory.
                let _ = memory::release_unused();
                memory::trim_stack();
            }
            self.log_oom_kills(now);
            let mut actions = Vec::new();
            for event in health.poll(woken_at) {
                if let HealthCheckEvent::ExtendStopTimeout(extension) = event {
                    if let Some(at) = main.extend_stop_deadline(extension, now) {
                        self.record.set_stop_deadline(at.saturating_duration_since(now));
                    }
                } else if event == HealthCheckEvent::Ready(true) && proc::is_exiting(child.pid) {
                    // The service became ready but has crashed since. Do not report it as ready, because its
                    // exit is handled next.
                } else if self.handle_health_event(event, &health) {
                    actions.extend(main.on_unhealthy(now));
                }
            }
            drain.take_if(|drain| self.poll_drain(drain, &mut main, &health, now));
            actions.extend(main.deadline_passed(now));
            actions.extend(self.poll_hooks(&mut main));
            if let Some(code) = self.perform(actions, &mut main, &mut child, &mut health)? {
                return Ok(code);
            }
        }
    }

    /// Schedules the stop signal once the open requests have ended. Returns `true` if `drain` needs no further polls.
    fn poll_drain(
        &self,
        drain: &mut RequestDrain,
        main: &mut MainProcessStateMachine,
        health: &ServiceHealthMonitor,
        now: Instant,
    ) -> bool {
        let fixed_end = now + self.supervision.drain_timeout;
        // A service that hangs would never finish its requests.
        if health.is_unhealthy() || health.is_starting() {
            main.end_drain(fixed_end);
        }
        match drain.poll(now) {
            Ok(false) => return !main.is_draining(),
            Ok(true) => main.end_drain(now),
            Err(e) => {
                let text = format!(
                    "{}: cannot wait for open requests: {e}; load the kernel module tcp_diag",
                    self.name
                );
                self.report.log(Level::Warn, &text);
                main.end_drain(fixed_end);
            }
        }
        true
    }

    fn report_check(&mut self, check: Option<FailingCheck>) {
        if let Some(check) = check.as_ref().filter(|check| check.is_unhealthy) {
            self.report.log(
                Level::Error,
                &format!("{} is unhealthy: {}", self.name, check.reason),
            );
        }
        self.record.set_check(check.clone());
        self.send_message(&KnotStartChannelMessage::Check(check));
    }

    /// Starts the hooks and health checks of a service that has just started.
    fn start_health_checks(&mut self, health: &mut ServiceHealthMonitor) {
        self.hooks = HookState::start(&self.supervision.post_start);
        if health.start(Instant::now()) {
            self.report_readiness(true);
        }
    }

    /// Logs and reports a health check event. Returns `true` if the service is unhealthy and must be stopped.
    fn handle_health_event(&mut self, event: HealthCheckEvent, health: &ServiceHealthMonitor) -> bool {
        let name = &self.name;
        match event {
            HealthCheckEvent::Ready(is_ready) => {
                if !is_ready {
                    self.report.log_readiness_timeout(health.readiness_failure());
                }
                self.report_readiness(is_ready);
            }
            HealthCheckEvent::Liveness(LivenessProblem::CannotProbe(reason)) => {
                let text = format!("{name}: cannot run the liveness check: {reason}");
                self.report.log(Level::Warn, &text);
            }
            HealthCheckEvent::Liveness(LivenessProblem::Unhealthy(reason)) => {
                let text = format!("{name} is unhealthy and is being stopped: {reason}");
                self.report.log(Level::Error, &text);
                return true;
            }
            HealthCheckEvent::Check(check) => self.report_check(check),
            HealthCheckEvent::ExtendStopTimeout(_) => {}
        }
        false
    }

    /// Starts a program of `lithos exec`, or switches to the new log files that `lithos_tree` has sent after a
    /// log rotation. Not inlined, to keep this function's buffer out of the event loop's stack frame.
    #[cold]
    #[inline(never)]
    fn receive_from_host(&mut self) {
        let Some((packet, fds)) = self
            .log_receiver
            .as_ref()
            .and_then(ReopenedLogFdReceiver::receive)
        else {
            return;
        };
        if let Ok(request) = serde_json::from_slice::<ContainerExecRequest>(&packet) {
            // The arguments are not logged, because they may contain passwords.
            let text = format!("{}: lithos exec runs {:?}", self.name, request.program);
            self.report.log(Level::Info, &text);
            let session = ContainerExecSession::start(request, fds, &self.process, &self.ids);
            return self.exec_sessions.extend(session);
        }
        for (kind, file) in reopen::parse_log_files(&packet, fds) {
            self.report.replace(kind, file);
        }
    }

    fn log_oom_kills(&mut self, now: Instant) {
        if let Some(warning) = self
            .oom_monitor
            .as_mut()
            .and_then(|oom_monitor| oom_monitor.poll(now))
        {
            self.report.log(Level::Warn, &format!("{}: {warning}", self.name));
        }
    }

    fn relay_output(&mut self) -> bool {
        let relay = self.relay.as_mut();
        relay.is_some_and(|relay| relay.drain(&mut self.report))
    }

    /// Reaps exited child processes. If the main process is among them, passes its exit to the state machine
    /// `main` and returns the resulting actions.
    ///
    /// Processes can exit faster than they are reaped. One call therefore reaps at most `MAX_REAPS_PER_POLL`
    /// of them, so that stop requests are still handled promptly. Sets `has_unreaped` if more processes may
    /// be waiting.
    fn reap(
        &mut self,
        main: &mut MainProcessStateMachine,
        child: &ChildProcess,
        health: &mut ServiceHealthMonitor,
        has_unreaped: &mut bool,
    ) -> io::Result<Vec<MainProcessAction>> {
        let nonblocking = ChildWaitOptions {
            nohang: true,
            ..ChildWaitOptions::default()
        };
        let mut main_status = None;
        (*has_unreaped, self.has_other_processes) = (true, true);
        for _ in 0..MAX_REAPS_PER_POLL {
            match process::wait(None, nonblocking) {
                Ok(Some((pid, status))) => {
                    if pid == child.pid && main.is_running() && !matches!(status, ChildWaitStatus::Stopped(_))
                    {
                        main_status = Some(status);
                    }
                    health.on_child_exit(pid, status);
                    self.hooks
                        .runner
                        .iter_mut()
                        .for_each(|runner| runner.on_child_exit(pid, status));
                    self.exec_sessions
                        .retain_mut(|session| !session.on_child_exit(pid, status));
                    continue;
                }
                Ok(None) => {}
                Err(e) if e.raw_os_error() == Some(libc::ECHILD) => self.has_other_processes = false,
                Err(e) => return Err(e),
            }
            *has_unreaped = false;
            break;
        }
        self.orphans.take_if(|_| !self.has_other_processes);
        self.signal_orphans();
        let now = Instant::now();
        Ok(match (main_status, self.has_other_processes) {
            (Some(status), true) => main.on_exit_with_remaining(status, self.take_oom_flag(), now),
            (Some(status), false) => main.on_exit(status, self.take_oom_flag(), now),
            (None, true) => Vec::new(),
            (None, false) => main.on_remaining_exited(now),
        })
    }

    fn signal_orphans(&mut self) {
        if let Some(Err(error)) = self
            .orphans
            .as_mut()
            .map(process::OrphanSignaller::signal_new_orphans)
        {
            log::warn!("cannot list the container's processes, so they get no stop signal: {error}");
        }
    }

    fn take_oom_flag(&mut self) -> bool {
        self.oom_monitor.as_mut().is_some_and(OomKillMonitor::finish_run)
    }

    /// Performs `actions` in order. Returns the exit code if `lithos_knot` must exit.
    fn perform(
        &mut self,
        actions: Vec<MainProcessAction>,
        main: &mut MainProcessStateMachine,
        child: &mut ChildProcess,
        health: &mut ServiceHealthMonitor,
    ) -> io::Result<Option<u8>> {
        for action in actions {
            match action {
                MainProcessAction::Signal(signal) => {
                    // This fails only if the process has just exited, which the next SIGCHLD reports.
                    let _ = child.signal(signal);
                    health.mark_stopping();
                    // An interactive shell ignores the stop signal and would use up the kill timeout.
                    self.exec_sessions.clear();
                    self.hooks.runner = None;
                }
                MainProcessAction::SignalRemaining(signal) => {
                    // This fails only if the last process has just exited, which the next SIGCHLD reports.
                    let _ = process::kill_namespace(signal);
                }
                MainProcessAction::SignalOrphans(signal) => {
                    self.orphans = Some(process::OrphanSignaller::new(signal));
                    self.signal_orphans();
                }
                MainProcessAction::Record(outcome) => {
                    self.flush_output();
                    self.report.log_exit(&outcome);
                    self.warn_if_daemonized(&outcome);
                    self.record.record_exit(&outcome);
                    health.cancel();
                    self.hooks.runner = None;
                    self.send_message(&KnotStartChannelMessage::Exit(outcome));
                }
                MainProcessAction::ReportStopTimeout { after, uptime } => {
                    self.report_stop_timeout(after, uptime)
                }
                MainProcessAction::Start => {
                    *health = ServiceHealthMonitor::new(&self.supervision, &self.name)?;
                    *child = self.restart(health)?;
                    main.on_restart(Instant::now());
                    self.start_health_checks(health);
                }
                MainProcessAction::Exit(code) => return Ok(Some(code)),
            }
        }
        Ok(None)
    }

    /// Logs a hint if the service has daemonized, that is, forked into the background and let its main
    /// process exit. Without the hint, the main process would seem to exit for no reason.
    fn warn_if_daemonized(&self, outcome: &message::ContainerExitStatus) {
        let is_daemon = self.daemon && !self.supervision.restart_in_place && !outcome.stop;
        if is_daemon && self.has_other_processes && outcome.code == Some(0) {
            let text = format!(
                "{}: the main process exited, so its background processes are stopped too; configure the \
                 program to run in the foreground",
                self.name
            );
            self.report.log(Level::Warn, &text);
        }
    }

    fn flush_output(&mut self) {
        if let Some(relay) = &mut self.relay {
            relay.flush(&mut self.report);
        }
    }

    fn report_stop_timeout(&mut self, after: Duration, uptime: Duration) {
        self.flush_output();
        let signal = self.supervision.stop_signal;
        self.report.log_stop_timeout(signal, after, uptime);
        let outcome = message::ContainerExitStatus {
            code: None,
            signal: Some(libc::SIGKILL),
            oom: false,
            normal: false,
            uptime: uptime.as_secs_f64(),
            stop: true,
            timeout: true,
            restarts: false,
            unhealthy: false,
        };
        self.record.record_exit(&outcome);
        self.send_message(&KnotStartChannelMessage::Exit(outcome));
    }
}

//! Starts services in a group that another process supervises, and prints their output until they exit.

use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, BorrowedFd};

use common::cli::output::print_colored;
use sys::poll::{self, SignalReceiver};
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_project::config::ServiceGroupConfig;

use super::keep_running::{check_start, last_lines, report_moved_ports};
use super::setup::registry::RegisteredServiceGroup;
use super::supervision::control::{self, ServiceGroupControlRequest, ServiceStatusResponse};
use super::supervision::line_prefix::ServiceLinePrefixer;
use super::supervision::log::{ServiceLogLine, ServiceLogQuery};
use super::supervision::supervise::select_services;
use super::{UpOptions, dependents};

const ACTION: &str = "wait for the output of the services";
const STOP_SIGNALS: [i32; 3] = [libc::SIGINT, libc::SIGTERM, libc::SIGHUP];

/// Implements `--watch`.
pub trait FileChangeHandler {
    /// Returns a descriptor that is readable after a change.
    fn fd(&self) -> BorrowedFd<'_>;
    fn apply_changes(&mut self, group: &RegisteredServiceGroup) -> Result<(), VaggaError>;
}

pub(super) struct AttachedServices<'a> {
    pub group: &'a RegisteredServiceGroup,
    pub config: &'a ServiceGroupConfig,
    pub services: Vec<String>,
    pub options: &'a UpOptions,
    /// Whether the command waits for and stops only the services that it names.
    pub leaves_dependencies: bool,
    /// The statuses from before this command changed the group.
    pub initial_statuses: &'a [ServiceStatusResponse],
}

impl AttachedServices<'_> {
    /// Returns the exit code. Ctrl-C stops the services.
    pub fn run(&self, watcher: Option<&mut dyn FileChangeHandler>) -> Result<u8, VaggaError> {
        let result = match self.follow(watcher) {
            Ok(Some(signal)) => return self.stop().map(|()| 128 + signal as u8),
            Ok(None) => self.exit_code(),
            Err(failure) => Err(failure),
        };
        if self.owns_services() {
            self.stop()?;
        } else if self.initial_statuses.is_empty() && result.is_ok() {
            self.end_idle_group()?;
        }
        result
    }

    fn end_idle_group(&self) -> Result<(), VaggaError> {
        if self
            .group
            .service_statuses()?
            .iter()
            .any(|status| status.is_active)
        {
            return Ok(());
        }
        self.group.call(&ServiceGroupControlRequest::End).map(drop)
    }

    /// Returns whether the services must not outlive this command.
    fn owns_services(&self) -> bool {
        self.options.abort_on_exit || self.options.watch
    }

    /// Returns the services that this command may stop. A dependency that was already running keeps running.
    fn own_services(&self) -> impl Iterator<Item = &String> {
        let named = select_services(&self.config.children, &self.options.named, &[]);
        self.services.iter().filter(move |name| {
            let was_running = |status: &ServiceStatusResponse| status.name == **name && status.pid.is_some();
            named.iter().any(|(other, _)| other == name)
                || self.options.exit_code_from.as_ref() == Some(name)
                || !(self.leaves_dependencies || self.initial_statuses.iter().any(was_running))
        })
    }

    /// Returns the services whose exit stops the others. Other services wait for the exit of a job.
    fn decisive_services(&self) -> Vec<String> {
        let is_job = |name: &String| {
            self.config
                .children
                .get(name)
                .is_some_and(|child| child.info().job)
        };
        let is_decisive = |name: &&String| {
            !is_job(name) && self.options.is_monitored(name)
                || self.options.exit_code_from.as_ref() == Some(name)
        };
        self.own_services()
            .filter(|_| self.options.abort_on_exit)
            .filter(is_decisive)
            .cloned()
            .collect()
    }

    /// Returns the services whose next exit may end this command, or nothing if it is time to end.
    fn awaited_services(&self) -> Result<Vec<String>, VaggaError> {
        let decisive = self.decisive_services();
        let mut statuses = self.group.service_statuses()?;
        let aborts = |status: &ServiceStatusResponse| {
            decisive.contains(&status.name)
                && !status.is_active
                && (status.is_down || !self.options.aborts_only_on_failure)
        };
        if statuses.iter().any(aborts) {
            return Ok(Vec::new());
        }
        statuses.retain(|status| status.is_active && self.is_awaited(&status.name));
        Ok(statuses.into_iter().map(|status| status.name).collect())
    }

    fn is_awaited(&self, service: &String) -> bool {
        match self.leaves_dependencies {
            true => self.own_services().any(|own| own == service),
            false => self.services.contains(service),
        }
    }

    /// Starts the services and prints their output. Returns the signal that ended the wait, if any.
    fn follow(&self, mut watcher: Option<&mut dyn FileChangeHandler>) -> Result<Option<i32>, VaggaError> {
        let group = self.group;
        let mut query = ServiceLogQuery {
            last_until: None,
            children: self.services.clone(),
            after: last_lines(group, Vec::new(), 1)?
                .last()
                .map_or(0, |line| line.number),
            last: None,
            wait: true,
            // The next edit may repair a crashed service.
            until_exit: watcher.is_none(),
            until_any_exit: self.services.clone(),
        };
        query.until_any_exit.retain(|_| watcher.is_none());
        let stop_signals = Vec::from_iter(
            STOP_SIGNALS
                .into_iter()
                .filter(|signal| *signal != libc::SIGHUP || self.owns_services()),
        );
        let mut start = Some(ServiceGroupControlRequest::Start {
            services: self.services.clone(),
            until_ready: false,
            no_deps: self.options.no_deps,
            no_recreate: self.options.no_recreate,
            run_once: self.decisive_services(),
        });
        while let Ok(connection) = group.send_request(
            start
                .as_ref()
                .unwrap_or(&ServiceGroupControlRequest::Log(query.clone())),
        ) {
            // A build unblocks the signals, so they are blocked again each time.
            let signals = SignalReceiver::new(&stop_signals).with_action(ACTION)?;
            let mut fds = vec![connection.as_fd(), signals.fd()];
            fds.extend(
                watcher
                    .as_ref()
                    .filter(|_| start.is_none())
                    .map(|watcher| watcher.fd()),
            );
            let mut ready = poll::wait(&fds, None).with_action(ACTION)?;
            if control::skip_ready_message(&connection) {
                ready = poll::wait(&fds, None).with_action(ACTION)?;
            }
            if let Some(signal) = signals.drain().with_action(ACTION)?.first() {
                return Ok(Some(*signal));
            }
            let has_changes = start.is_some() || matches!(ready[..], [_, _, true]);
            if let [true, ..] = ready[..] {
                let response = group.check_response(control::receive(connection))?;
                if start.take().is_some() {
                    let statuses = check_start(group, &self.services, response).map_err(|failure| {
                        if self.owns_services() {
                            VaggaError::new(failure.message)
                        } else {
                            failure
                        }
                    })?;
                    report_moved_ports(group, &statuses);
                    dependents::restart_after_update(
                        group,
                        self.config,
                        &self.services,
                        self.initial_statuses,
                    )?;
                } else {
                    let lines = response.unwrap_or_default().lines;
                    match lines.last() {
                        Some(last) => query.after = last.number,
                        None if watcher.is_some() || !query.wait => break,
                        None => {
                            query.until_any_exit = self.awaited_services()?;
                            // One more request gets the lines that have arrived since the response.
                            query.wait = !query.until_any_exit.is_empty();
                        }
                    }
                    self.print(&lines);
                }
            }
            if let Some(watcher) = watcher.as_mut().filter(|_| has_changes) {
                watcher.apply_changes(group)?;
            }
        }
        Ok(None)
    }

    fn print(&self, lines: &[ServiceLogLine]) {
        let names = Vec::from_iter(self.services.iter().map(String::as_str));
        let mut prefixer = ServiceLinePrefixer::new(&names, io::stdout().is_terminal());
        for line in lines
            .iter()
            .filter(|line| !self.options.hidden.contains(&line.child))
        {
            let index = names
                .iter()
                .position(|name| *name == line.child)
                .unwrap_or_default();
            let text = prefixer.prefix_lines(index, format!("{}\n", line.text).as_bytes());
            // A closed pipe is not an error.
            let _ = print_colored(&String::from_utf8_lossy(&text));
        }
    }

    fn exit_code(&self) -> Result<u8, VaggaError> {
        let mut statuses = self.group.service_statuses()?;
        statuses.retain(|status| self.services.contains(&status.name));
        let no_result = || {
            VaggaError::new(format!(
                "{0:?} stopped without reporting the result of {1}; start it again with `vagga {0}`",
                self.group.name(),
                self.services.join(", ")
            ))
        };
        let decisive = self.decisive_services();
        let exited = statuses
            .iter()
            .filter(|status| decisive.contains(&status.name) && status.pid.is_none());
        if let Some(first) = exited.max_by_key(|status| status.exit_code) {
            common::report!("vagga: {}: {}", first.name, first.state);
            let name = &self.options.exit_code_from.clone().unwrap_or(first.name.clone());
            // A request to stop a service that has exited would replace its state.
            if statuses
                .iter()
                .any(|status| status.name == *name && status.is_active)
            {
                let stopped = self.group.call(&ServiceGroupControlRequest::Stop(name.clone()))?;
                statuses = stopped.unwrap_or_default().children;
            }
            return statuses
                .iter()
                .find(|status| status.name == *name)
                .and_then(|status| status.exit_code)
                .ok_or_else(no_result);
        }
        match statuses
            .iter()
            .find(|status| status.is_down && self.is_awaited(&status.name))
        {
            Some(status) => Err(
                VaggaError::new(format!("{}: {}", status.name, status.state)).with_exit(
                    status
                        .exit_code
                        .filter(|code| *code != 0)
                        .unwrap_or(exit::LAUNCHER),
                ),
            ),
            None if statuses.is_empty() || !decisive.is_empty() => Err(no_result()),
            None => Ok(0),
        }
    }

    /// Stops the services, or the whole group if no other service is running.
    fn stop(&self) -> Result<(), VaggaError> {
        let (group, services) = (self.group, Vec::from_iter(self.own_services().cloned()));
        common::report!("vagga: stopping {}", services.join(", "));
        let mut statuses = group.service_statuses()?;
        if statuses
            .iter()
            .all(|status| status.pid.is_none() || services.contains(&status.name))
        {
            return group.call(&ServiceGroupControlRequest::End).map(drop);
        }
        statuses.retain(|status| services.contains(&status.name) && status.is_active);
        statuses.into_iter().try_for_each(|status| {
            group
                .call(&ServiceGroupControlRequest::Stop(status.name))
                .map(drop)
        })
    }
}

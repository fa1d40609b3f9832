//! Shows one line for each service on a terminal while `up --detach` waits.

use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use common::cli::output::{Tone, paint};
use common::cli::{phases, units};
use sys::poll;
use vagga_base::failure::VaggaError;

use super::setup::registry::RegisteredServiceGroup;
use super::supervision::control::{
    self, ServiceGroupControlRequest, ServiceGroupControlResponse, ServiceState, ServiceStatusResponse,
};

/// Sends `request`, and shows the states of `services` until the response arrives. Fails after `timeout`.
pub fn call_with_progress(
    group: &RegisteredServiceGroup,
    request: &ServiceGroupControlRequest,
    services: &[String],
    timeout: Option<Duration>,
) -> Result<Option<ServiceGroupControlResponse>, VaggaError> {
    if !phases::is_live() && timeout.is_none() {
        return group.call(request);
    }
    let started_at = Instant::now();
    let response = group.send_request(request).and_then(|connection| {
        loop {
            let ready = poll::wait(
                &[connection.as_fd()],
                Some(Instant::now() + phases::TICK_INTERVAL),
            )?;
            if ready == [true] && !control::skip_ready_message(&connection) {
                return control::receive(connection);
            }
            if timeout.is_some_and(|timeout| started_at.elapsed() >= timeout) {
                return Err(io::ErrorKind::TimedOut.into());
            }
            if !phases::is_live() {
                continue;
            }
            let mut statuses = group.service_statuses().unwrap_or_default();
            statuses.retain(|status| services.contains(&status.name));
            let elapsed = paint(
                Tone::Quiet,
                &format!(" ({})", units::seconds(started_at.elapsed().as_secs())),
            );
            let rows = statuses.iter().map(|status| match tone(status) {
                Tone::Quiet => status_row(status) + &elapsed,
                _ => status_row(status),
            });
            phases::show_progress(&Vec::from_iter(rows));
        }
    });
    phases::abandon();
    let (Err(io::ErrorKind::TimedOut), Some(timeout)) = (response.as_ref().map_err(io::Error::kind), timeout)
    else {
        return group.check_response(response);
    };
    let mut statuses = group.service_statuses()?;
    statuses.retain(|status| services.contains(&status.name) && tone(status) != Tone::Success);
    let states = Vec::from_iter(
        statuses
            .iter()
            .map(|status| format!("{}: {}", status.name, status.state)),
    );
    let text = format!(
        "the services are not ready after {}: {}",
        units::seconds(timeout.as_secs()),
        states.join("; ")
    );
    Err(VaggaError::new(text).with_hint("they keep running; see `vagga ps` and `vagga logs`"))
}

pub fn status_row(status: &ServiceStatusResponse) -> String {
    phases::marked(tone(status), &format!("{}: {}", status.name, status.state))
}

fn tone(status: &ServiceStatusResponse) -> Tone {
    match status.state {
        _ if status.is_down => Tone::Failure,
        ServiceState::Running | ServiceState::Ready | ServiceState::Healthy | ServiceState::Finished => {
            Tone::Success
        }
        ServiceState::Unhealthy => Tone::Warning,
        _ => Tone::Quiet,
    }
}

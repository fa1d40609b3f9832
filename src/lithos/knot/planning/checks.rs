//! The specifications of a container's readiness check and liveness check.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use common::probe::{Probe, ServicePort};

use super::inputs::ContainerSpecInputs;
use super::spec::{ContainerProcessSpec, ContainerSpec, ContainerUidGidSettings};
use crate::config::processes::StartCheckConfig;
use crate::instance::SubstitutedProbes;
use crate::policy;

/// The first request to an application is often slow.
const MIN_READINESS_PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The `timeout` of a service that has no check apart from the pages of its `start-check`.
const PAGES_TIMEOUT: Duration = Duration::from_secs(60);

pub type ServiceProbe = Probe<Box<CheckCommand>>;

/// A command that has the environment, user and confinement of the service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckCommand {
    pub process: ContainerProcessSpec,
    pub ids: ContainerUidGidSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReadinessCheckSpec {
    /// Whether the process must send `READY=1`. See sd_notify(3).
    pub awaits_notification: bool,
    /// The probes must pass in this order. One that has passed is not repeated.
    pub probes: Vec<ServiceProbe>,
    /// Time after which a process that is not ready counts as failed, until it becomes ready.
    pub timeout: Duration,
    pub probe_timeout: Duration,
    /// The key `start-check` of the processes file.
    pub start_check: StartCheckConfig,
    /// The port of `start_check`. Its pages must work there after the probes have passed.
    pub start_port: Option<ServicePort>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LivenessCheckSpec {
    pub method: LivenessMethod,
    /// Interval between probes, or the maximum interval between watchdog messages.
    pub interval: Duration,
    pub timeout: Duration,
    /// Number of consecutive failures after which the process is unhealthy.
    pub failures: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LivenessMethod {
    Probe(ServiceProbe),
    /// The process must modify this file at least once in the given time.
    File(PathBuf, Duration),
    /// The process must send `WATCHDOG=1` regularly. See sd_notify(3).
    Watchdog,
}

/// A container without an IP address of its own may share the host's network.
fn service_port(own_address: Option<IpAddr>, port: u16, ids: &ContainerUidGidSettings) -> ServicePort {
    match own_address {
        Some(ip) => ServicePort::in_own_network(SocketAddr::new(ip, port)),
        None => ServicePort::on_any_address(port, Some((ids.uid, ids.gid))),
    }
}

fn http_or_command(
    own_address: Option<IpAddr>,
    [probes, loggable]: [&SubstitutedProbes; 2],
    service: &ContainerProcessSpec,
    ids: &ContainerUidGidSettings,
) -> Option<ServiceProbe> {
    if let Some(target) = &probes.http {
        return Some(Probe::Http(
            service_port(own_address, target.port, ids),
            target.clone(),
        ));
    }
    let (program, arguments) = probes.command.split_first()?;
    let process = ContainerProcessSpec {
        loggable_arguments: loggable.command.iter().skip(1).cloned().collect(),
        ..service.for_other_program(program, arguments)
    };
    Some(Probe::Command(Box::new(CheckCommand {
        process,
        ids: ids.clone(),
    })))
}

/// Returns `None` if there is no check, or if it would always pass.
pub fn readiness_check(
    s: &ContainerSpecInputs<'_>,
    service: &ContainerProcessSpec,
    ids: &ContainerUidGidSettings,
) -> Option<ReadinessCheckSpec> {
    let ready = s.container.ready.as_ref()?;
    let port = s
        .values
        .ready
        .tcp
        .filter(|port| !policy::is_lithos_owned_port(s.values, *port));
    let mut probes = Vec::from_iter(port.map(|port| Probe::Listens(service_port(s.address, port, ids))));
    probes.extend(http_or_command(
        s.address,
        [&s.values.ready, &s.loggable_values.ready],
        service,
        ids,
    ));
    probes.extend(ready.file.clone().map(Probe::FileExists));
    if probes.is_empty() && !ready.notify {
        return None;
    }
    // The liveness check is often the same check, and only it has a timeout for one run.
    let declared_timeout_secs = s.container.health.as_ref().map_or(0, |health| health.timeout);
    Some(ReadinessCheckSpec {
        awaits_notification: ready.notify,
        probes,
        timeout: Duration::from_millis(ready.timeout),
        probe_timeout: MIN_READINESS_PROBE_TIMEOUT.max(Duration::from_secs(declared_timeout_secs.into())),
        ..ReadinessCheckSpec::default()
    })
}

/// `policy::check` has verified that the check has exactly one method.
pub fn liveness_check(
    s: &ContainerSpecInputs<'_>,
    service: &ContainerProcessSpec,
    ids: &ContainerUidGidSettings,
) -> Option<LivenessCheckSpec> {
    let health = s.container.health.as_ref()?;
    let seconds = |count: u32| Duration::from_secs(count.into());
    let tcp = s
        .values
        .health
        .tcp
        .map(|port| Probe::Connects(service_port(s.address, port, ids)));
    let probe = tcp.or_else(|| {
        http_or_command(
            s.address,
            [&s.values.health, &s.loggable_values.health],
            service,
            ids,
        )
    });
    Some(LivenessCheckSpec {
        method: match (probe, &health.file) {
            (Some(probe), _) => LivenessMethod::Probe(probe),
            (None, Some(path)) => LivenessMethod::File(path.clone(), seconds(health.max_age)),
            (None, None) => LivenessMethod::Watchdog,
        },
        interval: seconds(health.interval),
        timeout: seconds(health.timeout),
        failures: health.failures,
    })
}

impl ContainerSpec {
    /// `own_address` is `None` in the host's network.
    pub fn add_start_check(&mut self, check: &StartCheckConfig, own_address: Option<IpAddr>) {
        if self.supervision.ready.is_none() && !check.urls.is_empty() {
            self.supervision.ready = Some(ReadinessCheckSpec {
                timeout: PAGES_TIMEOUT,
                ..ReadinessCheckSpec::default()
            });
        }
        let Some(ready) = &mut self.supervision.ready else {
            return;
        };
        ready.start_check = check.clone();
        ready.start_port = check.port.map(|port| service_port(own_address, port, &self.ids));
        // Nothing declares a timeout for the probe, and an abandoned request may still be migrating the data.
        if check.await_response && self.supervision.health.is_none() {
            ready.probe_timeout = ready.probe_timeout.max(ready.timeout);
        }
    }
}

impl fmt::Display for CheckCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.process.program)?;
        let mut arguments = self.process.loggable_arguments.iter();
        arguments.try_for_each(|argument| write!(f, " {argument:?}"))
    }
}

impl fmt::Display for ReadinessCheckSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.awaits_notification {
            f.write_str("notify ")?;
        }
        self.probes
            .iter()
            .rev()
            .try_for_each(|probe| write!(f, "{probe} "))?;
        write!(f, "timeout={:?}", self.timeout)
    }
}

impl fmt::Display for LivenessCheckSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.method {
            LivenessMethod::Probe(probe) => write!(f, "{probe} timeout={:?}", self.timeout)?,
            LivenessMethod::File(path, max_age) => write!(f, "file={} max-age={max_age:?}", path.display())?,
            LivenessMethod::Watchdog => f.write_str("watchdog")?,
        }
        write!(f, " interval={:?} failures={}", self.interval, self.failures)
    }
}

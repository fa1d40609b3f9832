//! Collects the part of this node's health report that the built-in application scheduler needs.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use common::metrics::instance::{InstanceExitCause, ServiceInstancePhase};
use common::metrics::job;
use sys::time::UnixTime;
use verwalter_model::application::input::{
    JobRunsByApplication, NodeApplicationReport, ReportedJobRun, ServiceInstanceCounts, WireguardEndpoint,
};
use verwalter_model::application::status::STABILITY_PERIOD;
use verwalter_model::instances::state::{ReportedInstanceExitCause, ReportedInstancePhase};
use verwalter_model::instances::{InstancesByRole, ServiceInstanceStatus, pending_checks};

use crate::host::wireguard_key;

/// The local files and addresses from which a [`NodeApplicationReport`] is built.
pub struct ApplicationReportCollector {
    storage: PathBuf,
    lithos_metrics: PathBuf,
    listen_address: IpAddr,
    /// The public WireGuard key or the error from creating it. `None` until the node has an application.
    key: Option<Result<String, String>>,
}

impl ApplicationReportCollector {
    pub fn new(storage: &Path, lithos_metrics: &Path, listen_address: IpAddr) -> ApplicationReportCollector {
        ApplicationReportCollector {
            storage: storage.into(),
            lithos_metrics: lithos_metrics.into(),
            listen_address,
            key: None,
        }
    }

    pub fn key_error(&self) -> Option<String> {
        self.key.as_ref()?.clone().err()
    }

    /// Builds the report. `peer` is the address of any other node.
    pub fn collect(
        &mut self,
        previous: &NodeApplicationReport,
        services: &InstancesByRole,
        peer: Option<SocketAddr>,
        now: UnixTime,
    ) -> NodeApplicationReport {
        if !matches!(self.key, Some(Ok(_))) {
            self.key = Some(wireguard_key::public_key(&self.storage));
        }
        let wireguard = self
            .key
            .clone()
            .and_then(Result::ok)
            .map(|key| WireguardEndpoint {
                key,
                address: self
                    .own_address(peer)
                    .or_else(|| previous.wireguard.as_ref()?.address),
            });
        let checks = services
            .iter()
            .map(|(role, daemons)| (role.clone(), pending_checks(daemons)));
        let services = services.iter().map(|(role, daemons)| {
            let counts = daemons.iter().map(|(name, all)| (name.clone(), count(all, now)));
            (role.clone(), counts.collect())
        });
        NodeApplicationReport {
            jobs: self.read_jobs(&previous.jobs, now),
            services: Some(services.collect()),
            pending_checks: checks.filter(|(_, checks)| !checks.is_empty()).collect(),
            wireguard,
            has_timers: true,
            ..NodeApplicationReport::default()
        }
    }

    fn own_address(&self, peer: Option<SocketAddr>) -> Option<IpAddr> {
        if !self.listen_address.is_unspecified() {
            return Some(self.listen_address);
        }
        // Connecting a UDP socket selects the source address without sending a packet.
        let socket = UdpSocket::bind((self.listen_address, 0)).ok()?;
        socket.connect(peer?).ok()?;
        Some(socket.local_addr().ok()?.ip().to_canonical())
    }

    /// lithos records no times, so `since` is the time at which this node first read a state.
    fn read_jobs(&self, previous: &JobRunsByApplication, now: UnixTime) -> JobRunsByApplication {
        let Ok(statuses) = job::read(&self.lithos_metrics) else {
            return previous.clone();
        };
        let mut jobs = JobRunsByApplication::new();
        for (name, status) in statuses {
            let Some((application, entry)) = name.split_once('/') else {
                continue;
            };
            let mut run = ReportedJobRun {
                revision: status.revision.unwrap_or_default(),
                state: status.state,
                exit_code: status.exit_code.map(i32::from),
                since: now,
            };
            let known = previous.get(application).and_then(|runs| runs.get(entry));
            if let Some(known) =
                known.filter(|known| (&known.revision, &known.state) == (&run.revision, &run.state))
            {
                run.since = known.since;
            }
            jobs.entry(application.into())
                .or_default()
                .insert(entry.into(), run);
        }
        jobs
    }
}

/// Each new value causes a new schedule, so the steps grow with the age.
fn round_age(secs: u64) -> u32 {
    let step = match secs {
        ..60 => 5,
        60..3600 => 30,
        _ => 600,
    };
    (secs / step * step).try_into().unwrap_or(u32::MAX)
}

fn count(instances: &[ServiceInstanceStatus], now: UnixTime) -> ServiceInstanceCounts {
    let mut counts = ServiceInstanceCounts::default();
    for instance in instances {
        let counter = match instance.state {
            ReportedInstancePhase::Reported(ServiceInstancePhase::Stopping) => &mut counts.stopping,
            _ if instance.is_ready() => &mut counts.ready,
            _ if instance.is_failing() => &mut counts.failing,
            _ => &mut counts.starting,
        };
        *counter += 1;
        match instance.state {
            _ if instance.crashes => {}
            ReportedInstancePhase::Reported(ServiceInstancePhase::Starting) => {
                let age = round_age(now.duration_since(instance.since).as_secs());
                counts.starting_secs = counts.starting_secs.max(age);
            }
            ReportedInstancePhase::Reported(ServiceInstancePhase::Unready) => counts.unready += 1,
            ReportedInstancePhase::Reported(ServiceInstancePhase::Ready) => {
                let success = ReportedInstanceExitCause::Reported(InstanceExitCause::Code(0));
                counts.finished += u32::from(instance.restarts == 0 && instance.cause == Some(success));
                let age = now.duration_since(instance.since);
                counts.restarted +=
                    u32::from(instance.restarts > 0 && instance.since <= now && age < STABILITY_PERIOD);
            }
            _ => {}
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn reports_jobs_services_and_the_key() {
        let dir = TestTempDir::new();
        let mut collector =
            ApplicationReportCollector::new(&dir.0, &dir.0.join("metrics"), [0, 0, 0, 0].into());
        let services =
            json!({"shop": {"web": [{"state": "ready"}, {"state": "stopping"}, {"state": "not ready"}]}});
        let services = serde_json::from_value(services).unwrap();
        let mut report = NodeApplicationReport::default();
        for (state, now, since) in [("running", 1, 1), ("running", 2, 1), ("failed", 3, 3)] {
            let jobs = json!({"shop/migrate": {"state": state, "revision": "r"}});
            std::fs::write(dir.0.join("metrics.jobs"), jobs.to_string()).unwrap();
            let peer = Some(([127, 0, 0, 1], 9).into());
            report = collector.collect(&report, &services, peer, UnixTime::from_millis(now));
            assert_eq!(
                json!(report.jobs),
                json!({"shop": {"migrate": {"state": state, "revision": "r", "since": since}}})
            );
        }
        assert_eq!(
            json!(report.services),
            json!({"shop": {"web": {"ready": 1, "starting": 0, "stopping": 1, "failing": 1, "unready": 1}}})
        );
        assert_eq!(report.wireguard.unwrap().address, Some([127, 0, 0, 1].into()));
    }
}

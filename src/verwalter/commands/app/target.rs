//! Collects the reports on an application from the nodes of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use cluster::api_client::DaemonApiClient;
use cluster::http::OutgoingHttpRequest;
use common::application::process::ReleaseProcessKind;
use sys::time::MonotonicTime;
use verwalter_model::distribution::application_report::{ApplicationReport, WRITTEN_FILES_HEADER};
use verwalter_model::distribution::version;
use verwalter_model::remote::decode_response;

use crate::cluster_directory::apply::OwnedCluster;
use crate::deploy::read_key;
use crate::deploy::report::{REPORT_TIMEOUT, SLOW_NODE_TIMEOUT, report_request};
use crate::transport::ClusterConnection;

/// The application that a command addresses, and the means to reach it.
#[derive(Clone)]
pub struct ApplicationTarget {
    pub application: String,
    pub connection: ClusterConnection,
    pub known_hosts: Option<PathBuf>,
    pub key_file: PathBuf,
}

/// The reports of all nodes that responded.
#[derive(Default)]
pub struct ApplicationClusterView {
    /// The report from which the facts about the whole cluster are taken.
    pub overview: ApplicationReport,
    pub reports: BTreeMap<String, ApplicationReport>,
    /// The host that `ssh` connects to for each node, including the nodes that did not respond.
    pub hosts: BTreeMap<String, String>,
    /// The distribution port of each node that responded.
    pub addresses: BTreeMap<String, SocketAddr>,
}

impl ApplicationTarget {
    /// Reaches `application` with the owner's key.
    pub fn as_owner(cluster: &OwnedCluster, application: &str) -> Result<ApplicationTarget, String> {
        Ok(ApplicationTarget {
            application: application.into(),
            connection: cluster.connection()?.clone(),
            known_hosts: cluster.known_hosts(),
            key_file: cluster.inventory.owner_key_path()?,
        })
    }

    pub fn for_application(&self, application: &str) -> ApplicationTarget {
        ApplicationTarget {
            application: application.into(),
            ..self.clone()
        }
    }

    /// Queries the given nodes, and the other nodes that their reports list, concurrently. Does not wait for
    /// a node that the cluster already considers unreachable. Fails if no node returns a report.
    pub fn query(&self) -> Result<ApplicationClusterView, String> {
        self.query_within(SLOW_NODE_TIMEOUT)
    }

    /// Like `query`, for a command that may need the report of a particular node, however slow that node is.
    pub fn query_for_action(&self) -> Result<ApplicationClusterView, String> {
        self.query_within(REPORT_TIMEOUT)
    }

    fn query_within(&self, timeout: Duration) -> Result<ApplicationClusterView, String> {
        let view = self.query_with(&mut self.connection.client(REPORT_TIMEOUT)?, timeout)?;
        if !version::is_supported(&view.overview.verwalter_version) {
            version::check_nodes([&view.overview.node])?;
        }
        Ok(view)
    }

    /// Like `query`, over the connections of `client`. Requests to unreachable nodes may stay in flight.
    ///
    /// `timeout` counts from the latest report, because a command without any report can only fail.
    pub fn query_with(
        &self,
        client: &mut DaemonApiClient,
        timeout: Duration,
    ) -> Result<ApplicationClusterView, String> {
        self.collect_reports(client, timeout, |request| request)
    }

    /// Like `query_with`. The nodes also list the files that the instances have written.
    pub fn query_files(
        &self,
        client: &mut DaemonApiClient,
        timeout: Duration,
    ) -> Result<ApplicationClusterView, String> {
        self.collect_reports(client, timeout, |request| {
            request.header(WRITTEN_FILES_HEADER, "true")
        })
    }

    fn collect_reports(
        &self,
        client: &mut DaemonApiClient,
        timeout: Duration,
        extend: fn(OutgoingHttpRequest) -> OutgoingHttpRequest,
    ) -> Result<ApplicationClusterView, String> {
        let key = read_key(&self.key_file)?;
        let mut view = ApplicationClusterView::default();
        let (mut queue, mut requested, mut pending) =
            (self.connection.nodes().to_vec(), BTreeSet::new(), BTreeMap::new());
        let (mut errors, mut deadline) = (BTreeSet::new(), None);
        loop {
            for (address, host) in queue.drain(..).filter(|(address, _)| requested.insert(*address)) {
                let id = client.send(extend(report_request(address, &key, &self.application)));
                pending.insert(id, (address, host));
            }
            if pending.is_empty() || view.is_complete() {
                break;
            }
            let Some((id, response)) = client.receive_until(deadline)? else {
                break;
            };
            let Some((address, host)) = pending.remove(&id) else {
                continue;
            };
            match decode_response::<ApplicationReport>(response) {
                Ok(report) => {
                    let others = report
                        .nodes
                        .iter()
                        .filter(|(name, _)| !view.reports.contains_key(*name));
                    for (name, address) in others.filter_map(|(name, node)| Some((name, node.address?))) {
                        let given = self
                            .connection
                            .nodes()
                            .iter()
                            .find(|(given, _)| *given == address);
                        let host = given.map_or(address.ip().to_string(), |(_, host)| host.clone());
                        view.hosts.insert(name.clone(), host.clone());
                        queue.push((address, host));
                    }
                    view.addresses.insert(report.node.clone(), address);
                    view.add(report, host);
                    deadline = Some(MonotonicTime::now() + timeout);
                }
                Err(error) => drop(errors.insert(error)),
            }
        }
        if view.reports.is_empty() {
            return Err(Vec::from_iter(errors).join("\n"));
        }
        // With an invalid `accept.yaml`, sshd refuses every key without giving a reason.
        for (node, report) in &view.reports {
            if let Some(error) = &report.rules_error {
                common::report!(
                    "warning: {node} may refuse logs and commands until you fix this error there: {error}"
                );
            }
        }
        Ok(view)
    }
}

impl ApplicationClusterView {
    /// Adds the report that was received from `host`, unless its node has responded at another address.
    pub fn add(&mut self, report: ApplicationReport, host: String) {
        if self.reports.contains_key(&report.node) {
            return;
        }
        // A node without a leader may be cut off from the others and have an old schedule.
        if self.reports.is_empty()
            || self.overview.no_leader_reason.is_some() && report.no_leader_reason.is_none()
        {
            self.overview = report.clone();
        }
        self.hosts.insert(report.node.clone(), host);
        self.reports.insert(report.node.clone(), report);
    }

    fn is_complete(&self) -> bool {
        let mut nodes = self.overview.nodes.iter();
        !self.reports.is_empty()
            && self.overview.no_leader_reason.is_none()
            && nodes.all(|(name, node)| !node.is_reachable || self.reports.contains_key(name))
    }

    /// Returns the services `names`, or all services if `names` is empty. Fails if one does not exist.
    pub fn select_services(&self, application: &str, names: &[String]) -> Result<Vec<String>, String> {
        let services = self
            .overview
            .processes
            .iter()
            .filter(|(_, process)| process.kind == ReleaseProcessKind::Service);
        let mut services = Vec::from_iter(services.map(|(name, _)| name.clone()));
        if services.is_empty() {
            return Err(format!(
                "{application} has no services; deploy a release with `vagga deploy --on {application}`"
            ));
        }
        if let Some(name) = names.iter().find(|name| !services.contains(name)) {
            return Err(format!(
                "{application} has no service {name:?}; choose one of {}",
                services.join(", ")
            ));
        }
        services.retain(|name| names.is_empty() || names.contains(name));
        Ok(services)
    }

    /// Returns the nodes that have not responded.
    pub fn unreachable_nodes(&self) -> impl Iterator<Item = &String> {
        self.overview
            .nodes
            .keys()
            .filter(|name| !self.reports.contains_key(*name))
    }
}

//! Connects to the daemon that the command line selects, either directly or through SSH.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use cluster::api_client::{DaemonApiClient, parse_json_response};
use cluster::{ClusterSecretKey, KEY_FILE};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use verwalter_model::api::{ClusterNode, DaemonResource, NodeStatus};
use verwalter_model::application::variables::is_application;
use verwalter_model::failure::CommandFailure;
use verwalter_model::remote::{self, LOCAL_DAEMON, REQUEST_TIMEOUT, explain_error};
use verwalter_model::schedule::ScheduleEnvelope;
use verwalter_model::schedule::diff::sanitize_for_terminal;
use verwalter_node::host::daemon_dirs::VerwalterDaemonDirs;

use super::flags::{Credentials, ReportOptions};
use crate::session;

/// A node's hostname, and its response or the reason why there is none.
pub type NodeResponse<T> = (String, Result<T, String>);

impl Credentials {
    /// A command line that can reach a daemon directly keeps doing so, also through the user's own tunnel.
    pub fn uses_ssh(&self, node: Option<&str>) -> Result<bool, CommandFailure> {
        match (&self.cluster, &self.cluster_key) {
            (Some(_), Some(_)) => Err(CommandFailure::usage(
                "--cluster logs in with your own key, so it cannot be used with --cluster-key",
            )),
            (None, None) => Ok(node.and_then(remote::parse_address).is_none() && is_workstation()),
            (cluster, _) => Ok(cluster.is_some()),
        }
    }

    /// `node` is the value of `--node`.
    pub(super) fn connect(&self, node: &Option<String>) -> Result<VerwalterClient, CommandFailure> {
        let remote = if self.uses_ssh(node.as_deref())? {
            session::connect(self.cluster.as_deref())?.client(REQUEST_TIMEOUT)?
        } else {
            DaemonApiClient::new(load_cluster_key(self.cluster_key.as_deref())?, REQUEST_TIMEOUT)?
        };
        Ok(VerwalterClient::new(remote, node.as_deref())?)
    }
}

impl ReportOptions {
    pub(super) fn connect(&self) -> Result<VerwalterClient, CommandFailure> {
        self.credentials.connect(&self.node)
    }
}

fn is_workstation() -> bool {
    !Path::new(KEY_FILE).exists() && session::is_configured() && TcpStream::connect(LOCAL_DAEMON).is_err()
}

/// `file` is the value of `--cluster-key`.
pub fn load_cluster_key(file: Option<&Path>) -> Result<Option<ClusterSecretKey>, String> {
    match file {
        Some(file) => ClusterSecretKey::read(file).map(Some),
        None => VerwalterDaemonDirs::of_this_node()?.load_key(),
    }
}

pub struct VerwalterClient {
    pub remote: DaemonApiClient,
    pub address: SocketAddr,
}

impl VerwalterClient {
    /// Creates a client for `node`, or for the local node. Fails if the node is unknown.
    pub fn new(remote: DaemonApiClient, node: Option<&str>) -> Result<VerwalterClient, String> {
        let mut client = VerwalterClient {
            remote,
            address: LOCAL_DAEMON,
        };
        if let Some(node) = node {
            client.address = remote::parse_address(node).map_or_else(|| client.resolve_name(node), Ok)?;
        }
        Ok(client)
    }

    fn resolve_name(&mut self, name: &str) -> Result<SocketAddr, String> {
        let peers: Vec<ClusterNode> = self.fetch().map_err(|e| {
            format!(
                "cannot look up node {name} through the local verwalter: {e}; to skip the lookup, pass the \
                 node's IP address to --node"
            )
        })?;
        let peer = peers
            .iter()
            .find(|peer| peer.hostname == name || peer.name == name);
        match peer.and_then(|peer| peer.primary_addr) {
            Some(address) => Ok(address),
            None if self.status()?.hostname == name => Ok(self.address),
            None => Err(format!("unknown node {name}; `verwalter nodes` lists the nodes")),
        }
    }

    pub fn get_from<T: DeserializeOwned>(&mut self, address: SocketAddr, path: &str) -> Result<T, String> {
        remote::decode(self.remote.get(address, path).map_err(explain_error)?)
    }

    pub fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, String> {
        self.get_from(self.address, path)
    }

    pub fn fetch_from<T: DaemonResource>(&mut self, address: SocketAddr) -> Result<T, String> {
        self.get_from(address, T::PATH)
    }

    pub fn fetch<T: DaemonResource>(&mut self) -> Result<T, String> {
        self.get(T::PATH)
    }

    pub fn post(&mut self, address: SocketAddr, path: &str, body: &Value) -> Result<Value, String> {
        self.remote.post(address, path, body).map_err(explain_error)
    }

    pub fn status(&mut self) -> Result<NodeStatus, String> {
        self.fetch()
    }

    /// Returns the address of the leader's daemon. Fails if the cluster has no leader.
    pub fn leader(&mut self) -> Result<SocketAddr, String> {
        let status = self.status()?;
        status.leader_address(self.address).ok_or_else(|| {
            let reason = status.errors.get("leader").or(status.warnings.get("election"));
            let reason = reason.map_or("try again in a few seconds", String::as_str);
            format!("the cluster has no leader: {}", sanitize_for_terminal(reason))
        })
    }

    pub fn schedule(&mut self) -> Result<Map<String, Value>, String> {
        Ok(self.fetch::<ScheduleEnvelope>()?.data)
    }

    pub fn leader_schedule(&mut self) -> Result<ScheduleEnvelope, String> {
        let leader = self.leader()?;
        self.fetch_from(leader)
    }

    /// Returns false if the schedule is unavailable, because the commands that ask also repair schedules.
    pub fn is_application(&mut self, role: &str) -> bool {
        self.schedule()
            .is_ok_and(|schedule| is_application(&schedule, role))
    }

    /// Fetches the leader's list of all nodes, including the leader itself.
    pub fn nodes(&mut self) -> Result<Vec<ClusterNode>, String> {
        let leader = self.leader()?;
        let status: NodeStatus = self.fetch_from(leader)?;
        let own = ClusterNode {
            name: status.name,
            hostname: status.hostname,
            primary_addr: Some(leader),
            alive: Some(true),
            since: Some(status.started),
            errors: status.num_errors,
            is_leader: true,
            details: None,
        };
        Ok([vec![own], self.fetch_from(leader)?].concat())
    }

    pub fn get_from_all<T: DeserializeOwned>(&mut self, path: &str) -> Result<Vec<NodeResponse<T>>, String> {
        let nodes = self.nodes()?.into_iter();
        Ok(self.get_each(nodes.filter_map(|node| Some((node.primary_addr?, path.into(), node.hostname)))))
    }

    /// Sends `requests` concurrently. Each has an address, a path and the hostname of the node that responds.
    pub fn get_each<T: DeserializeOwned>(
        &mut self,
        requests: impl Iterator<Item = (SocketAddr, String, String)>,
    ) -> Vec<NodeResponse<T>> {
        let (calls, names): (Vec<_>, Vec<_>) = requests
            .map(|(address, path, name)| (self.remote.signed_get_request(address, &path), name))
            .unzip();
        let responses = self.remote.send_all(calls).into_iter();
        let values = responses
            .map(|response| remote::decode(parse_json_response(response.map_err(|e| e.to_string())?)?));
        names.into_iter().zip(values).collect()
    }
}

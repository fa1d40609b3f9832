//! Handlers and authorization for the HTTP requests that add nodes to the cluster or remove them.

use std::net::SocketAddr;

use cluster::cantal::peers::RemoveHostRequest;
use cluster::http::{HttpRequest, HttpResponse};
use cluster::{ClockReading, auth};
use serde_derive::{Deserialize, Serialize};
use serde_json::json;

use crate::state::MonitoringAgentState;

const NOT_IN_CLUSTER_MESSAGE: &str = "this agent is not in a cluster; start it with --cluster-name";

#[derive(Serialize, Deserialize)]
pub struct AddHostRequest {
    pub addr: SocketAddr,
}

impl MonitoringAgentState {
    /// Handles a request to add a peer address to the cluster.
    pub fn add_host(&mut self, request: &HttpRequest, now: ClockReading) -> HttpResponse {
        if let Err(rejection) = auth::authenticate_write(self.keys.all(), &mut self.challenges, request, now)
        {
            return rejection;
        }
        let Ok(AddHostRequest { addr: address }) = serde_json::from_slice(&request.body) else {
            let reason =
                "the request body must be {\"addr\": \"IP:PORT\"}, with the address of another agent";
            return HttpResponse::error(400, reason);
        };
        let Some(gossip) = &mut self.gossip else {
            return HttpResponse::error(409, NOT_IN_CLUSTER_MESSAGE);
        };
        match gossip.add_host(address, now) {
            Ok(()) => HttpResponse::json(&json!({ "ok": true })),
            Err(reason) => HttpResponse::error(400, &reason),
        }
    }

    /// Handles a request to remove a node from the cluster.
    pub fn remove_host(&mut self, request: &HttpRequest, now: ClockReading) -> HttpResponse {
        if let Err(rejection) = auth::authenticate_write(self.keys.all(), &mut self.challenges, request, now)
        {
            return rejection;
        }
        let host = match request.json::<RemoveHostRequest>() {
            Ok(RemoveHostRequest { host }) => host,
            Err(rejection) => return rejection,
        };
        let gossip = self
            .gossip
            .as_mut()
            .ok_or_else(|| NOT_IN_CLUSTER_MESSAGE.to_string());
        match gossip.and_then(|gossip| gossip.remove_host(&host, now)) {
            Ok(name) => HttpResponse::json(&json!({ "removed": name })),
            Err(_) if self.alerts.forget_node(&host) => HttpResponse::json(&json!({ "removed": host })),
            Err(reason) => HttpResponse::error(409, &reason),
        }
    }
}

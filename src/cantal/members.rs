//! Handlers and authorization for the HTTP requests that add nodes to the cluster or remove them.

use cluster::http::{HttpRequest, HttpResponse};
use cluster::{auth, ClockReading};
use serde_derive::Deserialize;
use serde_json::json;

use crate::state::MonitoringAgentState;

const NOT_IN_CLUSTER_MESSAGE: &str = "this agent is not in a cluster; start it with --cluster-name";

#[derive(Deserialize)]
struct AddHostRequest {
    addr: String,
}

#[derive(Deserialize)]
struct RemoveHostRequest {
    host: String,
}

impl MonitoringAgentState {
    /// Handles a request to add a peer address to the cluster. If no cluster key (shared secret) is
    /// configured, any client may add an address, and requests from remote clients are logged.
    pub fn add_host(&mut self, request: &HttpRequest, is_local: bool, now: ClockReading) -> HttpResponse {
        if let Err(rejection) = auth::authenticate_write(self.keys.all(), &mut self.challenges, request, now)
        {
            return rejection;
        }
        let host = serde_json::from_slice::<AddHostRequest>(&request.body).ok();
        let Some(address) = host.and_then(|host| host.addr.parse().ok()) else {
            let reason =
                "the request body must be {\"addr\": \"IP:PORT\"}, with the address of another agent";
            return HttpResponse::error(400, reason);
        };
        let Some(gossip) = &mut self.gossip else {
            return HttpResponse::error(409, NOT_IN_CLUSTER_MESSAGE);
        };
        if self.keys.all().is_empty() && !is_local {
            let text = format!("a remote client added the node {address}; anyone who can reach this port can add nodes unless you set --cluster-key");
            gossip.warn("nodes added by remote clients", text);
        }
        match gossip.add_host(address, now) {
            Ok(()) => HttpResponse::json(&json!({ "ok": true })),
            Err(reason) => HttpResponse::error(400, &reason),
        }
    }

    /// Handles a request to remove a node from the cluster. If no cluster key (shared secret) is configured,
    /// only clients on this node may remove nodes.
    pub fn remove_host(&mut self, request: &HttpRequest, is_local: bool, now: ClockReading) -> HttpResponse {
        if let Err(rejection) = auth::authenticate_write(self.keys.all(), &mut self.challenges, request, now)
        {
            return rejection;
        }
        if self.keys.all().is_empty() && !is_local {
            let reason = "remote clients cannot remove nodes unless the agent has a --cluster-key; run cantal remove-host NAME on a node of the cluster";
            return HttpResponse::error(403, reason);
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

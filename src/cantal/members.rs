//! Handlers and authorization for the HTTP requests that add nodes to the cluster or remove them.

use serde_derive::Deserialize;
use serde_json::json;

use super::known::Known;
use crate::cluster::{pass, Now};
use crate::http::{Request, Response};

const NO_CLUSTER: &str = "this agent is not in a cluster; start it with --cluster-name";

#[derive(Deserialize)]
struct AddHost {
    addr: String,
}

#[derive(Deserialize)]
struct RemoveHost {
    host: String,
}

impl Known {
    /// Handles a request to add a peer address to the cluster. Without a cluster key any client may do this,
    /// for compatibility with earlier versions, and requests from remote clients are logged.
    pub fn add_host(&mut self, request: &Request, is_local: bool, now: Now) -> Response {
        if let Err(refusal) = pass::admit(self.keys.all(), &mut self.challenges, request, now) {
            return refusal;
        }
        let host = serde_json::from_slice::<AddHost>(&request.body).ok();
        let Some(address) = host.and_then(|host| host.addr.parse().ok()) else {
            let why = "the request body must be {\"addr\": \"IP:PORT\"}, with the address of another agent";
            return Response::error(400, why);
        };
        let Some(gossip) = &mut self.gossip else {
            return Response::error(409, NO_CLUSTER);
        };
        if self.keys.all().is_empty() && !is_local {
            let text = format!("a remote client added the node {address}; anyone who can reach this port can add nodes unless you set --cluster-key");
            gossip.remark("nodes added by remote clients", text);
        }
        match gossip.add_host(address, now) {
            Ok(()) => Response::json(&json!({ "ok": true })),
            Err(why) => Response::error(400, &why),
        }
    }

    /// Handles a request to remove a node from the cluster. Without a cluster key, only local clients may do
    /// this.
    pub fn remove_host(&mut self, request: &Request, is_local: bool, now: Now) -> Response {
        if let Err(refusal) = pass::admit(self.keys.all(), &mut self.challenges, request, now) {
            return refusal;
        }
        if self.keys.all().is_empty() && !is_local {
            let why = "remote clients cannot remove nodes unless the agent has a --cluster-key; run cantal remove-host NAME on a node of the cluster";
            return Response::error(403, why);
        }
        let host = match request.json::<RemoveHost>() {
            Ok(RemoveHost { host }) => host,
            Err(refusal) => return refusal,
        };
        let gossip = self.gossip.as_mut().ok_or_else(|| NO_CLUSTER.to_string());
        match gossip.and_then(|gossip| gossip.remove_host(&host, now)) {
            Ok(name) => Response::json(&json!({ "removed": name })),
            Err(_) if self.alerts.forget_machine(&host) => Response::json(&json!({ "removed": host })),
            Err(why) => Response::error(409, &why),
        }
    }
}

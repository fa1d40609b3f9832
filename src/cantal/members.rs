//! Requests that add machines to the cluster or remove them, and who may ask for that.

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
    /// Adds an address to the cluster. Without a key every client may do that, as in earlier versions; the
    /// log tells of it.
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

    /// Forgets a machine. Without a key only programs of this machine may have that done.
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

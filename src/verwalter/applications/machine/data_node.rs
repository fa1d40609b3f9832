//! Keeps the processes with a volume on the node that has their data.

use serde_derive::{Deserialize, Serialize};

use super::ReleaseMachine;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DataNodeRecord {
    host: String,
    /// The machine ID, which changes when the node is reinstalled.
    id: String,
}

impl<'a> ReleaseMachine<'a> {
    /// Returns the node on which processes with a volume may run. It may be unreachable.
    pub(super) fn data_node(&self) -> Result<&'a String, String> {
        let Some(host) = &self.settings.data else {
            return Err("it has a volume, but the sandbox names no node as `data`; add one and deploy the configuration".into());
        };
        let confirm = || {
            format!("after restoring the data on {host}, or to start empty, run: verwalter action {} data host={host}", self.input.name)
        };
        match (&self.records.data, self.input.nodes.get(host)) {
            (Some(data), _) if data.host != *host => Err(format!(
                "its data is on {}, but the sandbox names {host}; {}",
                data.host,
                confirm()
            )),
            (Some(data), Some(node)) if node.is_up && node.id != data.id => Err(format!(
                "{host} was reinstalled and may have lost the data; {}",
                confirm()
            )),
            (_, None) => Err(format!(
                "its data node {host} is not in the cluster; add it, or change `data` in the sandbox"
            )),
            (None, Some(node)) if !node.is_up => Err(unreachable_error(host)),
            (_, Some(_)) => Ok(host),
        }
    }

    /// Records the data node before `process` uses it, or reports why the process has to wait.
    pub(super) fn claim_data_node(&mut self, process: &str) -> Option<&'a String> {
        let host = self
            .data_node()
            .map_err(|problem| self.effects.error(Some(process), problem))
            .ok()?;
        match self.input.node_if_up(host) {
            Some(node) => {
                self.records.data = Some(DataNodeRecord {
                    host: host.clone(),
                    id: node.id.clone(),
                })
            }
            None => self.effects.error(Some(process), unreachable_error(host)),
        }
        Some(host)
    }

    /// Handles `verwalter action APP data host=NODE`.
    pub(super) fn confirm_data_node(&mut self) {
        let host = self
            .settings
            .data
            .as_ref()
            .filter(|host| self.input.has_action("data", host));
        let Some((host, node)) = host.and_then(|host| Some((host, self.input.node_if_up(host)?))) else {
            return;
        };
        let records = &mut self.records;
        if records.data.as_ref().is_none_or(|data| data.id != node.id) {
            // The new node's volumes may be empty, so the next deployment must run the migrations again.
            records.succeeded.clear();
            for (_, run) in records
                .runs
                .iter_mut()
                .filter(|(name, run)| run.is_release_job(name))
            {
                (run.is_outdated, records.needs_jobs) = (true, true);
            }
        }
        records.data = Some(DataNodeRecord {
            host: host.clone(),
            id: node.id.clone(),
        });
        self.effects
            .changes
            .push(format!("the operator confirmed {host} as the data node"));
    }
}

fn unreachable_error(host: &str) -> String {
    format!("its data node {host} is unreachable; check its network and its verwalter. Only if its disk is lost, change `data` in the sandbox and restore a backup")
}

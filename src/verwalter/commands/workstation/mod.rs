//! The commands with which an owner operates a cluster from a workstation.
//!
//! A plural noun lists its objects, and its verbs `add` and `remove` change them. `cluster_directory::clusters` selects the cluster.

pub mod add_node;
pub mod apply;
pub mod apps;
pub mod ci;
pub mod clusters;
pub mod console;
mod copies;
pub mod data;
pub mod domains;
mod flags;
pub mod keys;
pub mod maintenance;
pub mod new;
pub mod node_programs;
pub mod port_forward;
pub mod remote_ctl;
mod rotate_key;

use common::cli::columns;
use serde_json::Value;
use verwalter_model::distribution::messages::ActiveConfiguration;
use verwalter_model::distribution::sandbox_rules::ApplicationSettingsByName;
use verwalter_model::failure::{CommandResult, print_json, print_text};

use crate::cluster_directory::apply::OwnedCluster;
use crate::session;

fn active_applications(cluster: &OwnedCluster) -> Result<ApplicationSettingsByName, String> {
    Ok(active_configuration(cluster)?.applications)
}

/// Returns the applications that the nodes have, which an outdated checkout may lack, with their actual data nodes.
fn active_configuration(cluster: &OwnedCluster) -> Result<ActiveConfiguration, String> {
    let mut active = cluster.fetch()?.configuration.unwrap_or_default();
    for (name, settings) in &mut active.applications {
        let is_stateless = active
            .summaries
            .get(name)
            .is_some_and(|summary| summary.is_stateless);
        let planned = settings.data.take().filter(|_| !is_stateless);
        settings.data = active.data_nodes.remove(name).or(planned);
    }
    Ok(active)
}

/// Prints the `fields` of the objects in `rows` as a table, or the whole objects with `--json`.
fn print_list<const N: usize>(is_json: bool, fields: [&str; N], rows: Vec<Value>) -> CommandResult {
    if is_json {
        return print_json(&rows);
    }
    let mut table = vec![fields.map(str::to_uppercase)];
    table.extend(rows.iter().map(|row| fields.map(|field| cell(&row[field]))));
    print_text(&columns::table(&table))
}

fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Bool(true) => "yes".into(),
        Value::Array(items) if !items.is_empty() => Vec::from_iter(items.iter().map(cell)).join(", "),
        _ => "-".into(),
    }
}

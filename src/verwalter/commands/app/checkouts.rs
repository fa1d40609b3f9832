//! `verwalter app conflicts`, which finds the files of a checkout that both a service and a new release have changed.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::PathBuf;

use cluster::http::HttpMethod;
use common::lithos_config::checkout::{ConflictQuery, ConflictsByVolume, FileTree};
use verwalter_model::distribution::auth::signed_request;
use verwalter_model::remote::decode_response;
use verwalter_model::schedule::diff::sanitize_for_terminal;

use super::target::{ApplicationClusterView, ApplicationTarget};
use crate::deploy::read_key;
use crate::deploy::report::REPORT_TIMEOUT;

/// Keeps a request within the node's size limit.
const MAX_FILES_PER_REQUEST: usize = 2000;

/// Standard input has the new tree of each checkout, by volume.
pub fn find_conflicts(target: &ApplicationTarget) -> Result<ConflictsByVolume, String> {
    let trees: BTreeMap<String, FileTree> = serde_json::from_reader(std::io::stdin().lock())
        .map_err(|e| format!("cannot read the files of the checkouts from standard input: {e}"))?;
    let client = &mut target.connection.client(REPORT_TIMEOUT)?;
    let view = target.query_with(client, REPORT_TIMEOUT)?;
    let node = view.overview.data_node.as_ref().unwrap_or(&view.overview.node);
    let address = *view.addresses.get(node).ok_or_else(|| {
        format!("cannot compare the files of the checkout, because the data node {node} is unreachable; see `verwalter status`")
    })?;
    let key = read_key(&target.key_file)?;
    let path = format!("/v1/conflicts/{}", target.application);
    let mut conflicts = ConflictsByVolume::new();
    for (volume, mut rest) in trees {
        let mut start = Bound::Unbounded;
        loop {
            let next = rest.keys().nth(MAX_FILES_PER_REQUEST).cloned();
            let later = next.as_ref().map(|next| rest.split_off(next));
            let query = ConflictQuery {
                volume: volume.clone(),
                range: (start, next.clone().map_or(Bound::Unbounded, Bound::Excluded)),
                files: rest,
            };
            let body = serde_json::json!(query).to_string().into_bytes();
            let request = signed_request(&key, HttpMethod::Post, address, &path, &body);
            let sent = client.send(
                request
                    .body("application/json", body)
                    .idle_timeout(REPORT_TIMEOUT),
            );
            // A request for the report of an unreachable node may still be in flight.
            let response = loop {
                match client.receive()? {
                    (id, response) if id == sent => break response,
                    _ => {}
                }
            };
            for file in decode_response::<Vec<PathBuf>>(response)? {
                conflicts.entry(volume.clone()).or_default().insert(file);
            }
            let Some((next, later)) = next.zip(later) else {
                break;
            };
            start = Bound::Included(next);
            rest = later;
        }
    }
    Ok(conflicts)
}

/// Returns a line for each checkout in which an update has kept a service's files.
pub fn warnings(view: &ApplicationClusterView) -> Vec<String> {
    let conflicts = view
        .reports
        .values()
        .flat_map(|report| &report.checkout_conflicts);
    let lines = conflicts.map(|(volume, files)| {
        let names = Vec::from_iter(files.iter().map(|file| file.to_string_lossy())).join(", ");
        sanitize_for_terminal(&format!(
            "warning: the checkout {volume} keeps the service's version of these files, instead of the release's: {names}"
        ))
    });
    lines.collect()
}

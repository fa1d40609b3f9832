//! `verwalter app top`, which shows the activity of an application on all nodes.

use std::collections::BTreeMap;

use cluster::api_client::{DaemonApiClient, DaemonResponseResult, parse_json_response};
use common::application::activity::{ApplicationActivity, InstanceActivity, table};
use common::cli::refresh::print_or_refresh;
use verwalter_model::application::status::UNMEASURED_WITH_OWN_PROXY;
use verwalter_model::failure::CommandResult;
use verwalter_model::remote::explain_unreachable_node;
use verwalter_model::schedule::diff::sanitize_for_terminal;

use super::target::{ApplicationClusterView, ApplicationTarget};
use crate::deploy::read_key;
use crate::deploy::report::{REPORT_TIMEOUT, signed_get};

pub fn run(target: &ApplicationTarget, names: &[String], is_json: bool, is_once: bool) -> CommandResult {
    let application = &target.application;
    // Each new connection would start an SSH session.
    let mut client = target.connection.client(REPORT_TIMEOUT)?;
    Ok(print_or_refresh(is_json || is_once, String::from, || {
        let view = target.query_with(&mut client)?;
        let services = view.select_services(application, names)?;
        let activity = combine(&view, &services, fetch(&mut client, target, &view)?);
        Ok(if is_json {
            format!("{:#}\n", serde_json::json!(activity))
        } else {
            render(application, &view, &activity)
        })
    })?)
}

/// A node's name, and its activity or the reason why the activity is unknown.
type NodeResponse = (String, Result<ApplicationActivity, String>);

fn fetch(
    client: &mut DaemonApiClient,
    target: &ApplicationTarget,
    view: &ApplicationClusterView,
) -> Result<Vec<NodeResponse>, String> {
    let key = read_key(&target.key_file)?;
    let path = format!("/v1/activity/{}", target.application);
    let mut pending = BTreeMap::new();
    for (node, address) in &view.addresses {
        pending.insert(client.send(signed_get(*address, &key, &path)), node.clone());
    }
    let mut responses = BTreeMap::new();
    while !pending.is_empty() {
        let (id, response) = client.receive()?;
        responses.extend(pending.remove(&id).map(|node| (node, decode(response))));
    }
    Ok(Vec::from_iter(responses))
}

fn decode(response: DaemonResponseResult) -> Result<ApplicationActivity, String> {
    let response = response.map_err(explain_unreachable_node)?;
    verwalter_model::distribution::version::check_route("this node", &response)?;
    serde_json::from_value(parse_json_response(response)?)
        .map_err(|e| format!("unexpected response: {e}; use the same verwalter version as the nodes"))
}

fn combine(
    view: &ApplicationClusterView,
    services: &[String],
    responses: Vec<NodeResponse>,
) -> ApplicationActivity {
    let mut total = ApplicationActivity::default();
    for (node, response) in responses {
        match response {
            Ok(activity) => total.merge(activity),
            Err(reason) => {
                total.add_unknown_node(&node, &reason);
                for (service, instances) in view
                    .reports
                    .get(&node)
                    .into_iter()
                    .flat_map(|report| &report.instances)
                {
                    total.instances.extend(
                        instances
                            .iter()
                            .map(|instance| instance.to_activity(service, &node)),
                    );
                }
            }
        }
    }
    for node in view.unreachable_nodes() {
        total.add_unknown_node(node, "the node is unreachable; see `verwalter status`");
    }
    add_unreported_instances(view, &mut total.instances);
    total
        .instances
        .retain(|instance| services.contains(&instance.service));
    total
        .instances
        .sort_by_key(|instance| (instance.service.clone(), instance.node.clone(), instance.number));
    total
}

/// Adds the scheduled instances of the nodes that are unreachable, or whose lithos is not reporting.
fn add_unreported_instances(view: &ApplicationClusterView, instances: &mut Vec<InstanceActivity>) {
    for (service, process) in &view.overview.processes {
        for (node, count) in &process.placement {
            if view
                .reports
                .get(node)
                .is_none_or(|report| report.has_unknown_instances)
            {
                instances.extend((0..*count).map(|_| InstanceActivity {
                    service: service.clone(),
                    node: Some(node.clone()),
                    status: "unknown".into(),
                    ..InstanceActivity::default()
                }));
            }
        }
    }
}

fn render(application: &str, view: &ApplicationClusterView, activity: &ApplicationActivity) -> String {
    let requests = match &activity.requests {
        Some(requests) if activity.unknown_nodes.is_empty() => format!("{requests} (last minute)"),
        Some(requests) => format!(
            "{requests} (last minute, without {})",
            activity.unknown_nodes.join(", ")
        ),
        None if view.overview.status.own_proxy_scheme.is_some() => UNMEASURED_WITH_OWN_PROXY.into(),
        None if view.overview.domains.is_empty() => "requests are not measured without a domain".into(),
        None => "the request rate is unknown".into(),
    };
    let heading = format!("{application}: {requests}");
    // Problems precede the table, whose end may not fit on the screen.
    let lines = std::iter::once(&heading).chain(&activity.problems);
    let text: String = lines.map(|line| sanitize_for_terminal(line) + "\n").collect();
    text + &table::render(&table::CLUSTER_COLUMNS, &activity.instances)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn old_and_unreachable_nodes_are_unknown() {
        let mut view = ApplicationClusterView::default();
        for node in ["alpha", "beta"] {
            let report = json!({
                "node": node,
                "nodes": {"alpha": {}, "beta": {}, "gamma": {}},
                "processes": {"web": {"placement": {"beta": 1, "gamma": 1}}, "db": {"placement": {"gamma": 1}}},
                "instances": {"web": [{"state": "ready", "restarts": 2}]},
            });
            view.add(from_value(report).unwrap(), node.into());
        }
        let idle = from_value(json!({"requests": {}})).unwrap();
        let responses = vec![
            ("alpha".into(), Ok(idle)),
            ("beta".into(), Err("timed out".into())),
        ];
        let text = render("shop", &view, &combine(&view, &["web".into()], responses));
        let expected = [
            "shop: no requests (last minute, without beta, gamma)",
            "the metrics of beta are unknown: timed out",
            "the metrics of gamma are unknown: the node is unreachable; see `verwalter status`",
            "INSTANCE  NODE   RELEASE  CPU  MEMORY  LIMIT  RESTARTS  OOM KILLS  STATUS",
            "web.0     beta   ?          ?       ?      ?         2          ?  ready",
            "web.?     gamma  ?          ?       ?      ?         ?          ?  unknown\n",
        ];
        assert_eq!(text, expected.join("\n"));
    }
}

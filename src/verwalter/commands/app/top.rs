//! `verwalter app top`, which shows the activity of an application on all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::api_client::DaemonApiClient;
use common::application::activity::{ApplicationActivity, InstanceActivity, table};
use common::application::command_line::TopOptions;
use common::cli::log_period;
use common::cli::refresh::print_or_refresh;
use serde::de::DeserializeOwned;
use sys::time::UnixTime;
use verwalter_model::application::pages::PageReport;
use verwalter_model::application::status::UNMEASURED_WITH_OWN_PROXY;
use verwalter_model::failure::{CommandFailure, CommandResult, print_json, print_text};
use verwalter_model::remote::decode_response;
use verwalter_model::schedule::diff::sanitize_for_terminal;

use super::pages;
use super::target::{ApplicationClusterView, ApplicationTarget};
use crate::deploy::read_key;
use crate::deploy::report::{REPORT_TIMEOUT, SLOW_NODE_TIMEOUT, signed_get};

const UNREACHABLE: &str = "the node is unreachable; see `verwalter status`";
const RECENT_PAGES_PERIOD: Duration = Duration::from_secs(120);

pub fn run(target: &ApplicationTarget, options: TopOptions) -> CommandResult {
    if let Some(since) = &options.since {
        if !options.services.is_empty() {
            return Err(CommandFailure::usage(
                "--since lists the pages of all services; omit the service",
            ));
        }
        let since = log_period::parse_option("--since", since).map_err(CommandFailure::usage)?;
        return print_pages(target, since, options.json);
    }
    let application = &target.application;
    // Each new connection would start an SSH session.
    let mut client = target.connection.client(REPORT_TIMEOUT)?;
    Ok(print_or_refresh(
        options.json || options.no_stream,
        String::from,
        || {
            let view = target.query_with(&mut client, SLOW_NODE_TIMEOUT)?;
            let services = view.select_services(application, &options.services)?;
            let responses = fetch(&mut client, target, &view, &format!("/v1/activity/{application}"))?;
            let activity = combine(&view, &services, responses);
            if options.json {
                return Ok(format!("{:#}\n", serde_json::json!(activity)));
            }
            // The activity already names the nodes that do not respond.
            let (report, _) = fetch_pages(&mut client, target, &view, UnixTime::now() - RECENT_PAGES_PERIOD)?;
            Ok(render(
                application,
                &view,
                &activity,
                &pages::recent_problems(&report.pages),
            ))
        },
    )?)
}

fn print_pages(target: &ApplicationTarget, since: UnixTime, is_json: bool) -> CommandResult {
    let mut client = target.connection.client(REPORT_TIMEOUT)?;
    let view = target.query_with(&mut client, SLOW_NODE_TIMEOUT)?;
    let (report, problems) = fetch_pages(&mut client, target, &view, since)?;
    if is_json {
        return print_json(
            &serde_json::json!({"since": report.since, "pages": report.pages, "problems": problems}),
        );
    }
    let problems = String::from_iter(problems.iter().map(|line| sanitize_for_terminal(line) + "\n"));
    let history = match unmeasured_reason(&view).filter(|_| report.since.is_none()) {
        Some(reason) => format!("{}: {reason}\n", target.application),
        None => pages::history(&target.application, &report, &view.overview.releases),
    };
    print_text(&(problems + &history))
}

/// Returns the pages of all nodes, and a line for each node whose share is missing.
fn fetch_pages(
    client: &mut DaemonApiClient,
    target: &ApplicationTarget,
    view: &ApplicationClusterView,
    since: UnixTime,
) -> Result<(PageReport, Vec<String>), String> {
    let path = format!("/v1/pages/{}/{}", target.application, since.as_secs());
    let mut responses = fetch(client, target, view, &path)?;
    responses.extend(
        view.unreachable_nodes()
            .map(|node| (node.to_string(), Err(UNREACHABLE.into()))),
    );
    let (mut total, mut problems) = (PageReport::default(), Vec::new());
    for (node, response) in responses {
        match response {
            Ok(report) => total.merge(report),
            Err(reason) => problems.push(format!("the requests on {node} are missing: {reason}")),
        }
    }
    Ok((total, problems))
}

/// A node's name, and its response or the reason why there is none.
type NodeResponse<T> = (String, Result<T, String>);

fn fetch<T: DeserializeOwned>(
    client: &mut DaemonApiClient,
    target: &ApplicationTarget,
    view: &ApplicationClusterView,
    path: &str,
) -> Result<Vec<NodeResponse<T>>, String> {
    let key = read_key(&target.key_file)?;
    let mut pending = BTreeMap::new();
    for (node, address) in &view.addresses {
        pending.insert(client.send(signed_get(*address, &key, path)), node.clone());
    }
    let mut responses = BTreeMap::new();
    while !pending.is_empty() {
        let (id, response) = client.receive()?;
        responses.extend(pending.remove(&id).map(|node| (node, decode_response(response))));
    }
    Ok(Vec::from_iter(responses))
}

fn combine(
    view: &ApplicationClusterView,
    services: &[String],
    responses: Vec<NodeResponse<ApplicationActivity>>,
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
        total.add_unknown_node(node, UNREACHABLE);
    }
    add_unreported_instances(view, &mut total.instances);
    for instance in &mut total.instances {
        // lithos reports a finished instance as ready, because its dependents may start.
        let health = view.overview.status.services.get(&instance.service);
        if health.is_some_and(|health| health.finished > 0)
            && instance.restarts == Some(0)
            && instance.last_exit.is_some()
        {
            instance.status = "exited".into();
        }
    }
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

fn unmeasured_reason(view: &ApplicationClusterView) -> Option<&'static str> {
    if view.overview.status.own_proxy_scheme.is_some() {
        return Some(UNMEASURED_WITH_OWN_PROXY);
    }
    view.overview
        .domains
        .is_empty()
        .then_some("requests are not measured without a domain")
}

fn render(
    application: &str,
    view: &ApplicationClusterView,
    activity: &ApplicationActivity,
    pages: &str,
) -> String {
    let requests = match &activity.requests {
        Some(requests) if activity.unknown_nodes.is_empty() => format!("{requests} (last minute)"),
        Some(requests) => format!(
            "{requests} (last minute, without {})",
            activity.unknown_nodes.join(", ")
        ),
        None => unmeasured_reason(view)
            .unwrap_or("the request rate is unknown")
            .into(),
    };
    let heading = format!("{application}: {requests}");
    // Problems precede the table, whose end may not fit on the screen.
    let lines = std::iter::once(&heading).chain(&activity.problems);
    let text: String = lines.map(|line| sanitize_for_terminal(line) + "\n").collect();
    text + pages + &table::render(&table::CLUSTER_COLUMNS, &activity.instances)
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
        let text = render("shop", &view, &combine(&view, &["web".into()], responses), "");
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

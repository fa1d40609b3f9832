//! Serves the activity, the waits and the pages of an application, for `vagga top` and the web UI. The event loop
//! keeps running while cantal is queried.

use std::collections::BTreeMap;
use std::io;

use cluster::ClockReading;
use cluster::api_client::{parse_json_response, with_read_token};
use cluster::http::{HttpConnectionId, HttpResponse, ReceivedHttpResponse};
use common::application::activity::{ApplicationActivity, waits};
use common::metrics::instance::{InstanceExitCause, oom_kills, published};
use common::metrics::reader;
use sys::time::UnixTime;
use verwalter_model::instances::state::ReportedInstanceExitCause;

use super::activity_metrics::{self, ActivityMetrics};
use super::routes::DistributionApiResult;
use super::{ImageDistributionProcess, report_api};
use crate::host::containers;
use crate::probes::pages::store::PageStore;

/// The number of pages in each ranking of a response.
const MAX_REPORTED_PAGES: usize = 50;

/// An authorized request that waits for cantal's response.
pub struct PendingActivityRequest {
    client: HttpConnectionId,
    application: String,
}

pub fn start(
    process: &mut ImageDistributionProcess,
    client: HttpConnectionId,
    application: &str,
) -> DistributionApiResult<()> {
    report_api::require_sandbox(process, application)?;
    let call = activity_metrics::query(process.settings.cantal, application);
    let query = process
        .client
        .send(with_read_token(call, process.keys.all().first()));
    let application = application.into();
    process
        .pending_activity
        .insert(query, PendingActivityRequest { client, application });
    Ok(())
}

pub fn finish(
    process: &mut ImageDistributionProcess,
    request: PendingActivityRequest,
    response: io::Result<ReceivedHttpResponse>,
    now: ClockReading,
) {
    let node = &process.settings.hostname;
    let mut activity = supervised_instances(process, &request.application, now);
    match waits::scan(|| containers::processes_by_instance(&request.application)) {
        Ok(mut found) => {
            for instance in &mut activity.instances {
                instance.waits = found.remove(&instance.name()).unwrap_or_default();
            }
        }
        Err(reason) => activity
            .problems
            .push(format!("the waits on {node} are unknown: {reason}")),
    }
    let metrics = response
        .map_err(|e| e.to_string())
        .and_then(parse_json_response)
        .and_then(|body| ActivityMetrics::parse(&body, &request.application));
    match metrics {
        Ok(metrics) => {
            metrics.add_to(&mut activity, now.wall);
            if !activity.instances.is_empty()
                && activity
                    .instances
                    .iter()
                    .all(|instance| instance.states.is_none())
            {
                activity.problems.push(format!(
                    "cantal on {node} has no metrics of these instances; if they are running, check that lithos \
                     uses cgroups"
                ));
            }
        }
        Err(reason) => activity.add_unknown_node(
            node,
            &format!("cannot query cantal: {reason}; check `systemctl status cantal` there"),
        ),
    }
    process
        .server
        .respond(request.client, HttpResponse::json(&activity));
}

/// Returns the waits of each instance as text.
pub fn describe_waits(application: &str) -> DistributionApiResult {
    let found =
        waits::scan(|| containers::processes_by_instance(application)).map_err(|reason| (500, reason))?;
    let texts = found
        .into_iter()
        .map(|(instance, waits)| (instance, Vec::from_iter(waits.iter().map(ToString::to_string))));
    Ok(HttpResponse::json(&BTreeMap::from_iter(texts)))
}

pub fn list_pages(application: &str, since: &str) -> DistributionApiResult {
    let since = since
        .parse()
        .map_err(|_| (400, format!("invalid time {since:?}; use a Unix time in seconds")))?;
    let store = PageStore::of(application);
    let mut report = store
        .map(|store| store.report(UnixTime::from_secs(since)))
        .unwrap_or_default();
    report.pages.keep_top(MAX_REPORTED_PAGES);
    Ok(HttpResponse::json(&report))
}

/// Returns the facts that lithos publishes. They are available without cantal.
fn supervised_instances(
    process: &ImageDistributionProcess,
    application: &str,
    now: ClockReading,
) -> ApplicationActivity {
    let node = &process.settings.hostname;
    let mut activity = ApplicationActivity::default();
    let mut lithos = report_api::instance_reader(process);
    let services = lithos.poll(|_| true, now).remove(application).unwrap_or_default();
    if !lithos.is_reporting() || process.inputs.has_unknown_instances {
        activity.problems.push(format!(
            "the instances on {node} are unknown: lithos is not reporting; see `verwalter status`"
        ));
        return activity;
    }
    let metrics = reader::read(report_api::metrics_prefix(process)).unwrap_or_default();
    let mut releases = BTreeMap::from_iter(
        published(&metrics).filter_map(|instance| Some((instance.name, instance.release?))),
    );
    let oom_exits = oom_kills(&metrics);
    for (service, statuses) in &services {
        for status in statuses {
            let mut instance = status.to_activity(service, node);
            instance.release = releases.remove(&format!("{application}/{service}.{}", status.number));
            // This is a lower bound for the kills that cantal misses, because the container was short-lived or
            // lost its cgroup. lithos counts by service, so its count can be attributed only to a single instance.
            if status.cause == Some(ReportedInstanceExitCause::Reported(InstanceExitCause::Memory)) {
                instance.oom_kills = Some(
                    match oom_exits.get(&format!("processes.{application}.{service}")) {
                        Some(count) if statuses.len() == 1 => u64::from(status.restarts).min(*count).max(1),
                        _ => 1,
                    },
                );
            }
            activity.instances.push(instance);
        }
    }
    activity
}

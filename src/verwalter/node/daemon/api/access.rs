//! Access control for data that can contain passwords: variables, logs and operator actions.
//!
//! A cluster without a key serves this data to every client. A cluster with a key serves it only to requests that are
//! authenticated with that key, and to other nodes that fetch a schedule with its token.
//!
//! Clients with the read token get a redacted schedule that only shows the placement of services (see
//! `redacted_schedule`).

use cluster::http::{HttpRequest, HttpResponse};
use cluster::{ClockReading, auth, read_access};
use serde_json::{Map, Value, json};
use verwalter_model::api::NodeStatus;
use verwalter_model::error_subject::FailingDaemonComponent;
use verwalter_model::schedule::ClusterSchedule;

use super::routes::VerwalterEndpoint;
use crate::daemon::VerwalterDaemon;

/// Paths in a schedule that clients with only the read token may read. `*` matches any key.
const PUBLIC_SCHEDULE_PATHS: [&[&str]; 18] = [
    &["drained"],
    &["nodes", "*", "roles", "*", "version"],
    &["nodes", "*", "roles", "*", "daemons", "*", "image"],
    &["nodes", "*", "roles", "*", "daemons", "*", "instances"],
    &["roles", "*", "badge"],
    &["roles", "*", "frontend"],
    &["roles", "*", "info"],
    &["roles", "*", "shortinfo"],
    &["roles", "*", "template"],
    &["roles", "*", "title"],
    &["roles", "*", "version"],
    &["roles", "*", "versions"],
    &["state", "*", "frontend"],
    &["state", "*", "version"],
    &["upgrades", "*", "failed"],
    &["upgrades", "*", "to"],
    &["upgrades", "*", "waits"],
    &["upgrades", "*", "why"],
];

/// The kinds of status errors whose messages are hidden from clients with only the read token. These messages can
/// quote the operator's files or the output of the operator's code.
pub const SENSITIVE_ERRORS: [FailingDaemonComponent; 4] = [
    FailingDaemonComponent::Query,
    FailingDaemonComponent::Runtime,
    FailingDaemonComponent::Scheduler,
    FailingDaemonComponent::SchedulerLoad,
];
/// The text that replaces a sensitive error message for clients with only the read token.
const REDACTED_MESSAGE: &str = "the details require the cluster key (for a browser, run `verwalter login`)";

/// Checks that the client may use `route`. Must be called for every request.
///
/// The error is a 401 response that explains how to authenticate.
pub fn authorize(
    daemon: &mut VerwalterDaemon,
    request: &HttpRequest,
    route: VerwalterEndpoint,
    now: ClockReading,
) -> Result<(), HttpResponse> {
    match request.method.is_safe() {
        false => auth::authenticate_write(daemon.options.keys.all(), &mut daemon.challenges, request, now),
        true if matches!(route, VerwalterEndpoint::Secret(_)) => check_secret_access(daemon, request, now),
        true => Ok(()),
    }
}

/// Checks that the client has a credential that allows reading. Must be called for every request that returns data.
pub fn check_read_access(
    daemon: &mut VerwalterDaemon,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<(), HttpResponse> {
    read_access::authenticate(daemon.options.keys.all(), &mut daemon.challenges, request, now)
}

/// Checks that the client may read secrets. The error is the response to send.
pub fn check_secret_access(
    daemon: &VerwalterDaemon,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<(), HttpResponse> {
    auth::authenticate(daemon.options.keys.all(), request, now)
}

/// Returns whether the client may receive the complete `schedule`, including variables that can contain
/// secrets.
///
/// Other nodes authenticate with a token for a specific schedule. Fails with a 409 response if the token is
/// for a different schedule or was made with a different cluster key.
pub fn may_read_full_schedule(
    daemon: &VerwalterDaemon,
    request: &HttpRequest,
    schedule: &ClusterSchedule,
    now: ClockReading,
) -> Result<bool, HttpResponse> {
    let keys = daemon.options.keys.all();
    if auth::is_authorized_schedule_fetch(keys, request, &schedule.stamp().hash)
        || check_secret_access(daemon, request, now).is_ok()
    {
        return Ok(true);
    }
    match request.headers.get(auth::SCHEDULE_HEADER) {
        Some(_) => Err(HttpResponse::error(
            409,
            "the requested schedule has probably been replaced by a newer one; if this repeats, check that \
             all nodes have the same cluster key (/etc/orchestration.key)",
        )),
        None => Ok(false),
    }
}

/// Redacts the status for clients with only the read token. Failures stay visible, but their messages are replaced.
pub fn redact_status(status: &mut NodeStatus) {
    let subjects = SENSITIVE_ERRORS.map(FailingDaemonComponent::name);
    let errors = status
        .errors
        .iter_mut()
        .filter(|(subject, _)| subjects.contains(&subject.as_str()));
    let role_errors = status.own_roles.iter_mut().filter_map(|role| role.error.as_mut());
    for text in errors.map(|(_, text)| text).chain(role_errors) {
        *text = REDACTED_MESSAGE.into();
    }
}

/// Returns the part of `schedule` that clients with only the read token may read, together with the schedule's
/// timestamp, its hash and the ID of the leader that computed it.
pub fn redacted_schedule(schedule: &ClusterSchedule) -> Value {
    let stamp = schedule.stamp();
    json!({
        "timestamp": stamp.timestamp,
        "hash": stamp.hash,
        "origin": stamp.origin,
        "data": redacted_data(schedule),
        "hidden": "variables are shown only with the cluster key",
    })
}

/// Returns the part of the schedule's data that clients with only the read token may read, without the schedule's
/// timestamp, hash and origin.
pub fn redacted_data(schedule: &ClusterSchedule) -> Value {
    select_paths(schedule.data(), &PUBLIC_SCHEDULE_PATHS)
}

fn select_paths(object: &Map<String, Value>, paths: &[&[&str]]) -> Value {
    let selected = object.iter().filter_map(|(name, value)| {
        let subpaths = paths
            .iter()
            .filter_map(|path| path.split_first())
            .filter(|(first, _)| **first == "*" || *first == name)
            .map(|(_, rest)| rest);
        let subpaths: Vec<&[&str]> = subpaths.collect();
        let visible = match value {
            _ if subpaths.is_empty() => return None,
            value if subpaths.iter().any(|path| path.is_empty()) => value.clone(),
            Value::Object(inner) => select_paths(inner, &subpaths),
            // Lua serializes an empty table as a list.
            _ => json!({}),
        };
        Some((name.clone(), visible))
    });
    Value::Object(selected.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redaction_keeps_placement_and_hides_variables() {
        let data = json!({
            "password": "s", "changes": ["s"],
            "nodes": {"n1": {"secret": "s", "roles": {
                "shop": {"version": "v1", "password": "s", "daemons": {"web": {"image": "i", "instances": 2, "environ": {"P": "s"}}}},
                "cron": [],
            }}},
            "roles": {"shop": {"template": "t", "password": "s", "frontend": {"title": "Shop"}}},
            "state": {"shop": {"version": "v1", "more": "s"}},
        });
        let expected = json!({
            "nodes": {"n1": {"roles": {
                "shop": {"version": "v1", "daemons": {"web": {"image": "i", "instances": 2}}},
                "cron": {},
            }}},
            "roles": {"shop": {"template": "t", "frontend": {"title": "Shop"}}},
            "state": {"shop": {"version": "v1"}},
        });
        assert_eq!(
            select_paths(data.as_object().unwrap(), &PUBLIC_SCHEDULE_PATHS),
            expected
        );
    }
}

//! Access control for data that can contain passwords: variables, logs and operator actions.
//!
//! A cluster without a key serves this data to every client that can reach its port. A cluster with a key
//! serves it only to:
//!
//! * requests that are authenticated with the cluster key,
//! * local processes of root or of the daemon's user, which can read the files anyway,
//! * other nodes that fetch a schedule, while some node runs an older release that does not authenticate.
//!
//! All other clients get a redacted schedule that only shows the placement of services (see
//! `redacted_schedule`).

use serde_json::{json, Map, Value};

use super::routes::Call;
use super::Daemon;
use crate::cluster::{pass, Now};
use crate::http::{is_forwarded, Id, Request, Response};
use crate::verwalter::error_subject::ErrorSubject;
use crate::verwalter::schedule::Schedule;

/// Paths in a schedule that unauthenticated clients may read. `*` matches any key.
const SHOWN: [&[&str]; 18] = [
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

/// Status errors that can quote the operator's files or the output of the operator's code.
const QUOTING: [ErrorSubject; 4] = [
    ErrorSubject::Query,
    ErrorSubject::Runtime,
    ErrorSubject::Scheduler,
    ErrorSubject::SchedulerLoad,
];
/// The text that replaces a sensitive error message for unauthenticated clients.
const CLOSED: &str = "the details require the cluster key (for a browser, run `verwalter login`)";

/// Returns whether the route's response can contain secrets and has no redacted form.
fn has_secrets(call: Call) -> bool {
    // There is no wildcard arm, so that every new route has to be classified.
    match call {
        Call::Backup
        | Call::ContainerLog
        | Call::Events
        | Call::ExternalLog
        | Call::Files
        | Call::Input
        | Call::Log
        | Call::Pending
        | Call::Printed
        | Call::RoleLog
        | Call::Roles => true,
        // These routes use POST, which always requires the key.
        Call::Action
        | Call::Force
        | Call::Query
        | Call::Render
        | Call::Restore
        | Call::Rollback
        | Call::TryAction
        | Call::WaitAction => true,
        // The handlers of these routes remove secrets for clients without the key.
        Call::Graphql | Call::Peer | Call::Schedule | Call::Status => false,
        Call::Api
        | Call::Backups
        | Call::Chart
        | Call::Election
        | Call::Images
        | Call::Instances
        | Call::IsPending
        | Call::Leader
        | Call::Module
        | Call::Page
        | Call::Peers => false,
    }
}

/// Checks that the client may use `route`. Must be called for every request.
///
/// The error is a 401 response that explains how to authenticate.
pub fn check(
    daemon: &mut Daemon,
    client: Id,
    request: &Request,
    call: Call,
    now: Now,
) -> Result<(), Response> {
    match request.method.is_safe() {
        false => pass::admit(daemon.options.keys.all(), &mut daemon.challenges, request, now),
        true if has_secrets(call) => reads(daemon, client, request, now),
        true => Ok(()),
    }
}

/// Checks that the client may read secrets. The error is the response to send.
pub fn reads(daemon: &Daemon, client: Id, request: &Request, now: Now) -> Result<(), Response> {
    let passed = pass::authenticate(daemon.options.keys.all(), request, now);
    let own = |user| user == 0 || user == nix::unistd::geteuid().as_raw();
    let user = daemon.server.user(client).filter(|_| !is_forwarded(request));
    passed.or_else(|refusal| match user.is_some_and(own) {
        true => Ok(()),
        false => Err(refusal),
    })
}

/// Returns whether the client may receive the unredacted `schedule`.
///
/// Fails with a 409 response if a peer's token is for a different schedule or was made with a different key.
pub fn fetches(
    daemon: &Daemon,
    client: Id,
    request: &Request,
    schedule: &Schedule,
    now: Now,
) -> Result<bool, Response> {
    let keys = daemon.options.keys.all();
    let is_older = || daemon.network.has_older_release() && !daemon.server.is_local(client);
    if pass::fetches(keys, request, &schedule.stamp().hash)
        || reads(daemon, client, request, now).is_ok()
        || is_older()
    {
        return Ok(true);
    }
    match request.headers.get(pass::FETCH) {
        Some(_) => Err(Response::error(
            409,
            "the requested schedule has been replaced, or the nodes have different cluster keys (compare \
             the keys if this repeats)",
        )),
        None => Ok(false),
    }
}

/// Redacts the status for unauthenticated clients. Failures stay visible, but their messages are replaced.
pub fn status(mut status: Value) -> Value {
    let close = |text: Option<&mut Value>| {
        if let Some(text) = text.filter(|text| text.is_string()) {
            *text = CLOSED.into();
        }
    };
    for subject in QUOTING.map(ErrorSubject::name) {
        close(status["errors"].get_mut(subject));
    }
    for role in status["own_roles"].as_array_mut().into_iter().flatten() {
        close(role.get_mut("error"));
    }
    status
}

/// Returns the public part of `schedule` with its timestamp, hash and origin.
pub fn shown(schedule: &Schedule) -> Value {
    let stamp = schedule.stamp();
    json!({
        "timestamp": stamp.timestamp,
        "hash": stamp.hash,
        "origin": stamp.origin,
        "data": data(schedule),
        "hidden": "variables are shown only with the cluster key, or to root on this node",
    })
}

/// Returns the public part of the schedule's data, without metadata.
pub fn data(schedule: &Schedule) -> Value {
    part(schedule.data(), &SHOWN)
}

fn part(all: &Map<String, Value>, paths: &[&[&str]]) -> Value {
    let some = all.iter().filter_map(|(name, value)| {
        let below = paths
            .iter()
            .filter_map(|path| path.split_first())
            .filter(|(first, _)| **first == "*" || *first == name)
            .map(|(_, rest)| rest);
        let below: Vec<&[&str]> = below.collect();
        let shown = match value {
            _ if below.is_empty() => return None,
            value if below.iter().any(|path| path.is_empty()) => value.clone(),
            Value::Object(inner) => part(inner, &below),
            // Lua serializes an empty table as a list.
            _ => json!({}),
        };
        Some((name.clone(), shown))
    });
    Value::Object(some.collect())
}

/// Returns a warning if only one of verwalter and cantal has the cluster key on this node.
///
/// An attacker could then control the cluster through the daemon without a key.
pub fn forgotten(daemon: &Daemon) -> Option<String> {
    let own = !daemon.options.keys.all().is_empty();
    match (own, daemon.network.agent_has_key()?) {
        (true, false) => Some(format!(
            "the cantal agent at {} has no cluster key, so anyone who can reach it can add nodes and block \
             elections; give cantal and verwalter the same key, in /etc/orchestration.key or with \
             --cluster-key",
            daemon.options.cantal
        )),
        (false, true) => Some(format!(
            "the cantal agent has a cluster key but verwalter does not, so anyone who can reach {} can \
             control the cluster; give both the same key, in /etc/orchestration.key or with --cluster-key",
            daemon.options.address
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_runs_where_is_shown_and_no_variable() {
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
        assert_eq!(part(data.as_object().unwrap(), &SHOWN), expected);
    }
}

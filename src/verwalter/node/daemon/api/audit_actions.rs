//! Describes API requests in the words of the audit history.

use cluster::cantal::peers::RemoveHostRequest;
use cluster::cantal::silences::{CreateSilenceRequest, SilenceList};
use cluster::http::HttpRequest;
use serde::Deserialize as _;
use serde_json::Value;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::distribution::release_request::ConsoleRedeployRequest;

use super::forward::ForwardingTarget;
use crate::daemon::health::history::action_words;

/// The path prefixes of verwalter's and cantal's POST routes that change nothing.
const QUERY_PATHS: [&str; 7] = [
    "/v1/graphql",
    "/v1/port_check",
    "/v1/query/",
    "/v1/try_action",
    "/graphql",
    "/v2/cluster/query",
    "/v2/query",
];

fn destination_path(request: &HttpRequest) -> &str {
    ForwardingTarget::parse(&request.path).map_or(&request.path, |target| target.path)
}

/// Returns `None` if `request` only reads.
pub fn describe_action(request: &HttpRequest) -> Option<String> {
    let path = destination_path(request);
    if request.method.is_safe() || QUERY_PATHS.iter().any(|prefix| path.starts_with(prefix)) {
        return None;
    }
    let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
    let node = ForwardingTarget::parse(&request.path).and_then(|target| target.node_name());
    let place = node.map(|node| format!("on {node}")).unwrap_or_default();
    let words = match Vec::from_iter(path.split('/').skip(1))[..] {
        ["v1", "action" | "wait_action"] => action_words(&body),
        ["v1", "applications", application, action] => {
            let request = ConsoleRedeployRequest::deserialize(&body).unwrap_or_default();
            let subject = request.version.or(request.service);
            format!("{action} {application} {}", subject.unwrap_or_default())
        }
        ["v1", "force_render_all"] => format!("reapply all roles {place}"),
        ["v1", "render", role] => format!("reapply role {role} {place}"),
        ["v1", "restore", role] => format!("restore role {role} {place}"),
        ["v1", "rollback", backup] => format!("roll the schedule back to {backup}"),
        ["v2", "silences"] if let Ok(request) = CreateSilenceRequest::deserialize(&body) => {
            format!("create a {} silence", request.duration)
        }
        ["v2", "silences", "cancel"] => "end the silence".into(),
        ["v2", "alerts", "test"] => format!("send a test alert {place}"),
        ["v2", "peers", "remove"] if let Ok(request) = RemoveHostRequest::deserialize(&body) => {
            format!("remove the peer {}", request.host)
        }
        _ if body.is_null() => format!("{} {}", request.method, request.path),
        _ => format!("{} {} {body}", request.method, request.path),
    };
    Some(words.trim_end().into())
}

/// Describes the silence in the response to its creation or cancellation. A request has only its matchers or its ID.
pub fn describe_silence(response_body: &[u8]) -> Option<String> {
    let list: SilenceList = serde_json::from_slice(response_body).ok()?;
    let silence = list.silences.first()?;
    let matchers = silence
        .matchers
        .iter()
        .map(|(name, value)| format!("{name}={value}"));
    let matchers = matchers.reduce(|all, next| format!("{all} {next}"));
    let comment = Some(&silence.comment).filter(|comment| !comment.is_empty());
    Some(format!(
        "of {} (ID {}){}",
        matchers.as_deref().unwrap_or("all alerts"),
        silence.id,
        comment.map(|comment| format!(": {comment}")).unwrap_or_default()
    ))
}

/// Returns `None` unless `request` reads an application's output. The text matches the audit record of `vagga logs`.
pub fn describe_log_read(request: &HttpRequest) -> Option<String> {
    match Vec::from_iter(destination_path(request).split('/').skip(1))[..] {
        ["v1", "applications", name, "log" | "failure"] | ["v1", "log", "containers", name]
            if request.method.is_safe() && is_application_name(name) =>
        {
            Some(format!("logs {name}"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use cluster::http::{HttpMethod, headers};

    use super::*;

    fn request(method: HttpMethod, path: &str, body: &str) -> HttpRequest {
        HttpRequest {
            method,
            path: path.into(),
            query: String::new(),
            headers: headers(&[]),
            body: body.into(),
        }
    }

    #[test]
    fn actions_are_described_in_words() {
        for (path, body, expected) in [
            (
                "/v1/cantal/v2/silences",
                r#"{"duration": "2h"}"#,
                Some("create a 2h silence"),
            ),
            ("/v1/cantal/v2/silences/cancel", "[", Some("end the silence")),
            (
                "/v1/node/beta/v1/force_render_all",
                "",
                Some("reapply all roles on beta"),
            ),
            ("/v1/render/shop", "", Some("reapply role shop")),
            (
                "/v1/applications/shop/restart",
                r#"{"newest": "v1", "service": "web"}"#,
                Some("restart shop web"),
            ),
            ("/v1/unknown", "[1]", Some("POST /v1/unknown [1]")),
            ("/v1/cantal/v2/cluster/query", "{}", None),
        ] {
            let action = describe_action(&request(HttpMethod::Post, path, body));
            assert_eq!(action.as_deref(), expected);
        }
    }

    #[test]
    fn a_silence_is_described_by_its_matchers() {
        let describe = |silence: &str| describe_silence(format!(r#"{{"silences": [{silence}]}}"#).as_bytes());
        assert_eq!(
            describe(r#"{"id": "5f", "until": 9, "is_cancelled": false, "matchers": {"application": "shop", "rule": "x"}, "comment": "disk"}"#)
                .unwrap(),
            "of application=shop rule=x (ID 5f): disk"
        );
        assert_eq!(
            describe(r#"{"id": "5f", "until": 9, "is_cancelled": false, "matchers": {}, "comment": ""}"#)
                .unwrap(),
            "of all alerts (ID 5f)"
        );
        assert_eq!(describe(""), None);
    }

    #[test]
    fn only_the_output_of_an_application_is_a_log_read() {
        let describe = |path| describe_log_read(&request(HttpMethod::Get, path, ""));
        for path in [
            "/v1/node/beta/v1/applications/shop/log",
            "/v1/log/containers/shop",
        ] {
            assert_eq!(describe(path).unwrap(), "logs shop");
        }
        assert_eq!(describe("/v1/applications/shop/releases"), None);
        assert_eq!(describe("/v1/applications/A b/log"), None);
    }
}

//! Named logins, and the audit records of API requests.
//!
//! The node that receives a named login checks the key's current rights, and replaces the login with the matching
//! cluster credential. The handlers, cantal and the other nodes therefore need no list of keys.

use std::path::PathBuf;

use cluster::http::{HttpConnectionId, HttpRequest, HttpResponse};
use cluster::read_access::{READ_TOKEN_HEADER, REQUIRE_LOGIN_HEADER, read_token};
use cluster::{ClockReading, api_client, auth};
use serde_json::Value;
use verwalter_model::audit::AuditRecord;
use verwalter_model::distribution::accept::{AuthorizedSigner, ConsoleAccess, DeployAcceptanceRules};
use verwalter_model::events::one_line;
use verwalter_model::ssh::login::NamedLogin;

use super::forward::ForwardingTarget;
use crate::daemon::VerwalterDaemon;
use crate::daemon::health::history::action_words;

/// Carries the user's name to the handler, also on another node. Only a holder of the cluster key can forge it.
pub const USER_HEADER: &str = "Cluster-User";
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

/// Returns the author of `request` for the event history.
pub fn user_name(request: &HttpRequest) -> &str {
    request.headers.get(USER_HEADER).unwrap_or("an operator")
}

/// Replaces a named login in `request`, and arranges for the audit record of an action.
pub(super) fn identify(
    daemon: &mut VerwalterDaemon,
    client: HttpConnectionId,
    request: &mut HttpRequest,
    now: ClockReading,
) -> Result<(), HttpResponse> {
    let keys = daemon.options.keys.all();
    let Some((login, key)) = NamedLogin::from_request(request, keys).zip(keys.first().cloned()) else {
        // The node that forwards a request has already recorded it.
        if !request.method.is_safe()
            && auth::verify_signature(keys, request).is_ok()
            && !super::forward::is_from_peer(request)
        {
            let peer = daemon
                .server
                .socket_addresses(client)
                .map(|(peer, _)| peer.ip().to_canonical().to_string());
            let user = format!("root@{}", daemon.options.hostname);
            audit(daemon, client, request, &user, &peer.unwrap_or_default());
        }
        return Ok(());
    };
    let signer = current_signer(daemon, &login, now)
        .map_err(|reason| HttpResponse::error(401, &reason).header(REQUIRE_LOGIN_HEADER, "1"))?;
    audit(daemon, client, request, &signer.name, &login.source);
    request.headers.set(USER_HEADER, &signer.name);
    if signer.console == ConsoleAccess::operate {
        request
            .headers
            .set(auth::LOGIN_HEADER, &auth::login_token(&key, login.expires_at));
    } else if describe_action(request).is_some() {
        let reason = format!(
            "key {0} may only read; an owner can set `console: operate` in keys/{0}.yaml",
            signer.name
        );
        return Err(HttpResponse::error(403, &reason));
    } else {
        request.headers.remove(auth::LOGIN_HEADER);
        request.headers.set(READ_TOKEN_HEADER, &read_token(&key));
    }
    Ok(())
}

fn current_signer(
    daemon: &VerwalterDaemon,
    login: &NamedLogin,
    now: ClockReading,
) -> Result<AuthorizedSigner, String> {
    if login.expires_at < now.wall {
        return Err("the login has expired; run `verwalter console` again".into());
    }
    let options = &daemon.options;
    let rules =
        DeployAcceptanceRules::read_from(&options.config, &options.storage, options.key_file.as_deref())
            .ok()
            .flatten();
    let rules = rules.ok_or("cannot check the login, because accept.yaml is missing or invalid; run `verwalter status` on the node")?;
    let signer = rules.valid_signer(&login.key, now.wall)?;
    signer.check_console_access()?;
    Ok(signer.clone())
}

/// Returns `None` if `request` only reads.
fn describe_action(request: &HttpRequest) -> Option<String> {
    let path = ForwardingTarget::parse(&request.path).map_or(&*request.path, |target| target.path);
    if request.method.is_safe() || QUERY_PATHS.iter().any(|prefix| path.starts_with(prefix)) {
        return None;
    }
    let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
    let words = match Vec::from_iter(path.split('/').skip(1))[..] {
        ["v1", "action" | "wait_action"] => action_words(&body),
        ["v1", "applications", application, action] => {
            let subject = body["version"].as_str().or(body["service"].as_str());
            format!("{action} {application} {}", subject.unwrap_or_default())
        }
        _ if body.is_null() => format!("{} {}", request.method, request.path),
        _ => format!("{} {} {body}", request.method, request.path),
    };
    Some(words.trim_end().into())
}

fn audit(
    daemon: &mut VerwalterDaemon,
    client: HttpConnectionId,
    request: &HttpRequest,
    user: &str,
    source: &str,
) {
    if let Some(action) = describe_action(request) {
        let pending = PendingAuditRecord {
            record: AuditRecord::new(user, source, &action, "unknown: the client disconnected"),
            storage: daemon.options.storage.clone(),
        };
        daemon
            .server
            .observe_response(client, Box::new(move |response| pending.finish(response)));
    }
}

/// The record is written on drop, so that a client cannot avoid it by disconnecting before the response.
struct PendingAuditRecord {
    record: AuditRecord,
    storage: PathBuf,
}

impl PendingAuditRecord {
    fn finish(mut self, response: &HttpResponse) {
        self.record.result = match response.status() {
            ..400 => "accepted".into(),
            status => one_line(&format!(
                "failed: {}",
                api_client::error_in_body(status, response.body())
            )),
        };
    }
}

impl Drop for PendingAuditRecord {
    fn drop(&mut self) {
        self.record.append(&self.storage);
    }
}

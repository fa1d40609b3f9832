//! Named logins, and the audit records of API requests.
//!
//! The node that receives a named login checks the key's current rights, and replaces the login with the matching
//! cluster credential. The handlers, cantal and the other nodes therefore need no list of keys.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use cluster::http::{HttpConnectionId, HttpRequest, HttpResponse};
use cluster::read_access::{READ_TOKEN_HEADER, REQUIRE_LOGIN_HEADER, read_token};
use cluster::{ClockReading, api_client, auth};
use serde_json::json;
use sys::time::MonotonicTime;
use verwalter_model::audit::AuditRecord;
use verwalter_model::distribution::accept::{AuthorizedSigner, ConsoleAccess, DeployAcceptanceRules};
use verwalter_model::events::one_line;
use verwalter_model::ssh::login::{NamedLogin, USER_HEADER};

use super::access;
use super::audit_actions::{describe_action, describe_log_read, describe_silence};
use super::forward::{self, ForwardingTarget};
use super::logouts::LOGOUT_PATH;
use super::routes::{VerwalterEndpoint, endpoint_at};
use crate::daemon::VerwalterDaemon;

/// A live log is polled every second, which would soon displace all other audit records.
const LOG_READ_AUDIT_INTERVAL: Duration = Duration::from_secs(3600);

/// The time of each recent audit record of a log read, by user, source and action.
#[derive(Default)]
pub struct RecordedLogReads(BTreeMap<[String; 3], MonotonicTime>);

impl RecordedLogReads {
    /// Returns whether the read needs a record, and assumes that the caller then writes one.
    fn is_due(&mut self, read: [&str; 3], now: MonotonicTime) -> bool {
        self.0.retain(|_, time| now < *time + LOG_READ_AUDIT_INTERVAL);
        let count = self.0.len();
        self.0.entry(read.map(String::from)).or_insert(now);
        self.0.len() > count
    }
}

/// Returns the response of `/v1/login`.
pub(super) fn describe(daemon: &VerwalterDaemon, request: &HttpRequest, now: ClockReading) -> HttpResponse {
    HttpResponse::json(&json!({
        "user": request.headers.get(USER_HEADER),
        "may_operate": access::check_secret_access(daemon, request, now).is_ok(),
    }))
}

/// Replaces a named login in `request`, and arranges for the audit record of an action or a log read.
pub(super) fn identify(
    daemon: &mut VerwalterDaemon,
    client: HttpConnectionId,
    request: &mut HttpRequest,
    now: ClockReading,
) -> Result<(), HttpResponse> {
    daemon.ended_logins.check(request)?;
    // A logout needs the token itself, and no rights.
    if request.path == LOGOUT_PATH {
        return Ok(());
    }
    let keys = daemon.options.keys.all();
    let Some((login, key)) = NamedLogin::from_request(request, keys).zip(keys.first().cloned()) else {
        // The node that forwards a request has already recorded it.
        if auth::verify_signature(keys, request).is_ok() && !forward::is_from_peer(request) {
            let peer = daemon
                .server
                .socket_addresses(client)
                .map(|(peer, _)| peer.ip().to_canonical().to_string());
            let (user, source) = (
                format!("root@{}", daemon.options.hostname),
                peer.unwrap_or_default(),
            );
            request.headers.set(USER_HEADER, &user);
            audit_action(daemon, client, request, &user, &source);
            audit_log_read(daemon, request, &user, &source, now);
        }
        return Ok(());
    };
    let signer = current_signer(daemon, &login, now)
        .map_err(|reason| HttpResponse::error(401, &reason).header(REQUIRE_LOGIN_HEADER, "1"))?;
    audit_action(daemon, client, request, &signer.name, &login.source);
    request.headers.set(USER_HEADER, &signer.name);
    if signer.console == ConsoleAccess::operate {
        request
            .headers
            .set(auth::LOGIN_HEADER, &auth::login_token(&key, login.expires_at));
        audit_log_read(daemon, request, &signer.name, &login.source, now);
    } else if describe_action(request).is_some() || requests_secrets(request) {
        let reason = format!(
            "key {0} may only read the status and metrics; an owner can set `console: operate` in keys/{0}.yaml",
            signer.name
        );
        return Err(HttpResponse::error(403, &reason));
    } else {
        request.headers.remove(auth::LOGIN_HEADER);
        request.headers.set(READ_TOKEN_HEADER, &read_token(&key));
    }
    Ok(())
}

/// The handler would refuse the read token too, but its response would ask for the cluster key.
fn requests_secrets(request: &HttpRequest) -> bool {
    let path = match ForwardingTarget::parse(&request.path) {
        Some(target) if target.is_cantal => return false,
        Some(target) => target.path,
        None => &request.path,
    };
    matches!(endpoint_at(request, path), Some(VerwalterEndpoint::Secret(_)))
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

fn audit_log_read(
    daemon: &mut VerwalterDaemon,
    request: &HttpRequest,
    user: &str,
    source: &str,
    now: ClockReading,
) {
    if let Some(action) = describe_log_read(request)
        && access::check_secret_access(daemon, request, now).is_ok()
        && daemon.log_reads.is_due([user, source, &action], now.monotonic)
    {
        AuditRecord::new(user, source, &action, "accepted").append(&daemon.options.storage);
    }
}

fn audit_action(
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
        if let Some(silence) = describe_silence(response.body()) {
            self.record.action = one_line(&format!("{} {silence}", self.record.action));
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_polled_log_has_one_record_per_hour_and_reader() {
        let mut reads = RecordedLogReads::default();
        let polls = [
            ("ada", 0),
            ("ada", 1),
            ("bob", 2),
            ("ada", 3599),
            ("ada", 3600),
            ("bob", 3601),
        ];
        let is_due = polls.map(|(user, second)| {
            reads.is_due(
                [user, "192.0.2.1", "logs shop"],
                MonotonicTime::from_millis(second * 1000),
            )
        });
        assert_eq!(is_due, [true, false, true, false, true, false]);
    }
}

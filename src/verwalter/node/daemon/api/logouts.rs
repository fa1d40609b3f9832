//! Ends logins. A token is valid on every node until it expires, so each node must remember that it has ended.
//!
//! The node that receives a logout repeats the request to its peers, where the token again authenticates itself. A
//! node that is down misses the logout, and cantal's own port never checks it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::auth::{self, LOGIN_HEADER, SESSION_LIFETIME};
use cluster::http::{HttpMethod, HttpRequest, HttpResponse, OutgoingHttpRequest};
use cluster::read_access::REQUIRE_LOGIN_HEADER;
use cluster::{ClockReading, MAC_LEN};
use rustc_serialize::hex::{FromHex, ToHex};
use sys::time::UnixTime;
use verwalter_model::ssh::login::NamedLogin;

use super::forward;
use crate::daemon::VerwalterDaemon;

pub const LOGOUT_PATH: &str = "/v1/logout";
const FILE_NAME: &str = "logouts.json";
const MAX_ENDED_LOGINS: usize = 10_000;
/// The node that has issued a token may have a clock that is ahead by this much.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(3600);

/// The logins that have ended before their expiry.
pub struct EndedLogins {
    file: PathBuf,
    /// A time by which the token has expired, by [`token_id`].
    expiries: BTreeMap<String, UnixTime>,
}

/// Returns half of the token's MAC. Unlike the token's text, it has only one spelling, and nobody can log in with it.
fn token_id(token: &str) -> Option<String> {
    let hex = token.split_once('.').filter(|_| token.is_ascii())?.1;
    Some(hex.from_hex().ok()?.last_chunk::<{ MAC_LEN / 2 }>()?.to_hex())
}

impl EndedLogins {
    pub fn load(storage: &Path) -> EndedLogins {
        let file = storage.join(FILE_NAME);
        let stored = std::fs::read(&file).ok();
        let expiries = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        EndedLogins {
            file,
            expiries: expiries.unwrap_or_default(),
        }
    }

    fn contains(&self, token: &str) -> bool {
        token_id(token).is_some_and(|id| self.expiries.contains_key(&id))
    }

    fn add(&mut self, token: &str, now: UnixTime) -> Result<(), String> {
        self.expiries.retain(|_, expiry| now < *expiry);
        if self.expiries.len() >= MAX_ENDED_LOGINS {
            return Err("too many logins have ended today".into());
        }
        let expiry = now + SESSION_LIFETIME + MAX_CLOCK_LEAD;
        self.expiries.extend(token_id(token).map(|id| (id, expiry)));
        let text = serde_json::json!(self.expiries).to_string();
        sys::fs::replace(&self.file, text.as_bytes(), 0o600)
            .map_err(|e| format!("cannot write {}: {e}", self.file.display()))
    }

    /// The error is a 401 response that makes the web UI show its login page.
    pub fn check(&self, request: &HttpRequest) -> Result<(), HttpResponse> {
        match request.headers.get(LOGIN_HEADER) {
            Some(token) if self.contains(token) => {
                Err(refusal("this login has ended; run `verwalter console` again"))
            }
            _ => Ok(()),
        }
    }
}

fn refusal(reason: &str) -> HttpResponse {
    HttpResponse::error(401, reason).header(REQUIRE_LOGIN_HEADER, "1")
}

/// Ends the login that `request` carries, whatever its rights are.
pub fn log_out(
    daemon: &mut VerwalterDaemon,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<HttpResponse, HttpResponse> {
    let keys = daemon.options.keys.all();
    let is_valid = NamedLogin::from_request(request, keys).is_some()
        || !keys.is_empty() && auth::authenticate(keys, request, now).is_ok();
    let token = request.headers.get(LOGIN_HEADER).filter(|_| is_valid);
    let token = token.ok_or_else(|| refusal("the request has no valid login to end"))?;
    if !forward::is_from_peer(request) {
        let network = &daemon.network;
        for address in network.peers().keys().filter_map(|id| network.address(*id)) {
            let call = OutgoingHttpRequest::new(HttpMethod::Post, address, LOGOUT_PATH)
                .header("Via", forward::VIA)
                .header(LOGIN_HEADER, token)
                .body("application/json", "null");
            daemon.client.send(call);
        }
    }
    daemon.ended_logins.add(token, now.wall).map_err(|reason| {
        HttpResponse::error(
            507,
            &format!("the login may stay valid until it expires: {reason}"),
        )
    })?;
    Ok(HttpResponse::json(&"ok"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_stays_ended_in_every_spelling_and_after_a_restart() {
        let storage = sys::testing::TestTempDir::new();
        let (mac, now) = ("ab".repeat(MAC_LEN), UnixTime::from_secs(1_000_000));
        let token = format!("7.{mac}");
        EndedLogins::load(&storage.0).add(&token, now).unwrap();

        let mut ended = EndedLogins::load(&storage.0);
        for spelling in [token.clone(), token.to_uppercase(), format!("8. {mac} ")] {
            assert!(ended.contains(&spelling), "{spelling}");
        }
        let other = format!("7.{}", "cd".repeat(MAC_LEN));
        for unrelated in [&*other, "", ".", "7.ab", "7.é"] {
            assert!(!ended.contains(unrelated), "{unrelated}");
        }
        ended
            .add(&other, now + SESSION_LIFETIME + MAX_CLOCK_LEAD)
            .unwrap();
        assert!(ended.contains(&other) && !ended.contains(&token));
    }
}

//! Serves `POST /v1/port_check`, the daemon's half of a port check. The daemon probes only the client's own
//! address.

use std::collections::btree_map::{BTreeMap, Entry};
use std::net::SocketAddr;
use std::time::Duration;

use cluster::http::{HttpConnectionId, HttpResponse, HttpServer};
use sys::time::MonotonicTime;

use crate::port_check::PortProbe;

/// Time after a client's last request at which its probe is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_CHECKS: usize = 20;

/// The running probes with their expiry times, by the client's end of the HTTP connection. A repeated check
/// uses a new connection, and therefore never gets old results.
#[derive(Default)]
pub struct ActivePortChecks(BTreeMap<SocketAddr, (PortProbe, MonotonicTime)>);

impl ActivePortChecks {
    /// Starts or continues the probe towards `client`, and returns its report.
    pub fn respond(
        &mut self,
        server: &HttpServer,
        client: HttpConnectionId,
        now: MonotonicTime,
    ) -> Result<HttpResponse, HttpResponse> {
        let addresses = server.socket_addresses(client);
        let (peer, local) = addresses.ok_or_else(|| HttpResponse::error(500, "the connection is closed"))?;
        let is_full = self.0.len() >= MAX_CONCURRENT_CHECKS;
        let (probe, expires_at) = match self.0.entry(peer) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(_) if is_full => return Err(super::too_many_requests()),
            Entry::Vacant(entry) => {
                let probe = PortProbe::start(local.ip().to_canonical(), peer.ip().to_canonical());
                entry.insert((probe.map_err(|reason| HttpResponse::error(500, &reason))?, now))
            }
        };
        *expires_at = now + IDLE_TIMEOUT;
        probe.send_probes();
        Ok(HttpResponse::json(probe.poll()))
    }

    pub fn close_expired(&mut self, now: MonotonicTime) {
        self.0.retain(|_, (_, expires_at)| now < *expires_at);
    }
}

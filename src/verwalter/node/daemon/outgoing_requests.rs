//! Sends the daemon's HTTP requests to cantal agents and peers, and dispatches the responses.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::rc::Rc;

use cluster::cantal::peers::PEERS_PATH;
use cluster::http::{
    self, HttpConnectionId, HttpMethod, HttpRequestId, HttpResponse, OutgoingHttpRequest,
    ReceivedHttpResponse,
};
use cluster::{ClockReading, MachineId, api_client, auth};
use flate2::read::GzDecoder;
use verwalter_model::schedule::{ClusterSchedule, MAX_SCHEDULE_BYTES};

use super::api::alert_states::StateSource;
use super::api::releases::PendingReleaseEvent;
use super::api::{forward, too_many_requests};
use super::membership::peers;
use super::{FAST_PEER_POLL_INTERVAL, PEER_POLL_INTERVAL, TIMER_SLACK, VerwalterDaemon};

/// Maximum number of client requests that are being relayed to other servers at one time.
const MAX_RELAYED_REQUESTS: usize = 200;

/// The purpose of an outgoing HTTP request, which determines how its response is handled.
pub(super) enum OutgoingRequestKind {
    Peers,
    /// Sends this node's errors to cantal.
    ErrorReport {
        is_empty: bool,
    },
    AlertStates(StateSource),
    Schedule(MachineId),
    Metrics(MachineId),
    Instances(MachineId),
    /// Fetches the status of a peer from which no election packets arrive.
    UnreachablePeerStatus(SocketAddr),
    /// A request that the daemon forwards to another server on behalf of an HTTP client. The client is
    /// waiting for the response.
    Relay(HttpConnectionId),
    /// A client's own request to another daemon, whose response the client gets unchanged.
    Forwarded(HttpConnectionId, Option<PendingReleaseEvent>),
}

impl VerwalterDaemon {
    /// Sends a request of this daemon, with the read token.
    pub(super) fn send_request(&mut self, call: OutgoingHttpRequest, kind: OutgoingRequestKind) {
        let call = api_client::with_read_token(call, self.options.keys.all().first());
        self.pending_requests.insert(self.client.send(call), kind);
    }

    /// Requests the peer list from cantal and runs the other periodic checks, if they are due.
    pub(super) fn poll_peers(&mut self, now: ClockReading) {
        if now.monotonic + TIMER_SLACK < self.next_peer_poll_at {
            return;
        }
        let interval = if self.cantal.is_ok() && self.network.status().is_stable {
            PEER_POLL_INTERVAL
        } else {
            FAST_PEER_POLL_INTERVAL
        };
        self.next_peer_poll_at = now.monotonic + interval;
        self.reload_keys();
        self.port_checks.close_expired(now.monotonic);
        self.send_error_report(now);
        self.distribution.check_config(&self.options, now.monotonic);
        if let Some((other, call)) = self.isolation_probe.next_request(&self.network, now.monotonic) {
            self.send_request(call, OutgoingRequestKind::UnreachablePeerStatus(other));
        }
        if !self
            .pending_requests
            .values()
            .any(|q| matches!(q, OutgoingRequestKind::Peers))
        {
            let call = OutgoingHttpRequest::new(HttpMethod::Get, self.options.cantal, PEERS_PATH)
                .max_response_bytes(MAX_SCHEDULE_BYTES);
            self.send_request(call, OutgoingRequestKind::Peers);
        }
    }

    /// Requests the scheduler's metrics from the cantal agents of all nodes that are up.
    pub(super) fn poll_metrics(&mut self, now: ClockReading) {
        let network = &self.network;
        let is_leader = network.status().is_leader;
        let schedule = network.exchange().last().filter(|_| is_leader);
        self.metrics
            .update_rules(schedule.map(|schedule| schedule.data()));
        let alive = network.election().members().iter().filter(|member| member.is_up);
        let others = alive.filter_map(|member| Some((member.id, network.peers().get(&member.id)?.agent?)));
        let all = others.chain([(self.options.id, self.options.cantal)]);
        for (id, call) in self.metrics.due_requests(all, now) {
            self.send_request(call, OutgoingRequestKind::Metrics(id));
        }
    }

    /// Dispatches the response to the outgoing request `id`.
    pub(super) fn handle_response(
        &mut self,
        id: HttpRequestId,
        response: io::Result<ReceivedHttpResponse>,
        now: ClockReading,
    ) {
        let kind = self.pending_requests.remove(&id);
        if let Some(OutgoingRequestKind::Forwarded(client, event)) = kind {
            let response = forward::client_response(response);
            if let Some(event) = event {
                event.record(&mut self.history, &response);
            }
            self.server.respond(client, response);
            return;
        }
        let response = response
            .map_err(|e| e.to_string())
            .and_then(|response| match response.status {
                200 => decompressed_body(response),
                _ => Err(api_client::error_message(&response)),
            });
        match kind {
            Some(OutgoingRequestKind::Peers) => {
                let peers = response.and_then(|body| {
                    peers::parse_peer_list(&body, self.options.id, self.options.address.port())
                });
                self.cantal = peers.map(|peers| {
                    self.update_peers(peers, now);
                    now.wall
                });
            }
            Some(OutgoingRequestKind::ErrorReport { is_empty }) => {
                self.error_report.handle_response(is_empty, response)
            }
            Some(OutgoingRequestKind::AlertStates(source)) => {
                self.error_report
                    .states
                    .handle_response(source, response, now.monotonic);
                self.continue_error_report(now);
            }
            Some(OutgoingRequestKind::Instances(node)) => {
                self.instances.handle_response(node, response, &self.network, now)
            }
            Some(OutgoingRequestKind::Metrics(node)) => self.metrics.handle_response(node, response, now),
            Some(OutgoingRequestKind::UnreachablePeerStatus(other)) => {
                if let Ok(status) = response {
                    self.isolation_probe.handle_response(
                        &status,
                        other,
                        self.options.address.ip(),
                        now.monotonic,
                    );
                }
            }
            Some(OutgoingRequestKind::Relay(client)) => {
                let response = match response {
                    Ok(body) => http::HttpResponse::bytes(200, "application/json", body),
                    Err(reason) => http::HttpResponse::error(502, &reason),
                };
                self.server.respond(client, response);
            }
            Some(OutgoingRequestKind::Schedule(from)) => {
                let schedule = response.and_then(|body| ClusterSchedule::read(&body));
                if let Err(e) = &schedule {
                    log::warn!(
                        "cannot fetch the schedule from {}: {e}; this node keeps its current schedule \
                         and will try again",
                        self.hostname_of(from)
                    );
                }
                self.network
                    .on_schedule_fetched(from, schedule.ok().map(Rc::new), now.monotonic);
            }
            Some(OutgoingRequestKind::Forwarded(..)) | None => {}
        }
    }

    /// Relays a request on behalf of `client`, with this node's read token.
    pub(super) fn relay(
        &mut self,
        call: OutgoingHttpRequest,
        client: HttpConnectionId,
    ) -> Result<(), HttpResponse> {
        let call = api_client::with_read_token(call, self.options.keys.all().first());
        self.send_for_client(call, OutgoingRequestKind::Relay(client))
    }

    /// Sends `call` without adding credentials. `client` gets the response with its original status code.
    pub(super) fn forward(
        &mut self,
        call: OutgoingHttpRequest,
        client: HttpConnectionId,
        event: Option<PendingReleaseEvent>,
    ) -> Result<(), HttpResponse> {
        self.send_for_client(call, OutgoingRequestKind::Forwarded(client, event))
    }

    /// Sends a request that a client waits for. Fails with status 429 if too many such requests are pending.
    fn send_for_client(
        &mut self,
        call: OutgoingHttpRequest,
        kind: OutgoingRequestKind,
    ) -> Result<(), HttpResponse> {
        let relayed = self.pending_requests.values().filter(|q| {
            matches!(
                q,
                OutgoingRequestKind::Relay(_) | OutgoingRequestKind::Forwarded(..)
            )
        });
        if relayed.count() >= MAX_RELAYED_REQUESTS {
            return Err(too_many_requests());
        }
        self.pending_requests.insert(self.client.send(call), kind);
        Ok(())
    }

    /// Requests the schedule of the peer `from`.
    pub(super) fn fetch_schedule(&mut self, from: MachineId, address: SocketAddr) {
        let call = OutgoingHttpRequest::new(HttpMethod::Get, address, "/v1/schedule")
            .max_response_bytes(MAX_SCHEDULE_BYTES);
        // Request compression, because all followers fetch the schedule at the same time, and a schedule is
        // several megabytes of repetitive JSON.
        let mut call = call.header("Accept-Encoding", "gzip");
        let report = self
            .network
            .exchange()
            .report(from)
            .and_then(|r| r.schedule.as_ref());
        if let (Some(key), Some(stamp)) = (self.options.keys.all().first(), report) {
            call = call.header(auth::SCHEDULE_HEADER, &auth::schedule_token(key, &stamp.hash));
        }
        self.send_request(call, OutgoingRequestKind::Schedule(from));
    }
}

/// Returns the body of `response`, decompressed if necessary. Fails if the compressed data is corrupt or
/// expands beyond the size limit for schedules.
fn decompressed_body(response: ReceivedHttpResponse) -> Result<Vec<u8>, String> {
    if !response.headers.has_token("content-encoding", "gzip") {
        return Ok(response.body);
    }
    let mut body = Vec::new();
    let mut decoder = GzDecoder::new(&*response.body).take(MAX_SCHEDULE_BYTES as u64 + 1);
    let size = decoder.read_to_end(&mut body).map_err(|e| e.to_string())?;
    if size > MAX_SCHEDULE_BYTES {
        Err(format!(
            "the decompressed schedule exceeds the limit of {} MiB, so the scheduler must store less data in \
             it",
            MAX_SCHEDULE_BYTES >> 20
        ))
    } else {
        Ok(body)
    }
}

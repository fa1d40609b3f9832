//! Handlers of the HTTP requests about alerts and silences.

use std::time::Duration;

use cluster::cantal::silences::CreateSilenceRequest;
use cluster::http::{HttpRequest, HttpResponse};
use cluster::monitoring::{AgentMonitoringStatus, MonitoringReport};
use cluster::status_errors::{ReportedStatusError, StatusErrorKind};
use cluster::{ClockReading, auth};
use common::config::duration;
use rustc_serialize::hex::ToHex;
use serde_derive::{Deserialize, Serialize};
use serde_json::json;
use sys::random;
use sys::time::UnixTime;

use crate::alerts::built_in::NODE_UNREACHABLE;
use crate::alerts::silences::{AlertSilence, MAX_SILENCE_DURATION};
use crate::alerts::{AlertReceiverStatus, MonitoringAlert, TestAlertStatus, UnmatchedAlertRule};
use crate::api::AgentApiReply;
use crate::fan_out::{FanOutResponseFormat, SilenceResponse};
use crate::history::SeriesOwner;
use crate::routes::AlertWriteEndpoint;
use crate::state::MonitoringAgentState;

#[derive(Serialize, Deserialize)]
pub struct CancelSilenceRequest {
    pub id: String,
}

/// The body of the `/v2/alerts` response.
#[derive(Serialize, Deserialize)]
pub struct AlertsResponse {
    #[serde(flatten)]
    pub report: MonitoringReport,
    pub rules: usize,
    pub alerts: Vec<ReportedAlert>,
    /// The alerts that are pending.
    pub waiting: Vec<ReportedAlert>,
    pub unmatched: Vec<UnmatchedAlertRule>,
    pub silences: Vec<AlertSilence>,
    pub receivers: Vec<AlertReceiverStatus>,
    pub test: TestAlertStatus,
    pub time: UnixTime,
}

#[derive(Serialize, Deserialize)]
pub struct ReportedAlert {
    #[serde(flatten)]
    pub alert: MonitoringAlert,
    owner: Option<SeriesOwner<String>>,
    since: UnixTime,
    pub silenced_until: Option<UnixTime>,
}

impl MonitoringAgentState {
    pub fn alerts_response(&self, now: ClockReading) -> HttpResponse {
        let to_reported = |alert: &MonitoringAlert| ReportedAlert {
            alert: alert.clone(),
            owner: alert.owner().map(SeriesOwner::into_owned),
            since: now.to_wall_time(alert.since),
            silenced_until: self.alerts.silenced_until(alert, now.wall),
        };
        let (alerts, waiting) = self
            .alerts
            .iter()
            .map(to_reported)
            .partition(|entry| entry.alert.is_firing);
        let monitoring = AgentMonitoringStatus {
            config: self.config.clone(),
            gaps: self.alerts.gaps(),
            last_heartbeat: self.alerts.last_heartbeat(),
        };
        // The conversion sorts the keys.
        HttpResponse::json(&json!(AlertsResponse {
            report: MonitoringReport { monitoring },
            rules: self.alerts.rule_count(),
            alerts,
            waiting,
            unmatched: self.alerts.unmatched_rules(&self.history),
            silences: self.alerts.silences.active(now.wall).cloned().collect(),
            receivers: self.alerts.receiver_statuses(),
            test: self.alerts.test_status().clone(),
            time: now.wall,
        }))
    }

    /// Authorizes and handles a request. The error is the response to send.
    pub fn handle_alert_write(
        &mut self,
        endpoint: AlertWriteEndpoint,
        request: &HttpRequest,
        now: ClockReading,
    ) -> Result<AgentApiReply, HttpResponse> {
        match endpoint {
            // Daemons send these idempotent reports without waiting for a challenge.
            AlertWriteEndpoint::MergeSilences | AlertWriteEndpoint::VerwalterErrors => {
                auth::authenticate(self.keys.all(), request, now)?
            }
            _ => auth::authenticate_write(self.keys.all(), &mut self.challenges, request, now)?,
        }
        let conflict = |reason: String| HttpResponse::error(409, &reason);
        let ok = || AgentApiReply::Immediate(HttpResponse::json(&json!({ "ok": true })));
        let silence = match endpoint {
            AlertWriteEndpoint::TestAlert => {
                self.alerts.start_test(now).map_err(conflict)?;
                return Ok(AgentApiReply::Immediate(HttpResponse::json(
                    self.alerts.test_status(),
                )));
            }
            AlertWriteEndpoint::MergeSilences => {
                self.alerts
                    .silences
                    .merge_all(request.json()?, now.wall)
                    .map_err(conflict)?;
                return Ok(ok());
            }
            AlertWriteEndpoint::VerwalterErrors => {
                let mut errors: Vec<ReportedStatusError> = request.json()?;
                errors.retain(|error| !self.has_other_alert(error, now));
                self.alerts.set_verwalter_errors(errors, now.monotonic);
                return Ok(ok());
            }
            AlertWriteEndpoint::CreateSilence => new_silence(request.json()?, now.wall)?,
            AlertWriteEndpoint::CancelSilence => {
                let CancelSilenceRequest { id } = request.json()?;
                let silence = self
                    .alerts
                    .silences
                    .active(now.wall)
                    .find(|silence| silence.id == id);
                let unknown = || {
                    conflict(format!(
                        "no active silence has the ID {id:?}; list them with cantal alerts"
                    ))
                };
                AlertSilence {
                    is_cancelled: true,
                    ..silence.ok_or_else(unknown)?.clone()
                }
            }
        };
        self.alerts
            .silences
            .merge(silence.clone(), now.wall)
            .map_err(conflict)?;
        let body = SilenceResponse {
            warning: self.unknown_name_warning(&silence, now),
            silences: vec![silence],
            unconfirmed: Vec::new(),
        };
        Ok(AgentApiReply::FanOut(
            FanOutResponseFormat::Silences,
            HttpResponse::json(&body),
        ))
    }

    /// Returns a warning if `silence` names an unknown rule or node. This is not an error, because a rule may
    /// exist only on other nodes, and a node may be about to join.
    fn unknown_name_warning(&self, silence: &AlertSilence, now: ClockReading) -> Option<String> {
        let peers = Vec::from_iter(self.gossip.iter().flat_map(|gossip| gossip.peer_views(now)));
        let is_unknown = |(name, value): &(&String, &String)| match name.as_str() {
            "rule" => !self.alerts.has_rule(value),
            "node" => {
                !self.names.contains(value)
                    && !peers
                        .iter()
                        .any(|peer| [peer.name, peer.hostname].contains(&value.as_str()))
            }
            _ => false,
        };
        let (name, value) = silence
            .matchers
            .iter()
            .find(is_unknown)
            .filter(|_| !silence.is_cancelled)?;
        Some(format!(
            "{} has no {name} named {value:?}; check the spelling",
            self.names[1]
        ))
    }

    /// Returns whether an error about another node is covered by the `machine-silent` alert, or by the alerts
    /// of that node's own agent.
    fn has_other_alert(&self, error: &ReportedStatusError, now: ClockReading) -> bool {
        let (Some(node), StatusErrorKind::NodeUnreachable | StatusErrorKind::NodeHasErrors) =
            (&error.node, error.kind)
        else {
            return false;
        };
        let mut peers = self.gossip.iter().flat_map(|gossip| gossip.peer_views(now));
        let peer = peers.find(|peer| peer.hostname == node);
        let name = peer.as_ref().map_or(node.as_str(), |peer| peer.name);
        let mut alerts = self.alerts.iter();
        alerts.any(|alert| alert.rule == NODE_UNREACHABLE && alert.has_label("machine", name))
            || (error.kind == StatusErrorKind::NodeHasErrors && peer.is_some_and(|peer| peer.is_alive))
    }
}

fn new_silence(request: CreateSilenceRequest, now: UnixTime) -> Result<AlertSilence, HttpResponse> {
    let is_allowed = |length: &Duration| !length.is_zero() && *length <= MAX_SILENCE_DURATION;
    let Some(length) = duration::parse(&request.duration).ok().filter(is_allowed) else {
        let reason = format!(
            "cannot silence for {:?}; specify a duration of up to 30d, such as 30m or 2h",
            request.duration
        );
        return Err(HttpResponse::error(400, &reason));
    };
    let id =
        random::bytes::<4>().map_err(|e| HttpResponse::error(500, &format!("cannot generate an ID: {e}")))?;
    Ok(AlertSilence {
        id: id.to_hex(),
        matchers: request.matchers,
        until: now + length,
        comment: request.comment,
        is_cancelled: false,
    })
}

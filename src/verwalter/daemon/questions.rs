//! Sends the daemon's HTTP requests to cantal agents and peers, and dispatches the responses.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::rc::Rc;

use flate2::read::GzDecoder;

use super::{peers, Daemon, ASK, ASK_SOON, EARLY};
use crate::cluster::{pass, remote, MachineId, Now};
use crate::http::{self, Answer, Call, CallId, Id, Method};
use crate::verwalter::schedule::{Schedule, MAX_SIZE};

/// Maximum number of client requests that are being relayed to other servers at one time.
const MOST_RELAYED: usize = 40;

/// The purpose of an outgoing HTTP request, which determines how its response is handled.
pub(super) enum Question {
    Peers,
    Schedule(MachineId),
    Metrics(MachineId),
    Instances(MachineId),
    /// Fetches the status of a peer from which no election packets arrive.
    Unheard(SocketAddr),
    /// A request that is relayed for a waiting client.
    Relay(Id),
}

impl Daemon {
    /// Requests the peer list from cantal and runs the other periodic checks, if they are due.
    pub(super) fn ask(&mut self, now: Now) {
        if now.steady + EARLY < self.ask_at {
            return;
        }
        let pause = match self.cantal.is_ok() && self.network.status().is_stable {
            true => ASK,
            false => ASK_SOON,
        };
        self.ask_at = now.steady + pause;
        self.renew_keys();
        self.carrier.look(&self.options, now.steady);
        if let Some((other, call)) = self.left_out.call(&self.network, now.steady) {
            self.questions
                .insert(self.client.send(call), Question::Unheard(other));
        }
        if !self.questions.values().any(|q| matches!(q, Question::Peers)) {
            let call = Call::new(Method::Get, self.options.cantal, "/all_peers.json").limit(MAX_SIZE);
            self.questions.insert(self.client.send(call), Question::Peers);
        }
    }

    /// Requests the scheduler's metrics from the cantal agents of all nodes that are up.
    pub(super) fn measure(&mut self, now: Now) {
        let network = &self.network;
        let leads = network.status().is_leader;
        let schedule = network.exchange().last().filter(|_| leads);
        self.metrics.want(schedule.map(|schedule| schedule.data()));
        let alive = network
            .election()
            .members()
            .iter()
            .filter(|member| member.answers);
        let others = alive.filter_map(|member| Some((member.id, network.peers().get(&member.id)?.agent?)));
        let all = others.chain([(self.options.id, self.options.cantal)]);
        for (id, call) in self.metrics.calls(all, now) {
            self.questions
                .insert(self.client.send(call), Question::Metrics(id));
        }
    }

    /// Dispatches the response to the outgoing request `id`.
    pub(super) fn answered(&mut self, id: CallId, answer: io::Result<Answer>, now: Now) {
        let answer = answer
            .map_err(|e| e.to_string())
            .and_then(|answer| match answer.status {
                200 => unpacked(answer),
                _ => Err(remote::refusal(&answer)),
            });
        match self.questions.remove(&id) {
            Some(Question::Peers) => {
                let peers =
                    answer.and_then(|body| peers::read(&body, self.options.id, self.options.address.port()));
                self.cantal = peers.map(|peers| {
                    self.network.meet(peers, now.steady);
                    now.wall
                });
            }
            Some(Question::Instances(of)) => self.instances.answered(of, answer, &self.network, now),
            Some(Question::Metrics(of)) => self.metrics.answered(of, answer, now),
            Some(Question::Unheard(other)) => {
                if let Ok(status) = answer {
                    self.left_out
                        .answered(&status, other, self.options.address.ip(), now.steady);
                }
            }
            Some(Question::Relay(client)) => {
                let answer = match answer {
                    Ok(body) => http::Response::bytes(200, "application/json", body),
                    Err(why) => http::Response::error(502, &why),
                };
                self.server.answer(client, answer);
            }
            Some(Question::Schedule(from)) => {
                let schedule = answer.and_then(|body| Schedule::read(&body));
                if let Err(e) = &schedule {
                    log::warn!(
                        "cannot fetch the schedule from {}: {e}; this node keeps its current schedule \
                         and will try again",
                        self.name_of(from)
                    );
                }
                self.network.fetched(from, schedule.ok().map(Rc::new), now.steady);
            }
            None => {}
        }
    }

    /// Relays a request on behalf of `client`. Returns `false` if too many requests are already being
    /// relayed.
    pub(super) fn relay(&mut self, call: Call, client: Id) -> bool {
        let relayed = self
            .questions
            .values()
            .filter(|q| matches!(q, Question::Relay(_)));
        let has_room = relayed.count() < MOST_RELAYED;
        if has_room {
            self.questions
                .insert(self.client.send(call), Question::Relay(client));
        }
        has_room
    }

    /// Requests the schedule of the peer `from`.
    pub(super) fn fetch(&mut self, from: MachineId, address: SocketAddr) {
        let call = Call::new(Method::Get, address, "/v1/schedule").limit(MAX_SIZE);
        // All followers fetch at the same time, and a schedule is several megabytes of repetitive JSON.
        let mut call = call.header("Accept-Encoding", "gzip");
        let report = self
            .network
            .exchange()
            .report(from)
            .and_then(|r| r.schedule.as_ref());
        if let (Some(key), Some(stamp)) = (self.options.keys.all().first(), report) {
            call = call.header(pass::FETCH, &pass::for_schedule(key, &stamp.hash));
        }
        self.questions
            .insert(self.client.send(call), Question::Schedule(from));
    }
}

/// Returns the body of `response`, decompressed if necessary. Fails if the compressed data is corrupt or
/// expands beyond the size limit for schedules.
fn unpacked(answer: Answer) -> Result<Vec<u8>, String> {
    if !answer.headers.has_word("content-encoding", "gzip") {
        return Ok(answer.body);
    }
    let mut body = Vec::new();
    let mut packed = GzDecoder::new(&*answer.body).take(MAX_SIZE as u64 + 1);
    let size = packed.read_to_end(&mut body).map_err(|e| e.to_string())?;
    match size > MAX_SIZE {
        true => Err(format!(
            "the decompressed response exceeds the limit of {} MiB",
            MAX_SIZE >> 20
        )),
        false => Ok(body),
    }
}

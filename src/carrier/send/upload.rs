//! Uploads a release to one node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::progress::Progress;
use super::say;
use crate::carrier::pace::Pace;
use crate::carrier::reader::{self, Reader};
use crate::carrier::record::Record;
use crate::carrier::told::Lacks;
use crate::carrier::{numbers, pass};
use crate::cli::units::size;
use crate::cluster::remote::{value, Remote};
use crate::http::{Answer, Call, CallId, Method};
use crate::image::layout::{digest, Layout};
use crate::secrets::PrivateKey;
use crate::sys::{calendar, monotonic};

/// Time without data from the node after which a request fails.
const SILENCE: u64 = 10_000;
/// Maximum number of concurrent block uploads.
const AT_ONCE: usize = 3;
/// Size of the first batches. Later batches are sized to take half a second, so that a slow link does not
/// cause timeouts.
const FIRST: u64 = 64 << 10;
/// Maximum number of times that the node may report missing data before the upload fails.
const ROUNDS: usize = 5;
/// Polling interval while the node searches its existing images for reusable blocks.
const PAUSE: Duration = Duration::from_millis(50);

/// The reason why a deployment through one node failed.
pub enum Failure {
    /// The node did not respond. A retry or another node may succeed.
    Silent(String),
    /// This node cannot accept the release, but another node may.
    NotHere(String),
    /// The deployment would fail on every node.
    Refused(String),
}

/// A client that sends signed, rate-limited deployment requests to one node.
pub struct Entry<'a> {
    address: SocketAddr,
    key: &'a PrivateKey,
    remote: Remote,
    rate: Option<u64>,
    pace: Pace,
    /// Time until which the node has asked the client to wait.
    paused: u64,
    /// Start time and body size of each upload request in flight.
    sending: BTreeMap<CallId, (u64, u64)>,
    /// Size of the next batch in bytes.
    piece: usize,
    /// Time of the node's last response.
    pub heard: u64,
}

impl<'a> Entry<'a> {
    /// Creates a client for the node at `address`. `rate` is the upload limit in bytes per second.
    pub fn new(address: SocketAddr, key: &'a PrivateKey, rate: Option<u64>) -> Result<Entry<'a>, String> {
        Ok(Entry {
            address,
            key,
            remote: Remote::new(None, SILENCE)?,
            rate,
            pace: Pace::default(),
            piece: Pace::piece(rate).min(FIRST as usize),
            paused: 0,
            sending: BTreeMap::new(),
            heard: 0,
        })
    }

    /// Sends a GET request for `path` and decodes the JSON response.
    pub fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, Failure> {
        self.ask(Method::Get, path, Vec::new())
    }

    fn ask<T: DeserializeOwned>(&mut self, method: Method, path: &str, body: Vec<u8>) -> Result<T, Failure> {
        let answer = self.remote.ask(vec![self.call(method, path, body)]).pop();
        self.read(answer.unwrap_or(Err("no response".into())))
    }

    fn call(&self, method: Method, path: &str, body: Vec<u8>) -> Call {
        let pass = pass::sign(
            self.key,
            &method.to_string(),
            path,
            &body,
            calendar::now().unsigned_abs(),
        );
        let call = Call::new(method, self.address, path).header("Authorization", &pass.unwrap_or_default());
        call.body("application/octet-stream", body).silence(SILENCE)
    }

    fn read<T: DeserializeOwned>(&mut self, answer: Result<Answer, String>) -> Result<T, Failure> {
        let answer = answer.map_err(|why| match why.contains("refused") {
            true => Failure::Silent(format!(
                "{}: the deployment port is closed; check that verwalter is running on that node and has \
                 an accept.yaml",
                self.address
            )),
            false => Failure::Silent(why),
        })?;
        self.heard = monotonic::millis();
        let failure = if answer.status == 507 {
            Failure::NotHere
        } else {
            Failure::Refused
        };
        let told = serde_json::from_value(value(answer).map_err(failure)?);
        told.map_err(|e| {
            Failure::Refused(format!(
                "{}: unexpected response: {e}; check that this is the address of a verwalter node",
                self.address
            ))
        })
    }

    /// Waits until the client's and the node's rate limits allow it, then starts a PUT request.
    fn put(&mut self, path: &str, body: Vec<u8>) {
        let now = monotonic::millis();
        let at = self.paused.max(now + self.pace.pause(now));
        std::thread::sleep(Duration::from_millis(at - now));
        let bytes = body.len();
        self.pace.spend(bytes, self.rate, at);
        self.sending.insert(
            self.remote.send(self.call(Method::Put, path, body)),
            (at, bytes as u64),
        );
    }

    /// Waits until at most `max_in_flight` uploads are pending. Returns the number of bytes acknowledged in
    /// the meantime.
    fn drain(&mut self, left: usize) -> Result<u64, Failure> {
        let mut arrived = 0;
        while self.sending.len() > left {
            let (id, answer) = self.remote.receive().map_err(Failure::Refused)?;
            let (begun, bytes) = self.sending.remove(&id).unwrap_or_default();
            let pause = self.read::<u64>(answer)?.min(60_000);
            self.paused = self.heard + pause;
            let measured = bytes * 1000 / (self.heard - begun).max(1);
            let rate = self.rate.map_or(measured, |rate| rate.min(measured));
            self.piece = Pace::piece(Some(rate.max(FIRST / 4))).min(2 * self.piece);
            arrived += bytes;
        }
        Ok(arrived)
    }

    /// Returns the number of uploads that may stay in flight to keep the link busy.
    ///
    /// Under a rate limit it is zero, because no data is sent while the client sleeps.
    fn window(&self) -> usize {
        match self.rate.is_some() || self.paused > self.heard {
            true => 0,
            false => AT_ONCE - 1,
        }
    }

    /// Uploads the parts of `release` that the node lacks, reading the image from `path`. Returns `false` if
    /// nothing was missing.
    ///
    /// If `node_name` is given, a summary of the upload is printed.
    pub fn send(
        &mut self,
        record: &Record,
        layout: &Layout,
        path: &Path,
        mut machine: Option<&String>,
    ) -> Result<bool, Failure> {
        let name = &record.image().name;
        let mut rounds = 0;
        while rounds < ROUNDS {
            match self.ask(Method::Post, "/v1/version", record.text.clone().into_bytes())? {
                Lacks::Unknown => {
                    std::thread::sleep(PAUSE);
                    continue;
                }
                Lacks::Description => self.describe(name, layout)?,
                Lacks::Blocks(text) => {
                    let missing = numbers::read(&text, layout.blocks());
                    let missing = missing
                        .ok_or_else(|| Failure::Refused(format!("{}: invalid response to the upload; check that the node runs a compatible verwalter", self.address)))?;
                    let missing: Vec<usize> = missing.into_iter().flatten().collect();
                    if let Some(machine) = machine.take() {
                        let (all, files, lacking) =
                            (size(layout.size()), layout.files(), size(bytes(layout, &missing)));
                        say(&format!(
                            "{name}: {all} in {files} files, uploading {lacking} to {machine}"
                        ));
                    }
                    if missing.is_empty() {
                        return Ok(rounds > 0);
                    }
                    self.blocks(name, layout, path, &missing)?;
                }
            }
            rounds += 1;
        }
        Err(Failure::NotHere(format!(
            "{} still reports missing image data after several uploads; check `verwalter status` and \
             `journalctl -u verwalter` on that node",
            self.address
        )))
    }

    fn describe(&mut self, name: &str, layout: &Layout) -> Result<(), Failure> {
        let texts = layout.description();
        let texts = (texts.index + &texts.attributes).into_bytes();
        let mut offset = 0;
        while let Some(part) = texts
            .get(offset..)
            .and_then(|rest| rest.chunks(self.piece).next())
        {
            self.put(&format!("/v1/index/{name}/{offset}/{}", texts.len()), part.into());
            self.drain(0)?;
            offset += part.len();
        }
        Ok(())
    }

    fn blocks(
        &mut self,
        name: &str,
        layout: &Layout,
        path: &Path,
        mut rest: &[usize],
    ) -> Result<(), Failure> {
        let mut reader =
            Reader::new(path, layout).map_err(|e| Failure::Refused(format!("{}: {e}", path.display())))?;
        let mut progress = Progress::new(bytes(layout, rest));
        while !rest.is_empty() {
            let now;
            (now, rest) = rest.split_at(reader::piece(layout, rest, self.piece));
            let body = body(&mut reader, layout, now);
            self.put(
                &format!("/v1/blocks/{name}"),
                body.map_err(|why| Failure::Refused(format!("{}: {why}", path.display())))?,
            );
            progress.add(self.drain(if rest.is_empty() { 0 } else { self.window() })?);
        }
        Ok(())
    }
}

fn bytes(layout: &Layout, numbers: &[usize]) -> u64 {
    let places = numbers.iter().filter_map(|number| layout.place(*number));
    places.map(|place| place.length as u64).sum()
}

fn body(reader: &mut Reader, layout: &Layout, wanted: &[usize]) -> Result<Vec<u8>, String> {
    let mut body = (numbers::write(wanted.iter().copied()) + "\n").into_bytes();
    for (number, place) in wanted
        .iter()
        .filter_map(|number| Some((*number, layout.place(*number)?)))
    {
        let begin = body.len();
        if reader.read(number, &mut body).is_err() || body.get(begin..).map(digest) != Some(place.digest) {
            return Err(format!(
                "{} changed during the upload; deploy again",
                place.path.display()
            ));
        }
    }
    Ok(body)
}

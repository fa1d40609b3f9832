//! The requests that bring a version to one machine, the entry.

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

/// The entry answers within so long, milliseconds.
const SILENCE: u64 = 10_000;
/// Requests with blocks at a time.
const AT_ONCE: usize = 3;
/// Bytes of the first ones. Later ones have what travels in half a second, so that a slow line is not taken for a dead one.
const FIRST: u64 = 64 << 10;
/// So often it may ask for the same again.
const ROUNDS: usize = 5;
/// Before it is asked again whether it has compared the image with what it has.
const PAUSE: Duration = Duration::from_millis(50);

/// Why a machine did not take it.
pub enum Failure {
    /// It may come back, and another one may do.
    Silent(String),
    /// Another one may do.
    NotHere(String),
    /// None will.
    Refused(String),
}

/// See the module.
pub struct Entry<'a> {
    address: SocketAddr,
    key: &'a PrivateKey,
    remote: Remote,
    rate: Option<u64>,
    pace: Pace,
    /// The entry has asked for a pause until then.
    paused: u64,
    /// Since when bodies are on their way, and their bytes.
    sending: BTreeMap<CallId, (u64, u64)>,
    /// Bytes of the next request.
    piece: usize,
    /// When it has answered last.
    pub heard: u64,
}

impl<'a> Entry<'a> {
    /// `rate`: bytes a second, if there is a limit.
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

    /// What it tells at a path.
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

    /// Begins to send a body, when both rates let it.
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

    /// Waits until no more than so many bodies are on their way. Returns the bytes that have arrived.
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

    /// So that the line is never idle. Who waits for a rate sends nothing meanwhile, and so has none on its way.
    fn window(&self) -> usize {
        match self.rate.is_some() || self.paused > self.heard {
            true => 0,
            false => AT_ONCE - 1,
        }
    }

    /// Sends what it lacks of a version whose image is at a path. `machine`: its name, if that is to be told. False: it lacked
    /// nothing.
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

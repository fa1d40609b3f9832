//! Bytes of a datagram: one CBOR map with text keys (RFC 8949), then the code of the cluster key if there is
//! one.

use std::fmt;

use minicbor::data::Type;
use minicbor::{Decoder, Encoder};

use super::message::{Body, Message};
use crate::cluster::{Keys, MachineId, CODE};
use crate::verwalter::facts::Facts;
use crate::verwalter::schedule::Stamp;

/// Longest datagram, bytes. Read one more than that to see that one is longer.
pub const LONGEST: usize = 512;
/// Longest name of a cluster, and of a machine, bytes: the longest packet has to fit.
pub const LONGEST_NAME: usize = 64;
/// Larger numbers are not exact in JSON, and an epoch has to have successors.
const LARGEST: u64 = 1 << 53;
/// Separates the codes of verwalter's packets from those of other programs with the same key.
const PURPOSE: &str = "verwalter";

/// What one machine tells another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    /// The sender.
    pub id: MachineId,
    /// For the election.
    pub message: Message,
    /// Pings: the schedule computed in this leadership. Otherwise the last one that the sender knows.
    pub schedule: Option<Stamp>,
    /// Whether `schedule` is rendered and in force at the sender.
    pub applied: bool,
    /// Errors and failed roles at the sender.
    pub errors: u32,
    /// Changes with what the sender has to tell about its services; 0: an older release, which tells nothing.
    pub services: u64,
    /// Name of the sender in schedules; empty if it does not say: it is too long, or that is an older release.
    pub hostname: String,
    /// Where the sender stands, and what it has.
    pub facts: Facts,
}

/// Why a datagram was not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// More than [`LONGEST`] bytes.
    Long,
    /// Not a packet, or cut.
    Malformed,
    /// Of a cluster with another name.
    Foreign,
    /// The code is not that of our key.
    Forged,
    /// It has a code, and we have no key.
    Sealed,
    /// Two machines use this id.
    Twins,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::Long => "longer than 512 bytes",
            Refusal::Malformed => "corrupt, or not from verwalter",
            Refusal::Foreign => "from a cluster with a different name",
            Refusal::Forged => {
                "not authenticated with this cluster's key; use the same cluster key on all nodes"
            }
            Refusal::Sealed => {
                "authenticated with a cluster key, but this node has none; start it with --cluster-key"
            }
            Refusal::Twins => "two nodes have the same machine ID; give each its own /etc/machine-id",
        })
    }
}

/// Writes and reads packets of one cluster.
#[derive(Debug, Clone, Default)]
pub struct Codec {
    /// Name of the cluster, at most [`LONGEST_NAME`] bytes; empty for none.
    pub cluster: String,
    /// The cluster's keys.
    pub keys: Keys,
}

impl Codec {
    /// The datagram of a packet.
    pub fn encode(&self, packet: &Packet) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(256);
        // Writing to memory does not fail.
        let _ = write(&mut Encoder::new(&mut bytes), packet, &self.cluster);
        self.keys.seal(PURPOSE, &mut bytes);
        bytes
    }

    /// Nothing is allocated before all of the packet has been found right.
    pub fn decode(&self, datagram: &[u8]) -> Result<Packet, Refusal> {
        if datagram.len() > LONGEST {
            return Err(Refusal::Long);
        }
        let bytes = self.keys.open(PURPOSE, datagram).ok_or(Refusal::Forged)?;
        let mut decoder = Decoder::new(bytes);
        let fields = Fields::read(&mut decoder).ok_or(Refusal::Malformed)?;
        match bytes.len() - decoder.position() {
            0 => {}
            CODE => return Err(Refusal::Sealed),
            _ => return Err(Refusal::Malformed),
        }
        if fields.cluster != self.cluster {
            return Err(Refusal::Foreign);
        }
        fields.packet().ok_or(Refusal::Malformed)
    }
}

type Written = Result<(), minicbor::encode::Error<std::convert::Infallible>>;

fn write(e: &mut Encoder<&mut Vec<u8>>, packet: &Packet, cluster: &str) -> Written {
    let Message { epoch, sent, body } = packet.message;
    let kind = match body {
        Body::Ping { .. } => "Ping",
        Body::Pong => "Pong",
        Body::PreVote { .. } | Body::PreVoteReply { .. } => "PreVote",
        Body::Vote { .. } => "Vote",
    };
    e.begin_map()?;
    e.str("type")?.str(kind)?;
    e.str("id")?.bytes(packet.id.as_bytes())?;
    e.str("epoch")?.u64(epoch)?;
    e.str("sent")?.u64(sent)?;
    match body {
        Body::Ping { minority } => flag(e, "minority", minority)?,
        Body::Pong => {}
        Body::PreVote { known } => number(e, "known", known)?,
        Body::PreVoteReply { granted, known } => {
            number(e, "known", known)?;
            e.str("granted")?.bool(granted)?;
        }
        Body::Vote { target, known } => {
            number(e, "known", known)?;
            e.str("target")?.bytes(target.as_bytes())?;
        }
    }
    e.str("schedule")?;
    match &packet.schedule {
        None => e.null()?,
        Some(stamp) => e
            .map(3)?
            .str("timestamp")?
            .u64(stamp.timestamp)?
            .str("hash")?
            .str(&stamp.hash)?
            .str("origin")?
            .bytes(stamp.origin.as_bytes())?,
    };
    flag(e, "applied", packet.applied)?;
    number(e, "errors", packet.errors)?;
    if packet.services != 0 {
        e.str("services")?.u64(packet.services)?;
    }
    if (1..=LONGEST_NAME).contains(&packet.hostname.len()) {
        e.str("hostname")?.str(&packet.hostname)?;
    }
    if !packet.facts.zone.is_empty() {
        e.str("zone")?.str(&packet.facts.zone)?;
    }
    number(e, "memory", packet.facts.memory)?;
    number(e, "cpus", packet.facts.cpus)?;
    if !cluster.is_empty() {
        e.str("cluster")?.str(cluster)?;
    }
    e.end()?;
    Ok(())
}

/// False is not written.
fn flag(e: &mut Encoder<&mut Vec<u8>>, name: &str, value: bool) -> Written {
    if value {
        e.str(name)?.bool(true)?;
    }
    Ok(())
}

/// Zero is not written.
fn number(e: &mut Encoder<&mut Vec<u8>>, name: &str, value: u32) -> Written {
    if value != 0 {
        e.str(name)?.u32(value)?;
    }
    Ok(())
}

/// A packet as it lies in the datagram.
#[derive(Default)]
struct Fields<'a> {
    kind: &'a str,
    id: Option<MachineId>,
    epoch: u64,
    sent: u64,
    known: u32,
    errors: u32,
    services: u64,
    minority: bool,
    applied: bool,
    granted: Option<bool>,
    target: Option<MachineId>,
    stamp: Option<(u64, &'a str, MachineId)>,
    cluster: &'a str,
    hostname: &'a str,
    zone: &'a str,
    memory: u32,
    cpus: u32,
}

impl<'a> Fields<'a> {
    fn read(d: &mut Decoder<'a>) -> Option<Fields<'a>> {
        let mut fields = Fields::default();
        entries(d, |d, key| {
            match key {
                "type" => fields.kind = d.str().ok()?,
                "id" => fields.id = Some(identity(d)?),
                "epoch" => fields.epoch = d.u64().ok()?,
                "sent" => fields.sent = d.u64().ok()?,
                "known" => fields.known = d.u32().ok()?,
                "errors" => fields.errors = d.u32().ok()?,
                "services" => fields.services = d.u64().ok()?,
                "minority" => fields.minority = d.bool().ok()?,
                "applied" => fields.applied = d.bool().ok()?,
                "granted" => fields.granted = Some(d.bool().ok()?),
                "target" => fields.target = Some(identity(d)?),
                "schedule" => fields.stamp = stamp(d)?,
                "cluster" => fields.cluster = d.str().ok()?,
                "hostname" => fields.hostname = d.str().ok()?,
                "zone" => fields.zone = d.str().ok()?,
                "memory" => fields.memory = d.u32().ok()?,
                "cpus" => fields.cpus = d.u32().ok()?,
                _ => d.skip().ok()?,
            }
            Some(())
        })?;
        Some(fields)
    }

    fn packet(self) -> Option<Packet> {
        let known = self.known;
        let body = match (self.kind, self.granted, self.target) {
            ("Ping", ..) => Body::Ping {
                minority: self.minority,
            },
            ("Pong", ..) => Body::Pong,
            ("PreVote", None, _) => Body::PreVote { known },
            ("PreVote", Some(granted), _) => Body::PreVoteReply { granted, known },
            ("Vote", _, Some(target)) => Body::Vote { target, known },
            _ => return None,
        };
        if self.epoch > LARGEST || self.sent > LARGEST {
            return None;
        }
        Some(Packet {
            id: self.id?,
            message: Message {
                epoch: self.epoch,
                sent: self.sent,
                body,
            },
            schedule: self.stamp.map(|(timestamp, hash, origin)| Stamp {
                timestamp,
                hash: hash.to_string(),
                origin,
            }),
            applied: self.applied,
            errors: self.errors,
            services: self.services,
            hostname: self.hostname.to_string(),
            facts: Facts {
                zone: self.zone.to_string(),
                memory: self.memory,
                cpus: self.cpus,
            },
        })
    }
}

/// Visits the entries of a map, whether it tells its length or ends with a mark.
fn entries<'a>(
    d: &mut Decoder<'a>,
    mut entry: impl FnMut(&mut Decoder<'a>, &'a str) -> Option<()>,
) -> Option<()> {
    let mut left = d.map().ok()?;
    loop {
        match &mut left {
            Some(0) => return Some(()),
            Some(n) => *n -= 1,
            None if d.datatype().ok()? == Type::Break => {
                d.set_position(d.position() + 1);
                return Some(());
            }
            None => {}
        }
        let key = d.str().ok()?;
        entry(d, key)?;
    }
}

fn identity(d: &mut Decoder<'_>) -> Option<MachineId> {
    MachineId::from_bytes(d.bytes().ok()?)
}

/// A stamp or null; the outer `None` is a mistake.
fn stamp<'a>(d: &mut Decoder<'a>) -> Option<Option<(u64, &'a str, MachineId)>> {
    if d.datatype().ok()? == Type::Null {
        d.null().ok()?;
        return Some(None);
    }
    let (mut timestamp, mut hash, mut origin) = (None, None, None);
    entries(d, |d, key| {
        match key {
            "timestamp" => timestamp = Some(d.u64().ok()?),
            "hash" => hash = Some(d.str().ok()?),
            "origin" => origin = Some(identity(d)?),
            _ => d.skip().ok()?,
        }
        Some(())
    })?;
    let digits =
        |text: &&str| text.len() == 40 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    Some(Some((timestamp?, hash.filter(digits)?, origin?)))
}

//! The wire format of election packets: one CBOR map with text keys (RFC 8949), followed by a MAC if the
//! cluster has a key.

use std::fmt;

use minicbor::data::Type;
use minicbor::{Decoder, Encoder};

use super::message::{Body, Message};
use crate::cluster::{Keys, MachineId, CODE};
use crate::verwalter::facts::Facts;
use crate::verwalter::schedule::Stamp;

/// Maximum size of a datagram. Receive into a buffer that is one byte larger to detect oversized datagrams.
pub const LONGEST: usize = 512;
/// Maximum length of a cluster name or node name, chosen so that every packet fits in `MAX_PACKET_BYTES`.
pub const LONGEST_NAME: usize = 64;
/// Upper limit for epochs and timestamps. Larger integers are not exact in JSON, and an epoch must be safe to
/// increment.
const LARGEST: u64 = 1 << 53;
/// Domain separator that distinguishes verwalter's MACs from the MACs of other programs that use the same
/// key.
const PURPOSE: &str = "verwalter";

/// A UDP packet between verwalter daemons: an election message and the sender's status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    /// The machine ID of the sender.
    pub id: MachineId,
    /// The leader election message.
    pub message: Message,
    /// In a ping, the schedule that the sender has computed as the current leader. In other packets, the
    /// latest schedule that the sender has.
    pub schedule: Option<Stamp>,
    /// Whether the sender has rendered and applied `schedule`.
    pub applied: bool,
    /// The number of errors and failed roles on the sender.
    pub errors: u32,
    /// Revision number of the sender's service report. It is 0 for older releases, which have no such report.
    pub services: u64,
    /// The sender's name in schedules. It is empty if the name is too long or the sender runs an older
    /// release.
    pub hostname: String,
    /// The sender's zone, memory and CPU count.
    pub facts: Facts,
}

/// The reason why an election datagram was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The datagram is longer than `MAX_PACKET_BYTES`.
    Long,
    /// The datagram is truncated or is not an election packet.
    Malformed,
    /// The packet belongs to a cluster with a different name.
    Foreign,
    /// The MAC does not match this node's cluster key.
    Forged,
    /// The packet has a MAC, but this node has no cluster key.
    Sealed,
    /// Another host is already using the sender's machine ID.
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

/// Encodes and decodes the election packets of one cluster.
#[derive(Debug, Clone, Default)]
pub struct Codec {
    /// The cluster name, at most `MAX_NAME_BYTES` long. It is empty if the cluster has no name.
    pub cluster: String,
    /// The cluster keys that authenticate packets.
    pub keys: Keys,
}

impl Codec {
    /// Encodes `packet` as a datagram.
    pub fn encode(&self, packet: &Packet) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(256);
        // Writing to memory does not fail.
        let _ = write(&mut Encoder::new(&mut bytes), packet, &self.cluster);
        self.keys.seal(PURPOSE, &mut bytes);
        bytes
    }

    /// Authenticates and decodes a datagram. Nothing is allocated until the whole packet has been validated.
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

/// Writes a boolean field, omitting it if it is `false`.
fn flag(e: &mut Encoder<&mut Vec<u8>>, name: &str, value: bool) -> Written {
    if value {
        e.str(name)?.bool(true)?;
    }
    Ok(())
}

/// Writes an integer field, omitting it if it is zero.
fn number(e: &mut Encoder<&mut Vec<u8>>, name: &str, value: u32) -> Written {
    if value != 0 {
        e.str(name)?.u32(value)?;
    }
    Ok(())
}

/// The unvalidated fields of an election packet, borrowed from the datagram.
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

/// Calls `entry` for each entry of a CBOR map of definite or indefinite length.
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

/// Reads a schedule stamp or null. The outer `None` means that the input is malformed.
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

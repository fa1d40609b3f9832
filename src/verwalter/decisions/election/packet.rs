//! The wire format of election packets: one CBOR map with text keys (RFC 8949), followed by a MAC if the
//! cluster has a key.

use std::fmt;

use cluster::{ClusterKeyring, MAC_LEN, MachineId};
use minicbor::data::Type;
use minicbor::{Decoder, Encoder};
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::facts::NodeZoneAndCapacity;
use verwalter_model::schedule::ScheduleIdentityStamp;
use verwalter_model::schedule::order::SchedulePosition;

use super::message::{ElectionMessage, ElectionMessageBody};

/// Maximum size of a datagram. Receive into a buffer that is one byte larger to detect oversized datagrams.
pub const MAX_PACKET_BYTES: usize = 512;
/// Maximum length of a cluster name or node name, chosen so that every packet fits in `MAX_PACKET_BYTES`.
pub const MAX_NAME_BYTES: usize = 64;
/// Upper limit for epochs and timestamps. Larger integers are not exact in JSON, and an epoch must be safe to
/// increment.
const MAX_SAFE_INTEGER: u64 = 1 << 53;
/// Domain separator that distinguishes verwalter's MACs from the MACs of other programs that use the same
/// key.
const MAC_DOMAIN: &str = "verwalter";

/// A UDP packet between verwalter daemons: an election message and the sender's status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElectionPacket {
    /// The machine ID of the sender.
    pub id: MachineId,
    /// The leader election message.
    pub message: ElectionMessage,
    /// The timestamp, hash and origin of a schedule. In a ping, they identify the schedule that the sender
    /// has computed as the current leader. In other packets, they identify the latest schedule that the
    /// sender has.
    pub schedule: Option<ScheduleIdentityStamp>,
    /// Whether `schedule` is not on the sender's disk yet. Only a pong has this flag.
    pub is_unsaved: bool,
    /// Whether the sender has rendered and applied `schedule`.
    pub applied: bool,
    /// The sender's error count plus the number of its roles (applications) that failed to apply.
    pub errors: u32,
    /// The revision number of the sender's health report about its service instances.
    pub services_revision: u64,
    /// The sender's name in schedules. It is empty if the name is too long.
    pub hostname: String,
    /// The sender's zone, memory, CPU count and architecture.
    pub facts: NodeZoneAndCapacity,
}

/// The reason why an election datagram was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ElectionPacketError {
    /// The datagram is longer than `MAX_PACKET_BYTES`.
    TooLong,
    /// The datagram is truncated or is not an election packet.
    Malformed,
    /// The packet belongs to a cluster with a different name.
    WrongCluster,
    /// The MAC does not match this node's cluster key.
    InvalidMac,
    /// The packet has a MAC, but this node has no cluster key.
    UnexpectedMac,
    /// Another host is already using the sender's machine ID.
    DuplicateId,
}

impl fmt::Display for ElectionPacketError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ElectionPacketError::TooLong => "longer than 512 bytes",
            ElectionPacketError::Malformed => "corrupt, or not from verwalter",
            ElectionPacketError::WrongCluster => {
                "from a cluster with a different name; check --cluster-name on both nodes"
            }
            ElectionPacketError::InvalidMac => {
                "not authenticated with this cluster's key; use the same cluster key on all nodes"
            }
            ElectionPacketError::UnexpectedMac => {
                "authenticated with a cluster key, but this node has none; start it with --cluster-key"
            }
            ElectionPacketError::DuplicateId => {
                "two nodes have the same machine ID; give each its own /etc/machine-id"
            }
        })
    }
}

/// Encodes and decodes the election packets of one cluster.
#[derive(Debug, Clone, Default)]
pub struct ElectionPacketCodec {
    /// The cluster name, at most `MAX_NAME_BYTES` long. It is empty if the cluster has no name.
    pub cluster: String,
    /// The cluster keys that authenticate packets.
    pub keys: ClusterKeyring,
}

impl ElectionPacketCodec {
    /// Encodes `packet` as a datagram.
    pub fn encode(&self, packet: &ElectionPacket) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(256);
        // Writing to memory does not fail.
        let _ = write(&mut Encoder::new(&mut bytes), packet, &self.cluster);
        self.keys.append_mac(MAC_DOMAIN, &mut bytes);
        bytes
    }

    /// Authenticates and decodes a datagram. Nothing is allocated until the whole packet has been validated.
    pub fn decode(&self, datagram: &[u8]) -> Result<ElectionPacket, ElectionPacketError> {
        if datagram.len() > MAX_PACKET_BYTES {
            return Err(ElectionPacketError::TooLong);
        }
        let bytes = self
            .keys
            .verify(MAC_DOMAIN, datagram)
            .ok_or(ElectionPacketError::InvalidMac)?;
        let mut decoder = Decoder::new(bytes);
        let fields = RawElectionPacket::read(&mut decoder).ok_or(ElectionPacketError::Malformed)?;
        match bytes.len() - decoder.position() {
            0 => {}
            MAC_LEN => return Err(ElectionPacketError::UnexpectedMac),
            _ => return Err(ElectionPacketError::Malformed),
        }
        if fields.cluster != self.cluster {
            return Err(ElectionPacketError::WrongCluster);
        }
        fields.into_packet().ok_or(ElectionPacketError::Malformed)
    }
}

type CborWriteResult = Result<(), minicbor::encode::Error<std::convert::Infallible>>;

fn write(e: &mut Encoder<&mut Vec<u8>>, packet: &ElectionPacket, cluster: &str) -> CborWriteResult {
    let ElectionMessage { epoch, sent, body } = packet.message;
    let kind = match body {
        ElectionMessageBody::Ping { .. } => "Ping",
        ElectionMessageBody::Pong => "Pong",
        ElectionMessageBody::PreVote { .. } | ElectionMessageBody::PreVoteReply { .. } => "PreVote",
        ElectionMessageBody::Vote { .. } => "Vote",
    };
    e.begin_map()?;
    e.str("type")?.str(kind)?;
    e.str("id")?.bytes(packet.id.as_bytes())?;
    e.str("epoch")?.u64(epoch)?;
    e.str("sent")?.u64(sent.as_millis())?;
    match body {
        ElectionMessageBody::Ping { minority } => write_flag(e, "minority", minority)?,
        ElectionMessageBody::Pong => write_flag(e, "unsaved", packet.is_unsaved)?,
        ElectionMessageBody::PreVote { cluster_size } => write_number(e, "known", cluster_size)?,
        ElectionMessageBody::PreVoteReply {
            granted,
            cluster_size,
        } => {
            write_number(e, "known", cluster_size)?;
            e.str("granted")?.bool(granted)?;
        }
        ElectionMessageBody::Vote { target, cluster_size } => {
            write_number(e, "known", cluster_size)?;
            e.str("target")?.bytes(target.as_bytes())?;
        }
    }
    e.str("schedule")?;
    match &packet.schedule {
        None => e.null()?,
        Some(stamp) => e
            .map(3)?
            .str("timestamp")?
            .u64(stamp.timestamp.as_millis())?
            .str("hash")?
            .str(&stamp.hash)?
            .str("origin")?
            .bytes(stamp.origin.as_bytes())?,
    };
    if let Some(position) = packet.schedule.as_ref().and_then(|stamp| stamp.position) {
        e.str("position")?
            .array(2)?
            .u64(position.epoch)?
            .u64(position.index)?;
    }
    write_flag(e, "applied", packet.applied)?;
    write_number(e, "errors", packet.errors)?;
    if packet.services_revision != 0 {
        e.str("services")?.u64(packet.services_revision)?;
    }
    if (1..=MAX_NAME_BYTES).contains(&packet.hostname.len()) {
        e.str("hostname")?.str(&packet.hostname)?;
    }
    if !packet.facts.zone.is_empty() {
        e.str("zone")?.str(&packet.facts.zone)?;
    }
    write_number(e, "memory", packet.facts.memory)?;
    write_number(e, "cpus", packet.facts.cpus)?;
    if !packet.facts.architecture.is_empty() {
        e.str("arch")?.str(&packet.facts.architecture)?;
    }
    if !cluster.is_empty() {
        e.str("cluster")?.str(cluster)?;
    }
    e.end()?;
    Ok(())
}

/// Writes a boolean field, omitting it if it is `false`.
fn write_flag(e: &mut Encoder<&mut Vec<u8>>, name: &str, value: bool) -> CborWriteResult {
    if value {
        e.str(name)?.bool(true)?;
    }
    Ok(())
}

/// Writes an integer field, omitting it if it is zero.
fn write_number(e: &mut Encoder<&mut Vec<u8>>, name: &str, value: u32) -> CborWriteResult {
    if value != 0 {
        e.str(name)?.u32(value)?;
    }
    Ok(())
}

/// The unvalidated fields of an election packet, borrowed from the datagram.
#[derive(Default)]
struct RawElectionPacket<'a> {
    kind: &'a str,
    id: Option<MachineId>,
    epoch: u64,
    sent: u64,
    cluster_size: u32,
    errors: u32,
    services_revision: u64,
    minority: bool,
    applied: bool,
    is_unsaved: bool,
    position: Option<SchedulePosition>,
    granted: Option<bool>,
    target: Option<MachineId>,
    stamp: Option<(UnixTime, &'a str, MachineId)>,
    cluster: &'a str,
    hostname: &'a str,
    zone: &'a str,
    memory: u32,
    cpus: u32,
    architecture: &'a str,
}

impl<'a> RawElectionPacket<'a> {
    fn read(d: &mut Decoder<'a>) -> Option<RawElectionPacket<'a>> {
        let mut fields = RawElectionPacket::default();
        for_each_entry(d, |d, key| {
            match key {
                "type" => fields.kind = d.str().ok()?,
                "id" => fields.id = Some(read_machine_id(d)?),
                "epoch" => fields.epoch = d.u64().ok()?,
                "sent" => fields.sent = d.u64().ok()?,
                "known" => fields.cluster_size = d.u32().ok()?,
                "errors" => fields.errors = d.u32().ok()?,
                "services" => fields.services_revision = d.u64().ok()?,
                "minority" => fields.minority = d.bool().ok()?,
                "applied" => fields.applied = d.bool().ok()?,
                "unsaved" => fields.is_unsaved = d.bool().ok()?,
                "position" => fields.position = Some(read_position(d)?),
                "granted" => fields.granted = Some(d.bool().ok()?),
                "target" => fields.target = Some(read_machine_id(d)?),
                "schedule" => fields.stamp = read_stamp(d)?,
                "cluster" => fields.cluster = d.str().ok()?,
                "hostname" => fields.hostname = d.str().ok()?,
                "zone" => fields.zone = d.str().ok()?,
                "memory" => fields.memory = d.u32().ok()?,
                "cpus" => fields.cpus = d.u32().ok()?,
                "arch" => fields.architecture = d.str().ok()?,
                _ => d.skip().ok()?,
            }
            Some(())
        })?;
        Some(fields)
    }

    fn into_packet(self) -> Option<ElectionPacket> {
        let cluster_size = self.cluster_size;
        let body = match (self.kind, self.granted, self.target) {
            ("Ping", ..) => ElectionMessageBody::Ping {
                minority: self.minority,
            },
            ("Pong", ..) => ElectionMessageBody::Pong,
            ("PreVote", None, _) => ElectionMessageBody::PreVote { cluster_size },
            ("PreVote", Some(granted), _) => ElectionMessageBody::PreVoteReply {
                granted,
                cluster_size,
            },
            ("Vote", _, Some(target)) => ElectionMessageBody::Vote { target, cluster_size },
            _ => return None,
        };
        if self.epoch > MAX_SAFE_INTEGER || self.sent > MAX_SAFE_INTEGER {
            return None;
        }
        Some(ElectionPacket {
            id: self.id?,
            message: ElectionMessage {
                epoch: self.epoch,
                sent: MonotonicTime::from_millis(self.sent),
                body,
            },
            schedule: self.stamp.map(|(timestamp, hash, origin)| ScheduleIdentityStamp {
                timestamp,
                hash: hash.to_string(),
                origin,
                position: self.position,
            }),
            is_unsaved: self.is_unsaved && body == ElectionMessageBody::Pong,
            applied: self.applied,
            errors: self.errors,
            services_revision: self.services_revision,
            hostname: self.hostname.to_string(),
            facts: NodeZoneAndCapacity {
                zone: self.zone.to_string(),
                memory: self.memory,
                cpus: self.cpus,
                architecture: self.architecture.to_string(),
            },
        })
    }
}

/// Calls `entry` for each entry of a CBOR map of definite or indefinite length.
fn for_each_entry<'a>(
    d: &mut Decoder<'a>,
    mut entry: impl FnMut(&mut Decoder<'a>, &'a str) -> Option<()>,
) -> Option<()> {
    let mut remaining = d.map().ok()?;
    loop {
        match &mut remaining {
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

fn read_position(d: &mut Decoder<'_>) -> Option<SchedulePosition> {
    let (epoch, index) = d.decode().ok()?;
    (epoch <= MAX_SAFE_INTEGER).then_some(SchedulePosition { epoch, index })
}

fn read_machine_id(d: &mut Decoder<'_>) -> Option<MachineId> {
    MachineId::from_bytes(d.bytes().ok()?)
}

/// Reads the identity of a schedule (timestamp, hash and the ID of the leader that computed it), or a CBOR
/// null. Returns `Some(None)` for null, and `None` if the input is malformed.
fn read_stamp<'a>(d: &mut Decoder<'a>) -> Option<Option<(UnixTime, &'a str, MachineId)>> {
    if d.datatype().ok()? == Type::Null {
        d.null().ok()?;
        return Some(None);
    }
    let (mut timestamp, mut hash, mut origin) = (None, None, None);
    for_each_entry(d, |d, key| {
        match key {
            "timestamp" => timestamp = Some(UnixTime::from_millis(d.u64().ok()?)),
            "hash" => hash = Some(d.str().ok()?),
            "origin" => origin = Some(read_machine_id(d)?),
            _ => d.skip().ok()?,
        }
        Some(())
    })?;
    let is_sha1_hex =
        |text: &&str| text.len() == 40 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    Some(Some((timestamp?, hash.filter(is_sha1_hex)?, origin?)))
}

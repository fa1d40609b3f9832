//! Decodes gossip packets from untrusted senders. Map keys may come in any order, unknown keys are skipped,
//! and the length of every list and string is limited.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::MachineId;
use minicbor::Decoder;
use minicbor::data::Type;
use sys::time::UnixTime;

use super::packet::{
    GossipPacket, GossipPacketKind, GossipSenderDescription, GossipStatusReport, MAX_ADDRESSES,
    MAX_LIST_ENTRIES, MAX_NAME_BYTES, RelayedPeerDescription,
};

type CborDecodeError = minicbor::decode::Error;

impl GossipPacket {
    /// Decodes a packet. The error describes why the packet is malformed.
    pub fn decode(bytes: &[u8]) -> Result<GossipPacket, String> {
        let mut d = Decoder::new(bytes);
        let packet = decode_packet(&mut d).map_err(|e| e.to_string())?;
        if d.position() == bytes.len() {
            Ok(packet)
        } else {
            Err("unexpected data after the end of the packet".into())
        }
    }

    /// Fuzzing check: if `bytes` is a valid packet, verifies that re-encoding and decoding the packet gives
    /// the same packet. The only permitted difference is in the list of other peers, which is cut short if
    /// the encoded packet would be too large.
    #[doc(hidden)]
    pub fn check(bytes: &[u8]) {
        let Ok(packet) = GossipPacket::decode(bytes) else {
            return;
        };
        let mut round_tripped =
            GossipPacket::decode(&packet.encode()).unwrap_or_else(|e| panic!("{e}: {packet:?}"));
        assert!(packet.shared_peers.starts_with(&round_tripped.shared_peers));
        round_tripped.shared_peers.clone_from(&packet.shared_peers);
        assert_eq!(round_tripped, packet);
    }
}

fn decode_packet(d: &mut Decoder<'_>) -> Result<GossipPacket, CborDecodeError> {
    let (mut cluster, mut sender, mut shared_peers) = (None, None, None);
    let (mut now, mut ping_time, mut peer_time, mut departed) = (None, None, None, Vec::new());
    skip_tags(d)?;
    let length = d.array()?;
    let kind = decode_string(d, 16)?;
    for_each_map_entry(d, |name, d| {
        match name {
            "cluster" => cluster = Some(decode_string(d, MAX_NAME_BYTES)?),
            "me" => sender = Some(decode_node(d)?),
            "now" => now = Some(UnixTime::from_millis(decode_u64(d)?)),
            "ping_time" => ping_time = Some(UnixTime::from_millis(decode_u64(d)?)),
            "peer_time" => peer_time = Some(UnixTime::from_millis(decode_u64(d)?)),
            "gone" => departed = decode_list(d, MAX_LIST_ENTRIES, decode_id)?,
            "friends" => shared_peers = Some(decode_list(d, MAX_LIST_ENTRIES, decode_relayed_peer)?),
            _ => d.skip()?,
        }
        Ok(())
    })?;
    match length {
        Some(2) => {}
        None if d.datatype()? == Type::Break => d.skip()?,
        _ => {
            return Err(CborDecodeError::message(
                "expected a packet with exactly two elements",
            ));
        }
    }
    let kind = match kind.as_str() {
        "Ping" => GossipPacketKind::Ping {
            now: required(now, "now")?,
        },
        "Pong" => GossipPacketKind::Pong {
            ping_time: required(ping_time, "ping_time")?,
            peer_time: required(peer_time, "peer_time")?,
        },
        _ => {
            return Err(CborDecodeError::message(
                "unknown packet type, expected Ping or Pong",
            ));
        }
    };
    Ok(GossipPacket {
        cluster: required(cluster, "cluster")?,
        sender: required(sender, "me")?,
        kind,
        departed,
        shared_peers: required(shared_peers, "friends")?,
    })
}

fn decode_node(d: &mut Decoder<'_>) -> Result<GossipSenderDescription, CborDecodeError> {
    let (mut id, mut addresses, mut host, mut name, mut report) = (None, None, None, None, None);
    for_each_map_entry(d, |member, d| {
        match member {
            "id" => id = Some(decode_id(d)?),
            "addresses" => addresses = Some(decode_addresses(d)?),
            "host" => host = Some(decode_string(d, MAX_NAME_BYTES)?),
            "name" => name = Some(decode_string(d, MAX_NAME_BYTES)?),
            "report" => report = Some(decode_report(d)?),
            _ => d.skip()?,
        }
        Ok(())
    })?;
    Ok(GossipSenderDescription {
        id: required(id, "id")?,
        addresses: required(addresses, "addresses")?,
        host: required(host, "host")?,
        name: required(name, "name")?,
        report: required(report, "report")?,
    })
}

fn decode_relayed_peer(d: &mut Decoder<'_>) -> Result<RelayedPeerDescription, CborDecodeError> {
    let (mut id, mut primary, mut addresses) = (None, None, None);
    let (mut host, mut name, mut report, mut roundtrip) = (None, None, None, None);
    for_each_map_entry(d, |member, d| {
        match member {
            "id" => id = Some(decode_id(d)?),
            "my_primary_addr" => {
                primary = decode_optional(d, |d| decode_string(d, MAX_NAME_BYTES))?
                    .and_then(|text| text.parse().ok());
            }
            "addresses" => addresses = Some(decode_addresses(d)?),
            "host" => host = decode_optional(d, |d| decode_string(d, MAX_NAME_BYTES))?,
            "name" => name = decode_optional(d, |d| decode_string(d, MAX_NAME_BYTES))?,
            "report" => report = decode_optional(d, |d| decode_timestamped(d, decode_report))?,
            "roundtrip" => {
                roundtrip = decode_optional(d, |d| {
                    decode_timestamped(d, |d| decode_u64(d).map(Duration::from_millis))
                })?
            }
            _ => d.skip()?,
        }
        Ok(())
    })?;
    Ok(RelayedPeerDescription {
        id: required(id, "id")?,
        primary,
        addresses: required(addresses, "addresses")?,
        host,
        name,
        report,
        roundtrip,
    })
}

fn decode_report(d: &mut Decoder<'_>) -> Result<GossipStatusReport, CborDecodeError> {
    let mut peers = None;
    for_each_map_entry(d, |member, d| {
        match member {
            "peers" => peers = Some(decode_u64(d)?),
            _ => d.skip()?,
        }
        Ok(())
    })?;
    Ok(GossipStatusReport {
        peers: u32::try_from(required(peers, "peers")?)
            .map_err(|_| CborDecodeError::message("too many peers"))?,
    })
}

/// Decodes a machine ID from either a hexadecimal string or a byte string.
fn decode_id(d: &mut Decoder<'_>) -> Result<MachineId, CborDecodeError> {
    skip_tags(d)?;
    if d.datatype()? == Type::Bytes {
        return MachineId::from_bytes(d.bytes()?)
            .ok_or_else(|| CborDecodeError::message("a machine ID must be 16 bytes long"));
    }
    decode_string(d, 64)?.parse().map_err(CborDecodeError::message)
}

/// Decodes a list of socket addresses, skipping strings that are not valid addresses.
fn decode_addresses(d: &mut Decoder<'_>) -> Result<Vec<SocketAddr>, CborDecodeError> {
    let texts = decode_list(d, MAX_LIST_ENTRIES, |d| decode_string(d, MAX_NAME_BYTES))?;
    let addresses = texts.iter().filter_map(|text| text.parse().ok());
    Ok(addresses.take(MAX_ADDRESSES).collect())
}

fn required<T>(value: Option<T>, name: &str) -> Result<T, CborDecodeError> {
    value.ok_or_else(|| CborDecodeError::message(format!("{name} is missing")))
}

fn skip_tags(d: &mut Decoder<'_>) -> Result<(), CborDecodeError> {
    while d.datatype()? == Type::Tag {
        d.tag()?;
    }
    Ok(())
}

fn decode_u64(d: &mut Decoder<'_>) -> Result<u64, CborDecodeError> {
    skip_tags(d)?;
    d.u64()
}

fn decode_optional<T>(
    d: &mut Decoder<'_>,
    value: impl FnOnce(&mut Decoder<'_>) -> Result<T, CborDecodeError>,
) -> Result<Option<T>, CborDecodeError> {
    match d.datatype()? {
        Type::Null | Type::Undefined => d.skip().map(|()| None),
        _ => value(d).map(Some),
    }
}

/// Decodes a definite-length or chunked string of at most `max_len` bytes.
fn decode_string(d: &mut Decoder<'_>, max_len: usize) -> Result<String, CborDecodeError> {
    skip_tags(d)?;
    let mut joined = String::new();
    for part in d.str_iter()? {
        joined.push_str(part?);
        if joined.len() > max_len {
            return Err(CborDecodeError::message(format!(
                "a string is longer than {max_len} bytes"
            )));
        }
    }
    Ok(joined)
}

/// Decodes a `[time, value]` pair.
fn decode_timestamped<T>(
    d: &mut Decoder<'_>,
    value: impl FnOnce(&mut Decoder<'_>) -> Result<T, CborDecodeError>,
) -> Result<(UnixTime, T), CborDecodeError> {
    skip_tags(d)?;
    let length = d.array()?;
    let pair = (UnixTime::from_millis(decode_u64(d)?), value(d)?);
    match length {
        Some(2) => Ok(pair),
        None if d.datatype()? == Type::Break => d.skip().map(|()| pair),
        _ => Err(CborDecodeError::message(
            "expected a pair with exactly two elements",
        )),
    }
}

/// Decodes the first `max_len` elements of an array and skips the rest.
fn decode_list<T>(
    d: &mut Decoder<'_>,
    max_len: usize,
    mut element: impl FnMut(&mut Decoder<'_>) -> Result<T, CborDecodeError>,
) -> Result<Vec<T>, CborDecodeError> {
    skip_tags(d)?;
    let mut remaining = d.array()?;
    let mut elements = Vec::new();
    while has_next(d, &mut remaining)? {
        if elements.len() < max_len {
            elements.push(element(d)?)
        } else {
            d.skip()?
        }
    }
    Ok(elements)
}

fn for_each_map_entry(
    d: &mut Decoder<'_>,
    mut member: impl FnMut(&str, &mut Decoder<'_>) -> Result<(), CborDecodeError>,
) -> Result<(), CborDecodeError> {
    skip_tags(d)?;
    let mut remaining = d.map()?;
    while has_next(d, &mut remaining)? {
        let name = decode_string(d, MAX_NAME_BYTES)?;
        member(&name, d)?;
    }
    Ok(())
}

/// Returns true if an array or map has another element. `remaining` counts down the elements, and is `None`
/// for an indefinite length.
fn has_next(d: &mut Decoder<'_>, remaining: &mut Option<u64>) -> Result<bool, CborDecodeError> {
    match remaining {
        Some(0) => Ok(false),
        Some(count) => {
            *count -= 1;
            Ok(true)
        }
        None if d.datatype()? == Type::Break => d.skip().map(|()| false),
        None => Ok(true),
    }
}

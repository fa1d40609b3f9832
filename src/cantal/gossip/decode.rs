//! Decodes gossip packets from untrusted senders. Map keys may come in any order, unknown keys are skipped,
//! and the length of every list and string is limited.

use std::net::SocketAddr;

use minicbor::data::Type;
use minicbor::Decoder;

use super::packet::{Friend, Kind, Node, Packet, Report, MAX_ADDRESSES, MAX_FRIENDS, MAX_NAME};
use crate::cluster::MachineId;

type Error = minicbor::decode::Error;

impl Packet {
    /// Decodes a packet. The error describes why the packet is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Packet, String> {
        let mut d = Decoder::new(bytes);
        let packet = decode_packet(&mut d).map_err(|e| e.to_string())?;
        match d.position() == bytes.len() {
            true => Ok(packet),
            false => Err("unexpected data after the end of the packet".into()),
        }
    }

    /// Checks that a decodable packet survives an encode and decode round trip, except for shared peers that
    /// do not fit. Used for fuzzing.
    #[cfg(any(test, feature = "internals"))]
    #[doc(hidden)]
    pub fn check(bytes: &[u8]) {
        let Ok(packet) = Packet::decode(bytes) else { return };
        let mut again = Packet::decode(&packet.encode()).unwrap_or_else(|e| panic!("{e}: {packet:?}"));
        assert!(packet.friends.starts_with(&again.friends));
        again.friends.clone_from(&packet.friends);
        assert_eq!(again, packet);
    }
}

fn decode_packet(d: &mut Decoder<'_>) -> Result<Packet, Error> {
    let (mut cluster, mut me, mut friends) = (None, None, None);
    let (mut now, mut ping_time, mut peer_time, mut gone) = (None, None, None, Vec::new());
    skip_tags(d)?;
    let length = d.array()?;
    let kind = text(d, 16)?;
    each_member(d, |name, d| {
        match name {
            "cluster" => cluster = Some(text(d, MAX_NAME)?),
            "me" => me = Some(decode_node(d)?),
            "now" => now = Some(unsigned(d)?),
            "ping_time" => ping_time = Some(unsigned(d)?),
            "peer_time" => peer_time = Some(unsigned(d)?),
            "gone" => gone = list(d, MAX_FRIENDS, decode_id)?,
            "friends" => friends = Some(list(d, MAX_FRIENDS, decode_friend)?),
            _ => d.skip()?,
        }
        Ok(())
    })?;
    match length {
        Some(2) => {}
        None if d.datatype()? == Type::Break => d.skip()?,
        _ => return Err(Error::message("expected a packet with exactly two elements")),
    }
    let kind = match kind.as_str() {
        "Ping" => Kind::Ping {
            now: required(now, "now")?,
        },
        "Pong" => Kind::Pong {
            ping_time: required(ping_time, "ping_time")?,
            peer_time: required(peer_time, "peer_time")?,
        },
        _ => return Err(Error::message("unknown packet type, expected Ping or Pong")),
    };
    Ok(Packet {
        cluster: required(cluster, "cluster")?,
        me: required(me, "me")?,
        kind,
        gone,
        friends: required(friends, "friends")?,
    })
}

fn decode_node(d: &mut Decoder<'_>) -> Result<Node, Error> {
    let (mut id, mut addresses, mut host, mut name, mut report) = (None, None, None, None, None);
    each_member(d, |member, d| {
        match member {
            "id" => id = Some(decode_id(d)?),
            "addresses" => addresses = Some(decode_addresses(d)?),
            "host" => host = Some(text(d, MAX_NAME)?),
            "name" => name = Some(text(d, MAX_NAME)?),
            "report" => report = Some(decode_report(d)?),
            _ => d.skip()?,
        }
        Ok(())
    })?;
    Ok(Node {
        id: required(id, "id")?,
        addresses: required(addresses, "addresses")?,
        host: required(host, "host")?,
        name: required(name, "name")?,
        report: required(report, "report")?,
    })
}

fn decode_friend(d: &mut Decoder<'_>) -> Result<Friend, Error> {
    let (mut id, mut primary, mut addresses) = (None, None, None);
    let (mut host, mut name, mut report, mut roundtrip) = (None, None, None, None);
    each_member(d, |member, d| {
        match member {
            "id" => id = Some(decode_id(d)?),
            "my_primary_addr" => {
                primary = optional(d, |d| text(d, MAX_NAME))?.and_then(|text| text.parse().ok());
            }
            "addresses" => addresses = Some(decode_addresses(d)?),
            "host" => host = optional(d, |d| text(d, MAX_NAME))?,
            "name" => name = optional(d, |d| text(d, MAX_NAME))?,
            "report" => report = optional(d, |d| pair(d, decode_report))?,
            "roundtrip" => roundtrip = optional(d, |d| pair(d, unsigned))?,
            _ => d.skip()?,
        }
        Ok(())
    })?;
    Ok(Friend {
        id: required(id, "id")?,
        primary,
        addresses: required(addresses, "addresses")?,
        host,
        name,
        report,
        roundtrip,
    })
}

fn decode_report(d: &mut Decoder<'_>) -> Result<Report, Error> {
    let (mut peers, mut has_remote) = (None, None);
    each_member(d, |member, d| {
        match member {
            "peers" => peers = Some(unsigned(d)?),
            "has_remote" => has_remote = Some(d.bool()?),
            _ => d.skip()?,
        }
        Ok(())
    })?;
    Ok(Report {
        peers: u32::try_from(required(peers, "peers")?).map_err(|_| Error::message("too many peers"))?,
        has_remote: required(has_remote, "has_remote")?,
    })
}

/// Decodes a machine ID from either a hexadecimal string or a byte string.
fn decode_id(d: &mut Decoder<'_>) -> Result<MachineId, Error> {
    skip_tags(d)?;
    if d.datatype()? == Type::Bytes {
        return MachineId::from_bytes(d.bytes()?)
            .ok_or_else(|| Error::message("a machine ID must be 16 bytes long"));
    }
    text(d, 64)?.parse().map_err(Error::message)
}

/// Decodes a list of socket addresses, skipping strings that are not valid addresses.
fn decode_addresses(d: &mut Decoder<'_>) -> Result<Vec<SocketAddr>, Error> {
    let texts = list(d, MAX_FRIENDS, |d| text(d, MAX_NAME))?;
    let addresses = texts.iter().filter_map(|text| text.parse().ok());
    Ok(addresses.take(MAX_ADDRESSES).collect())
}

fn required<T>(value: Option<T>, name: &str) -> Result<T, Error> {
    value.ok_or_else(|| Error::message(format!("{name} is missing")))
}

fn skip_tags(d: &mut Decoder<'_>) -> Result<(), Error> {
    while d.datatype()? == Type::Tag {
        d.tag()?;
    }
    Ok(())
}

fn unsigned(d: &mut Decoder<'_>) -> Result<u64, Error> {
    skip_tags(d)?;
    d.u64()
}

fn optional<T>(
    d: &mut Decoder<'_>,
    value: impl FnOnce(&mut Decoder<'_>) -> Result<T, Error>,
) -> Result<Option<T>, Error> {
    match d.datatype()? {
        Type::Null | Type::Undefined => d.skip().map(|()| None),
        _ => value(d).map(Some),
    }
}

/// Decodes a definite-length or chunked string of at most `max_len` bytes.
fn text(d: &mut Decoder<'_>, most: usize) -> Result<String, Error> {
    skip_tags(d)?;
    let mut whole = String::new();
    for part in d.str_iter()? {
        whole.push_str(part?);
        if whole.len() > most {
            return Err(Error::message(format!("a string is longer than {most} bytes")));
        }
    }
    Ok(whole)
}

/// Decodes a `[time, value]` pair.
fn pair<T>(
    d: &mut Decoder<'_>,
    value: impl FnOnce(&mut Decoder<'_>) -> Result<T, Error>,
) -> Result<(u64, T), Error> {
    skip_tags(d)?;
    let length = d.array()?;
    let pair = (unsigned(d)?, value(d)?);
    match length {
        Some(2) => Ok(pair),
        None if d.datatype()? == Type::Break => d.skip().map(|()| pair),
        _ => Err(Error::message("expected a pair with exactly two elements")),
    }
}

/// Decodes the first `max_len` elements of an array and skips the rest.
fn list<T>(
    d: &mut Decoder<'_>,
    most: usize,
    mut element: impl FnMut(&mut Decoder<'_>) -> Result<T, Error>,
) -> Result<Vec<T>, Error> {
    skip_tags(d)?;
    let mut left = d.array()?;
    let mut elements = Vec::new();
    while more(d, &mut left)? {
        match elements.len() < most {
            true => elements.push(element(d)?),
            false => d.skip()?,
        }
    }
    Ok(elements)
}

fn each_member(
    d: &mut Decoder<'_>,
    mut member: impl FnMut(&str, &mut Decoder<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    skip_tags(d)?;
    let mut left = d.map()?;
    while more(d, &mut left)? {
        let name = text(d, MAX_NAME)?;
        member(&name, d)?;
    }
    Ok(())
}

/// Returns true if an array or map has another element. `remaining` counts down the elements, and is `None`
/// for an indefinite length.
fn more(d: &mut Decoder<'_>, left: &mut Option<u64>) -> Result<bool, Error> {
    match left {
        Some(0) => Ok(false),
        Some(count) => {
            *count -= 1;
            Ok(true)
        }
        None if d.datatype()? == Type::Break => d.skip().map(|()| false),
        None => Ok(true),
    }
}

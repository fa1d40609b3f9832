//! Tests of the election packet codec: recorded packets, round trips and invalid input.

use std::net::IpAddr;
use std::path::Path;

use cluster::{ClusterKeyring, ClusterSecretKey, MachineId};
use rustc_serialize::hex::{FromHex, ToHex};
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::facts::{MAX_ZONE_BYTES, NodeZoneAndCapacity};
use verwalter_model::schedule::ScheduleIdentityStamp;
use verwalter_model::schedule::order::SchedulePosition;

use super::super::packet::ElectionPacketError;
use super::super::{
    ElectionMessage, ElectionMessageBody, ElectionPacket, ElectionPacketCodec, ElectionPacketFilter,
    MAX_NAME_BYTES, MAX_PACKET_BYTES,
};

const fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(millis)
}

fn id(digit: u8) -> MachineId {
    MachineId::from_bytes(&[digit; 16]).unwrap()
}

fn codec_with_key() -> ElectionPacketCodec {
    ElectionPacketCodec {
        cluster: "shop".to_string(),
        keys: ClusterKeyring::from_keys(vec![ClusterSecretKey::new(b"0123456789abcdef")]),
    }
}

/// Returns one packet of every type, with field values up to their maximum sizes.
fn packets() -> Vec<ElectionPacket> {
    let known = u32::MAX;
    let bodies = [
        ElectionMessageBody::Ping { minority: false },
        ElectionMessageBody::Ping { minority: true },
        ElectionMessageBody::Pong,
        ElectionMessageBody::PreVote { cluster_size: known },
        ElectionMessageBody::PreVoteReply {
            granted: true,
            cluster_size: known,
        },
        ElectionMessageBody::PreVoteReply {
            granted: false,
            cluster_size: known,
        },
        ElectionMessageBody::Vote {
            target: id(0x22),
            cluster_size: known,
        },
    ];
    let stamp = ScheduleIdentityStamp {
        timestamp: UnixTime::from_millis(u64::MAX),
        hash: "0f".repeat(20),
        origin: id(0x33),
        position: Some(SchedulePosition {
            epoch: 1 << 53,
            index: u64::MAX,
        }),
    };
    let packet = |(n, body)| ElectionPacket {
        id: id(0x11),
        message: ElectionMessage {
            epoch: (1 << 53) - n as u64,
            sent: at(1 << 53),
            body,
        },
        schedule: if n != 3 { Some(stamp.clone()) } else { None },
        is_unsaved: body == ElectionMessageBody::Pong,
        applied: n % 2 == 0,
        errors: if n == 6 { u32::MAX } else { 0 },
        services_revision: if n == 6 { u64::MAX } else { 0 },
        hostname: "h".repeat([0, MAX_NAME_BYTES][n % 2]),
        facts: NodeZoneAndCapacity {
            zone: "z".repeat([0, MAX_ZONE_BYTES][n % 2]),
            memory: [0, u32::MAX][n % 2],
            cpus: [0, u32::MAX][n % 2],
            architecture: if n == 0 {
                String::new()
            } else {
                "loongarch64".into()
            },
        },
    };
    bodies.into_iter().enumerate().map(packet).collect()
}

#[test]
fn decodes_recorded_packets() {
    let ping = "a46474797065645069 6e6762696450 11111111111111111111111111111111 6565706f636803 687363686564756c65f6";
    let vote = "a56474797065 64566f7465 626964 50 22222222222222222222222222222222 6565706f6368 04 \
        66746172676574 50 11111111111111111111111111111111 687363686564756c65 f6";
    let pong = "a56474797065 64506f6e67 626964 50 11111111111111111111111111111111 6565706f6368 06 \
        687363686564756c65 a3 6974696d657374616d70 1b000001a289d95adf 6468617368 7828 \
        36383363383965323234613038313134356633326230306464353239366232393765616265353939 \
        666f726967696e 50 11111111111111111111111111111111 666572726f7273 00";
    let read = |hex: &str| {
        let bytes = hex.replace(' ', "").from_hex().unwrap();
        (
            bytes.len(),
            ElectionPacketCodec::default().decode(&bytes).unwrap(),
        )
    };
    let (length, packet) = read(ping);
    assert_eq!((length, packet.id, packet.message.epoch), (48, id(0x11), 3));
    assert_eq!(packet.message.body, ElectionMessageBody::Ping { minority: false });
    let (length, packet) = read(vote);
    assert_eq!((length, packet.id, packet.schedule), (72, id(0x22), None));
    let target = id(0x11);
    assert_eq!(
        packet.message.body,
        ElectionMessageBody::Vote {
            target,
            cluster_size: 0
        }
    );
    let (length, packet) = read(pong);
    let stamp = packet.schedule.unwrap();
    assert_eq!((length, packet.message.body), (146, ElectionMessageBody::Pong));
    assert_eq!(stamp.timestamp.as_millis(), 0x0000_01a2_89d9_5adf);
    assert_eq!(stamp.hash, "683c89e224a081145f32b00dd5296b297eabe599");
}

#[test]
fn packets_round_trip() {
    let named = ElectionPacketCodec {
        cluster: "n".repeat(MAX_NAME_BYTES),
        ..codec_with_key()
    };
    for codec in [ElectionPacketCodec::default(), codec_with_key(), named] {
        for packet in packets() {
            let bytes = codec.encode(&packet);
            assert!(bytes.len() <= MAX_PACKET_BYTES, "{} bytes", bytes.len());
            assert_eq!(codec.decode(&bytes), Ok(packet));
        }
    }
}

#[test]
fn rejects_truncated_forged_oversized_and_foreign_packets() {
    let open = ElectionPacketCodec::default();
    let named = ElectionPacketCodec {
        cluster: "shop".to_string(),
        keys: ClusterKeyring::default(),
    };
    let other = ElectionPacketCodec {
        cluster: "other".to_string(),
        ..codec_with_key()
    };
    for packet in packets() {
        let bytes = open.encode(&packet);
        for end in 0..bytes.len() {
            assert_eq!(
                open.decode(&bytes[..end]),
                Err(ElectionPacketError::Malformed),
                "cut at {end}"
            );
        }
        assert_eq!(named.decode(&bytes), Err(ElectionPacketError::WrongCluster));
        assert_eq!(
            codec_with_key().decode(&bytes),
            Err(ElectionPacketError::InvalidMac)
        );
        assert_eq!(
            codec_with_key().decode(&other.encode(&packet)),
            Err(ElectionPacketError::WrongCluster)
        );
        let mut authenticated = codec_with_key().encode(&packet);
        assert_eq!(
            named.decode(&authenticated),
            Err(ElectionPacketError::UnexpectedMac)
        );
        authenticated[20] ^= 1;
        assert_eq!(
            codec_with_key().decode(&authenticated),
            Err(ElectionPacketError::InvalidMac)
        );
        authenticated.resize(MAX_PACKET_BYTES + 1, 0);
        assert_eq!(
            codec_with_key().decode(&authenticated),
            Err(ElectionPacketError::TooLong)
        );
    }
}

#[test]
fn rejection_warnings_are_limited_to_one_per_minute() {
    let mut filter = ElectionPacketFilter::new(codec_with_key());
    let source: IpAddr = "127.0.0.9".parse().unwrap();
    let mut warning_for = |bytes: &[u8], now| filter.accept(bytes, source, at(now)).unwrap_err();
    let text = "rejected an election packet from 127.0.0.9: not authenticated with this cluster's key; use the same cluster key on all nodes";
    assert_eq!(warning_for(b"x", 5).as_deref(), Some(text));
    for now in 6..106 {
        assert_eq!(warning_for(b"x", now), None);
    }
    assert!(
        warning_for(&[0; MAX_PACKET_BYTES + 1], 200)
            .unwrap()
            .contains("longer than 512 bytes")
    );
    assert_eq!(
        warning_for(b"x", 60_005),
        Some(format!("{text} (and 100 earlier packets)"))
    );
}

#[test]
fn accepts_address_change_but_rejects_duplicate_id() {
    let mut filter = ElectionPacketFilter::default();
    let [one, two]: [IpAddr; 2] = ["127.0.0.1", "127.0.0.2"].map(|a| a.parse().unwrap());
    assert_eq!(filter.check_sender(id(1), one, at(0)), Ok(()));
    // The sending node changes its IP address twice: after a reboot, and again while it is running. The
    // cantal agent's peer list shows the second change.
    assert_eq!(filter.check_sender(id(1), two, at(6000)), Ok(()));
    filter.set_listed_addresses([(id(1), one)].into());
    assert_eq!(filter.check_sender(id(1), one, at(6100)), Ok(()));
    assert_eq!(filter.check_sender(id(1), one, at(6500)), Ok(()));
    assert_eq!(filter.duplicate_ids(at(6500)).count(), 0);
    // A second host starts with the same machine ID. The filter keeps accepting only the original host.
    for now in (7000..70_000).step_by(1000) {
        assert_eq!(
            filter.check_sender(id(1), two, at(now)),
            Err(ElectionPacketError::DuplicateId)
        );
        assert_eq!(filter.check_sender(id(1), one, at(now + 1)), Ok(()));
    }
    let found: Vec<_> = filter
        .duplicate_ids(at(70_000))
        .map(|t| (t.id, t.accepted_address, t.rejected_address))
        .collect();
    assert_eq!(found, [(id(1), one, two)]);
    // The second host, which had a duplicate machine ID, now has its own ID.
    assert_eq!(filter.check_sender(id(2), two, at(70_000)), Ok(()));
    assert_eq!(filter.check_sender(id(1), one, at(85_000)), Ok(()));
    assert_eq!(filter.duplicate_ids(at(85_000)).count(), 0);
    // Two hosts share a machine ID. A follower may receive packets from the duplicate host before it receives
    // any from the original host.
    let mut filter = ElectionPacketFilter::default();
    filter.set_listed_addresses([(id(1), one)].into());
    assert_eq!(filter.check_sender(id(1), two, at(0)), Ok(()));
    assert_eq!(filter.check_sender(id(1), one, at(1)), Ok(()));
    assert_eq!(
        filter.check_sender(id(1), two, at(2)),
        Err(ElectionPacketError::DuplicateId)
    );
}

#[test]
fn fuzz_corpus_decodes_as_expected() {
    let dir = sys::testing::repository_root().join("fuzz/corpus/election_packet");
    if std::env::var_os("UPDATE_CORPUS").is_some() {
        write_corpus(&dir);
    }
    let mut read = Vec::new();
    let mut count = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let bytes = std::fs::read(&path).unwrap();
        count += 1;
        if let Ok(packet) = ElectionPacketCodec::default().decode(&bytes) {
            let encoded = ElectionPacketCodec::default().encode(&packet);
            assert_eq!(
                ElectionPacketCodec::default().decode(&encoded),
                Ok(packet),
                "{path:?}"
            );
            read.push(path.file_name().unwrap().to_string_lossy().into_owned());
        }
    }
    read.sort();
    let good = ["more-keys", "ping", "pong", "pre-vote", "pre-vote-reply", "vote"];
    assert_eq!(read, good);
    assert!(count >= 15, "only {count} files");
}

/// Writes the fuzz corpus. This only runs with `UPDATE_CORPUS=1`.
fn write_corpus(dir: &Path) {
    std::fs::create_dir_all(dir).unwrap();
    let write = |name: &str, bytes: &[u8]| std::fs::write(dir.join(name), bytes).unwrap();
    let codec = ElectionPacketCodec::default();
    let all: Vec<Vec<u8>> = packets().iter().map(|p| codec.encode(p)).collect();
    for (name, n) in [
        ("ping", 0),
        ("pong", 2),
        ("pre-vote", 3),
        ("pre-vote-reply", 4),
        ("vote", 6),
    ] {
        write(name, &all[n]);
    }
    let hex = all[0].to_hex();
    let change = |from: &str, to: &str| {
        assert!(hex.contains(from), "{from}");
        hex.replacen(from, to, 1).from_hex().unwrap()
    };
    write("sealed", &codec_with_key().encode(&packets()[0]));
    write("cut", &all[0][..60]);
    write("trailing", &[&all[0][..], &[0]].concat());
    // An unknown key "x", whose value is a map that contains a list. The decoder skips it.
    write("more-keys", &change("bf", "bf6178a16179820102"));
    write("nested", &[&[0xbf, 0x61, 0x78][..], &[0x81; 400]].concat());
    write("endless", &[&[0xbf, 0x61, 0x78][..], &[0x9f; 400]].concat());
    write(
        "huge-map",
        &[
            0xbb, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x61, 0x78, 0,
        ],
    );
    write(
        "huge-text",
        &[0xa1, 0x7b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x61],
    );
    write("unknown-type", &change("6450696e67", "6450696e68"));
    write("short-id", &change("5011", "4f11"));
    write("hash-not-hex", &change("3066", "3067"));
    write("last-epoch", &change("6565706f63681b0020", "6565706f63681bff20"));
    write("empty", b"");
}

proptest::proptest! {
    #[test]
    fn decoding_arbitrary_bytes_does_not_panic(
        mut bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..600),
        kind in 0..7usize,
        at in 0..300usize,
    ) {
        let _ = ElectionPacketCodec::default().decode(&bytes);
        // Splice some of the random bytes into a valid packet.
        let mut packet = ElectionPacketCodec::default().encode(&packets()[kind]);
        bytes.truncate(8);
        let at = at % packet.len();
        packet.splice(at..(at + 8).min(packet.len()), bytes);
        let _ = ElectionPacketCodec::default().decode(&packet);
    }
}

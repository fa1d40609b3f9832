//! Tests of the election packet codec: recorded packets, round trips and invalid input.

use std::net::IpAddr;
use std::path::Path;

use rustc_serialize::hex::{FromHex, ToHex};

use super::super::packet::Refusal;
use super::super::{Body, Codec, Gate, Message, Packet, LONGEST, LONGEST_NAME};
use crate::cluster::{Key, Keys, MachineId};
use crate::verwalter::facts::{Facts, LONGEST_ZONE};
use crate::verwalter::schedule::Stamp;

fn id(digit: u8) -> MachineId {
    MachineId::from_bytes(&[digit; 16]).unwrap()
}

fn keyed() -> Codec {
    Codec {
        cluster: "shop".to_string(),
        keys: Keys::fixed(vec![Key::new(b"0123456789abcdef")]),
    }
}

/// Returns one packet of every type, with field values up to their maximum sizes.
fn packets() -> Vec<Packet> {
    let known = u32::MAX;
    let bodies = [
        Body::Ping { minority: false },
        Body::Ping { minority: true },
        Body::Pong,
        Body::PreVote { known },
        Body::PreVoteReply { granted: true, known },
        Body::PreVoteReply {
            granted: false,
            known,
        },
        Body::Vote {
            target: id(0x22),
            known,
        },
    ];
    let stamp = Stamp {
        timestamp: u64::MAX,
        hash: "0f".repeat(20),
        origin: id(0x33),
    };
    let packet = |(n, body)| Packet {
        id: id(0x11),
        message: Message {
            epoch: (1 << 53) - n as u64,
            sent: 1 << 53,
            body,
        },
        schedule: if n != 3 { Some(stamp.clone()) } else { None },
        applied: n % 2 == 0,
        errors: if n == 6 { u32::MAX } else { 0 },
        services: if n == 6 { u64::MAX } else { 0 },
        hostname: "h".repeat([0, LONGEST_NAME][n % 2]),
        facts: Facts {
            zone: "z".repeat([0, LONGEST_ZONE][n % 2]),
            memory: [0, u32::MAX][n % 2],
            cpus: [0, u32::MAX][n % 2],
        },
    };
    bodies.into_iter().enumerate().map(packet).collect()
}

#[test]
fn recorded_packets_are_read() {
    let ping = "a46474797065645069 6e6762696450 11111111111111111111111111111111 6565706f636803 687363686564756c65f6";
    let vote = "a56474797065 64566f7465 626964 50 22222222222222222222222222222222 6565706f6368 04 \
        66746172676574 50 11111111111111111111111111111111 687363686564756c65 f6";
    let pong = "a56474797065 64506f6e67 626964 50 11111111111111111111111111111111 6565706f6368 06 \
        687363686564756c65 a3 6974696d657374616d70 1b000001a289d95adf 6468617368 7828 \
        36383363383965323234613038313134356633326230306464353239366232393765616265353939 \
        666f726967696e 50 11111111111111111111111111111111 666572726f7273 00";
    let read = |hex: &str| {
        let bytes = hex.replace(' ', "").from_hex().unwrap();
        (bytes.len(), Codec::default().decode(&bytes).unwrap())
    };
    let (length, packet) = read(ping);
    assert_eq!((length, packet.id, packet.message.epoch), (48, id(0x11), 3));
    assert_eq!(packet.message.body, Body::Ping { minority: false });
    let (length, packet) = read(vote);
    assert_eq!((length, packet.id, packet.schedule), (72, id(0x22), None));
    let target = id(0x11);
    assert_eq!(packet.message.body, Body::Vote { target, known: 0 });
    let (length, packet) = read(pong);
    let stamp = packet.schedule.unwrap();
    assert_eq!((length, packet.message.body), (146, Body::Pong));
    assert_eq!(stamp.timestamp, 0x0000_01a2_89d9_5adf);
    assert_eq!(stamp.hash, "683c89e224a081145f32b00dd5296b297eabe599");
}

#[test]
fn packets_come_out_as_they_went_in() {
    let named = Codec {
        cluster: "n".repeat(LONGEST_NAME),
        ..keyed()
    };
    for codec in [Codec::default(), keyed(), named] {
        for packet in packets() {
            let bytes = codec.encode(&packet);
            assert!(bytes.len() <= LONGEST, "{} bytes", bytes.len());
            assert_eq!(codec.decode(&bytes), Ok(packet));
        }
    }
}

#[test]
fn cut_forged_long_and_foreign_packets_are_refused() {
    let open = Codec::default();
    let named = Codec {
        cluster: "shop".to_string(),
        keys: Keys::default(),
    };
    let other = Codec {
        cluster: "other".to_string(),
        ..keyed()
    };
    for packet in packets() {
        let bytes = open.encode(&packet);
        for end in 0..bytes.len() {
            assert_eq!(
                open.decode(&bytes[..end]),
                Err(Refusal::Malformed),
                "cut at {end}"
            );
        }
        assert_eq!(named.decode(&bytes), Err(Refusal::Foreign));
        assert_eq!(keyed().decode(&bytes), Err(Refusal::Forged));
        assert_eq!(keyed().decode(&other.encode(&packet)), Err(Refusal::Foreign));
        let mut sealed = keyed().encode(&packet);
        assert_eq!(named.decode(&sealed), Err(Refusal::Sealed));
        sealed[20] ^= 1;
        assert_eq!(keyed().decode(&sealed), Err(Refusal::Forged));
        sealed.resize(LONGEST + 1, 0);
        assert_eq!(keyed().decode(&sealed), Err(Refusal::Long));
    }
}

#[test]
fn complaints_come_once_a_minute() {
    let mut gate = Gate::new(keyed());
    let source: IpAddr = "127.0.0.9".parse().unwrap();
    let mut complain = |bytes: &[u8], now| gate.open(bytes, source, now).unwrap_err();
    let text = "rejected an election packet from 127.0.0.9: not authenticated with this cluster's key; use the same cluster key on all nodes";
    assert_eq!(complain(b"x", 5).as_deref(), Some(text));
    for now in 6..106 {
        assert_eq!(complain(b"x", now), None);
    }
    assert!(complain(&[0; LONGEST + 1], 200)
        .unwrap()
        .contains("longer than 512 bytes"));
    assert_eq!(
        complain(b"x", 60_005),
        Some(format!("{text} (and 100 earlier packets)"))
    );
}

#[test]
fn a_machine_may_move_but_not_be_two() {
    let mut gate = Gate::default();
    let [one, two]: [IpAddr; 2] = ["127.0.0.1", "127.0.0.2"].map(|a| a.parse().unwrap());
    assert_eq!(gate.know(id(1), one, 0), Ok(()));
    // The node changes its address after a reboot, and again at run time, which cantal reports.
    assert_eq!(gate.know(id(1), two, 6000), Ok(()));
    gate.set_listed([(id(1), one)].into());
    assert_eq!(gate.know(id(1), one, 6100), Ok(()));
    assert_eq!(gate.know(id(1), one, 6500), Ok(()));
    assert_eq!(gate.twins(6500).count(), 0);
    // A clone starts. The original node remains the accepted one.
    for now in (7000..70_000).step_by(1000) {
        assert_eq!(gate.know(id(1), two, now), Err(Refusal::Twins));
        assert_eq!(gate.know(id(1), one, now + 1), Ok(()));
    }
    let found: Vec<_> = gate.twins(70_000).map(|t| (t.id, t.resident, t.copy)).collect();
    assert_eq!(found, [(id(1), one, two)]);
    // The clone now has its own machine ID.
    assert_eq!(gate.know(id(2), two, 70_000), Ok(()));
    assert_eq!(gate.know(id(1), one, 85_000), Ok(()));
    assert_eq!(gate.twins(85_000).count(), 0);
    // A follower may receive the clone's packets first.
    let mut gate = Gate::default();
    gate.set_listed([(id(1), one)].into());
    assert_eq!(gate.know(id(1), two, 0), Ok(()));
    assert_eq!(gate.know(id(1), one, 1), Ok(()));
    assert_eq!(gate.know(id(1), two, 2), Err(Refusal::Twins));
}

#[test]
fn corpus_of_the_fuzzer() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/election_packet");
    if std::env::var_os("UPDATE_CORPUS").is_some() {
        write_corpus(&dir);
    }
    let mut read = Vec::new();
    let mut count = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let bytes = std::fs::read(&path).unwrap();
        count += 1;
        if let Ok(packet) = Codec::default().decode(&bytes) {
            let again = Codec::default().encode(&packet);
            assert_eq!(Codec::default().decode(&again), Ok(packet), "{path:?}");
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
    let codec = Codec::default();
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
    write("sealed", &keyed().encode(&packets()[0]));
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
        let _ = Codec::default().decode(&bytes);
        // Splice some of the random bytes into a valid packet.
        let mut packet = Codec::default().encode(&packets()[kind]);
        bytes.truncate(8);
        let at = at % packet.len();
        packet.splice(at..(at + 8).min(packet.len()), bytes);
        let _ = Codec::default().decode(&packet);
    }
}

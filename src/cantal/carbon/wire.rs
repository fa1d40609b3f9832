//! Encodes data points in carbon's plaintext and pickle protocols.

use std::fmt::Write;

use super::config::CarbonProtocol;

/// Maximum number of data points in one pickle message. carbon limits each message to 1 MB.
const POINTS_PER_PICKLE: usize = 500;

/// Encodes `points` in `protocol`. Each name is prefixed with `prefix` and a dot. `timestamp` is Unix time in
/// seconds.
pub fn encode(points: &[(String, f64)], prefix: &str, timestamp: u64, protocol: CarbonProtocol) -> Vec<u8> {
    match protocol {
        CarbonProtocol::plaintext => encode_plaintext(points, prefix, timestamp).into_bytes(),
        CarbonProtocol::pickle => {
            let batches = points
                .chunks(POINTS_PER_PICKLE)
                .map(|batch| encode_pickle(batch, prefix, timestamp));
            let framed = batches.flat_map(|batch| [(batch.len() as u32).to_be_bytes().to_vec(), batch]);
            framed.flatten().collect()
        }
    }
}

/// Encodes each point as a `NAME VALUE SECONDS` line.
fn encode_plaintext(points: &[(String, f64)], prefix: &str, timestamp: u64) -> String {
    let mut text = String::new();
    for (name, value) in points {
        let _ = writeln!(text, "{prefix}.{name} {value} {timestamp}");
    }
    text
}

/// Encodes `[(NAME, (SECONDS, VALUE)), …]` with pickle protocol 2, which every Python version can read. See
/// Python's `pickletools` module for the opcodes.
fn encode_pickle(points: &[(String, f64)], prefix: &str, timestamp: u64) -> Vec<u8> {
    let mut bytes = b"\x80\x02](".to_vec();
    for (name, value) in points {
        let name = format!("{prefix}.{name}");
        bytes.push(b'X');
        bytes.extend((name.len() as u32).to_le_bytes());
        bytes.extend(name.bytes());
        bytes.extend(b"\x8a\x08");
        bytes.extend(timestamp.to_le_bytes());
        bytes.push(b'G');
        bytes.extend(value.to_be_bytes());
        // Two `TUPLE2` opcodes build the nested pairs.
        bytes.extend(b"\x86\x86");
    }
    bytes.extend(b"e.");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected bytes were verified once with Python's `pickle.loads`.
    #[test]
    fn pickle_encodes_a_list_of_nested_pairs() {
        let points = [("load".to_string(), 0.5)];
        let bytes = encode(&points, "cantal.vm", 77, CarbonProtocol::pickle);
        let mut expected = b"\0\0\0\x2e\x80\x02](X\x0e\0\0\0cantal.vm.load".to_vec();
        expected.extend(b"\x8a\x08\x4d\0\0\0\0\0\0\0G\x3f\xe0\0\0\0\0\0\0\x86\x86e.");
        assert_eq!(bytes, expected);
        assert_eq!(expected.len(), 4 + 0x2e);
    }

    #[test]
    fn large_batches_are_split_into_several_pickles() {
        let points = vec![("x".to_string(), 1.0); POINTS_PER_PICKLE + 1];
        let bytes = encode(&points, "y", 77, CarbonProtocol::pickle);
        let first = u32::from_be_bytes(bytes[..4].try_into().unwrap()) as usize;
        let second = u32::from_be_bytes(bytes[4 + first..8 + first].try_into().unwrap()) as usize;
        assert_eq!(bytes.len(), 8 + first + second);
        assert!(first > 500 * second / 2);
    }
}

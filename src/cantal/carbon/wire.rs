//! Encodes data points in carbon's plaintext and pickle protocols.

use std::fmt::Write;

use super::config::Protocol;

/// Maximum number of points per pickle. carbon limits each message to 1 MB.
const BATCH: usize = 500;

/// Encodes `points` in `protocol`. Each name is prefixed with `prefix` and a dot. `timestamp` is Unix time in
/// seconds.
pub fn bytes(points: &[(String, f64)], prefix: &str, date: u64, protocol: Protocol) -> Vec<u8> {
    match protocol {
        Protocol::plaintext => plaintext(points, prefix, date).into_bytes(),
        Protocol::pickle => {
            let batches = points.chunks(BATCH).map(|batch| pickle(batch, prefix, date));
            let framed = batches.flat_map(|batch| [(batch.len() as u32).to_be_bytes().to_vec(), batch]);
            framed.flatten().collect()
        }
    }
}

/// Encodes each point as a `NAME VALUE SECONDS` line.
fn plaintext(points: &[(String, f64)], prefix: &str, date: u64) -> String {
    let mut text = String::new();
    for (name, value) in points {
        let _ = writeln!(text, "{prefix}.{name} {value} {date}");
    }
    text
}

/// Encodes `[(NAME, (SECONDS, VALUE)), …]` with pickle protocol 2, which every Python version can read. See
/// Python's `pickletools` module for the opcodes.
fn pickle(points: &[(String, f64)], prefix: &str, date: u64) -> Vec<u8> {
    let mut bytes = b"\x80\x02](".to_vec();
    for (name, value) in points {
        let name = format!("{prefix}.{name}");
        bytes.push(b'X');
        bytes.extend((name.len() as u32).to_le_bytes());
        bytes.extend(name.bytes());
        bytes.extend(b"\x8a\x08");
        bytes.extend(date.to_le_bytes());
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
    fn a_pickle_has_pairs_in_a_list() {
        let points = [("load".to_string(), 0.5)];
        let bytes = bytes(&points, "cantal.vm", 77, Protocol::pickle);
        let mut expected = b"\0\0\0\x2e\x80\x02](X\x0e\0\0\0cantal.vm.load".to_vec();
        expected.extend(b"\x8a\x08\x4d\0\0\0\0\0\0\0G\x3f\xe0\0\0\0\0\0\0\x86\x86e.");
        assert_eq!(bytes, expected);
        assert_eq!(expected.len(), 4 + 0x2e);
    }

    #[test]
    fn many_points_are_several_pickles() {
        let points = vec![("x".to_string(), 1.0); BATCH + 1];
        let bytes = bytes(&points, "y", 77, Protocol::pickle);
        let first = u32::from_be_bytes(bytes[..4].try_into().unwrap()) as usize;
        let second = u32::from_be_bytes(bytes[4 + first..8 + first].try_into().unwrap()) as usize;
        assert_eq!(bytes.len(), 8 + first + second);
        assert!(first > 500 * second / 2);
    }
}

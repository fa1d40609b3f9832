//! The batches of blocks that a client uploads before a release. No index describes these blocks, so a batch starts with a
//! line that lists their lengths.

/// Maximum number of block digests in one query for missing blocks.
pub const MAX_QUERIED_BLOCKS: usize = 8192;

pub fn batch_header(lengths: impl Iterator<Item = usize>) -> String {
    Vec::from_iter(lengths.map(|length| length.to_string())).join(" ")
}

/// Returns `None` unless the lengths describe exactly the rest of `body`.
pub fn parse_batch(body: &[u8]) -> Option<Vec<&[u8]>> {
    let (line, rest) = body.split_at(body.iter().position(|byte| *byte == b'\n')?);
    let mut rest = rest.get(1..)?;
    let lengths = std::str::from_utf8(line).ok()?.split(' ');
    let blocks = lengths.map(|length| rest.split_off(..length.parse().ok()?));
    let blocks: Vec<&[u8]> = blocks.collect::<Option<_>>()?;
    rest.is_empty().then_some(blocks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_must_match_its_lengths() {
        let body = batch_header([1, 3].into_iter()) + "\nab\nc";
        assert_eq!(parse_batch(body.as_bytes()).unwrap(), [&b"a"[..], b"b\nc"]);
        for invalid in ["", "1", "\n", "2\na", "1\nab", "-1\n", "1 x\na"] {
            assert_eq!(parse_batch(invalid.as_bytes()), None, "{invalid:?}");
        }
    }
}

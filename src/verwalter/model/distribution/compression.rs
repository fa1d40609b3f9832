//! Compresses the bodies of index and block transfers with Zstandard. SSH offers only zlib, which is slower than most links.
//!
//! An uncompressed body starts with ASCII text, so the frame's magic number identifies a compressed one.

use std::borrow::Cow;

use super::MAX_BATCH_BYTES;

const FRAME_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// The header with which a node requests compressed blocks from a peer.
pub const ACCEPT_HEADER: &str = "Accept-Encoding";
/// A workstation's link is usually slower than its CPU.
pub const UPLOAD_LEVEL: i32 = zstd::DEFAULT_COMPRESSION_LEVEL;
/// This level is faster than the link and the encryption between nodes.
pub const PEER_LEVEL: i32 = 1;

/// Returns `body` itself if it does not shrink.
pub fn compress(body: Vec<u8>, level: i32) -> Vec<u8> {
    match zstd::bulk::compress(&body, level) {
        Ok(frame) if frame.len() < body.len() => frame,
        _ => body,
    }
}

pub fn decompress(body: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    if !body.starts_with(&FRAME_MAGIC) {
        return Ok(body.into());
    }
    zstd::bulk::decompress(body, 2 * MAX_BATCH_BYTES)
        .map(Cow::from)
        .map_err(|e| format!("cannot decompress the uploaded data: {e}; deploy again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_round_trip_up_to_the_size_limit() {
        let compress = |body| compress(body, UPLOAD_LEVEL);
        let text = vec![b'1'; MAX_BATCH_BYTES];
        let frame = compress(text.clone());
        assert!(frame.len() < 1000);
        assert_eq!(decompress(&frame).unwrap(), text);
        assert_eq!(decompress(&text).unwrap(), text);
        assert_eq!(compress(b"0\nx".into()), b"0\nx");
        assert!(decompress(&compress(text.repeat(3))).is_err());
    }
}

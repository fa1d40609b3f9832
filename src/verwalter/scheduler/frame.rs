//! The framing of messages between the daemon and the scheduler worker. Each frame has a length, a kind and a
//! text payload.
//!
//! ```text
//! u32 length of the rest, little-endian | u8 kind | text
//! ```

use std::io;

/// The maximum payload size. It must fit the scheduler input, which includes the runtime metadata and the
/// schedules of several leaders.
pub const MAX_SIZE: usize = 128 << 20;
/// The size of the length and kind fields that precede the payload.
const HEAD: usize = 5;

/// The type of a message between the daemon and the scheduler worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A request to run the scheduler. The payload is the JSON input.
    Run = 1,
    /// Errors in the runtime metadata, one per line.
    Problems = 2,
    /// The runtime metadata as JSON.
    Runtime = 3,
    /// A confirmation that the code is loaded and ready to run. The payload is empty.
    Loaded = 4,
    /// A report that the code cannot be used. The payload is the reason.
    Refused = 5,
    /// The result of a run as JSON.
    Result = 6,
    /// A request to preview the changes that a run would make. The payload is the JSON input.
    Preview = 7,
    /// The key paths of metadata that has never been read on this node, as JSON.
    Unread = 8,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Kind> {
        use Kind::{Loaded, Preview, Problems, Refused, Result, Run, Runtime, Unread};
        let all = [Run, Problems, Runtime, Loaded, Refused, Result, Preview, Unread];
        all.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// A message between the daemon and the scheduler worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The message type, which determines the meaning of `text`.
    pub kind: Kind,
    /// The payload of the message.
    pub text: String,
}

impl Frame {
    /// Encodes a message as a frame. Fails if `text` is longer than `MAX_PAYLOAD_BYTES`.
    pub fn encode(kind: Kind, text: &str) -> io::Result<Vec<u8>> {
        let length = u32::try_from(text.len() + 1).ok();
        let Some(length) = length.filter(|_| text.len() <= MAX_SIZE) else {
            let limit = MAX_SIZE >> 20;
            return Err(io::Error::other(format!(
                "a message for the scheduler process exceeds the limit of {limit} MiB; reduce the \
                     size of the schedule or of the runtime metadata"
            )));
        };
        let mut bytes = Vec::with_capacity(HEAD + text.len());
        bytes.extend(length.to_le_bytes());
        bytes.push(kind as u8);
        bytes.extend(text.as_bytes());
        Ok(bytes)
    }

    /// Removes the first complete frame from `buffer` and decodes it. Returns `None` if the frame is still
    /// incomplete.
    ///
    /// Fails if the frame is malformed.
    pub fn take(read: &mut Vec<u8>) -> io::Result<Option<Frame>> {
        let Some((length, rest)) = read.split_first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(*length) as usize;
        let wrong = || {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "unknown message from the scheduler process; restart verwalter if it was \
                     upgraded, otherwise report this as a bug",
            )
        };
        if length == 0 || length > MAX_SIZE + 1 {
            return Err(wrong());
        }
        let Some(message) = rest.get(..length) else {
            return Ok(None);
        };
        let (kind, text) = message.split_first().ok_or_else(wrong)?;
        let frame = Frame {
            kind: Kind::from_byte(*kind).ok_or_else(wrong)?,
            text: std::str::from_utf8(text).map_err(|_| wrong())?.to_string(),
        };
        read.drain(..4 + length);
        if read.is_empty() {
            // Release the memory that a large message needed.
            read.shrink_to(64 << 10);
        }
        Ok(Some(frame))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_arrive_in_any_pieces() {
        let sent = [(Kind::Run, "{}"), (Kind::Loaded, ""), (Kind::Result, "é")];
        let bytes: Vec<u8> = sent
            .iter()
            .flat_map(|(kind, text)| Frame::encode(*kind, text).unwrap())
            .collect();
        let (mut read, mut got) = (Vec::new(), Vec::new());
        for byte in bytes {
            read.push(byte);
            got.extend(
                Frame::take(&mut read)
                    .unwrap()
                    .map(|frame| (frame.kind, frame.text)),
            );
        }
        let got: Vec<(Kind, &str)> = got.iter().map(|(kind, text)| (*kind, text.as_str())).collect();
        assert_eq!(got, sent);
        assert!(read.is_empty());
    }

    #[test]
    fn what_is_no_message_is_an_error() {
        for bad in [
            &[0, 0, 0, 0, 1][..],
            &[255; 8],
            &[1, 0, 0, 0, 99],
            &[2, 0, 0, 0, 1, 255],
        ] {
            assert!(Frame::take(&mut bad.to_vec()).is_err(), "{bad:?}");
        }
    }
}

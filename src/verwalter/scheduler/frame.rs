//! Messages between the daemon and the scheduler's process: a length, a kind, and a text.
//!
//! ```text
//! u32 length of the rest, little-endian | u8 kind | text
//! ```

use std::io;

/// Longest text, bytes: the state with the schedules of some leaders and the runtime metadata.
pub const MAX_SIZE: usize = 128 << 20;
/// Bytes before the text.
const HEAD: usize = 5;

/// What a text is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// To the process: run with this state, JSON.
    Run = 1,
    /// What is missing in the runtime metadata, a line each.
    Problems = 2,
    /// The runtime metadata, JSON.
    Runtime = 3,
    /// The code is ready to run; no text.
    Loaded = 4,
    /// The code cannot be used; why.
    Refused = 5,
    /// Result of a run, JSON.
    Result = 6,
    /// To the process: tell what a run with this state would change, JSON.
    Preview = 7,
    /// What of the metadata was never read, for [`super::worker::unread`], JSON.
    Unread = 8,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Kind> {
        use Kind::{Loaded, Preview, Problems, Refused, Result, Run, Runtime, Unread};
        let all = [Run, Problems, Runtime, Loaded, Refused, Result, Preview, Unread];
        all.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// One message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// What the text is.
    pub kind: Kind,
    /// UTF-8.
    pub text: String,
}

impl Frame {
    /// Its bytes. Errors: longer than [`MAX_SIZE`].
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

    /// Takes the first message out of what has been read; `None` while it is not complete.
    ///
    /// Errors: what no process of ours writes.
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
            // After a large message.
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

//! The framing of messages between the daemon and the scheduler worker process. Each frame has a length, a
//! message type and a text payload.
//!
//! ```text
//! u32 length of the rest, little-endian | u8 kind | text
//! ```

use std::io;

/// The maximum payload size of a message. The limit must be large enough for the scheduler input, which
/// includes all application metadata and possibly the schedules of several former leaders.
pub const MAX_PAYLOAD_BYTES: usize = 128 << 20;
/// The size of the length and kind fields that precede the payload.
const HEADER_BYTES: usize = 5;

/// The type of a message between the daemon and the scheduler worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SchedulerWorkerMessageKind {
    /// A request to run the scheduler. The payload is the JSON input.
    Run = 1,
    /// The errors from reading the application metadata in the `runtime/` directory, one per line.
    Problems = 2,
    /// The application metadata from the `runtime/` directory, as JSON.
    Runtime = 3,
    /// A confirmation that the scheduler's code is loaded and ready to run. The payload is empty.
    Loaded = 4,
    /// A report that the scheduler's code cannot be loaded. The payload is the reason.
    Failed = 5,
    /// The result of a scheduler run, as JSON.
    Result = 6,
    /// A request to preview the changes that a run would make. The payload is the JSON input.
    Preview = 7,
    /// A JSON list of the application metadata files that this node has never been able to read. Each file is
    /// given as the components of its path, without file extensions.
    Unread = 8,
}

impl SchedulerWorkerMessageKind {
    fn from_byte(byte: u8) -> Option<SchedulerWorkerMessageKind> {
        use SchedulerWorkerMessageKind::{Failed, Loaded, Preview, Problems, Result, Run, Runtime, Unread};
        let all = [Run, Problems, Runtime, Loaded, Failed, Result, Preview, Unread];
        all.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// A message between the daemon and the scheduler worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchedulerWorkerMessage {
    /// The message type, which determines the meaning of `text`.
    pub kind: SchedulerWorkerMessageKind,
    /// The payload of the message.
    pub text: String,
}

impl SchedulerWorkerMessage {
    /// Encodes a message as a frame. Fails if `text` is longer than `MAX_PAYLOAD_BYTES`.
    pub fn encode(kind: SchedulerWorkerMessageKind, text: &str) -> io::Result<Vec<u8>> {
        let length = u32::try_from(text.len() + 1).ok();
        let Some(length) = length.filter(|_| text.len() <= MAX_PAYLOAD_BYTES) else {
            let limit = MAX_PAYLOAD_BYTES >> 20;
            return Err(io::Error::other(format!(
                "a message for the scheduler process exceeds the limit of {limit} MiB; reduce the \
                     size of the schedule or of the runtime metadata"
            )));
        };
        let mut bytes = Vec::with_capacity(HEADER_BYTES + text.len());
        bytes.extend(length.to_le_bytes());
        bytes.push(kind as u8);
        bytes.extend(text.as_bytes());
        Ok(bytes)
    }

    /// Removes the first complete frame from `buffer` and decodes it. Returns `None` if the frame is still
    /// incomplete.
    ///
    /// Fails if the frame is malformed.
    pub fn decode_next(buffer: &mut Vec<u8>) -> io::Result<Option<SchedulerWorkerMessage>> {
        let Some((length, rest)) = buffer.split_first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(*length) as usize;
        let invalid_frame = || {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "unknown message from the scheduler process; restart verwalter if it was \
                     upgraded, otherwise report this as a bug",
            )
        };
        if length == 0 || length > MAX_PAYLOAD_BYTES + 1 {
            return Err(invalid_frame());
        }
        let Some(message) = rest.get(..length) else {
            return Ok(None);
        };
        let (kind, text) = message.split_first().ok_or_else(invalid_frame)?;
        let frame = SchedulerWorkerMessage {
            kind: SchedulerWorkerMessageKind::from_byte(*kind).ok_or_else(invalid_frame)?,
            text: std::str::from_utf8(text)
                .map_err(|_| invalid_frame())?
                .to_string(),
        };
        buffer.drain(..4 + length);
        if buffer.is_empty() {
            // Release the memory that a large message needed.
            buffer.shrink_to(64 << 10);
        }
        Ok(Some(frame))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_frames_received_byte_by_byte() {
        let sent = [
            (SchedulerWorkerMessageKind::Run, "{}"),
            (SchedulerWorkerMessageKind::Loaded, ""),
            (SchedulerWorkerMessageKind::Result, "é"),
        ];
        let bytes: Vec<u8> = sent
            .iter()
            .flat_map(|(kind, text)| SchedulerWorkerMessage::encode(*kind, text).unwrap())
            .collect();
        let (mut buffer, mut received) = (Vec::new(), Vec::new());
        for byte in bytes {
            buffer.push(byte);
            received.extend(
                SchedulerWorkerMessage::decode_next(&mut buffer)
                    .unwrap()
                    .map(|frame| (frame.kind, frame.text)),
            );
        }
        let received: Vec<(SchedulerWorkerMessageKind, &str)> = received
            .iter()
            .map(|(kind, text)| (*kind, text.as_str()))
            .collect();
        assert_eq!(received, sent);
        assert!(buffer.is_empty());
    }

    #[test]
    fn rejects_malformed_frames() {
        for bad in [
            &[0, 0, 0, 0, 1][..],
            &[255; 8],
            &[1, 0, 0, 0, 99],
            &[2, 0, 0, 0, 1, 255],
        ] {
            assert!(
                SchedulerWorkerMessage::decode_next(&mut bad.to_vec()).is_err(),
                "{bad:?}"
            );
        }
    }
}

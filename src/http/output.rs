//! The output queue of a connection. The queue holds segments, so that many connections can share one copy of
//! a large response.

use std::collections::VecDeque;
use std::fs::File;
use std::sync::Arc;

/// Adjacent segments of at most this size are merged to save a system call.
const SMALL: usize = 16 << 10;

/// The storage that holds the bytes of an output segment.
#[derive(Debug)]
pub enum Source {
    /// A buffer owned by the segment.
    Bytes(Vec<u8>),
    /// A buffer shared with other connections.
    Shared(Arc<[u8]>),
    /// A file, which is sent with sendfile(2).
    File(File),
}

/// The byte range `from..to` of a buffer or file that is queued for sending.
#[derive(Debug)]
pub struct Piece {
    pub(super) source: Source,
    pub(super) from: u64,
    pub(super) to: u64,
}

impl Piece {
    /// Returns the bytes of an in-memory segment, or `None` for a file.
    pub fn bytes(&self) -> Option<&[u8]> {
        let all: &[u8] = match &self.source {
            Source::Bytes(bytes) => bytes,
            Source::Shared(bytes) => bytes,
            Source::File(_) => return None,
        };
        Some(all.get(self.from as usize..self.to as usize).unwrap_or_default())
    }

    /// Returns the file, offset and length of a file segment, or `None` for an in-memory segment.
    pub fn file(&self) -> Option<(&File, u64, u64)> {
        match &self.source {
            Source::File(file) => Some((file, self.from, self.to - self.from)),
            _ => None,
        }
    }
}

/// A queue of output segments. It never contains an empty segment.
#[derive(Debug, Default)]
pub(super) struct Output {
    pieces: VecDeque<Piece>,
}

impl Output {
    pub fn push(&mut self, piece: Piece) {
        if let (Some(bytes), Some(last)) = (piece.bytes(), self.pieces.back_mut()) {
            match &mut last.source {
                Source::Bytes(before) if before.len().max(bytes.len()) <= SMALL => {
                    before.extend_from_slice(bytes);
                    last.to = before.len() as u64;
                    return;
                }
                _ => {}
            }
        }
        if piece.from < piece.to {
            self.pieces.push_back(piece);
        }
    }

    pub fn push_bytes(&mut self, bytes: Vec<u8>) {
        let to = bytes.len() as u64;
        let source = Source::Bytes(bytes);
        self.push(Piece { source, from: 0, to });
    }

    /// Returns the next segment to write.
    pub fn front(&self) -> Option<&Piece> {
        self.pieces.front()
    }

    /// Records that `count` bytes of the first segment were written.
    pub fn sent(&mut self, count: u64) {
        if let Some(piece) = self.pieces.front_mut() {
            piece.from += count;
            if piece.from >= piece.to {
                self.pieces.pop_front();
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Returns the total size of the buffers that the queue owns. Shared buffers and files are not counted.
    pub fn memory(&self) -> usize {
        let size = |piece: &Piece| match &piece.source {
            Source::Bytes(bytes) => bytes.len(),
            _ => 0,
        };
        self.pieces.iter().map(size).sum()
    }

    /// Returns the number of bytes that remain to be written.
    pub fn len(&self) -> u64 {
        self.pieces.iter().map(|piece| piece.to - piece.from).sum()
    }
}

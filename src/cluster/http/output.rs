//! The output queue of an HTTP connection. The queue holds references to buffers and files instead of one
//! byte buffer, so that many connections can share one copy of a large response.

use std::collections::VecDeque;
use std::fs::File;
use std::sync::Arc;

/// Adjacent buffers in the output queue are merged if they are at most this large, to save a system call.
const MAX_COALESCE_BYTES: usize = 16 << 10;

/// The storage that holds the bytes of an output segment.
#[derive(Debug)]
pub enum HttpOutputBackingStore {
    /// A buffer owned by the segment.
    Bytes(Vec<u8>),
    /// A buffer shared with other connections.
    Shared(Arc<[u8]>),
    /// A file, which is sent with sendfile(2).
    File(File),
}

/// The byte range `from..to` of a buffer or file that is queued for sending.
#[derive(Debug)]
pub struct HttpOutputSegment {
    pub(super) source: HttpOutputBackingStore,
    pub(super) from: u64,
    pub(super) to: u64,
}

impl HttpOutputSegment {
    /// Returns the bytes of an in-memory segment, or `None` for a file.
    pub fn bytes(&self) -> Option<&[u8]> {
        let buffer: &[u8] = match &self.source {
            HttpOutputBackingStore::Bytes(bytes) => bytes,
            HttpOutputBackingStore::Shared(bytes) => bytes,
            HttpOutputBackingStore::File(_) => return None,
        };
        Some(
            buffer
                .get(self.from as usize..self.to as usize)
                .unwrap_or_default(),
        )
    }

    /// Returns the file, offset and length of a file segment, or `None` for an in-memory segment.
    pub fn file(&self) -> Option<(&File, u64, u64)> {
        match &self.source {
            HttpOutputBackingStore::File(file) => Some((file, self.from, self.to - self.from)),
            _ => None,
        }
    }
}

/// A queue of the buffers and file ranges (segments) that are waiting to be written to a connection. It never
/// contains an empty segment.
#[derive(Debug, Default)]
pub(super) struct HttpOutputQueue {
    segments: VecDeque<HttpOutputSegment>,
}

impl HttpOutputQueue {
    pub fn push(&mut self, segment: HttpOutputSegment) {
        if let (Some(bytes), Some(last)) = (segment.bytes(), self.segments.back_mut()) {
            match &mut last.source {
                HttpOutputBackingStore::Bytes(previous)
                    if previous.len().max(bytes.len()) <= MAX_COALESCE_BYTES =>
                {
                    previous.extend_from_slice(bytes);
                    last.to = previous.len() as u64;
                    return;
                }
                _ => {}
            }
        }
        if segment.from < segment.to {
            self.segments.push_back(segment);
        }
    }

    pub fn push_bytes(&mut self, bytes: Vec<u8>) {
        let to = bytes.len() as u64;
        let source = HttpOutputBackingStore::Bytes(bytes);
        self.push(HttpOutputSegment { source, from: 0, to });
    }

    /// Returns the next segment to write.
    pub fn front(&self) -> Option<&HttpOutputSegment> {
        self.segments.front()
    }

    /// Records that `count` bytes of the first segment were written.
    pub fn mark_sent(&mut self, count: u64) {
        if let Some(segment) = self.segments.front_mut() {
            segment.from += count;
            if segment.from >= segment.to {
                self.segments.pop_front();
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Returns the total size of the buffers that the queue owns. Shared buffers and files are not counted.
    pub fn memory_bytes(&self) -> usize {
        let size = |segment: &HttpOutputSegment| match &segment.source {
            HttpOutputBackingStore::Bytes(bytes) => bytes.len(),
            _ => 0,
        };
        self.segments.iter().map(size).sum()
    }

    /// Returns the number of bytes that remain to be written.
    pub fn len(&self) -> u64 {
        self.segments
            .iter()
            .map(|segment| segment.to - segment.from)
            .sum()
    }
}

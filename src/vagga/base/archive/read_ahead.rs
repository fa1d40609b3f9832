//! Decompresses an archive in a background thread, a few chunks ahead of the code that writes the files. `tar
//! --zstd` does the same with a separate process.
//!
//! This is the only thread that any program in this crate spawns, and measurements justify it. Unpacking 1 GB
//! of zstd into memory on two idle cores takes 0.96 s without the thread, 0.60 s with it, and 0.82 s with
//! `tar --zstd -x` (medians of 9 runs, see `benches/bulk`).
//!
//! The thread only reads one stream and never forks. It is joined when the [`ReadAheadReader`] is dropped, so
//! the process is single-threaded again for later forks. The process must not fork while a `ReadAheadReader`
//! exists.

use std::io::{self, Read};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread::{Builder, JoinHandle};

use super::content::read_full;

const CHUNK_BYTES: usize = 256 * 1024;
/// Maximum number of decompressed chunks that wait in the queue. Together with the chunk being filled and the
/// chunk being read, they use 1.5 MiB.
const MAX_QUEUED_CHUNKS: usize = 4;

/// A message from the decompression thread: a buffer and its filled length (0 at EOF), or an error.
type DecompressedChunkResult = io::Result<(Vec<u8>, usize)>;

/// A reader that receives its data from a background decompression thread.
pub struct ReadAheadReader {
    /// The channel that delivers chunks from the decompression thread, or `None` after EOF or an error.
    messages: Option<Receiver<DecompressedChunkResult>>,
    /// The channel that returns consumed buffers to the decompression thread for reuse.
    recycled_sender: Sender<Vec<u8>>,
    chunk: Vec<u8>,
    position: usize,
    filled: usize,
    thread: Option<JoinHandle<()>>,
}

impl ReadAheadReader {
    /// Starts a thread that reads `stream`. Fails if the thread cannot be spawned.
    pub fn new(stream: impl Read + Send + 'static) -> io::Result<ReadAheadReader> {
        let (sender, messages) = sync_channel(MAX_QUEUED_CHUNKS);
        let (recycled_sender, recycled) = channel();
        let thread = Builder::new()
            .name("decompression".to_string())
            .spawn(move || send_chunks(stream, &sender, &recycled))?;
        Ok(ReadAheadReader {
            messages: Some(messages),
            recycled_sender,
            chunk: Vec::new(),
            position: 0,
            filled: 0,
            thread: Some(thread),
        })
    }

    fn next_chunk(&mut self) -> io::Result<()> {
        let Some(messages) = &self.messages else {
            return Ok(());
        };
        let chunk = std::mem::take(&mut self.chunk);
        if !chunk.is_empty() {
            // Return the buffer to the decompression thread for reuse. Sending fails if the thread has
            // already finished, which is harmless.
            let _ = self.recycled_sender.send(chunk);
        }
        let message = messages.recv().unwrap_or_else(|_| {
            Err(io::Error::other(
                "the decompression thread exited unexpectedly; this is a bug in vagga, please report it",
            ))
        });
        if !matches!(&message, Ok((_, filled)) if *filled > 0) {
            self.messages = None;
        }
        (self.position, self.filled) = (0, 0);
        (self.chunk, self.filled) = message?;
        Ok(())
    }
}

impl Read for ReadAheadReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.position == self.filled {
            self.next_chunk()?;
        }
        let mut rest = self.chunk.get(self.position..self.filled).unwrap_or_default();
        let n = rest.read(buf)?;
        self.position += n;
        Ok(n)
    }
}

impl Drop for ReadAheadReader {
    fn drop(&mut self) {
        // Dropping the receiver unblocks the thread if it is waiting to send.
        self.messages = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Runs in the background thread. Sends chunks until EOF, an error, or until the receiver is dropped.
fn send_chunks(
    mut stream: impl Read,
    sender: &SyncSender<DecompressedChunkResult>,
    recycled: &Receiver<Vec<u8>>,
) {
    loop {
        let mut chunk = recycled.try_recv().unwrap_or_else(|_| vec![0; CHUNK_BYTES]);
        let message = read_full(&mut stream, &mut chunk).map(|filled| (chunk, filled));
        let more = matches!(&message, Ok((_, filled)) if *filled > 0);
        if sender.send(message).is_err() || !more {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that yields the given number of bytes in odd-sized pieces and then fails.
    struct ReaderThatFails(usize);

    impl Read for ReaderThatFails {
        fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
            if self.0 == 0 {
                return Err(io::Error::other("broken"));
            }
            let n = buf.len().min(self.0).min(777);
            buf.iter_mut().take(n).for_each(|byte| *byte = 7);
            self.0 -= n;
            Ok(n)
        }
    }

    #[test]
    fn yields_all_data_unchanged() {
        for length in [
            0,
            1,
            CHUNK_BYTES - 1,
            CHUNK_BYTES,
            CHUNK_BYTES + 1,
            20 * CHUNK_BYTES + 3,
        ] {
            let data: Vec<u8> = (0..length).map(|n| (n % 251) as u8).collect();
            let mut actual = Vec::new();
            let mut ahead = ReadAheadReader::new(io::Cursor::new(data.clone())).unwrap();
            ahead.read_to_end(&mut actual).unwrap();
            assert!(actual == data, "{length}");
            assert_eq!(ahead.read(&mut [0; 8]).unwrap(), 0, "the end stays the end");
        }
    }

    #[test]
    fn read_error_is_not_reported_as_eof() {
        let mut ahead = ReadAheadReader::new(ReaderThatFails(3 * CHUNK_BYTES)).unwrap();
        let error = io::copy(&mut ahead, &mut io::sink()).unwrap_err();
        assert_eq!(error.to_string(), "broken");
    }

    #[test]
    fn reader_can_be_dropped_mid_stream() {
        let mut ahead = ReadAheadReader::new(io::repeat(1)).unwrap();
        ahead.read_exact(&mut [0; 100]).unwrap();
        drop(ahead);
    }

    #[test]
    fn thread_panic_is_not_reported_as_eof() {
        struct PanickingReader;
        impl Read for PanickingReader {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                panic!("on purpose")
            }
        }
        let mut ahead = ReadAheadReader::new(PanickingReader).unwrap();
        let error = ahead.read(&mut [0; 8]).unwrap_err();
        assert!(error.to_string().contains("exited unexpectedly"));
    }
}

//! Decompresses streams, detecting the format from their magic bytes.

use std::io::{self, BufRead, BufReader, Chain, Cursor, Read};

use bzip2::read::MultiBzDecoder;
use flate2::bufread::GzDecoder;
use liblzma::read::XzDecoder;
use liblzma::stream::{CONCATENATED, Stream};

use super::read_ahead::ReadAheadReader;

/// Size of the read buffer for compressed input.
const READ_BUFFER_BYTES: usize = 128 * 1024;
/// Memory limit of the xz decoder. It is enough for `xz -9` (65 MiB), but rejects maliciously large
/// dictionaries.
const XZ_MEMORY_LIMIT_BYTES: u64 = 256 << 20;
/// Base-2 logarithm of the maximum zstd window size. It matches `zstd --long=27`, which Debian and Arch use.
const ZSTD_MAX_WINDOW_LOG: u32 = 27;

type MagicBytesReplayReader<R> = Chain<Cursor<Vec<u8>>, BufReader<R>>;

/// Returns a reader for the decompressed contents of `file`.
///
/// gzip, xz, bzip2 and zstd are detected by their magic bytes, and multi-member streams are read completely.
/// Any other data is passed through unchanged. Fails if the magic bytes cannot be read or the decoder cannot
/// be created.
pub fn decompress<R: Read + Send + 'static>(file: R) -> io::Result<Box<dyn Read>> {
    Ok(match detect_decoder(file)? {
        DetectedCompressionStream::Plain(input) => Box::new(input),
        DetectedCompressionStream::Compressed(stream) => stream,
    })
}

/// Like [`decompress`], but decompresses in a background thread, which is faster for large archives. The
/// process must not fork until the reader is dropped.
pub fn decompress_ahead<R: Read + Send + 'static>(file: R) -> io::Result<Box<dyn Read>> {
    Ok(match detect_decoder(file)? {
        DetectedCompressionStream::Plain(input) => Box::new(input),
        DetectedCompressionStream::Compressed(stream) => Box::new(ReadAheadReader::new(stream)?),
    })
}

/// An input stream after detecting its compression format.
enum DetectedCompressionStream<R> {
    /// The input is not compressed.
    Plain(MagicBytesReplayReader<R>),
    Compressed(Box<dyn Read + Send>),
}

fn detect_decoder<R: Read + Send + 'static>(file: R) -> io::Result<DetectedCompressionStream<R>> {
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, file);
    let mut magic = Vec::with_capacity(6);
    (&mut reader).take(6).read_to_end(&mut magic)?;
    let kind = magic.clone();
    let input: MagicBytesReplayReader<R> = Cursor::new(magic).chain(reader);
    Ok(DetectedCompressionStream::Compressed(match kind.as_slice() {
        [0x1f, 0x8b, ..] => Box::new(MultiMemberGzipDecoder::new(input)),
        [0x42, 0x5a, 0x68, ..] => Box::new(MultiBzDecoder::new(input)),
        [0xfd, 0x37, 0x7a, 0x58, 0x5a, 0x00] => Box::new(XzDecoder::new_stream(input, xz()?)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd(input)?),
        // A zstd skippable frame, which pzstd(1) writes at the start of a file (RFC 8878 §3.1.2).
        [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Box::new(zstd(input)?),
        _ => return Ok(DetectedCompressionStream::Plain(input)),
    }))
}

fn xz() -> io::Result<Stream> {
    Ok(Stream::new_stream_decoder(XZ_MEMORY_LIMIT_BYTES, CONCATENATED)?)
}

fn zstd<R: Read + Send + 'static>(input: R) -> io::Result<impl Read + Send> {
    let mut decoder = zstd::stream::read::Decoder::new(input)?;
    decoder.window_log_max(ZSTD_MAX_WINDOW_LOG)?;
    Ok(decoder)
}

/// A decoder for gzip files that consist of one or more concatenated gzip streams (members).
///
/// Zeros after the last member are accepted as padding. Any other trailing data is an error, because it may
/// be a damaged member. gzip(1) also warns and exits with code 2 in that case.
struct MultiMemberGzipDecoder<R> {
    /// The decoder of the current gzip member (one of the concatenated streams), or `None` at EOF.
    member: Option<GzDecoder<R>>,
}

impl<R: BufRead> MultiMemberGzipDecoder<R> {
    fn new(input: R) -> MultiMemberGzipDecoder<R> {
        MultiMemberGzipDecoder {
            member: Some(GzDecoder::new(input)),
        }
    }

    /// Returns a decoder for the next gzip member (concatenated stream) in `input`, or `None` if only zero
    /// padding remains.
    fn next_member(mut input: R) -> io::Result<Option<GzDecoder<R>>> {
        if input.fill_buf()?.first() == Some(&0x1f) {
            return Ok(Some(GzDecoder::new(input)));
        }
        loop {
            match input.fill_buf()? {
                [] => return Ok(None),
                padding if padding.iter().all(|byte| *byte == 0) => {
                    let length = padding.len();
                    input.consume(length);
                }
                _ => {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "unexpected data after the end of the gzip data; the file is corrupt, so download \
                         or create it again",
                    ));
                }
            }
        }
    }
}

impl<R: BufRead> Read for MultiMemberGzipDecoder<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.member {
            match member.read(buf)? {
                0 if !buf.is_empty() => {
                    let input = self.member.take().map(GzDecoder::into_inner);
                    self.member = input
                        .map(MultiMemberGzipDecoder::next_member)
                        .transpose()?
                        .flatten();
                }
                n => return Ok(n),
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::write::GzEncoder;

    use super::*;

    fn member(text: &str) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        encoder.finish().unwrap()
    }

    fn read(bytes: Vec<u8>) -> Result<String, String> {
        let mut text = String::new();
        let mut stream = decompress(Cursor::new(bytes)).unwrap();
        match stream.read_to_string(&mut text) {
            Ok(_) => Ok(text),
            Err(e) => Err(e.to_string()),
        }
    }

    #[test]
    fn gzip_accepts_members_and_padding_but_rejects_garbage() {
        let two = [member("a"), member(""), member("b")].concat();
        assert_eq!(read(two.clone()).as_deref(), Ok("ab"));
        let padded = [two.clone(), vec![0; 2 * READ_BUFFER_BYTES + 7]].concat();
        assert_eq!(read(padded.clone()).as_deref(), Ok("ab"));
        for garbage in [
            [two.clone(), b"x".to_vec()].concat(),
            [padded, member("c")].concat(),
        ] {
            assert!(
                read(garbage)
                    .unwrap_err()
                    .contains("after the end of the gzip data")
            );
        }
        let mut truncated = two;
        truncated.pop();
        assert!(read(truncated).is_err());
    }
    #[test]
    fn zstd_ignores_skippable_frames() {
        let skipped = [&[0x50, 0x2a, 0x4d, 0x18, 4, 0, 0, 0][..], b"size"].concat();
        let frame = |text: &str| zstd::encode_all(text.as_bytes(), 1).unwrap();
        let file = [skipped.clone(), frame("a"), skipped, frame("b")].concat();
        assert_eq!(read(file).as_deref(), Ok("ab"));
    }
}
